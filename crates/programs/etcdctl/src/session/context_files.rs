//! The files of contexts: `NAME.json` in `~/.config/etcdctl/contexts`, private to their owner.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use retcd_command_line::{Exit, Failure};
use retcd_go_format::os_error;
use tempfile::NamedTempFile;

const EXTENSION: &str = ".json";

/// Sorted.
pub(crate) fn names() -> Result<Vec<String>, Failure> {
    let directory = directory()?;
    let entries = match directory.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| failed("read", &directory, &error))?,
    };
    let name =
        |entry: fs::DirEntry| Some(entry.file_name().to_str()?.strip_suffix(EXTENSION)?.to_owned());
    let mut names: Vec<_> = entries.flatten().filter_map(name).filter(|it| is_valid(it)).collect();
    names.sort();
    Ok(names)
}

/// As [`names`], for a shell, which shows no errors.
pub(crate) fn completions() -> Vec<String> {
    names().unwrap_or_default()
}

pub(super) fn read(name: &str) -> Result<(PathBuf, Vec<u8>), Failure> {
    let path = path(name)?;
    let content =
        fs::read(&path).map_err(|error| missing_or_failed(name, "read", &path, &error))?;
    Ok((path, content))
}

/// The file appears with all its content, and never replaces another.
pub(super) fn create(name: &str, content: &str) -> Result<(), Failure> {
    let (path, directory) = (path(name)?, directory()?);
    let write = || {
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        let mut file = NamedTempFile::new_in(&directory)?;
        file.write_all(content.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist_noclobber(&path).map(drop).map_err(io::Error::from)
    };
    write().map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists if path.exists() => Failure::new(
            Exit::Error,
            format!("context {name:?} exists: remove it first, or edit {}", path.display()),
        ),
        _ => failed("write", &path, &error),
    })
}

pub(crate) fn remove(name: &str) -> Result<(), Failure> {
    let path = path(name)?;
    fs::remove_file(&path).map_err(|error| missing_or_failed(name, "remove", &path, &error))
}

fn directory() -> Result<PathBuf, Failure> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let base = absolute("XDG_CONFIG_HOME").or_else(|| Some(absolute("HOME")?.join(".config")));
    let base = base.ok_or_else(|| {
        Failure::new(Exit::Error, "contexts need an absolute path in HOME or XDG_CONFIG_HOME")
    })?;
    Ok(base.join("etcdctl/contexts"))
}

fn path(name: &str) -> Result<PathBuf, Failure> {
    if !is_valid(name) {
        let name = retcd_go_format::stray::shown_value(name);
        return Err(Failure::bad_args(format!(
            "invalid context name {name:?}: start with a letter or digit, and use only those and . _ -"
        )));
    }
    Ok(directory()?.join(format!("{name}{EXTENSION}")))
}

/// A valid name stays in the directory, and needs no quoting in a shell.
fn is_valid(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

fn missing_or_failed(name: &str, verb: &str, path: &Path, error: &io::Error) -> Failure {
    if error.kind() != ErrorKind::NotFound {
        return failed(verb, path, error);
    }
    let advice = match completions().join(", ") {
        names if names.is_empty() => "create it with `etcdctl context add`".to_owned(),
        names => format!("choose one of {names}"),
    };
    Failure::new(Exit::Error, format!("there is no context {name:?}: {advice}"))
}

fn failed(verb: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Error, format!("cannot {verb} {}: {}", path.display(), os_error(error)))
}
