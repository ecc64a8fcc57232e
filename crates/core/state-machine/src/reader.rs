//! Reader of the state machine, for all threads but the commit thread.
//!
//! A [`Reader`] is cheap to clone and may be used from any thread. Client threads read keys, members and alarms; the
//! storage thread takes flushes, and does compaction, cache and hashing in slices.

mod changes;
mod deletions;
pub(crate) mod growth;
mod inspection;
mod limits;
mod locks;
mod maintenance;
mod search;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{MutexGuard, RwLockReadGuard};
use retcd_api::authpb;
use retcd_api::etcdserverpb as pb;
use retcd_api::raftpb::ConfChange;
use retcd_mutants::{Mutant, is_on};

use crate::auth::{Action, Identity, Rules};
use crate::backend::{Backend, Encoded, Failure, Size};
use crate::backup::Backup;
use crate::cluster::{Downgrade, Member};
use crate::etcd_release::EtcdRelease;
use crate::history::HistoryRecord;
use crate::inventory::Inventory;
use crate::lease::Lessor;
use crate::mvcc::{KeyRange, Record, RecordKey, Revision};
use crate::operations::pieces::{Answer, Parts, Pieces};
use crate::operations::pinned::Pinned;
use crate::operations::range::{Query, read_revision};
use crate::operations::rest::Limits;
use crate::operations::scan::{Projection, Scan, ScanError, View};
use crate::operations::write::into_failure;
use crate::operations::{RangeStream, cost, txn};
use crate::outcome::{ReadError, Response};
use crate::rejection::Rejection;
use crate::rules::NEWEST_LEVEL;
use crate::schema::Bucket;
use crate::shared::{Metadata, Shared};
use crate::store::{Census, SLICE, Tally};
use crate::watch::{History, HistoryError, SLICE_BYTES};

/// A cheap, shared view of the state.
#[derive(Clone)]
pub struct Reader {
    pub(crate) shared: Arc<Shared>,
    reads_disk: bool,
}

/// # State
impl Reader {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Reader { shared, reads_disk: true }
    }

    /// A reader for threads that must not wait for the disk. Its ranges, transactions and
    /// [records](History::records) fail with `NeedsDisk` if they would read the database.
    #[must_use]
    pub fn in_memory(&self) -> Self {
        Reader { shared: Arc::clone(&self.shared), reads_disk: false }
    }

    /// The newest revision.
    pub fn revision(&self) -> i64 {
        self.shared.gauges.revision.load(Ordering::Acquire)
    }

    /// The last accepted compaction; -1 when there was none.
    pub fn compacted_revision(&self) -> i64 {
        self.shared.gauges.compacted.load(Ordering::Acquire)
    }

    /// The last compaction whose old records are deleted; -1 when there was none.
    pub fn finished_compaction_revision(&self) -> i64 {
        self.shared.gauges.finished_compaction.load(Ordering::Acquire)
    }

    pub fn applied_index(&self) -> u64 {
        self.shared.gauges.applied_index.load(Ordering::Acquire)
    }

    /// The last entry whose effects are completely on disk.
    pub fn flushed_index(&self) -> u64 {
        self.shared.store.read().pending.flushed_index()
    }

    /// Everything that is not on disk yet, in bytes.
    pub fn pending_bytes(&self) -> usize {
        self.shared.gauges.pending_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of the database file as of the last flush.
    pub fn size(&self) -> Size {
        self.shared.gauges.size()
    }

    /// Reads the size of the file again: after a defragmentation it is smaller.
    pub fn refresh_size(&self) -> Result<(), Failure> {
        let backend = self.backend();
        self.shared.gauges.set_size(backend.size()?);
        Ok(())
    }

    /// Whether the store stays locked until the index of a received database is built. A reader
    /// that is limited to memory fails with `NeedsDisk` meanwhile; other readers wait.
    #[inline]
    pub fn is_reloading(&self) -> bool {
        self.shared.gauges.is_reloading.load(Ordering::Acquire)
    }

    /// The revision to which the last [bump](crate::bump) has raised the store, or 0. `None` while
    /// the member installs a received database.
    pub fn bumped_revision(&self) -> Option<i64> {
        let store = (!self.is_reloading()).then(|| self.shared.store.read())?;
        Some(store.index.get(&[][..]).map_or(0, |it| it.newest.revision().main))
    }

    /// Number and size of the stored versions of all keys.
    pub fn census(&self) -> Census {
        let before = *self.shared.before_reload.lock();
        before.map_or_else(|| self.shared.store.read().census(), |(census, _)| census)
    }

    /// Counters of writes since the start.
    pub fn tally(&self) -> Tally {
        let before = *self.shared.before_reload.lock();
        before.map_or_else(|| self.shared.store.read().tally, |(_, tally)| tally)
    }

    /// Whether a write of this [charge](crate::check::charge) fits the quota.
    pub fn fits_quota(&self, charge: u64) -> bool {
        self.shared.fits_quota(self.pending_bytes(), charge)
    }

    /// Sets the Raft term for response headers of watches.
    pub fn set_raft_term(&self, term: u64) {
        self.shared.gauges.raft_term.store(term, Ordering::Relaxed);
    }

    pub(crate) fn backend(&self) -> Arc<dyn Backend> {
        Arc::clone(&self.shared.store.read().backend)
    }

    fn metadata(&self) -> RwLockReadGuard<'_, Metadata> {
        if is_on(Mutant::MetadataWaitsForStore) {
            drop(self.shared.store.read());
        }
        self.shared.metadata.read()
    }

    /// The leases. Never call a method of this reader while holding the guard.
    pub fn lessor(&self) -> MutexGuard<'_, Lessor> {
        self.shared.lessor.lock()
    }
}

