//! Apply: decodes one entry of the log, checks alarms and permissions, and executes its request.
//!
//! The order of the checks is etcd's. Compares, revisions and leases are checked further down, when the request is
//! executed; a request that is refused there has changed nothing.

mod auth;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prost::Message;
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::alarm_request::AlarmAction;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_api::raftpb::{ConfChange, Entry, EntryType};
use retcd_api::retcdpb::StoredLimits;
use retcd_mutants::{Mutant, is_on};

use crate::auth::{Action, Caller, Rules, required_action};
use crate::backend::{Change, Failure};
use crate::bump::{BUMPED_REVISION_MAX, Bump};
use crate::check::{charge, txn_keys};
use crate::cluster::Cluster;
use crate::entry::decode_parts;
use crate::etcd_release::EtcdRelease;
use crate::flush::meta_change;
use crate::history::HistoryRecord;
use crate::lease::{GrantError, Lessor};
use crate::limits::LimitTable;
use crate::mvcc::{RecordKey, Revision};
use crate::operations::cost::LONG_KEYS;
use crate::operations::range::{Query, read_revision};
use crate::operations::rest::Limits;
use crate::operations::write::{Writer, into_failure};
use crate::operations::{capacity, cost, txn};
use crate::outcome::{Applied, Response};
use crate::rejection::Rejection;
use crate::rules::LIMITS_LEVEL;
use crate::schema::{Bucket, meta};
use crate::shared::Shared;
use crate::stamps::Author;
use crate::store_lock::ApplyGuard;
use crate::v2;

/// The inner result is the deterministic response, the outer error a local failure.
type Outcome = Result<Result<Response, Rejection>, Failure>;

/// Applies entries to the locked store.
pub(crate) struct Applier<'a, 'l> {
    pub(crate) shared: &'a Shared,
    pub(crate) store: &'a mut ApplyGuard<'l>,
    pub(crate) budget: &'a mut Budget,
    pub(crate) now: Duration,
}

/// Decides where a slice of entries ends. A slice has either short entries that visit about [`LONG_KEYS`] keys together, or one
/// long entry.
pub(crate) struct Budget {
    visited_keys: u64,
    long_entry: LongEntry,
}

impl Budget {
    pub(crate) fn new(long_entry: LongEntry) -> Self {
        Budget { visited_keys: 0, long_entry }
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.visited_keys >= LONG_KEYS
    }
}

