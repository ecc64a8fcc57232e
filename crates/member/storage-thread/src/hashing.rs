//! Hashes for clients and for other members. They run on a blocking thread, beside the flushes.
//!
//! One hash runs at a time. It is [throttled](crate::throttle), and ends when its caller has gone.

use std::ops::ControlFlow;

use retcd_api::error::RpcError;
use retcd_state_machine::ReadError;
use retcd_state_machine::backend::Failure;
use retcd_state_machine::mvcc::HashKv;
use retcd_state_machine::operations::{OnSlice, hash_all_buckets};
use retcd_storage::progress_log::ProgressLog;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::handle::{Request, StorageHandle, too_many_requests};
use crate::throttle::Throttle;

/// Entries of a slice of [`StorageHandle::hash`].
const SLICE_ENTRIES: usize = 64;

impl StorageHandle {
    /// etcd's `Hash`.
    pub async fn hash(&self) -> Result<Result<u32, Failure>, RpcError> {
        let turn = self.turn_to_hash().await?;
        let (reader, is_written) = self.request(Request::FlushForHash).await?;
        if !is_written {
            return Err(crate::disk_space::unwritten_changes());
        }
        let pinned = match self.pin().await? {
            Ok(pinned) => pinned,
            Err(failure) => return Ok(Err(failure)),
        };
        let hash = move |on_slice: OnSlice<'_>| {
            let (mut entries, mut flow) = (0, ControlFlow::Continue(()));
            let hash = hash_all_buckets(|bucket, visit| {
                pinned.scan(bucket, &[], &mut |key, value| {
                    entries += 1;
                    if entries % SLICE_ENTRIES == 0 && flow.is_continue() {
                        flow = on_slice(SLICE_ENTRIES);
                    }
                    if flow.is_continue() { visit(key, value) } else { flow }
                })
            });
            flow.is_continue().then_some(hash)
        };
        self.run_hash(turn, reader.record_totals().0, hash).await
    }

    /// etcd's `HashKV`.
    pub async fn hash_kv(&self, revision: i64) -> Result<Result<HashKv, ReadError>, RpcError> {
        let (reader, _) = self.request(Request::FlushForHash).await?;
        if let Some(stored) = reader.stored_hash_kv(revision) {
            return Ok(Ok(stored));
        }
        let (turn, (records, _)) = (self.turn_to_hash().await?, reader.record_totals());
        let hash =
            move |on_slice: OnSlice<'_>| reader.hash_kv_in_slices(revision, on_slice).transpose();
        self.run_hash(turn, records, hash).await
    }

    async fn turn_to_hash(&self) -> Result<OwnedSemaphorePermit, RpcError> {
        let _waiting = self.waiting_hashes.try_acquire().map_err(|_| too_many_requests())?;
        self.unless_stalled(self.running_hashes.clone().acquire_owned()).await
    }

    /// `hash` returns `None` if it was cancelled.
    async fn run_hash<T: Send + 'static>(
        &self,
        turn: OwnedSemaphorePermit,
        records: u64,
        hash: impl FnOnce(OnSlice<'_>) -> Option<T> + Send + 'static,
    ) -> Result<T, RpcError> {
        let (storage, (sender, result)) = (self.clone(), oneshot::channel());
        tokio::task::spawn_blocking(move || {
            let (_turn, mut throttle) = (turn, Throttle::new());
            let mut progress = ProgressLog::new("hashing the database", records);
            let hash = hash(&mut |records| {
                progress.add(records as u64);
                throttle.pause(|| storage.last_apply());
                let is_cancelled = sender.is_closed() || storage.shared.is_abandoned();
                if is_cancelled { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
            if let Some(hash) = hash {
                let _ = sender.send(hash);
            }
        });
        self.unless_stalled(result).await
    }
}
