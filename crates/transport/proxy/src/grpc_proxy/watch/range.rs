//! A watched range: its upstream watches (*sources*), its client watches (*receivers*), and recent events for later receivers.
//!
//! ```text
//!                        tail_start          position
//!   revisions   ─────────────┼──────────────────┼─────────►
//!   source                   [ kept events …    ] next answer of the cluster
//!   receiver                         ▲ from here on: first the kept events, then the new ones, under one lock
//! ```
//!
//! One source is nearly always enough. Another is started when a client needs older events than are kept, or previous values
//! that the first source lacks. Two sources merge as soon as one can serve the receivers of the other.
//!
//! Invariants
//! - a source has every event of its range from `tail_start` to `position`, and nothing later;
//! - a receiver got every event that it wants below `next`, and none from there on;
//! - `tail_start` of a source is not above `next` of any of its receivers;
//! - no source starts at a future revision: a member would send no progress on the whole upstream
//!   stream, which other clients share.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use retcd_api::RESTORED_REASON;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb::{ResponseHeader, WatchResponse};
use tokio::sync::mpsc;

use super::events::{Batch, Kept, Options};
use super::outbox::Outbox;
use crate::grpc_proxy::users::User;

/// The bytes of recent events that a source keeps.
const TAIL_BYTES: usize = 256 << 10;
/// The limit when there are many sources.
const TAIL_BYTES_SHORT: usize = 4 << 10;
/// The number of sources at which the lower limit applies.
const MANY_SOURCES: usize = 256;
/// A receiver joins a source that is catching up only if the source is at most this many revisions behind the receiver.
const SKIPPED_MAX: i64 = 10_000;

/// The keys of a watch. `key` is never empty. An empty `end` means only `key`; `\0` means no upper bound.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct KeyRange {
    pub(super) key: Bytes,
    pub(super) end: Bytes,
}

impl KeyRange {
    /// `None` for a range that is empty.
    pub(super) fn of_request(key: Bytes, end: Bytes) -> Option<Self> {
        let key = if key.is_empty() { Bytes::from_static(b"\0") } else { key };
        (end.is_empty() || end[..] == [0] || end > key).then_some(KeyRange { key, end })
    }
}

/// One watch of a client.
#[derive(Clone)]
pub(super) struct Receiver {
    pub(super) watch_id: i64,
    pub(super) outbox: Arc<Outbox>,
    /// The user whose permission for the range was checked.
    pub(super) user: Arc<User>,
    pub(super) needs_leader: bool,
    pub(super) options: Options,
    /// The first revision that the watch has not received.
    pub(super) next: i64,
    /// The newest header of the cluster when the watch was created or parked.
    pub(super) header: ResponseHeader,
}

/// Where a new receiver begins.
#[derive(Debug, Clone, Copy)]
pub(super) enum Start {
    /// After [`Receiver::header`], or at the source's `tail_start` if that is later.
    Now,
    /// At [`Receiver::next`].
    At,
    /// At [`Receiver::next`], after the receiver was parked. The client is not notified.
    Again,
}

/// Why an upstream watch has ended.
pub(super) enum End {
    /// See [`Command::Leader`].
    Restart,
    /// Its next events are before this compact revision.
    Compacted(i64),
    /// The cluster has another history now, with this revision.
    Restored(i64),
    Failed(RpcError),
}

/// A request to the task of a source.
#[derive(Debug)]
pub(super) enum Command {
    /// Send a progress request upstream.
    Progress,
    /// Restart the watch with require-leader, because a receiver must be notified of a lost leader.
    Leader,
}

/// The parameters with which a source starts or resumes its upstream watch.
pub(super) struct Plan {
    pub(super) id: u64,
    pub(super) user: Arc<User>,
    pub(super) needs_leader: bool,
    pub(super) next: i64,
    pub(super) header: ResponseHeader,
    /// Whether there may be events to catch up on.
    pub(super) is_behind: bool,
    pub(super) prev_kv: bool,
}

/// The state of a range.
#[derive(Default)]
pub(super) struct Watched {
    /// This state was removed from the table of ranges; look the range up again.
    pub(super) is_removed: bool,
    sources: Vec<Source>,
    sources_made: u64,
}

