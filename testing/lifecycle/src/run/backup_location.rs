//! A backup location: a directory or a prefix in a mock object store, with its key and its files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use retcd_testkit::BucketServer;

use super::host::remove_dir;
use crate::story::{Choice, Choices};

/// Contents by name, relative to the location.
pub(super) type Files = BTreeMap<String, Vec<u8>>;

#[derive(Debug, Clone)]
pub(super) struct BackupLocation {
    /// Without a bucket, the location is a directory in `parent`.
    bucket: Option<Rc<BucketServer>>,
    parent: PathBuf,
    name: &'static str,
    key_file: Option<PathBuf>,
}

impl BackupLocation {
    pub(super) fn new(setup: &Choices, dir: &Path) -> Self {
        let location = BackupLocation {
            bucket: setup.contains(&Choice::Bucket).then(|| Rc::new(BucketServer::start())),
            parent: dir.to_owned(),
            name: "backup",
            key_file: setup.contains(&Choice::BackupKey).then(|| dir.join("backup.key")),
        };
        std::fs::create_dir(location.dir()).expect("a directory can be made");
        location.replace_key(0x0123_4567_89ab_cdef);
        location
    }

    pub(super) fn url(&self) -> String {
        match self.bucket {
            Some(_) => format!("s3://bucket/{}", self.name),
            None => self.dir().display().to_string(),
        }
    }

    /// Every program that gets the URL needs these variables, or it would look for a real store.
    pub(super) fn environment(&self) -> impl Iterator<Item = (&'static str, String)> {
        self.bucket.iter().flat_map(|bucket| bucket.environment())
    }

    pub(super) fn key_flag(&self) -> Option<String> {
        self.key_file.as_ref().map(|file| format!("--backup-key-file={}", file.display()))
    }

    pub(super) fn replace_key(&self, seed: u64) {
        if let Some(file) = &self.key_file {
            std::fs::write(file, format!("{seed:016x}").repeat(4)).expect("a file can be written");
        }
    }

    /// The arguments of `etcdutl` that restore the newest state.
    pub(super) fn restore_args(&self) -> Vec<String> {
        let args = ["restore".to_owned(), format!("--from={}", self.url())];
        args.into_iter().chain(self.key_flag()).collect()
    }

    /// The names of all files.
    pub(super) fn names(&self) -> BTreeSet<String> {
        let Some(bucket) = &self.bucket else { return names_under(&self.dir()) };
        let prefix = self.object("");
        bucket
            .names()
            .iter()
            .filter_map(|name| name.strip_prefix(&prefix))
            .map(str::to_owned)
            .collect()
    }

    /// Reads all files. Returns `None` if a writer has added or removed one meanwhile.
    pub(super) fn read(&self) -> Option<Files> {
        let read = |name: &String| match &self.bucket {
            Some(bucket) => bucket.get(&self.object(name)),
            None => std::fs::read(self.dir().join(name)).ok(),
        };
        let names = self.names();
        let files: Option<Files> =
            names.iter().map(|name| Some((name.clone(), read(name)?))).collect();
        files.filter(|_| self.names() == names)
    }

    /// A second location with these files, in place of an earlier one. They are written in reverse
    /// order, so that their modification times mislead.
    pub(super) fn copy_with(&self, files: &Files) -> Self {
        let copy = BackupLocation { name: "copied-backup", ..self.clone() };
        copy.remove("");
        for (name, content) in files.iter().rev() {
            if let Some(bucket) = &copy.bucket {
                bucket.put(&copy.object(name), content.clone());
                continue;
            }
            let path = copy.dir().join(name);
            let dir = path.parent().expect("a file is in a directory");
            std::fs::create_dir_all(dir).expect("a directory can be made");
            std::fs::write(path, content).expect("a file can be written");
        }
        copy
    }

    /// Removes a directory, whose name is empty or ends with a slash.
    pub(super) fn remove(&self, dir: &str) {
        match &self.bucket {
            Some(bucket) => bucket.remove_prefix(&self.object(dir)),
            None => remove_dir(&self.dir().join(dir)),
        }
    }

    fn dir(&self) -> PathBuf {
        self.parent.join(self.name)
    }

    fn object(&self, name: &str) -> String {
        format!("{}/{name}", self.name)
    }
}

fn names_under(dir: &Path) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for entry in dir.read_dir().into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.path().is_dir() {
            names.extend(names_under(&entry.path()).iter().map(|rest| format!("{name}/{rest}")));
        } else {
            names.insert(name);
        }
    }
    names
}