impl Shared {
    /// Compares the quota with the size of the file and of everything that is not written yet.
    /// The latter does not count during a compaction, which may free the pages for it.
    pub(crate) fn fits_quota(&self, pending_bytes: usize, charge: u64) -> bool {
        let Some(quota) = self.config.quota_bytes else { return true };
        let finished = self.gauges.finished_compaction.load(Ordering::Acquire);
        let is_compacting = self.gauges.compacted.load(Ordering::Acquire) > finished;
        let used =
            self.gauges.size().total_bytes + if is_compacting { 0 } else { pending_bytes as u64 };
        charge == 0 || used + charge < quota
    }
}

/// # Reads
impl Reader {
    /// The whole answer, whatever its size.
    pub fn range(&self, request: &pb::RangeRequest) -> Result<Response, ReadError> {
        let Answer { revision, body, .. } = self.answer_range(request, Limits::NONE)?;
        Ok(Response { revision, body })
    }

    /// The answer to a range, in pieces if it is large.
    pub fn answer_range(
        &self,
        request: &pb::RangeRequest,
        limits: Limits,
    ) -> Result<Answer, ReadError> {
        let query = Query::new(request);
        self.at_one_revision(|view| {
            let at = read_revision(request.revision, view.current, view.compacted)?;
            let mut body = Vec::new();
            let rest = query.answer(view, at, limits, &mut body)?;
            let rest = match rest {
                Some(rest) => Some(Pieces::new(view.hold(at)?, Parts::from(rest))),
                None => None,
            };
            Ok(Answer { revision: view.current, body, rest })
        })
    }

    /// About how many keys a range visits. Above [`LONG_KEYS`](crate::operations::LONG_KEYS) it
    /// should not run on a thread that others wait for.
    pub fn range_cost(&self, request: &pb::RangeRequest) -> u64 {
        if request.range_end.is_empty() || self.is_reloading() {
            1
        } else {
            cost::range(&self.shared.store.read(), request)
        }
    }

    /// The same for a transaction.
    pub fn txn_cost(&self, request: &pb::TxnRequest) -> u64 {
        if self.is_reloading() { 1 } else { cost::txn(&self.shared.store.read(), request) }
    }