/// An upstream watch.
struct Source {
    id: u64,
    /// The user whose token the upstream watch uses.
    user: Arc<User>,
    /// Whether its events have previous values.
    prev_kv: bool,
    /// Whether it ends when the leader is lost.
    needs_leader: bool,
    tail_start: i64,
    position: i64,
    /// The header with the newest revision that the store is known to have had.
    header: ResponseHeader,
    /// The source is catching up until `position` reaches this revision.
    behind_until: i64,
    tail: VecDeque<Kept>,
    tail_bytes: usize,
    receivers: BTreeMap<u64, Receiver>,
    /// The receivers that wait for progress.
    awaiting: BTreeSet<u64>,
    /// Ends the upstream watch when it is dropped.
    commands: mpsc::UnboundedSender<Command>,
}

impl Watched {
    /// Adds a receiver, and replays the kept events that it wants. If no existing source can serve it, returns
    /// the plan and channel for the task of a new source.
    pub(super) fn join(
        &mut self,
        range: &KeyRange,
        id: u64,
        mut receiver: Receiver,
        start: Start,
    ) -> Option<(Plan, mpsc::UnboundedReceiver<Command>)> {
        let found = self.sources.iter_mut().find(|source| source.suits(&receiver, start));
        if let Start::Now = start {
            let oldest = found.as_ref().map_or(0, |source| source.tail_start);
            receiver.next = oldest.max(receiver.header.revision + 1);
            receiver.header.revision = receiver.next - 1;
        }
        let header = receiver.header;
        if let Start::Now | Start::At = start {
            receiver.answer(WatchResponse { created: true, ..answer_at(header) });
        }
        if let Some(source) = found {
            source.add(range, id, receiver);
            return None;
        }
        self.sources_made += 1;
        let (commands, inbox) = mpsc::unbounded_channel();
        let first = receiver.next.min(header.revision + 1);
        let source = Source {
            id: self.sources_made,
            user: receiver.user.clone(),
            prev_kv: receiver.options.prev_kv,
            // If the leader is lost, the source restarts for the watches that do not require a leader.
            needs_leader: true,
            tail_start: first,
            position: first - 1,
            header,
            // A parked receiver always counts as lagging.
            behind_until: if let Start::Again = start { i64::MAX } else { header.revision },
            awaiting: BTreeSet::new(),
            tail: VecDeque::new(),
            tail_bytes: 0,
            receivers: BTreeMap::from([(id, receiver)]),
            commands,
        };
        let plan = source.plan();
        self.sources.push(source);
        Some((plan, inbox))
    }

    /// Removes a receiver, which may be gone already, and the sources that nobody needs.
    pub(super) fn leave(&mut self, receiver: u64) {
        for source in &mut self.sources {
            source.receivers.remove(&receiver);
            source.awaiting.remove(&receiver);
        }
        self.drop_idle();
    }

    fn drop_idle(&mut self) {
        self.sources.retain(|source| !source.receivers.is_empty());
    }

    /// The number of upstream watches. Without any, the range can be forgotten.
    pub(super) fn sources(&self) -> usize {
        self.sources.len()
    }

    /// The number of receivers beyond the first on each source.
    pub(super) fn coalesced(&self) -> usize {
        self.sources.iter().map(|source| source.receivers.len().saturating_sub(1)).sum()
    }

    /// Sends a progress request on the receiver's upstream watch.
    pub(super) fn request_progress(&mut self, receiver: u64) {
        let mut sources = self.sources.iter_mut();
        if let Some(source) = sources.find(|source| source.receivers.contains_key(&receiver)) {
            source.awaiting.insert(receiver);
            // Fails when the upstream watch has just ended.
            let _ = source.commands.send(Command::Progress);
        }
    }

    /// Records that a source has got all events up to `revision`. Returns whether it still needs a
    /// progress notification: a member ignores a request while any watch of the stream lags.
    pub(super) fn advance(&mut self, source: u64, revision: i64) -> bool {
        self.sources.iter_mut().find(|other| other.id == source).is_some_and(|source| {
            source.advance(revision);
            !source.awaiting.is_empty() || source.position < source.behind_until
        })
    }

