//! [`Pinned`]: a long-lived read transaction.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use heed::{RoTxn, WithoutTls};
use retcd_state_machine::backend::{Failure, Visit, VisitHead, VisitItem};
use retcd_state_machine::schema::Bucket;

use super::Error;
use super::env::Env;
use super::read::View;

/// The state of the database as of one commit.
///
/// It may be read for minutes: commits, defragmentation and a replacement of the file neither wait for it nor change
/// it. But it costs disk space: pages that were in use at that commit are not reused until it is dropped, so the file
/// grows by all pages that are rewritten meanwhile; and a replaced file keeps its space.
///
/// It belongs to one thread at a time.
pub struct Pinned {
    txn: RoTxn<'static, WithoutTls>,
    env: Arc<Env>,
    path: PathBuf,
    _counted: Arc<()>,
}

impl Pinned {
    pub(super) fn new(env: &Arc<Env>, path: PathBuf) -> heed::Result<Self> {
        let txn = env.inner.clone().static_read_txn()?;
        Ok(Pinned { txn, env: Arc::clone(env), path, _counted: env.pins.clone() })
    }

    /// # Errors
    /// An I/O error, or damaged data.
    pub fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        Ok(self.view().get(bucket, key)?)
    }

    /// Visits entries in key order, from `from` (included) until `visit` breaks or the bucket ends.
    ///
    /// # Errors
    /// An I/O error, or damaged data.
    pub fn scan(&self, bucket: Bucket, from: &[u8], visit: Visit<'_>) -> Result<(), Failure> {
        Ok(self.view().scan(bucket, from, visit)?)
    }

    /// Visits all records without decompressing their values.
    ///
    /// # Errors
    /// An I/O error, or damaged data.
    pub fn scan_heads(&self, visit: VisitHead<'_>) -> Result<(), Failure> {
        Ok(self.view().scan_heads(&[], visit)?)
    }

    /// Visits the record stream.
    ///
    /// # Errors
    /// An I/O error, or damaged data.
    pub fn stream(&self, visit: VisitItem<'_>) -> Result<(), Failure> {
        Ok(self.view().stream(&[], visit)?)
    }

    /// Releases the resident memory of pages that were read; they stay in the page cache. A visitor may call it: the
    /// pages that it uses are loaded again.
    ///
    /// # Errors
    /// When the system refuses.
    pub fn trim_resident(&self) -> Result<(), Failure> {
        let trimmed = self.env.trim();
        let failed = |source| Error::Io { operation: "trim", path: self.path.clone(), source };
        Ok(trimmed.map_err(failed)?)
    }

    fn view(&self) -> View<'_> {
        View { env: &self.env, txn: &self.txn, path: &self.path }
    }
}

impl fmt::Debug for Pinned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pinned").field("path", &self.path).finish_non_exhaustive()
    }
}
