//! [`LiveFile`]: reads the database of an etcd that may be running, without a lock.
//!
//! bbolt never overwrites a page of its newest committed transaction. So a read is valid, also a failed one, if the same transaction is
//! the newest before and after it. Any other read may have seen reused pages, and is repeated.
//!
//! The buckets that describe the cluster are read once, from one transaction. The others are read in short pieces, each from the
//! transaction that is then the newest. A scan therefore sees every entry that exists throughout, but not one consistent state: it is
//! good for checks and estimates, and not for a copy.

use std::fs::File;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use retcd_bbolt::newest_transaction;
use retcd_state_machine::backend::{Backend, Batch, Change, Failure, MemoryBackend, Size, Visit};
use retcd_state_machine::schema::Bucket;

use crate::{BboltFile, Error, buckets};

const PINNED: [Bucket; 5] =
    [Bucket::Alarm, Bucket::Cluster, Bucket::Members, Bucket::MembersRemoved, Bucket::Meta];
/// The size of a piece. It is halved for each repetition, down to one entry.
const PIECE_BYTES: usize = 256 << 10;
/// How long one read is repeated.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// etcd's database file as a read-only backend.
#[derive(Debug)]
pub struct LiveFile {
    path: PathBuf,
    /// Stays readable if a defragmentation replaces the file.
    file: File,
    pinned: MemoryBackend,
}

impl LiveFile {
    /// # Errors
    /// No bbolt file, or a damaged one; I/O.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let file = File::open(path).map_err(Error::io("open", path))?;
        let live = LiveFile { path: path.to_owned(), file, pinned: MemoryBackend::new() };
        let changes = live.read(|database| {
            let mut changes = Vec::new();
            for bucket in PINNED {
                for [key, value] in buckets::read(database, bucket)? {
                    changes.push(Change { bucket, key, value: Some(value) });
                }
            }
            Ok(changes)
        })?;
        live.pinned.commit(&Batch { changes, ..Batch::default() })?;
        Ok(live)
    }

    /// The names of the buckets that a conversion leaves out.
    ///
    /// # Errors
    /// Damage; I/O.
    pub fn unknown_buckets(&self) -> Result<Vec<String>, Error> {
        self.read(|database| Ok(database.unknown_buckets.clone()))
    }

    /// Repeats `read` until no transaction is committed meanwhile.
    fn read<T>(&self, mut read: impl FnMut(&BboltFile) -> Result<T, Failure>) -> Result<T, Error> {
        let started = Instant::now();
        loop {
            let file = self.file.try_clone().map_err(Error::io("open", &self.path))?;
            let before = newest_transaction(&self.file)?;
            let result = BboltFile::of_file(file).and_then(|database| Ok(read(&database)?));
            if newest_transaction(&self.file)? == before {
                return result;
            }
            if started.elapsed() > RETRY_TIMEOUT {
                return Err(Error::Changing { path: self.path.clone() });
            }
        }
    }
}

impl Backend for LiveFile {
    fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        if PINNED.contains(&bucket) {
            return self.pinned.get(bucket, key);
        }
        Ok(self.read(|database| database.get(bucket, key))?)
    }

    fn scan(&self, bucket: Bucket, from: &[u8], visit: Visit<'_>) -> Result<(), Failure> {
        if PINNED.contains(&bucket) {
            return self.pinned.scan(bucket, from, visit);
        }
        let mut next = Some(from.to_vec());
        while let Some(from) = next.take() {
            let mut bytes_max = 2 * PIECE_BYTES;
            let piece = self.read(|database| {
                let (mut piece, mut bytes) = (Vec::new(), 0);
                (next, bytes_max) = (None, bytes_max / 2);
                database.scan(bucket, &from, &mut |key, value| {
                    if bytes > bytes_max {
                        next = Some(key.to_vec());
                        return ControlFlow::Break(());
                    }
                    bytes += key.len() + value.len();
                    piece.push((key.to_vec(), value.to_vec()));
                    ControlFlow::Continue(())
                })?;
                Ok(piece)
            })?;
            if piece.iter().any(|(key, value)| visit(key, value).is_break()) {
                break;
            }
        }
        Ok(())
    }

    fn count(&self, bucket: Bucket) -> Result<usize, Failure> {
        Ok(self.read(|database| database.count(bucket))?)
    }

    fn commit(&self, _: &Batch) -> Result<(), Failure> {
        Err(Failure::new("the database of a running etcd is read-only"))
    }

    fn size(&self) -> Result<Size, Failure> {
        Ok(self.read(BboltFile::size)?)
    }
}