    /// The response in chunks at one revision. `chunk_bytes` is the intended size of a chunk (max-request-bytes).
    /// A chunk ends once it has `chunk_bytes_max`: large values may follow many small ones.
    pub fn range_stream(
        &self,
        request: &pb::RangeRequest,
        chunk_bytes: usize,
        chunk_bytes_max: usize,
    ) -> Result<RangeStream, ReadError> {
        let view = self.pin();
        let at = read_revision(request.revision, view.current, view.compacted)?;
        RangeStream::new(view, request, (chunk_bytes, chunk_bytes_max), at)
    }

    /// The whole answer to a transaction for which [`check::is_read_only`](crate::check::is_read_only) holds.
    pub fn txn_read_only(&self, request: &pb::TxnRequest) -> Result<Response, ReadError> {
        let Answer { revision, body, .. } = self.answer_txn(request, Limits::NONE)?;
        Ok(Response { revision, body })
    }

    /// The same, in pieces if it is large.
    pub fn answer_txn(
        &self,
        request: &pb::TxnRequest,
        limits: Limits,
    ) -> Result<Answer, ReadError> {
        self.at_one_revision(|view| {
            let txn::ReadOnly { body, rest, lowest } =
                txn::read_only(view, view.current, view.compacted, request, limits)?;
            let hold = (!rest.is_empty()).then(|| view.hold(lowest)).transpose()?;
            let rest = hold.map(|view| Pieces::new(view, rest));
            Ok(Answer { revision: view.current, body, rest })
        })
    }

    /// Reads at the current revision, and again at a newer one when that was compacted meanwhile.
    fn at_one_revision<T>(
        &self,
        read: impl Fn(&Pinned) -> Result<T, ScanError>,
    ) -> Result<T, ReadError> {
        loop {
            if !self.reads_disk && self.is_reloading() {
                return Err(ReadError::NeedsDisk);
            }
            let view = self.pin();
            match read(&view) {
                Ok(value) => return Ok(value),
                Err(ScanError::Rejected(rejection)) => return Err(rejection.into()),
                Err(ScanError::TooLarge(bytes)) => return Err(ReadError::TooLarge(bytes)),
                Err(ScanError::NeedsDisk) => return Err(ReadError::NeedsDisk),
                Err(ScanError::Overtaken) => {}
                Err(ScanError::Missing(_)) if view.compacted_now() > view.compacted => {}
                Err(error @ (ScanError::Failed(_) | ScanError::Missing(_))) => {
                    return Err(into_failure(error).into());
                }
            }
        }
    }

    fn pin(&self) -> Pinned {
        let store = self.shared.store.read();
        Pinned {
            shared: Arc::clone(&self.shared),
            generation: store.generation,
            current: store.revision,
            compacted: store.compacted,
            hold: None,
            reads_disk: self.reads_disk,
        }
    }
}

impl History for Reader {
    fn current_revision(&self) -> i64 {
        self.revision()
    }

    fn compacted_revision(&self) -> i64 {
        Reader::compacted_revision(self)
    }

    fn raft_term(&self) -> u64 {
        self.shared.gauges.raft_term.load(Ordering::Relaxed)
    }

    /// Reads from memory where it reaches back to `from`, whatever was compacted meanwhile, and else from disk.
    fn records(&self, from: i64, limit: usize, out: &mut Vec<Record>) -> Result<i64, HistoryError> {
        if !self.reads_disk && self.is_reloading() {
            return Err(HistoryError::NeedsDisk);
        }
        let mut next = Revision::new(from, 0);
        let full = out.len().saturating_add(limit.max(1));
        while out.len() < full || next.sub > 0 {
            let covers_from = {
                let store = self.shared.store.read();
                if next.main > store.revision {
                    return Ok(next.main);
                }
                store.tail.covers_from()
            };
            let is_full = if next.main < covers_from {
                self.records_on_disk(&mut next, covers_from, full, out)?
            } else {
                self.records_in_tail(&mut next, full, out)
            };
            if is_full {
                break;
            }
        }
        Ok(next.main)
    }