impl<'l> Applier<'_, 'l> {
    /// Applies one entry, unless its effects are there already. `None`: the entry is long, and must begin another slice.
    pub(crate) fn apply(
        &mut self,
        entry: &Entry,
        is_awaited: impl Fn(u64) -> bool,
    ) -> Result<Option<Applied>, Failure> {
        if entry.index <= self.store.applied_index {
            return Ok(Some(Applied {
                index: entry.index,
                request_id: 0,
                outcome: Ok(self.empty_response()),
                exceeds_quota: false,
                conf_change: None,
                is_publication: false,
                is_skipped: true,
            }));
        }
        if let Some(change) = self.store.auth.take_first_revision() {
            self.store.pending.push(change);
        }
        let release = self.shared.etcd_release.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.store.stored_etcd_release, release) != release {
            self.queue_changes([meta_change(meta::ETCD_RELEASE, release.to_be_bytes().to_vec())]);
        }
        if entry.index > self.store.applied_index + 1 {
            // The index in a database of etcd 3.4 may be behind its Raft snapshot.
            self.change_history(|history| *history = history.resumed(entry.index - 1));
        }
        let applied = match entry.r#type() {
            EntryType::EntryNormal => self.normal(entry, is_awaited)?,
            EntryType::EntryConfChange => Some(self.conf_change(entry)?),
            EntryType::EntryConfChangeV2 => {
                return Err(Failure::new("a joint membership change, which etcd never proposes"));
            }
        };
        if applied.is_some() {
            self.store.applied_index = entry.index;
            self.store.applied_term = entry.term;
            self.budget.long_entry = LongEntry::Leave;
        }
        Ok(applied)
    }

    fn normal(
        &mut self,
        entry: &Entry,
        is_awaited: impl Fn(u64) -> bool,
    ) -> Result<Option<Applied>, Failure> {
        let mut applied = Applied {
            index: entry.index,
            request_id: 0,
            outcome: Ok(self.empty_response()),
            exceeds_quota: false,
            conf_change: None,
            is_publication: false,
            is_skipped: false,
        };
        // A new leader begins its term with an empty entry.
        if entry.data.is_empty() {
            return Ok(Some(applied));
        }
        // Decoded in place: the message has room for every kind of request, and is slow to move.
        let mut request = pb::InternalRaftRequest::default();
        if let Err(error) = request.merge(entry.data.clone()) {
            if let Some(parts) = decode_parts(entry.data.clone()) {
                request = parts;
            } else {
                let request = v2::Request::decode(&entry.data)
                    .ok_or_else(|| Failure::because(format!("log entry {}", entry.index), error))?;
                self.v2_request(request, entry)?;
                return Ok(Some(applied));
            }
        }
        let header_id = request.header.as_ref().map_or(0, |header| header.id);
        applied.request_id = if header_id != 0 { header_id } else { request.id };
        applied.is_publication = request.cluster_member_attr_set.is_some();
        if applied.is_publication {
            self.change_history(|history| history.add_publication(entry));
        }
        if !self.shared.config.holds_keys
            && (touches_data(&request) || request.lease_checkpoint.is_some())
        {
            return Ok(Some(applied));
        }
        let cost = self.cost(&request);
        if cost > LONG_KEYS {
            match self.budget.long_entry {
                LongEntry::Apply => self.store.admit_readers(),
                LongEntry::Leave => return Ok(None),
            }
        }
        self.budget.visited_keys += cost;
        let is_awaited = applied.request_id != 0 && is_awaited(applied.request_id);
        applied.outcome = match self.check(&request, entry) {
            Ok(()) => {
                // A member that catches up has far more unwritten changes than the proposer had.
                let pending_bytes = if is_awaited { self.store.pending.bytes() } else { 0 };
                let fits_quota = self.shared.fits_quota(pending_bytes, quota_charge(&request));
                let (revision, records) = (self.store.revision, self.store.sizes.records);
                let outcome = self.request(&request, entry.index, is_awaited)?;
                if let Some(header) = &request.header {
                    let store = &mut **self.store;
                    if store.revision > revision {
                        store.stamps.push(store.revision, store.sizes.records - records, header);
                    }
                    if !is_awaited && !store.limits.is_empty() && outcome.is_ok() {
                        self.count_remote_write(&request, Author::of(header));
                    }
                }
                if let (true, Err(Rejection::OverLimit(exceeded))) = (is_awaited, &outcome) {
                    self.store.limits.count_refusal(exceeded);
                }
                let response_bytes = outcome.as_ref().map_or(0, |response| response.body.len());
                self.budget.visited_keys += response_bytes as u64 / cost::COPIED_BYTES_PER_KEY;
                applied.exceeds_quota = !fits_quota && outcome.is_ok();
                outcome
            }
            Err(rejection) => Err(rejection),
        };
        Ok(Some(applied))
    }

    fn v2_request(&mut self, request: v2::Request, entry: &Entry) -> Result<(), Failure> {
        let index = entry.index;
        match request {
            v2::Request::Metadata { path, value } => {
                self.change_history(|history| history.add_publication(entry));
                let changes = self.cluster().apply_v2(&path, &value);
                self.queue_changes(changes);
                Ok(())
            }
            v2::Request::Write { path } => Err(Failure::new(format!(
                "log entry {index} writes {}. {}",
                v2::describe(&path),
                v2::ADVICE
            ))),
            v2::Request::Other => Ok(()),
        }
    }

    /// The keys that a request visits.
    fn cost(&self, request: &pb::InternalRaftRequest) -> u64 {
        if let Some(put) = &request.put {
            cost::put(self.store, put)
        } else if let Some(txn) = &request.txn {
            cost::txn(self.store, txn)
        } else if let Some(delete) = &request.delete_range {
            cost::keys(self.store, &delete.key, &delete.range_end)
        } else if let Some(revoke) = &request.lease_revoke {
            1 + self.shared.lessor.lock().key_count(revoke.id) as u64
        } else if request.limits_set.is_some() {
            // It counts the keys under new prefixes.
            self.store.index.live_len()
        } else {
            1
        }
    }

    /// Counts a write that another member has admitted against the rates of this one, so that they hold for the whole cluster.
    fn count_remote_write(&self, request: &pb::InternalRaftRequest, author: Author<'_>) {
        let (table, author) = (&self.store.limits, author.name);
        let (limits, bytes) = if let Some(put) = &request.put {
            (table.of_call(author, [&*put.key]), put.encoded_len())
        } else if let Some(txn) = &request.txn {
            (table.of_call(author, txn_keys(txn, true)), txn.encoded_len())
        } else if let Some(delete) = &request.delete_range {
            (table.of_call(author, [&*delete.key]), delete.encoded_len())
        } else if request.lease_grant.is_some() {
            (table.of_call(author, []), 0)
        } else {
            return;
        };
        for limit in limits {
            limit.add_remote_write(bytes as u64, self.now);
        }
    }

    /// Checks alarms and permissions; the first refusal counts.
    fn check(&self, request: &pb::InternalRaftRequest, entry: &Entry) -> Result<(), Rejection> {
        self.check_corrupt_alarm(request)?;
        self.check_no_space_alarm(request, entry)?;
        self.check_permission(request, entry)
    }

    /// The older etcd release whose checks decide an entry.
    fn release_of(&self, request: &pb::InternalRaftRequest, entry: &Entry) -> Option<EtcdRelease> {
        // All releases decide a put in the same way.
        if request.put.is_some() {
            return None;
        }
        if is_stamped(request) { EtcdRelease::named_by(&entry.data) } else { self.peer_release() }
    }

    pub(crate) fn peer_release(&self) -> Option<EtcdRelease> {
        self.shared.seen_etcd_release().filter(|it| it.may_run_in(&self.store.cluster))
    }

    /// Under the CORRUPT alarm keys and leases are neither read nor written.
    fn check_corrupt_alarm(&self, request: &pb::InternalRaftRequest) -> Result<(), Rejection> {
        if touches_data(request) && self.store.alarms.has(pb::AlarmType::Corrupt) {
            return Err(Rejection::Corrupt);
        }
        Ok(())
    }

    /// Under the NOSPACE alarm requests that would grow the database are refused.
    fn check_no_space_alarm(
        &self,
        request: &pb::InternalRaftRequest,
        entry: &Entry,
    ) -> Result<(), Rejection> {
        if quota_charge(request) == 0 || !self.store.alarms.has(pb::AlarmType::Nospace) {
            return Ok(());
        }
        let is_put = |op: &pb::RequestOp| matches!(op.request, Some(Request::RequestPut(_)));
        let is_overlooked =
            self.release_of(request, entry).is_some_and(|it| !it.charges_nested_puts())
                && request
                    .txn
                    .as_ref()
                    .is_some_and(|it| !it.success.iter().chain(&it.failure).any(is_put));
        if is_overlooked { Ok(()) } else { Err(Rejection::NoSpace) }
    }

    /// Checks the permissions of the user in the entry's header. Requests that are not listed here were checked before
    /// the proposal, or come from members themselves.
    fn check_permission(
        &self,
        request: &pb::InternalRaftRequest,
        entry: &Entry,
    ) -> Result<(), Rejection> {
        if !self.store.auth.is_enabled() {
            return Ok(());
        }
        let action = if let Some(put) = &request.put {
            Action::Put(put)
        } else if let Some(txn) = &request.txn {
            Action::Txn(txn)
        } else if let Some(delete) = &request.delete_range {
            Action::DeleteRange(delete)
        } else if let Some(range) = &request.range {
            Action::Read { key: &range.key, range_end: &range.range_end }
        } else if let Some(revoke) = &request.lease_revoke {
            Action::ChangeLease(revoke.id)
        } else if let Some(action) = required_action(request) {
            action
        } else {
            return Ok(());
        };
        let caller = Caller::from(request.header.as_ref());
        let rules = match self.release_of(request, entry) {
            Some(release) => Rules::OlderEtcd { release, is_proposer: !is_stamped(request) },
            None if action.has_empty_range() && self.store.cluster.rules_level() == 0 => {
                Rules::Etcd
            }
            None => Rules::Level1,
        };
        self.store.auth.check(caller, action, Some(&self.shared.lessor.lock()), rules)
    }

    fn request(
        &mut self,
        request: &pb::InternalRaftRequest,
        index: u64,
        is_awaited: bool,
    ) -> Outcome {
        if let Some(put) = &request.put {
            return self.put(put);
        }
        if let Some(txn) = &request.txn {
            return self.txn(txn, is_awaited);
        }
        if let Some(delete) = &request.delete_range {
            return self.delete_range(delete);
        }
        if let Some(range) = &request.range {
            return self.range(range, is_awaited);
        }
        if let Some(compaction) = &request.compaction {
            return Ok(self.compact(compaction, index));
        }
        if let Some(grant) = &request.lease_grant {
            return Ok(self.lease_grant(grant));
        }
        if let Some(revoke) = &request.lease_revoke {
            return Ok(self.lease_revoke(revoke.id));
        }
        if let Some(checkpoint) = &request.lease_checkpoint {
            return Ok(self.lease_checkpoint(checkpoint));
        }
        if let Some(limits) = &request.limits_set {
            return Ok(self.limits_set(limits, index));
        }
        if let Some(alarm) = &request.alarm {
            return Ok(Ok(self.alarm(alarm)));
        }
        if let Some(attributes) = &request.cluster_member_attr_set {
            let level = self.store.cluster.levels().of(attributes.member_id);
            if level != Some(attributes.rules_level) && self.store.limits.version() > 0 {
                // It may have run another program, and missed limits.
                self.replace_limits(&StoredLimits { version: 0, ..self.store.limits.stored() });
            }
            let changes = self.cluster().set_attributes(attributes);
            return Ok(Ok(self.queue_changes(changes)));
        }
        if let Some(version) = &request.cluster_version_set {
            let changes = self.cluster().set_version(&version.ver);
            return Ok(Ok(self.queue_changes(changes)));
        }
        if let Some(downgrade) = &request.downgrade_info_set {
            let changes = self.cluster().set_downgrade(downgrade);
            return Ok(Ok(self.queue_changes(changes)));
        }
        if request.downgrade_version_test.is_some() {
            return Ok(Ok(self.empty_response()));
        }
        let done = self.auth(request, index);
        Ok(done.unwrap_or(Err(Rejection::NotBuilt("this kind of request"))))
    }

    fn put(&mut self, request: &pb::PutRequest) -> Outcome {
        let mut writer = self.writer();
        if let Err(rejection) = txn::check_put(&writer, request) {
            return Ok(Err(rejection));
        }
        if let Err(exceeded) = capacity::check_put(writer.store(), request)
            && writer.store().enforces_capacity()
        {
            return Ok(Err(Rejection::OverLimit(exceeded.into())));
        }
        let mut body = Vec::new();
        txn::put(&mut writer, request, &mut body)?;
        Ok(writer.answer(body))
    }

    fn delete_range(&mut self, request: &pb::DeleteRangeRequest) -> Outcome {
        let mut writer = self.writer();
        let mut body = Vec::new();
        txn::delete_range(&mut writer, request, &mut body)?;
        Ok(writer.answer(body))
    }

    fn txn(&mut self, request: &pb::TxnRequest, is_awaited: bool) -> Outcome {
        let mut writer = self.writer();
        let outcome = txn::apply(&mut writer, request, is_awaited)?;
        Ok(outcome.and_then(|body| writer.answer(body)))
    }

    /// A range in the log: none is proposed today, but logs of old etcd releases may hold some.
    fn range(&mut self, request: &pb::RangeRequest, is_awaited: bool) -> Outcome {
        let revision = self.store.revision;
        let at = match read_revision(request.revision, revision, self.store.compacted) {
            Ok(at) => at,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let mut body = Vec::new();
        if is_awaited {
            let query = Query::new(request);
            query.answer(&**self.store, at, Limits::NONE, &mut body).map_err(into_failure)?;
        }
        Ok(Ok(Response { revision, body }))
    }

    /// Refuses reads below the revision from now on. The storage thread deletes the old records later.
    fn compact(
        &mut self,
        request: &pb::CompactionRequest,
        index: u64,
    ) -> Result<Response, Rejection> {
        let (requested, store) = (request.revision, &mut **self.store);
        if requested <= store.compacted {
            return Err(Rejection::Compacted { requested, compacted: store.compacted });
        }
        if requested > store.revision {
            return Err(Rejection::FutureRevision { requested, current: store.revision });
        }
        store.compactions.push(requested, store.compacted, index);
        store.compacted = requested;
        let revision = RecordKey::new(Revision::new(requested, 0), false);
        let change = meta_change(meta::SCHEDULED_COMPACT_REVISION, revision.as_bytes().to_vec());
        Ok(self.queue_changes([change]))
    }

    fn lease_grant(&mut self, request: &pb::LeaseGrantRequest) -> Result<Response, Rejection> {
        let granted = {
            let mut lessor = self.shared.lessor.lock();
            let granted =
                lessor.grant(request.id, request.ttl, self.now).map_err(|error| match error {
                    GrantError::Exists(id) => Rejection::LeaseExists(id),
                    GrantError::TtlTooLarge(ttl) => Rejection::LeaseTtlTooLarge(ttl),
                    GrantError::NoId => Rejection::LeaseNotFound(0),
                })?;
            self.store.pending.push(lease_change(&lessor, granted.id));
            granted
        };
        let answer =
            pb::LeaseGrantResponse { id: granted.id, ttl: granted.ttl_secs, ..Default::default() };
        Ok(Response { revision: self.store.revision, body: answer.encode_to_vec() })
    }

    /// Deletes the keys of a lease in one revision, in key order.
    fn lease_revoke(&mut self, id: i64) -> Result<Response, Rejection> {
        if is_on(Mutant::RevokeByOwnClock) && !self.shared.lessor.lock().is_primary() {
            return Ok(self.empty_response());
        }
        let mut writer = self.writer();
        if !writer.revoke(id) {
            return Err(Rejection::LeaseNotFound(id));
        }
        let response = writer.answer(Vec::new());
        self.store.pending.push(lease_change(&self.shared.lessor.lock(), id));
        response
    }

    fn lease_checkpoint(
        &mut self,
        request: &pb::LeaseCheckpointRequest,
    ) -> Result<Response, Rejection> {
        let mut lessor = self.shared.lessor.lock();
        for (at, checkpoint) in request.checkpoints.iter().enumerate() {
            if !lessor.exists(checkpoint.id) {
                for skipped in &request.checkpoints[at..] {
                    lessor.settle_checkpoint(skipped.id, skipped.remaining_ttl);
                }
                return Err(Rejection::LeaseNotFound(checkpoint.id));
            }
            lessor.checkpoint(checkpoint.id, checkpoint.remaining_ttl);
            self.store.pending.push(lease_change(&lessor, checkpoint.id));
        }
        drop(lessor);
        Ok(self.empty_response())
    }

    fn limits_set(
        &mut self,
        request: &pb::LimitsSetRequest,
        index: u64,
    ) -> Result<Response, Rejection> {
        let stored = StoredLimits::decode(request.limits.clone());
        let is_current = request.based_on == self.store.limits.version();
        let limits = stored.ok().filter(|_| is_current).ok_or(Rejection::LimitsChanged)?.limits;
        let is_agreed = !limits.is_empty() && self.store.cluster.rules_level() >= LIMITS_LEVEL;
        self.replace_limits(&StoredLimits { version: if is_agreed { index } else { 0 }, limits });
        Ok(self.empty_response())
    }

    fn replace_limits(&mut self, stored: &StoredLimits) {
        let table =
            Arc::new(self.store.read(|store| LimitTable::new(stored, &store.limits, &store.index)));
        self.store.pending.push(table.change());
        let mut published = self.shared.limits.write();
        self.shared.gauges.has_limits.store(!table.is_empty(), Ordering::Relaxed);
        (*published, self.store.limits) = (table.clone(), table);
    }

    fn alarm(&mut self, request: &pb::AlarmRequest) -> Response {
        let member = pb::AlarmMember { member_id: request.member_id, alarm: request.alarm };
        let alarms = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => self.store.alarms.list(request.alarm()),
            Ok(AlarmAction::Activate) if request.alarm != pb::AlarmType::None as i32 => {
                let change = Arc::make_mut(&mut self.store.alarms).activate(member);
                self.queue_changes(change);
                vec![member]
            }
            Ok(AlarmAction::Deactivate) => {
                match Arc::make_mut(&mut self.store.alarms).deactivate(member) {
                    Some(change) => {
                        self.queue_changes([change]);
                        vec![member]
                    }
                    None => Vec::new(),
                }
            }
            Ok(AlarmAction::Activate) | Err(_) => Vec::new(),
        };
        let answer = pb::AlarmResponse { header: None, alarms };
        Response { revision: self.store.revision, body: answer.encode_to_vec() }
    }

    fn conf_change(&mut self, entry: &Entry) -> Result<Applied, Failure> {
        let mut change = ConfChange::decode(entry.data.clone()).map_err(|error| {
            Failure::because(format!("membership entry {}", entry.index), error)
        })?;
        let request_id = change.id;
        if let Some(bump) = Bump::of_conf_change(&change) {
            self.bump_revision(bump, entry.index);
        }
        let verdict = self
            .store
            .cluster
            .check(&change, self.shared.config.learners_max)
            .unwrap_or(Err(Rejection::MemberUnreadable));
        match &verdict {
            Ok(()) => {
                let changes = self.cluster().apply(&change)?;
                self.queue_changes(changes);
                self.store.pending.awaits_conf_state = true;
            }
            Err(_) => change.node_id = 0,
        }
        Ok(Applied {
            index: entry.index,
            request_id,
            outcome: verdict.map(|()| Response::default()),
            exceeds_quota: false,
            conf_change: Some(change),
            is_publication: false,
            is_skipped: false,
        })
    }

    /// As in a restore, a record without a key raises the revision, and a compaction follows.
    fn bump_revision(&mut self, bump: Bump, index: u64) {
        let revision = bump.above(self.store.revision).min(BUMPED_REVISION_MAX);
        if revision <= self.store.revision || !self.shared.config.holds_keys {
            return;
        }
        self.store.revision = revision - 1;
        let mut writer = self.writer();
        writer.put(b"", b"", 0);
        let compaction = pb::CompactionRequest { revision, physical: false };
        let written = writer.answer(Vec::new());
        written.and_then(|_| self.compact(&compaction, index)).expect("the revision is new");
    }

    fn change_history(&mut self, change: impl FnOnce(&mut HistoryRecord)) {
        change(Arc::make_mut(&mut self.store.history));
        self.queue_changes([self.store.history.change()]);
    }

    fn cluster(&mut self) -> &mut Cluster {
        Arc::make_mut(&mut self.store.cluster)
    }

    fn writer(&mut self) -> Writer<'_, 'l> {
        Writer::new(self.store, self.shared)
    }

    /// Queues changes for the disk, and returns an empty response, as most requests that make such changes need it.
    pub(crate) fn queue_changes(&mut self, changes: impl IntoIterator<Item = Change>) -> Response {
        for change in changes {
            self.store.pending.push(change);
        }
        self.empty_response()
    }

    fn empty_response(&self) -> Response {
        Response { revision: self.store.revision, body: Vec::new() }
    }
}

