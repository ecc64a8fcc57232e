//! The writer: applies steps in transactions that compare the mod revision of each key.

use std::cell::{Cell, RefCell};
use std::collections::hash_map::Entry as Slot;
use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryStreamExt, stream};
use retcd_api::etcdserverpb::{ResponseHeader, TxnRequest};
use retcd_client::{Code, Delete, Error, Get, Put, RpcError, Txn};
use retcd_command_line::Failure;
use retcd_command_line::progress::{Progress, Unit};

use super::calls::Calls;
use super::plan::Plan;
use super::revisions::Revisions;
use super::spool::{Entries, Spool};
use super::{Action, Counts, Entry};
use crate::failure;

/// Enough to hide a round trip, and few enough to leave the cluster to its applications.
const CONCURRENT_TRANSACTIONS: usize = 8;
/// Reads or lease grants for one transaction.
const CONCURRENT_CALLS: usize = 8;
/// The tags and numbers of a comparison and its operation.
const STEP_OVERHEAD_BYTES: usize = 64;

pub(crate) const CHANGED: &str = "was changed by another client";

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BatchSize {
    steps: usize,
    bytes: usize,
}

impl BatchSize {
    /// Within the default limits of etcd.
    const MAX: BatchSize = BatchSize { steps: 128, bytes: 1 << 20 };

    pub(super) fn add(&mut self, step: &Entry) {
        self.steps += 1;
        self.bytes += 2 * step.key.len() + step.value.len() + STEP_OVERHEAD_BYTES;
    }

    fn fits(self, max: BatchSize) -> bool {
        self.steps <= 1 || self.steps <= max.steps && self.bytes <= max.bytes
    }

    pub(super) fn is_one_transaction(self) -> bool {
        self.fits(Self::MAX)
    }
}

/// What has become of the steps so far.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) written: Counts,
    /// Steps that another client has made in the meantime.
    equal: u64,
    /// The steps that were left out, each with the reason as its note.
    pub(crate) conflicts: Spool,
    pub(crate) conflict_count: u64,
    /// Has the revision of the last write.
    pub(crate) header: Option<ResponseHeader>,
    /// Of the transactions whose response has arrived.
    pub(crate) revisions: Revisions,
    /// Transactions that may have been applied, although no response says so. Another client may
    /// have made the same change, so their revisions are unknown.
    pub(crate) in_doubt: u64,
}

impl Outcome {
    pub(crate) fn settled(&self) -> u64 {
        self.written.writes() + self.equal + self.conflict_count
    }
}