    fn value_at(&self, key: &[u8], main: i64) -> Result<Option<Encoded>, Failure> {
        let read = self.at_one_revision(|view| {
            if main < view.compacted || main < 1 {
                return Ok(None);
            }
            let mut scan =
                Scan::new(KeyRange::new(key, b""), main.min(view.current), Projection::Records);
            view.scan(&mut scan)?;
            scan.fetch(view)?;
            Ok(scan.into_records().pop())
        });
        read.map_err(|error| match error {
            ReadError::Failure(failure) => failure,
            error => Failure::because("an old value", error),
        })
    }
}

impl Reader {
    /// Takes a slice out of the tail. Returns whether `out` is full and `next` the start of a revision.
    fn records_in_tail(&self, next: &mut Revision, full: usize, out: &mut Vec<Record>) -> bool {
        let store = self.shared.store.read();
        if next.main < store.tail.covers_from() {
            return false;
        }
        // A long entry admits readers before its revision is complete.
        let complete_since = |from| {
            store.tail.since(from).take_while(|record| record.revision.main <= store.revision)
        };
        for record in complete_since(*next).take(SLICE) {
            if out.len() >= full && record.revision.main > next.main {
                *next = Revision::new(next.main + 1, 0);
                return true;
            }
            *next = Revision::new(record.revision.main, record.revision.sub + 1);
            out.push(record.clone());
        }
        if complete_since(*next).next().is_none() {
            *next = Revision::new(store.revision + 1, 0);
            return true;
        }
        false
    }

    /// Reads about [`SLICE_BYTES`] at most of the records below `end` from disk.
    /// Returns whether `out` is full and `next` the start of a revision.
    fn records_on_disk(
        &self,
        next: &mut Revision,
        end: i64,
        full: usize,
        out: &mut Vec<Record>,
    ) -> Result<bool, HistoryError> {
        if !self.reads_disk {
            return Err(HistoryError::NeedsDisk);
        }
        let first = next.main;
        let (mut is_full, mut is_damaged, mut bytes) = (false, false, 0);
        self.backend().scan(
            Bucket::Key,
            RecordKey::new(*next, false).as_bytes(),
            &mut |key, kv| {
                let Some((revision, is_tombstone)) = RecordKey::decode(key) else {
                    is_damaged = true;
                    return ControlFlow::Break(());
                };
                if revision.main >= end {
                    return ControlFlow::Break(());
                }
                if (out.len() >= full || bytes >= SLICE_BYTES) && revision.main > next.main {
                    is_full = true;
                    return ControlFlow::Break(());
                }
                *next = Revision::new(revision.main, revision.sub + 1);
                bytes += kv.len();
                out.push(Record { revision, is_tombstone, kv: kv.into() });
                ControlFlow::Continue(())
            },
        )?;
        if is_damaged {
            return Err(Failure::damage("a key of bucket `key` is no revision").into());
        }
        // Checked last: a compaction may have deleted some of the records while they were read.
        let compacted = self.shared.store.read().compacted;
        if first < compacted {
            return Err(HistoryError::Compacted(compacted));
        }
        *next = Revision::new(if is_full { next.main + 1 } else { end }, 0);
        Ok(is_full)
    }
}

/// # Members and alarms
///
/// These methods, and those about authentication, do not lock the store.
impl Reader {
    /// Increases when members, alarms, users or roles may have changed.
    pub fn metadata_version(&self) -> u64 {
        self.shared.gauges.metadata_version.load(Ordering::Relaxed)
    }

    /// Its parts belong to one index only if no entry is applied meanwhile.
    pub fn inventory(&self) -> Inventory {
        let limits = self.limits().clone();
        let Metadata { cluster, auth, .. } = &*self.metadata();
        Inventory {
            index: self.applied_index(),
            cluster: cluster.clone(),
            auth: auth.clone(),
            limits,
        }
    }