    /// Delivers an upstream response. `all_sources` counts the sources of all ranges. Returns how many receivers shared its events.
    pub(super) fn publish(
        &mut self,
        range: &KeyRange,
        source: u64,
        mut answer: WatchResponse,
        all_sources: usize,
    ) -> usize {
        let Some(source) = self.sources.iter_mut().find(|other| other.id == source) else {
            return 0;
        };
        let header = answer.header.unwrap_or_default();
        source.header.revision = source.header.revision.max(header.revision);
        if answer.events.is_empty() {
            source.progress(answer.watch_id, header);
        }
        // The upstream watch may have started one revision early.
        answer
            .events
            .retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision > source.position));
        let Some(batch) = Batch::new(answer.header, answer.events) else { return 0 };
        let receivers = source.receivers.len();
        source.deliver(range, batch, all_sources);
        if self.sources.len() > 1 {
            self.merge(range);
        }
        self.drop_idle();
        receivers
    }

    /// Merges each source into another one that can serve all of its receivers, if there is one.
    fn merge(&mut self, range: &KeyRange) {
        let mut position = 0;
        while position < self.sources.len() {
            let old = self.sources.remove(position);
            let target = self.sources.iter_mut().find(|source| source.can_replace(&old));
            if let Some(target) = target {
                target.awaiting.extend(old.awaiting);
                for (id, receiver) in old.receivers {
                    target.add(range, id, receiver);
                }
            } else {
                self.sources.insert(position, old);
                position += 1;
            }
        }
    }

    /// Handles the end of an upstream watch. Ends the affected receivers, and returns the plan for
    /// the remaining ones, if any.
    pub(super) fn resume(&mut self, source: u64, end: &End) -> Option<Plan> {
        let source = self.sources.iter_mut().find(|other| other.id == source)?;
        match end {
            End::Restart => {}
            End::Compacted(revision) => source.compacted(*revision),
            End::Restored(revision) => {
                source.end(|_| true, |receiver| receiver.cancel(*revision, RESTORED_REASON));
            }
            End::Failed(error) => source.fail(error),
        }
        let plan = (!source.receivers.is_empty()).then(|| source.plan());
        self.drop_idle();
        plan
    }
}

impl Source {
    /// Whether this source can deliver all events that a new receiver needs, without a long catch-up.
    fn suits(&self, receiver: &Receiver, start: Start) -> bool {
        let next = match start {
            Start::Now => self.tail_start.max(receiver.header.revision + 1),
            Start::At | Start::Again => receiver.next,
        };
        let is_soon = self.position >= self.behind_until || next - self.position <= SKIPPED_MAX;
        self.user.shares_with(&receiver.user)
            && self.tail_start <= next
            && is_soon
            && (self.prev_kv || !receiver.options.prev_kv)
    }

    /// Whether this source can take over all receivers of `other`.
    fn can_replace(&self, other: &Source) -> bool {
        self.tail_start <= other.position + 1
            && self.position >= other.position
            && other.receivers.values().all(|receiver| self.user.shares_with(&receiver.user))
            && (self.prev_kv || other.receivers.values().all(|receiver| !receiver.options.prev_kv))
    }

    fn add(&mut self, range: &KeyRange, id: u64, mut receiver: Receiver) {
        if receiver.needs_leader && !std::mem::replace(&mut self.needs_leader, true) {
            let _ = self.commands.send(Command::Leader);
        }
        self.header.revision = self.header.revision.max(receiver.header.revision);
        let missed = self.tail.partition_point(|kept| kept.last_revision < receiver.next);
        for kept in self.tail.range(missed..) {
            if !receiver.put(&mut kept.batch()) {
                return receiver.park(range, self.header);
            }
        }
        receiver.next = receiver.next.max(self.position + 1);
        self.receivers.insert(id, receiver);
    }

    fn deliver(&mut self, range: &KeyRange, mut batch: Batch, all_sources: usize) {
        let mut full = Vec::new();
        for (id, receiver) in &mut self.receivers {
            if !receiver.put(&mut batch) {
                full.push(*id);
            }
        }
        for id in full {
            if let Some(receiver) = self.receivers.remove(&id) {
                receiver.park(range, self.header);
            }
        }
        self.position = batch.last_revision();
        let kept = batch.keep(self.prev_kv);
        self.tail_bytes += kept.bytes();
        self.tail.push_back(kept);
        let limit = if all_sources < MANY_SOURCES { TAIL_BYTES } else { TAIL_BYTES_SHORT };
        while self.tail_bytes > limit
            && let Some(oldest) = self.tail.pop_front()
        {
            self.tail_bytes -= oldest.bytes();
            self.tail_start = oldest.last_revision + 1;
        }
    }

