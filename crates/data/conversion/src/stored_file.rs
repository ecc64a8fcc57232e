//! Database files opened for reading: etcd's or ours.
//!
//! Reading never changes the file. (etcd's own `hashkv` does, which makes the digest at the end of a snapshot invalid.)

use std::fs::File;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use retcd_bbolt::{Database, ReadAt};
use retcd_state_machine::backend::{Backend, Batch, Failure, Size, Visit};
use retcd_state_machine::schema::Bucket;
use retcd_storage::backend::{LmdbBackend, Options};
use retcd_storage::data_dir::{is_bbolt, is_lmdb};
use retcd_storage::encryption::{Keys, ScratchFile};

use crate::Error;

/// etcd's database file as a read-only backend.
///
/// A scan from a key on reads one page per level of the tree first, so a state machine can be opened on it.
#[derive(Debug)]
pub struct BboltFile {
    database: Database<Content>,
    buckets: Vec<(Bucket, retcd_bbolt::Bucket)>,
    pub(crate) unknown_buckets: Vec<String>,
}

#[derive(Debug)]
enum Content {
    File(File),
    Scratch(Box<ScratchFile>),
}

impl ReadAt for Content {
    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> std::io::Result<()> {
        match self {
            Content::File(file) => file.read_exact_at(bytes, offset),
            Content::Scratch(file) => file.read_exact_at(bytes, offset),
        }
    }

    fn size_bytes(&self) -> std::io::Result<u64> {
        match self {
            Content::File(file) => file.size_bytes(),
            Content::Scratch(file) => Ok(file.bytes()),
        }
    }
}

impl BboltFile {
    /// # Errors
    /// No bbolt file, or a damaged one; I/O.
    pub fn open(path: &Path) -> Result<Self, Error> {
        Self::of_file(File::open(path).map_err(Error::io("open", path))?)
    }

    pub(crate) fn of_file(file: File) -> Result<Self, Error> {
        Self::new(Content::File(file))
    }

    /// # Errors
    /// As [`open`](Self::open).
    pub fn of(file: ScratchFile) -> Result<Self, Error> {
        Self::new(Content::Scratch(file.into()))
    }

    /// Unknown buckets are ignored, as in etcd.
    fn new(content: Content) -> Result<Self, Error> {
        let database = Database::open(content)?;
        let (mut buckets, mut unknown_buckets) = (Vec::new(), Vec::new());
        let mut all = database.buckets();
        while let Some(stored) = all.next()? {
            let known =
                Bucket::ALL.into_iter().find(|known| known.name().as_bytes() == stored.name());
            if let Some(known) = known {
                buckets.push((known, stored));
            } else {
                let name = String::from_utf8_lossy(stored.name()).into_owned();
                tracing::warn!(bucket = name, "a database has a bucket that is not known");
                unknown_buckets.push(name);
            }
        }
        Ok(BboltFile { database, buckets, unknown_buckets })
    }

    fn bucket(&self, wanted: Bucket) -> Option<&retcd_bbolt::Bucket> {
        self.buckets.iter().find(|(bucket, _)| *bucket == wanted).map(|(_, stored)| stored)
    }
}

/// Opens a database file of either kind for reading; `None` when it is neither. No process may write a bbolt
/// file meanwhile.
///
/// # Errors
/// An LMDB file that is in use; damage; I/O.
pub fn open_stored(path: &Path, keys: &Keys) -> Result<Option<Arc<dyn Backend>>, Error> {
    if is_bbolt(path)? {
        return Ok(Some(Arc::new(BboltFile::open(path)?)));
    }
    if !is_lmdb(path)? {
        return Ok(None);
    }
    Ok(Some(Arc::new(LmdbBackend::open_read_only(path, Options::with_keys(keys))?)))
}

fn failure(fault: retcd_bbolt::Fault) -> Failure {
    Error::from(fault).into()
}

impl Backend for BboltFile {
    fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        let mut value = None;
        self.scan(bucket, key, &mut |found, bytes| {
            value = (found == key).then(|| bytes.to_vec());
            ControlFlow::Break(())
        })?;
        Ok(value)
    }

    fn scan(&self, bucket: Bucket, from: &[u8], visit: Visit<'_>) -> Result<(), Failure> {
        let Some(stored) = self.bucket(bucket) else { return Ok(()) };
        let mut entries = self.database.entries_from(stored, from).map_err(failure)?;
        while let Some((key, value)) = entries.next().map_err(failure)? {
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Always 0: the number is not known without reading the whole bucket.
    fn count(&self, _: Bucket) -> Result<usize, Failure> {
        Ok(0)
    }

    fn commit(&self, _: &Batch) -> Result<(), Failure> {
        Err(Failure::new("a bbolt file is not written"))
    }

    fn size(&self) -> Result<Size, Failure> {
        let bytes = self.database.size_bytes();
        Ok(Size { total_bytes: bytes, in_use_bytes: bytes })
    }
}
