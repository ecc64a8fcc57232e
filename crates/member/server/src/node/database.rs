//! [`Database`]: requests to the storage thread. A failed hash or defragmentation halts the
//! member, unless a default comparison has only met a damaged record.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use retcd_api::error::RpcError;
use retcd_http_server::memory_budget::Use;
use retcd_state_machine::ReadError;
use retcd_state_machine::mvcc::HashKv;
use retcd_storage_thread::{DiskSpace, Exporter, StorageHandle};

use super::failure::Failures;
use super::local_member::LocalMember;

pub(crate) struct Database {
    pub(super) local: Arc<LocalMember>,
    pub(super) failures: Arc<Failures>,
    pub(super) storage: StorageHandle,
    pub(super) base_revision: Mutex<Option<i64>>,
    /// The duration of the last hash of the current revision.
    pub(super) last_hash_took: Mutex<Duration>,
}

impl Database {
    pub(crate) fn storage(&self) -> &StorageHandle {
        &self.storage
    }

    /// The revision of the database that this process has opened or last received. Only later
    /// revisions are the result of its own apply. `None` while a received database is installed.
    pub(crate) fn base_revision(&self) -> Option<i64> {
        *self.base_revision.lock()
    }

    pub(crate) fn disk_space(&self) -> &DiskSpace {
        self.storage.disk_space()
    }

    /// Flushes, and waits briefly until the records of compactions up to `revision` are removed. The hash at a
    /// compacted revision is known only after the compaction has finished.
    pub(crate) async fn finish_compaction(&self, revision: i64) -> Result<(), RpcError> {
        const TIMEOUT: Duration = Duration::from_secs(2);
        self.storage.flush_soon();
        let finished = tokio::time::timeout(TIMEOUT, self.storage().compacted(revision)).await;
        finished.unwrap_or(Ok(()))
    }

    pub(crate) async fn hash(&self) -> Result<u32, RpcError> {
        self.storage.hash().await?.map_err(|failure| self.failures.fail(&failure))
    }

    pub(crate) async fn hash_kv(&self, revision: i64) -> Result<HashKv, RpcError> {
        self.timed_hash(revision).await?.map_err(|error| self.failures.read_error(error))
    }

    /// Hashes for a default comparison. No client's response depends on a damaged record that only
    /// this hash reads, so the member serves until the others can do without it.
    pub(crate) async fn hash_for_self_check(&self, revision: i64) -> Result<HashKv, RpcError> {
        self.timed_hash(revision).await?.map_err(|error| match error {
            ReadError::Failure(failure) if failure.is_damage => {
                self.failures.damage().report(failure.to_string());
                RpcError::Corrupt
            }
            error => self.failures.read_error(error),
        })
    }

    async fn timed_hash(&self, revision: i64) -> Result<Result<HashKv, ReadError>, RpcError> {
        let began = Instant::now();
        let hash = self.storage.hash_kv(revision).await?;
        if revision == 0 {
            *self.last_hash_took.lock() = began.elapsed();
        }
        Ok(hash)
    }

    /// How long another member may take for a hash. It reports no progress, but has the same data.
    pub(crate) fn hash_timeout(&self) -> Duration {
        /// etcd is several times slower with small keys, and so is a member with a cold cache.
        const FACTOR: u32 = 10;
        self.local.request_timeout() + FACTOR * *self.last_hash_took.lock()
    }

    /// The duration of the last hash of the current data.
    pub(crate) fn last_hash_took(&self) -> Duration {
        *self.last_hash_took.lock()
    }

    pub(crate) async fn defragment(&self) -> Result<(), RpcError> {
        self.storage.defragment().await?.map_err(|failure| self.failures.fail(&failure))
    }

    /// Exports the database to other members and to clients.
    pub(crate) fn exporter(&self) -> Exporter {
        Exporter::new(
            self.storage.clone(),
            self.local.metrics.clone(),
            self.failures.damage().clone(),
        )
    }

    /// Whether this member takes no more entries because a disk is full.
    pub(crate) fn lacks_space_for_entries(&self) -> bool {
        let (disk, memory) = (self.disk_space(), self.local.memory());
        disk.shortage().is_some()
            && (disk.is_log_full() || memory.held(Use::Unwritten) >= memory.unwritten_bytes_max())
    }

    /// Whether this member can write more entries, or at least keep them in memory.
    pub(super) fn accepts_entries(&self) -> bool {
        !self.disk_space().is_log_full() && !self.local.memory().is_used_up_by(Use::Unwritten)
    }
}