    /// Handles a progress notification: the cluster has sent all events up to the revision of `header`.
    fn progress(&mut self, watch_id: i64, header: ResponseHeader) {
        self.behind_until = 0;
        let applies = |receiver: &Receiver| receiver.next <= header.revision + 1;
        if watch_id >= 0 {
            let notified = self.receivers.values().filter(|it| it.options.progress && applies(it));
            notified.for_each(|receiver| receiver.answer(answer_at(header)));
            return self.advance(header.revision);
        }
        // The client library decides about `advance`, and drops the early answers of old members.
        self.awaiting.retain(|id| {
            let Some(receiver) = self.receivers.get(id) else { return false };
            if applies(receiver) {
                receiver.outbox.progressed(receiver.watch_id, header);
            }
            // A lagging member will catch up. A watch that starts in the future gets no answer.
            !applies(receiver) && receiver.next <= self.header.revision + 1
        });
    }

    fn advance(&mut self, revision: i64) {
        if revision > self.position {
            self.position = revision;
            self.header.revision = self.header.revision.max(revision);
            self.receivers.values_mut().for_each(|it| it.next = it.next.max(revision + 1));
        }
    }

    fn compacted(&mut self, revision: i64) {
        self.end(|it| it.next < revision || revision == 0, |it| it.cancel(revision, ""));
        self.header.revision = self.header.revision.max(revision);
        if self.position + 1 < revision {
            // The kept events precede the compacted gap, so they are discarded.
            (self.tail_start, self.position) = (revision, revision - 1);
            (self.tail, self.tail_bytes) = (VecDeque::new(), 0);
        }
    }

    /// A refusal ends only the watches of the source's user. The next user's token takes over.
    fn fail(&mut self, error: &RpcError) {
        let user = self.user.clone();
        let is_of_user = |receiver: &Receiver| Arc::ptr_eq(&receiver.user, &user);
        match error {
            RpcError::NoLeader => {
                self.needs_leader = false;
                let end = |receiver: &Receiver| receiver.outbox.end(RpcError::NoLeader);
                self.end(|receiver| receiver.needs_leader, end);
            }
            RpcError::InvalidAuthToken
            | RpcError::AuthOldRevision
            | RpcError::UserEmpty
            | RpcError::PermissionDenied => {
                // The client opens another stream with a new token, and reports a refusal there.
                let text = "the token of this stream has expired, or its permissions have changed";
                let error = RpcError::other(Code::Unavailable, text);
                self.end(is_of_user, |receiver| receiver.outbox.end(error.clone()));
            }
            error => self.end(is_of_user, |receiver| receiver.cancel(0, error.message())),
        }
        if !self.receivers.values().any(is_of_user)
            // The newest receiver is the least likely to have an expired token.
&& let Some(next) = self.receivers.values().next_back()
        {
            self.user = next.user.clone();
        }
    }

    /// Notifies and removes the receivers that match `is_over`.
    fn end(&mut self, is_over: impl Fn(&Receiver) -> bool, notify: impl Fn(&Receiver)) {
        self.receivers.retain(|_, receiver| {
            let is_over = is_over(receiver);
            if is_over {
                notify(receiver);
            }
            !is_over
        });
    }

    /// The parameters to start or resume the upstream watch.
    fn plan(&self) -> Plan {
        Plan {
            id: self.id,
            user: self.user.clone(),
            needs_leader: self.needs_leader,
            next: (self.position + 1).min(self.header.revision),
            header: self.header,
            is_behind: self.position < self.behind_until,
            prev_kv: self.prev_kv,
        }
    }
}

impl Receiver {
    /// Delivers the events that this receiver wants. Returns false if its outbox is full.
    fn put(&mut self, batch: &mut Batch) -> bool {
        let last = batch.last_revision();
        if last < self.next {
            return true;
        }
        let write = |output: &mut _| batch.put(output, self.watch_id, self.next, self.options);
        let is_put = self.outbox.put(last, write).is_some();
        if is_put {
            self.next = last + 1;
        }
        is_put
    }

    fn answer(&self, answer: WatchResponse) {
        // Clients rely on a header.
        let header = Some(answer.header.unwrap_or_default());
        self.outbox.put_control(&WatchResponse { header, watch_id: self.watch_id, ..answer });
    }

    fn cancel(&self, compact_revision: i64, reason: &str) {
        let cancel_reason = reason.to_owned();
        self.answer(WatchResponse {
            canceled: true,
            compact_revision,
            cancel_reason,
            ..WatchResponse::default()
        });
        self.outbox.canceled(self.watch_id);
    }

    fn park(mut self, range: &KeyRange, header: ResponseHeader) {
        self.header.revision = self.header.revision.max(header.revision);
        self.outbox.clone().park(range.clone(), self);
    }
}

fn answer_at(header: ResponseHeader) -> WatchResponse {
    WatchResponse { header: Some(header), ..WatchResponse::default() }
}
