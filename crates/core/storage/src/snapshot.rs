//! Snapshot files of Raft: `<term>-<index>.snap` in `member/snap`, in etcd's format.
//!
//! A file is a `snappb.snapshot { crc, data }`, where data is an encoded `raftpb.Snapshot` and crc its CRC-32C. It has
//! only metadata and members; the state itself is in the backend's file.
//!
//! A file is valid only when the log has a record of it whose index is committed. The file is written first, then the
//! record, then later entries; so a file without a record was left by a crash and is ignored.
//!
//! The format is that of etcd's `server/etcdserver/api/snap`. With keys, the members are encrypted.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use retcd_api::{raftpb, snappb, walpb};

use crate::encryption::{Keys, Opener, Sealer};
use crate::fs::{Access, Fs, is_shortage, read_all};

/// The prefix of encrypted snapshot data (the membership). etcd's JSON cannot begin with it.
const ENCRYPTED: &[u8] = b"\0";

/// A failure of the snapshot files: I/O, or a snapshot that has no metadata. Each stops the member.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("snapshot: cannot {operation} {}: {source}", file.display())]
    Io { operation: &'static str, file: PathBuf, source: io::Error },

    #[error("snapshot: {} is damaged: {reason}", file.display())]
    Damaged { file: PathBuf, reason: &'static str },

    #[error("snapshot: an empty snapshot is not saved")]
    Empty,
}

/// How long the steps of a [`save`](Snapshots::save) took, split as in etcd's metrics.
#[derive(Debug, Clone, Copy)]
pub struct SaveTimes {
    pub encode: Duration,
    /// Writing the file and syncing it.
    pub sync: Duration,
    pub total: Duration,
}

impl Error {
    /// Whether disk space or file descriptors ran out. Nothing has changed, and a retry may succeed.
    pub fn is_shortage(&self) -> bool {
        matches!(self, Error::Io { operation, source, .. } if *operation != "sync" && is_shortage(source))
    }
}

/// The directory of the snapshot files.
#[derive(Debug, Clone)]
pub struct Snapshots {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    keys: Keys,
}

impl Snapshots {
    /// `dir`: `member/snap`, which exists.
    pub fn new(fs: Arc<dyn Fs>, dir: &Path) -> Self {
        Snapshots { fs, dir: dir.to_path_buf(), keys: Keys::default() }
    }

    #[must_use]
    pub fn with_keys(self, keys: Keys) -> Self {
        Snapshots { keys, ..self }
    }

    /// Writes a snapshot; durable, under its name, when it returns.
    ///
    /// # Errors
    /// I/O, after which there is no file; [`Error::Empty`] for one of index 0.
    pub fn save(&self, snapshot: &raftpb::Snapshot) -> Result<SaveTimes, Error> {
        let started = Instant::now();
        let metadata = snapshot.metadata.as_ref().filter(|metadata| metadata.index > 0);
        let name = Name::of(metadata.ok_or(Error::Empty)?);
        let path = self.dir.join(name.to_string());
        let temporary = self.dir.join(format!("{name}.tmp"));
        let bytes = match Sealer::current(&self.keys) {
            None => encode(snapshot),
            Some(mut sealer) => {
                let mut data = ENCRYPTED.to_vec();
                sealer.seal(name.to_string().as_bytes(), &snapshot.data, &mut data);
                encode(&raftpb::Snapshot { data: data.into(), metadata: snapshot.metadata.clone() })
            }
        };
        let encode = started.elapsed();
        self.write(&temporary, &bytes, &path).inspect_err(|_| {
            // The first error is returned.
            let _ = self.fs.remove(&temporary);
        })?;
        let sync = started.elapsed().saturating_sub(encode);
        self.fs.sync_dir(&self.dir).map_err(|source| io_error("sync", &self.dir, source))?;
        Ok(SaveTimes { encode, sync, total: started.elapsed() })
    }

    fn write(&self, temporary: &Path, bytes: &[u8], path: &Path) -> Result<(), Error> {
        let file = self
            .fs
            .open(temporary, Access::Replace)
            .map_err(|source| io_error("open", temporary, source))?;
        file.write_at(bytes, 0).map_err(|source| io_error("write", temporary, source))?;
        file.sync().map_err(|source| io_error("sync", temporary, source))?;
        self.fs.rename(temporary, path).map_err(|source| io_error("rename", temporary, source))
    }

    /// The newest snapshot whose file can be read, without checking the log. Renames no file.
    ///
    /// # Errors
    /// I/O on the directory.
    pub fn newest(&self) -> Result<Option<raftpb::Snapshot>, Error> {
        Ok(self.names()?.into_iter().rev().find_map(|name| self.load(name).ok()))
    }

    /// The newest snapshot that is among `valid` (from [`valid_snapshots`](crate::wal::valid_snapshots)).
    ///
    /// A damaged file is renamed to `*.broken`, and the next older one is tried.
    ///
    /// # Errors
    /// I/O on the directory.
    pub fn load_newest(
        &self,
        valid: &[walpb::Snapshot],
    ) -> Result<Option<raftpb::Snapshot>, Error> {
        for name in self.names()?.into_iter().rev() {
            if !valid.iter().any(|valid| (valid.term, valid.index) == (name.term, name.index)) {
                continue;
            }
            match self.load(name) {
                Ok(snapshot) => return Ok(Some(snapshot)),
                Err(error) => self.rename_broken(name, &error)?,
            }
        }
        Ok(None)
    }

    /// Removes the oldest snapshots until `snapshots_max` are left. Returns the names of the removed files.
    /// 0 removes nothing, as in etcd's `--max-snapshots`.
    ///
    /// # Errors
    /// I/O.
    pub fn purge(&self, snapshots_max: usize) -> Result<Vec<String>, Error> {
        if snapshots_max == 0 {
            return Ok(Vec::new());
        }
        let mut names = self.names()?;
        names.truncate(names.len().saturating_sub(snapshots_max));
        let surplus: Vec<String> = names.iter().map(ToString::to_string).collect();
        for file in &surplus {
            self.remove(file)?;
        }
        Ok(surplus)
    }

    /// Removes the snapshots below an index.
    ///
    /// # Errors
    /// I/O.
    pub fn purge_before(&self, index: u64) -> Result<(), Error> {
        let mut older = self.names()?.into_iter().filter(|name| name.index < index);
        older.try_for_each(|name| self.remove(&name.to_string()))?;
        self.fs.sync_dir(&self.dir).map_err(|source| io_error("sync", &self.dir, source))
    }

    /// Removes incomplete files that a crash has left: `tmp*`, `db.tmp.*`, `*.tmp`.
    ///
    /// # Errors
    /// I/O.
    pub fn remove_leftovers(&self) -> Result<(), Error> {
        for name in self.list()? {
            let is_temporary = Path::new(&name).extension().is_some_and(|end| end == "tmp");
            if is_temporary || name.starts_with("tmp") || name.starts_with("db.tmp") {
                self.remove(&name)?;
            }
        }
        Ok(())
    }

    fn load(&self, name: Name) -> Result<raftpb::Snapshot, Error> {
        let path = self.dir.join(name.to_string());
        let file =
            self.fs.open(&path, Access::Read).map_err(|source| io_error("open", &path, source))?;
        let bytes = read_all(file.as_ref()).map_err(|source| io_error("read", &path, source))?;
        let damaged = |reason| Error::Damaged { file: path.clone(), reason };
        let mut snapshot = decode(bytes.into()).map_err(damaged)?;
        if let Some(envelope) = snapshot.data.strip_prefix(ENCRYPTED) {
            // Data that cannot be decrypted is dropped: startup needs only the metadata, so these files never require a former key.
            let (place, mut data) = (name.to_string(), Vec::new());
            let opened = Opener::default().open(&self.keys, place.as_bytes(), envelope, &mut data);
            snapshot.data = opened.map_or_else(|_| Bytes::new(), |()| data.into());
        }
        match &snapshot.metadata {
            Some(metadata) if Name::of(metadata) == name => Ok(snapshot),
            _ => Err(damaged("it holds a snapshot of another term or index")),
        }
    }

    fn rename_broken(&self, name: Name, error: &Error) -> Result<(), Error> {
        tracing::warn!(%error, "renaming a damaged snapshot file");
        let path = self.dir.join(name.to_string());
        let broken = self.dir.join(format!("{name}.broken"));
        self.fs.rename(&path, &broken).map_err(|source| io_error("rename", &path, source))
    }

    fn names(&self) -> Result<Vec<Name>, Error> {
        let mut names: Vec<_> = self.list()?.iter().filter_map(|file| Name::parse(file)).collect();
        names.sort_unstable();
        Ok(names)
    }

    fn list(&self) -> Result<Vec<String>, Error> {
        self.fs.list(&self.dir).map_err(|source| io_error("list", &self.dir, source))
    }

    fn remove(&self, name: &str) -> Result<(), Error> {
        let path = self.dir.join(name);
        self.fs.remove(&path).map_err(|source| io_error("remove", &path, source))
    }
}

fn io_error(operation: &'static str, file: &Path, source: io::Error) -> Error {
    Error::Io { operation, file: file.to_path_buf(), source }
}

fn encode(snapshot: &raftpb::Snapshot) -> Vec<u8> {
    let data = Bytes::from(snapshot.encode_to_vec());
    snappb::Snapshot { crc: crc32c::crc32c(&data), data }.encode_to_vec()
}

fn decode(bytes: Bytes) -> Result<raftpb::Snapshot, &'static str> {
    let envelope = snappb::Snapshot::decode(bytes).map_err(|_| "it is not a snapshot envelope")?;
    if envelope.data.is_empty() || envelope.crc == 0 {
        return Err("it is empty");
    }
    if crc32c::crc32c(&envelope.data) != envelope.crc {
        return Err("the crc does not match");
    }
    raftpb::Snapshot::decode(envelope.data).map_err(|_| "it does not hold a snapshot")
}

/// A file name, `<term>-<index>.snap` with 16 hex digits each. Older snapshots have lower names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    term: u64,
    index: u64,
}

impl Name {
    fn of(metadata: &raftpb::SnapshotMetadata) -> Self {
        Name { term: metadata.term, index: metadata.index }
    }

    fn parse(name: &str) -> Option<Self> {
        let (term, index) = name.strip_suffix(".snap")?.split_once('-')?;
        Some(Name { term: hex(term)?, index: hex(index)? })
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}-{:016x}.snap", self.term, self.index)
    }
}

fn hex(digits: &str) -> Option<u64> {
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok())?
}