pub(crate) struct Writer<'a> {
    calls: &'a Calls,
    /// Lowered when the cluster refuses a transaction for its size.
    size_max: Cell<BatchSize>,
    /// Whether a key could not be written. It may be the successor of a key that is to be deleted.
    has_refusal: Cell<bool>,
    /// Keys that are known to have changed, although no comparison can tell.
    changed: HashSet<Bytes>,
    pub(crate) outcome: RefCell<Outcome>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(calls: &'a Calls, changed: HashSet<Bytes>) -> Self {
        Writer {
            calls,
            size_max: Cell::new(BatchSize::MAX),
            has_refusal: Cell::new(false),
            changed,
            outcome: RefCell::default(),
        }
    }

    /// Applies a plan, until the calls are stopped. It waits for the transactions in flight also
    /// after an error, so that the outcome includes them.
    pub(crate) async fn apply(&self, plan: &Plan) -> Result<(), Failure> {
        let all = [Action::Create, Action::Overwrite, Action::Delete];
        let (puts, deletions) = all.split_at(2);
        // An interrupted run must not have deleted keys whose successors are missing.
        let phases: &[&[Action]] =
            if plan.size.is_one_transaction() { &[&all] } else { &[puts, deletions] };
        let mut progress = Progress::on_terminal("write", Unit::Of("keys"), plan.counts.writes());
        let (leases, mut result) = (tokio::sync::Mutex::default(), Ok(()));
        for actions in phases {
            let mut batches = Batches { steps: plan.steps.entries(), actions, next: None };
            let mut running = FuturesUnordered::new();
            loop {
                while running.len() < CONCURRENT_TRANSACTIONS && !self.calls.is_stopped() {
                    let Some(batch) = batches.next(self.size_max.get()).transpose() else { break };
                    running.push(async {
                        self.write(self.grant_leases(batch?, &leases).await?).await
                    });
                }
                let Some(written) = running.next().await else { break };
                if written.is_err() && result.is_ok() {
                    self.calls.stop();
                    result = written;
                }
                progress.set(self.outcome.borrow().settled());
            }
        }
        self.has_refusal.set(false);
        result
    }

    /// Grants the new leases of a batch. Keys that shared a lease share the new one.
    async fn grant_leases(
        &self,
        mut batch: Vec<Entry>,
        granted: &tokio::sync::Mutex<HashMap<i64, i64>>,
    ) -> Result<Vec<Entry>, Failure> {
        let mut granted = granted.lock().await;
        let mut missing = Vec::new();
        for step in batch.iter().filter(|step| step.ttl > 0) {
            if let Slot::Vacant(slot) = granted.entry(step.lease) {
                // No lease has this ID, so a key never becomes permanent if its grant fails.
                slot.insert(i64::MIN);
                missing.push((step.lease, Duration::from_secs(step.ttl.unsigned_abs())));
            }
        }
        let grant = async |(old, ttl)| {
            let reply = self.calls.retry(async |client| client.grant_lease(ttl).await).await;
            reply.map(|new| (old, new.id.into())).map_err(|error| failure::request(&error))
        };
        let grants = stream::iter(missing).map(grant).buffer_unordered(CONCURRENT_CALLS);
        granted.extend(grants.try_collect::<Vec<_>>().await?);
        batch.iter_mut().filter(|step| step.ttl > 0).for_each(|it| it.lease = granted[&it.lease]);
        Ok(batch)
    }

    /// Writes the steps whose keys are unchanged, in one transaction if possible.
    pub(crate) async fn write(&self, mut batch: Vec<Entry>) -> Result<(), Failure> {
        for step in batch.extract_if(.., |step| self.changed.contains(&step.key)) {
            self.add_conflict(&step, CHANGED)?;
        }
        // A member with lower limits makes the batch split.
        batch.sort_by_key(|step| step.action() == Action::Delete);
        let mut pending = vec![batch];
        while let Some(mut batch) = pending.pop().filter(|_| !self.calls.is_stopped()) {
            if self.has_refusal.get() {
                for step in batch.extract_if(.., |step| step.action() == Action::Delete) {
                    self.add_conflict(&step, "is not deleted, because a write was refused")?;
                }
            }
            if batch.is_empty() {
                continue;
            }
            let (request, mut is_in_doubt) = (transaction(&batch), false);
            let reply = self.calls.retry(async |client| {
                let reply = client.txn(request.clone()).await;
                is_in_doubt |= reply.as_ref().is_err_and(Error::may_have_happened);
                reply.and_then(|reply| self.calls.check_cluster(reply.header).map(|()| reply))
            });
            // A second signal drops this future.
            self.outcome.borrow_mut().in_doubt += 1;
            let reply = reply.await;
            if !is_in_doubt || reply.as_ref().is_ok_and(|reply| reply.succeeded) {
                self.outcome.borrow_mut().in_doubt -= 1;
            }
            match reply {
                Ok(reply) if reply.succeeded => {
                    let mut outcome = self.outcome.borrow_mut();
                    let revision = reply.header.map_or(0, |header| header.revision);
                    outcome.revisions.add(revision..=revision);
                    outcome.header = reply.header;
                    for step in &batch {
                        outcome.written.add(step.action());
                    }
                }
                Ok(_) => {
                    pending.push(self.settle_changed(batch, is_in_doubt).await?);
                }
                Err(error) => {
                    let reason =
                        self.refusal(&error, &batch).ok_or_else(|| failure::request(&error))?;
                    if let [step] = &batch[..] {
                        self.has_refusal.set(true);
                        self.add_conflict(step, reason)?;
                    } else {
                        let second = batch.split_off(batch.len() / 2);
                        pending.extend([second, batch]);
                    }
                }
            }
        }
        Ok(())
    }

    /// The reason for a conflict, if the error may be due to only some of the steps.
    fn refusal(&self, error: &Error, batch: &[Entry]) -> Option<&'static str> {
        let mut size = BatchSize::default();
        for step in batch {
            size.add(step);
        }
        let (mut max, mut reason) = (self.size_max.get(), "is too large for a transaction");
        match error.rpc()? {
            RpcError::LeaseNotFound => return Some("its lease has ended"),
            // Attaching a lease needs the permission for all its other keys.
            RpcError::PermissionDenied if batch.iter().any(attaches_lease) => {
                return Some("permission denied for the key or its lease");
            }
            RpcError::TooManyOps => max.steps = max.steps.min(size.steps / 2),
            RpcError::RequestTooLarge => max.bytes = max.bytes.min(size.bytes / 2),
            error
                if error.code() == Code::ResourceExhausted
                    && error.message().contains("message larger than max") =>
            {
                max.bytes = max.bytes.min(size.bytes / 2);
                reason = "is too large for a transaction, or for --max-request-bytes";
            }
            _ => return None,
        }
        self.size_max.set(max);
        Some(reason)
    }

    /// Reads the keys of a failed transaction again, and returns the steps that can be retried.
    /// `is_in_doubt`: whether an earlier attempt may have been applied.
    async fn settle_changed(
        &self,
        batch: Vec<Entry>,
        is_in_doubt: bool,
    ) -> Result<Vec<Entry>, Failure> {
        let read = async |step: Entry| {
            let reply = self.calls.retry(async |client| {
                let reply = client.range(Get::key(step.key.clone())).await?;
                self.calls.check_cluster(reply.header).map(|()| reply)
            });
            reply.await.map(|reply| (step, reply)).map_err(|error| failure::request(&error))
        };
        let mut replies = pin!(stream::iter(batch).map(read).buffered(CONCURRENT_CALLS));
        let (mut unchanged, mut has_written) = (Vec::new(), false);
        while let Some((step, reply)) = replies.try_next().await? {
            let current = reply.kvs.first();
            let revision = current.map_or(0, |kv| kv.mod_revision);
            let wanted = (step.action() != Action::Delete).then_some((&step.value, step.lease));
            if revision == step.mod_revision {
                unchanged.push(step);
            } else if current.map(|kv| (&kv.value, kv.lease)) == wanted {
                has_written = true;
                let mut outcome = self.outcome.borrow_mut();
                outcome.header = reply.header.map(|it| ResponseHeader { revision, ..it });
                if is_in_doubt {
                    outcome.written.add(step.action());
                } else {
                    outcome.equal += 1;
                }
            } else {
                self.add_conflict(&step, CHANGED)?;
            }
        }
        // If an earlier attempt was applied, a key that is absent again has been deleted since.
        if is_in_doubt && has_written && unchanged.iter().all(|step| step.mod_revision == 0) {
            unchanged.drain(..).try_for_each(|step| self.add_conflict(&step, CHANGED))?;
        }
        Ok(unchanged)
    }

    pub(crate) fn add_conflict(&self, step: &Entry, reason: &str) -> Result<(), Failure> {
        let mut outcome = self.outcome.borrow_mut();
        outcome.conflict_count += 1;
        let (key, notes) = (step.key.clone(), vec![reason.to_owned()]);
        outcome.conflicts.push(&Entry {
            key,
            notes,
            action: Action::Conflict.into(),
            ..Entry::default()
        })
    }
}

