//! The files of the repository, as text.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{fs, io};

use crate::tokens::{Token, tokens};

/// What builds, tests and running members leave in a working copy, and what `npm` fetches.
const NOT_OURS: &[&str] =
    &["target", "node_modules", "__pycache__", "artifacts", "corpus", "coverage"];

/// The entries of `crates/`, from the top down. Each is a crate or a folder of crates.
pub(crate) const LAYERS: [&str; 9] = [
    "crates/programs/",
    "crates/embed/",
    "crates/member/",
    "crates/transport/",
    "crates/data/",
    "crates/core/",
    "crates/base/",
    "crates/client/",
    "crates/api/",
];

/// A larger file is a database or an archive that was left in the working copy.
const TEXT_BYTES_MAX: u64 = 8 << 20;

/// The files and directories below a root, with `/` between the parts of their paths.
#[derive(Debug, Default)]
pub struct Tree {
    pub paths: BTreeSet<String>,
    /// All files that are UTF-8, by path.
    pub texts: Vec<TextFile>,
}

#[derive(Debug)]
pub struct TextFile {
    pub path: String,
    pub text: String,
    tokens: OnceLock<Vec<Token<'static>>>,
}

impl Tree {
    /// The repository that this crate belongs to.
    pub fn of_repository() -> io::Result<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut tree = Tree::default();
        tree.add(&root, "")?;
        tree.texts.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(tree)
    }

    /// A tree of these files, for tests of the rules.
    pub fn of(files: &[(&str, &str)]) -> Self {
        let mut tree = Tree::default();
        for (path, text) in files {
            let parents = path.match_indices('/').map(|(end, _)| path[..end].to_owned());
            tree.paths.extend(parents);
            tree.paths.insert((*path).to_owned());
            tree.texts.push(TextFile::new((*path).to_owned(), (*text).to_owned()));
        }
        tree
    }

    /// The texts whose names end with a dot and this.
    pub fn texts_with(&self, end: &str) -> impl Iterator<Item = &TextFile> {
        self.texts.iter().filter(move |file| extension(&file.path) == end)
    }

    fn add(&mut self, directory: &PathBuf, below: &str) -> io::Result<()> {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            let metadata = entry.metadata()?;
            let is_hidden = name.starts_with('.')
                && ![".ci", ".cargo", ".config", ".github"].contains(&name.as_str());
            let is_left =
                NOT_OURS.contains(&name.as_str()) || ["etcd", "log"].contains(&extension(&name));
            if is_hidden || is_left {
                continue;
            }
            let path = format!("{below}{name}");
            if metadata.is_dir() {
                self.add(&entry.path(), &format!("{path}/"))?;
            } else if metadata.is_file()
                && metadata.len() <= TEXT_BYTES_MAX
                && let Ok(text) = String::from_utf8(fs::read(entry.path())?)
            {
                self.texts.push(TextFile::new(path.clone(), text));
            }
            self.paths.insert(path);
        }
        Ok(())
    }
}

impl TextFile {
    fn new(path: String, text: String) -> Self {
        TextFile { path, text, tokens: OnceLock::new() }
    }

    /// The tokens of a Rust file.
    pub(crate) fn tokens(&self) -> &[Token<'static>] {
        self.tokens.get_or_init(|| tokens(&self.text))
    }

    /// The directory of the crate, if this is a Rust file under its `src`.
    pub fn crate_of_source(&self) -> Option<&str> {
        let (directory, inside) = self.path.split_once("/src/")?;
        crate_name(directory).filter(|_| extension(inside) == "rs").map(|_| directory)
    }
}

/// The name of the crate in `directory`, or `None` if that is not a crate's directory.
pub(crate) fn crate_name(directory: &str) -> Option<&str> {
    let (folder, name) = directory.rsplit_once('/')?;
    let is_layer = || LAYERS.iter().any(|layer| layer.strip_suffix('/') == Some(folder));
    (["crates", "testing"].contains(&folder) || is_layer()).then_some(name)
}

fn extension(path: &str) -> &str {
    path.rsplit_once('.').map_or("", |(_, end)| end)
}