/// Whether a request is a change of keys or leases that a retcd member has proposed.
fn is_stamped(request: &pb::InternalRaftRequest) -> bool {
    request.header.as_ref().is_some_and(|header| header.time_ms != 0)
}

/// Whether a request reads or writes keys, or grants or revokes a lease.
fn touches_data(request: &pb::InternalRaftRequest) -> bool {
    request.put.is_some()
        || request.range.is_some()
        || request.delete_range.is_some()
        || request.txn.is_some()
        || request.compaction.is_some()
        || request.lease_grant.is_some()
        || request.lease_revoke.is_some()
}

/// Bytes that the quota and the NOSPACE alarm count for a request; 0 always passes.
fn quota_charge(request: &pb::InternalRaftRequest) -> u64 {
    if let Some(put) = &request.put {
        return charge::put(put);
    }
    if let Some(txn) = &request.txn {
        return charge::txn(txn);
    }
    if request.lease_grant.is_some() { charge::LEASE_GRANT } else { 0 }
}

/// The change that stores a lease, or deletes it when it does not exist.
fn lease_change(lessor: &Lessor, id: i64) -> Change {
    Change {
        bucket: Bucket::Lease,
        key: id.to_be_bytes().to_vec(),
        value: lessor.to_stored(id).map(|lease| lease.encode_to_vec()),
    }
}

/// What to do if a slice begins with an entry that visits thousands of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LongEntry {
    Apply,
    /// Apply nothing: the thread has other work that must not wait.
    Leave,
}