fn attaches_lease(step: &Entry) -> bool {
    step.action() == Action::Create && step.lease != 0
}

fn transaction(batch: &[Entry]) -> TxnRequest {
    let add = |txn: Txn, step: &Entry| {
        let txn = txn.when(retcd_client::key(step.key.clone()).mod_revision_is(step.mod_revision));
        let put = Put::new(step.key.clone(), step.value.clone());
        match step.action() {
            Action::Create => txn.put(put.lease(step.lease)),
            Action::Overwrite if step.lease != 0 => txn.put(put.ignore_lease()),
            Action::Overwrite => txn.put(put),
            Action::Delete => txn.delete_range(Delete::key(step.key.clone())),
            Action::Keep | Action::Skip | Action::Conflict => {
                unreachable!("a batch has only writes")
            }
        }
    };
    batch.iter().fold(Txn::new(), add).into_request()
}

/// The steps with certain actions, a transaction at a time.
struct Batches<'a> {
    steps: Entries<'a>,
    actions: &'a [Action],
    /// The step that did not fit into the last batch.
    next: Option<Entry>,
}

impl Batches<'_> {
    fn next(&mut self, max: BatchSize) -> Result<Option<Vec<Entry>>, Failure> {
        let (mut batch, mut size) = (Vec::new(), BatchSize::default());
        while let Some(step) =
            self.next.take().map_or_else(|| self.steps.next(), |it| Ok(Some(it)))?
        {
            if !self.actions.contains(&step.action()) {
                continue;
            }
            size.add(&step);
            if !size.fits(max) {
                self.next = Some(step);
                break;
            }
            batch.push(step);
        }
        Ok((!batch.is_empty()).then_some(batch))
    }
}
