//! Reads the sources of the configuration, in the order in which they count.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use retcd_go_format::stray;

use super::check::{self, Origin};
use super::error::Error;
use super::flags::Known;
use super::member_config::Config;
use super::settings::{Refusal, Settings};
use super::value::ValueType;
use super::warnings::Warning;
use super::{command_line, environment, file, help, host, safeguards};

/// What the program is to do.
#[derive(Debug)]
pub enum Command {
    Run(Box<Config>),
    /// Print to standard output and succeed: help or version.
    Print(String),
}

/// Where the configuration comes from; a test passes its own.
pub struct Sources<'a> {
    /// Without the name of the program.
    pub arguments: Vec<String>,
    pub variables: BTreeMap<String, String>,
    pub read_file: &'a dyn Fn(&Path) -> std::io::Result<Vec<u8>>,
    /// The address of this host for others, to be advertised when the member listens on all addresses.
    pub default_host: &'a dyn Fn() -> Option<IpAddr>,
}

impl Sources<'_> {
    /// Those of this process.
    pub fn of_process() -> Self {
        let text = |word: std::ffi::OsString| word.to_string_lossy().into_owned();
        Self {
            arguments: std::env::args_os().skip(1).map(text).collect(),
            variables: std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect(),
            read_file: &|path| std::fs::read(path),
            default_host: &host::default_host,
        }
    }
}

/// Reads the sources and checks their settings.
///
/// # Errors
/// [`Error`] knows the exit code.
pub fn load(sources: &Sources<'_>) -> Result<Command, Error> {
    let mut errors = Vec::new();
    let read = read(sources, &mut errors);
    match errors.into_iter().next().map_or(read, Err)? {
        Read::Print(text) => Ok(Command::Print(text)),
        Read::Settings(settings, origin) => {
            Ok(Command::Run(Box::new(check::check(settings, origin, sources.default_host)?)))
        }
    }
}

/// The content of the sources, before validation.
pub(super) enum Read {
    Print(String),
    Settings(Settings, Origin),
}

/// Reads the sources. A setting that cannot be read is skipped and added to `errors`; an unreadable file ends the reading.
pub(super) fn read(sources: &Sources<'_>, errors: &mut Vec<Error>) -> Result<Read, Error> {
    let command_line = command_line::read(sources.arguments.iter().cloned(), errors);
    if command_line.wants_help {
        return Ok(Read::Print(help::help()));
    }
    let mut settings = Settings::default();
    for (known, value) in &command_line.given {
        errors.extend(settings.set(*known, value).err().map(|it| wrong_flag(*known, value, it)));
    }
    if settings.bool("version") {
        return Ok(Read::Print(help::version()));
    }
    if let Some(path) = file_path(&settings, sources) {
        let (flags, mut variables) = (std::mem::take(&mut settings), Settings::default());
        let mut of_safeguards = sources.variables.clone();
        of_safeguards
            .retain(|name, _| safeguards::all().any(|it| Known::Flag(it).variable() == *name));
        environment::read(&of_safeguards, &BTreeSet::new(), &mut variables, errors);
        let bytes = (sources.read_file)(&path)
            .map_err(|source| Error::FileUnreadable { path: path.clone(), source })?;
        file::read(&path, &bytes, &mut settings, errors)?;
        errors.extend(
            [flags, variables].iter().flat_map(|it| safeguards::beside_file(it, &settings)),
        );
        errors.extend(safeguards::misspelled_variables(&sources.variables, &settings));
        settings.warnings.push(Warning::FileLoaded(path));
        return Ok(Read::Settings(settings, Origin::File));
    }
    let shadowing: BTreeSet<String> =
        command_line.given.iter().map(|(known, _)| known.variable()).collect();
    environment::read(&sources.variables, &shadowing, &mut settings, errors);
    errors.extend(safeguards::misspelled_variables(&sources.variables, &settings));
    Ok(Read::Settings(settings, Origin::Flags))
}

fn file_path(settings: &Settings, sources: &Sources<'_>) -> Option<PathBuf> {
    let flag = settings.text("config-file");
    let path = if flag.is_empty() { sources.variables.get("ETCD_CONFIG_FILE")? } else { &flag };
    (!path.is_empty()).then(|| PathBuf::from(path))
}

fn wrong_flag(known: Known, value: &str, refusal: Refusal) -> Error {
    let (flag, given, value) = (known.name(), value, stray::shown_value(value));
    match refusal {
        Refusal::Removed(error) => error,
        // The reason may repeat the value.
        Refusal::Invalid(_) if value != given => {
            Error::FlagValue { flag, value, reason: "parse error".to_owned() }
        }
        Refusal::Invalid(reason) if known.kind() == ValueType::Bool => {
            Error::BooleanFlagValue { flag, value, reason }
        }
        Refusal::Invalid(reason) => Error::FlagValue { flag, value, reason },
    }
}