    /// Sorted by id.
    pub fn members(&self) -> Vec<Member> {
        self.metadata().cluster.members().cloned().collect()
    }

    pub fn member(&self, id: u64) -> Option<Member> {
        self.metadata().cluster.member(id).cloned()
    }

    /// Ids that were members once and can never be again.
    pub fn removed_members(&self) -> Vec<u64> {
        self.metadata().cluster.removed().collect()
    }

    /// Text such as `3.7.0`; `None` while undecided.
    pub fn cluster_version(&self) -> Option<String> {
        self.metadata().cluster.version().map(str::to_owned)
    }

    /// By which [rules](crate::rules) the cluster computes.
    pub fn rules_level(&self) -> u32 {
        self.metadata().cluster.rules_level()
    }

    /// The members that the database lists although they are not in Raft's configuration.
    pub fn stray_members(&self) -> Vec<u64> {
        self.metadata().cluster.strays().collect()
    }

    /// Whether a member has published a feature level, which etcd never does.
    pub fn is_retcd(&self, member: u64) -> bool {
        self.metadata().cluster.levels().of(member).is_some()
    }

    /// Whether a member has run that is not known to be retcd.
    pub fn may_have_etcd_members(&self) -> bool {
        let metadata = self.metadata();
        let cluster = &metadata.cluster;
        cluster.members().any(|it| it.is_published() && cluster.levels().of(it.id).is_none())
    }

    /// Whether the feature level is 0, so that a member may run etcd or return to it. Takes no lock.
    pub fn follows_etcd_rules(&self) -> bool {
        self.shared.gauges.rules_level.load(Ordering::Relaxed) == 0
    }

    /// The older etcd release whose apply rules this member follows.
    pub fn etcd_release(&self) -> Option<EtcdRelease> {
        self.shared
            .seen_etcd_release()
            .filter(|it| self.follows_etcd_rules() && it.may_run_in(&self.metadata().cluster))
    }

    /// Records the release of a peer. Call this before any entry of that peer is applied.
    /// Returns true if the release has changed.
    pub fn note_etcd_release(&self, release: EtcdRelease) -> bool {
        self.shared.etcd_release.swap(release.number(), Ordering::Relaxed) != release.number()
    }

    /// Whether the outcome of a grant depends on how etcd has sorted the role's permissions.
    pub fn is_ambiguous_grant(&self, request: &pb::AuthRoleGrantPermissionRequest) -> bool {
        self.metadata().auth.is_ambiguous_grant(request)
    }

    /// The number and the uncompressed size of all stored key versions. Takes no lock.
    pub fn record_totals(&self) -> (u64, u64) {
        let gauges = &self.shared.gauges;
        (gauges.records.load(Ordering::Relaxed), gauges.record_bytes.load(Ordering::Relaxed))
    }

    /// The size of the stored users and roles, with their names.
    pub fn auth_bytes(&self) -> u64 {
        self.metadata().auth.stored_bytes()
    }

    /// A member that has run and is not known to understand observers and arbiters.
    pub fn member_without_kinds(&self) -> Option<Member> {
        self.metadata().cluster.member_without_kinds().cloned()
    }

    /// The levels that a member still has to publish in order to have `level`, in this order.
    pub fn missing_rules_levels(&self, member: u64, level: u32) -> Vec<u32> {
        let metadata = self.metadata();
        let levels = metadata.cluster.levels();
        if !levels.is_known() {
            return if level == 0 { vec![0] } else { vec![0, level] };
        }
        Vec::from_iter((levels.of(member).unwrap_or(0) != level).then_some(level))
    }

    /// The level that a member publishes to keep the cluster's level from rising. Members that have not run yet do not count.
    pub fn held_rules_level(&self) -> u32 {
        let metadata = self.metadata();
        let cluster = &metadata.cluster;
        let published = cluster.members().filter(|it| it.is_published()).map(|it| it.id);
        match cluster.levels().lowest(published) {
            // The levels were only reset, as by a restore. Holding level 0 would disable features that are in use.
            0 if self.has_limits() || cluster.members().any(|it| !it.kind.is_full()) => {
                NEWEST_LEVEL
            }
            level => level.min(NEWEST_LEVEL),
        }
    }

    /// Which history the applied state belongs to.
    pub fn history_record(&self) -> HistoryRecord {
        // The index is read first, so that the record has all marks up to it.
        let applied = self.applied_index();
        HistoryRecord::clone(&self.metadata().history).at(applied)
    }

    /// What the cluster remembers of its continuous backup.
    pub fn backup(&self) -> Backup {
        self.metadata().cluster.backup().clone()
    }

    pub fn downgrade(&self) -> Downgrade {
        self.metadata().cluster.downgrade().clone()
    }

    /// All active alarms.
    pub fn alarms(&self) -> Vec<pb::AlarmMember> {
        self.metadata().alarms.list(pb::AlarmType::None)
    }

    /// Whether an alarm of this kind is active for any member.
    pub fn has_alarm(&self, kind: pb::AlarmType) -> bool {
        self.metadata().alarms.has(kind)
    }

    /// Why a conf change would be refused when applied now: the check that the leader makes before proposing.
    pub fn check_conf_change(&self, change: &ConfChange) -> Result<(), ReadError> {
        Ok(self.metadata().cluster.check(change, self.shared.config.learners_max)??)
    }
}

/// # Authentication and authorization
impl Reader {
    /// Whether authentication is on, as of the last batch of entries. Reads one atomic.
    pub fn auth_is_enabled(&self) -> bool {
        self.shared.gauges.auth_is_enabled.load(Ordering::Relaxed)
    }

    /// Counts the changes of users, roles and permissions.
    pub fn auth_revision(&self) -> u64 {
        self.shared.gauges.auth_revision.load(Ordering::Relaxed)
    }

    /// Checks whether a caller may do that now. `None` is an unauthenticated caller.
    pub fn permit(&self, caller: Option<&Identity>, action: Action<'_>) -> Result<(), Rejection> {
        let lessor = action.concerns_leases().then(|| self.shared.lessor.lock());
        self.metadata().auth.check(caller.into(), action, lessor.as_deref(), Rules::Etcd)
    }

    /// The identity under which the member itself changes data.
    pub fn own_identity(&self) -> Option<Identity> {
        self.metadata().auth.own_identity()
    }

    /// A copy of all users, with their password hashes.
    pub fn users(&self) -> BTreeMap<String, authpb::User> {
        self.metadata().auth.users()
    }

    /// A copy of all roles.
    pub fn roles(&self) -> BTreeMap<String, authpb::Role> {
        self.metadata().auth.roles()
    }

    pub fn has_user(&self, name: &str) -> bool {
        self.metadata().auth.password_hash(name) != Err(Rejection::AuthFailed)
    }

    /// Whether a user exists that was created without a password, and therefore cannot get one.
    pub fn is_user_without_password(&self, user: &str) -> bool {
        self.metadata().auth.password_hash(user) == Err(Rejection::NoPassword)
    }

    /// The hash that a password is compared with at a login, and the auth revision at which it was read.
    pub fn password_hash(&self, user: &str) -> Result<(Bytes, u64), Rejection> {
        let auth = &self.metadata().auth;
        if !auth.is_enabled() {
            return Err(Rejection::AuthNotEnabled);
        }
        Ok((auth.password_hash(user)?, auth.revision()))
    }

    /// The user of a simple token, whose lifetime starts again. `now` is the clock of
    /// [`apply`](crate::StateMachine::apply).
    pub fn token_user(&self, token: &str, now: Duration) -> Option<Identity> {
        // Read first: any later change of users or roles must make the identity outdated.
        let revision = self.auth_revision();
        let user = self.shared.tokens.read().user(token, now)?;
        Some(Identity { user, revision })
    }
}
