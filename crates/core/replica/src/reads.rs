//! Linearizable reads: rounds of Raft's `ReadIndex`.
//!
//! A member applies an entry before it acknowledges or shows it. So the state of the only member of a cluster is never stale, once
//! it has applied an entry of its own term ([`Replica::is_linearizable`]). That does not hold for a sole voter with a learner or an
//! observer, which may apply a committed entry first.
//!
//! With other members a read needs Raft's `ReadIndex`, which costs a round of messages. One request serves all callers that
//! wait when it is sent; those that come later share the next one. Lease renewals need only the index, reads also its entries:
//!
//! ```text
//!   callers ─► next ─► request ─► Raft: index ─┬─► confirmations are answered
//!                                              └─► applied here? ─► reads are answered
//! ```
//!
//! Between nearby members the next request waits for the response to the previous one. If rounds are slow, requests overlap at a limited
//! rate. The clock decides only when a request is sent, never which callers it serves.
//!
//! If a response is overdue or the leader changes, another request follows, with a new context. The earlier ones stay open, since
//! their responses may only be late. A response serves the callers of its request and of all earlier ones, and never those of a
//! later one.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use retcd_consensus::ReadState;
use retcd_mutants::{Mutant, is_on};

use crate::environment::Environment;
use crate::pacing::LatencyDetector;
use crate::replica::Replica;

/// The value of `awaited` while no read waits for apply.
const NO_INDEX: u64 = u64::MAX;
/// The most open read index requests. They span eight election timeouts; a response that takes longer is ignored.
const REQUESTS_MAX: usize = 16 + OVERLAPPING_MAX;
/// Rounds that take this long overlap.
const SLOW_ROUND: Duration = Duration::from_millis(1);
/// Overlapping requests are spread over the duration of a round in this many intervals.
const REQUESTS_PER_ROUND: u32 = 8;
/// With this many open requests, only a retry adds another.
const OVERLAPPING_MAX: usize = 2 * REQUESTS_PER_ROUND as usize;

/// What a caller waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// The read index is known.
    Index,
    /// The read index is applied.
    State,
}

/// The callers that wait for a read index, or for its entries.
pub(crate) struct Rounds<R> {
    state: Mutex<State<R>>,
    /// The index of the first reads in [`State::unapplied`]. Written under the lock, read without.
    awaited: AtomicU64,
    /// The highest read index so far.
    highest: AtomicU64,
}

struct State<R> {
    /// The callers that wait for the next request to be sent.
    next: Callers<R>,
    /// The open read index requests, oldest first.
    requests: VecDeque<Request<R>>,
    /// Reads that wait for their read index to be applied, oldest first.
    unapplied: VecDeque<(u64, Vec<R>)>,
    slow_rounds: LatencyDetector,
    /// The duration of the last round.
    took: Duration,
}

/// When the next request is sent.
#[derive(Debug, PartialEq, Eq)]
enum Start {
    Now,
    At(Duration),
    /// After a response, or when a caller arrives.
    Later,
}

impl<R> State<R> {
    fn may_send(&self) -> bool {
        self.requests.len() < if self.slow_rounds.is_slow() { OVERLAPPING_MAX } else { 1 }
    }
}

struct Request<R> {
    context: u64,
    sent_at: Duration,
    callers: Callers<R>,
}

struct Callers<R> {
    confirmations: Vec<R>,
    reads: Vec<R>,
}

impl<R> Default for Callers<R> {
    fn default() -> Self {
        Callers { confirmations: Vec::new(), reads: Vec::new() }
    }
}

impl<R> Callers<R> {
    fn is_empty(&self) -> bool {
        self.confirmations.is_empty() && self.reads.is_empty()
    }

    fn merge(mut self, mut later: Self) -> Self {
        self.confirmations.append(&mut later.confirmations);
        self.reads.append(&mut later.reads);
        self
    }
}

impl<R> Default for Rounds<R> {
    fn default() -> Self {
        let state = State {
            next: Callers::default(),
            requests: VecDeque::new(),
            unapplied: VecDeque::new(),
            slow_rounds: LatencyDetector::new(SLOW_ROUND),
            took: Duration::ZERO,
        };
        Rounds {
            state: Mutex::new(state),
            awaited: AtomicU64::new(NO_INDEX),
            highest: AtomicU64::new(0),
        }
    }
}

impl<R: Copy + Ord> Rounds<R> {
    /// Adds a caller. Returns whether a request has to be sent or scheduled.
    fn join(&self, reply_to: R, need: Need) -> bool {
        let mut state = self.state.lock();
        let is_first = state.may_send() && state.next.is_empty();
        let State { next, requests, .. } = &mut *state;
        let callers = match requests.back_mut() {
            Some(request) if is_on(Mutant::JoinRunningRound) => &mut request.callers,
            _ => next,
        };
        match need {
            Need::Index => callers.confirmations.push(reply_to),
            Need::State => callers.reads.push(reply_to),
        }
        is_first || requests.is_empty()
    }

    /// Drops the callers that have given up; `cancelled` is sorted.
    fn forget(&self, cancelled: &[R]) {
        let mut state = self.state.lock();
        let State { next, requests, unapplied, .. } = &mut *state;
        let is_wanted = |reply_to: &R| cancelled.binary_search(reply_to).is_err();
        let mut is_needed = false;
        for callers in requests.iter_mut().map(|request| &mut request.callers).chain([next]) {
            callers.confirmations.retain(is_wanted);
            callers.reads.retain(is_wanted);
            is_needed |= !callers.is_empty();
        }
        if !is_needed {
            requests.clear();
        }
        // The first element stays, because `awaited` holds its index.
        let mut is_first = true;
        unapplied.retain_mut(|(_, reads)| {
            reads.retain(is_wanted);
            std::mem::take(&mut is_first) || !reads.is_empty()
        });
    }

    /// Opens a request with `context`, if callers wait for one and it is due.
    fn begin(&self, context: u64, now: Duration) -> Start {
        let mut state = self.state.lock();
        if !state.may_send() || state.next.is_empty() {
            return Start::Later;
        }
        let due = state.requests.back().map(|last| last.sent_at + state.took / REQUESTS_PER_ROUND);
        if let Some(due) = due.filter(|due| *due > now) {
            return Start::At(due);
        }
        let callers = std::mem::take(&mut state.next);
        state.requests.push_back(Request { context, sent_at: now, callers });
        Start::Now
    }

    fn is_slow(&self) -> bool {
        self.state.lock().slow_rounds.is_slow()
    }

    /// Opens another request with `context`, if the response to the last one is overdue.
    fn retry(&self, context: u64, now: Duration, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        if state.requests.back().is_none_or(|last| last.sent_at + timeout > now) {
            return false;
        }
        let mut callers = std::mem::take(&mut state.next);
        if state.requests.len() == REQUESTS_MAX || is_on(Mutant::DiscardLateReadIndex) {
            callers = state.requests.pop_front().expect("a request is open").callers.merge(callers);
        }
        state.requests.push_back(Request { context, sent_at: now, callers });
        true
    }

    /// Handles a read index response. Returns the callers that waited only for the index, or `None` if no open request has this
    /// context.
    fn answered(&self, context: &[u8], index: u64, now: Duration) -> Option<Vec<R>> {
        let mut state = self.state.lock();
        let position = state.requests.iter().rposition(|request| {
            context == request.context.to_be_bytes() || is_on(Mutant::TakeOldReadIndex)
        })?;
        let took = now.saturating_sub(state.requests[position].sent_at);
        state.took = took;
        state.slow_rounds.record(took, false);
        let served = state.requests.drain(..=position).map(|request| request.callers);
        let Callers { confirmations, reads } = served.reduce(Callers::merge)?;
        self.highest.fetch_max(index, Ordering::Release);
        if !reads.is_empty() {
            state.unapplied.push_back((index, reads));
            self.awaited.store(state.unapplied[0].0, Ordering::Relaxed);
            // Pairs with the fence in `finish`: either the commit loop sees `awaited`, or this thread sees the new applied index.
            fence(Ordering::SeqCst);
        }
        Some(confirmations)
    }

    /// Takes the reads whose index is applied. `applied` is called after `awaited` has changed, so that no apply is missed.
    fn finish(&self, applied: impl Fn() -> u64) -> Vec<R> {
        let applied = || if is_on(Mutant::ReadBeforeApply) { NO_INDEX - 1 } else { applied() };
        fence(Ordering::SeqCst);
        let mut finished = Vec::new();
        if self.awaited.load(Ordering::Relaxed) > applied() {
            return finished;
        }
        let mut state = self.state.lock();
        while self.awaited.load(Ordering::Relaxed) <= applied() {
            let (index, mut reads) = state.unapplied.pop_front().expect("an index is awaited");
            debug_assert!(index <= applied(), "a read is answered after its index is applied");
            if finished.is_empty() {
                finished = reads;
            } else {
                finished.append(&mut reads);
            }
            let next = state.unapplied.front().map_or(NO_INDEX, |(index, _)| *index);
            self.awaited.store(next, Ordering::Relaxed);
            fence(Ordering::SeqCst);
        }
        finished
    }

    fn has_callers(&self) -> bool {
        let state = self.state.lock();
        !(state.requests.is_empty() && state.unapplied.is_empty())
    }

    /// The highest read index so far, which is at least the index of any answered caller.
    pub(crate) fn highest_index(&self) -> u64 {
        self.highest.load(Ordering::Acquire)
    }
}

impl<R: Copy + Ord> Replica<R> {
    /// Answers the read once this member's state holds everything that the cluster had acknowledged before the call. Only
    /// needed when the state is not [linearizable](Self::is_linearizable) anyway.
    pub fn join_reads(&self, reply_to: R, environment: &mut impl Environment<ReplyTo = R>) {
        if is_on(Mutant::ReadWithoutIndex) {
            environment.answer_reads(vec![reply_to]);
        } else {
            self.join_round(reply_to, Need::State, environment);
        }
    }

    pub(crate) fn join_round(
        &self,
        reply_to: R,
        need: Need,
        environment: &mut impl Environment<ReplyTo = R>,
    ) {
        if self.rounds.join(reply_to, need) {
            self.begin_read_round(environment);
        }
    }

    /// Forgets the reads whose callers have given up; `cancelled` is sorted. Without a leader they would wait for ever.
    pub fn forget_reads(&self, cancelled: &[R]) {
        self.rounds.forget(cancelled);
    }

    /// Whether a read waits for its index, or for the entries up to it.
    pub fn has_waiting_reads(&self) -> bool {
        self.rounds.has_callers()
    }

    /// When the oldest unanswered read index request was sent.
    pub fn read_index_awaited_since(&self) -> Option<Duration> {
        self.rounds.state.lock().requests.front().map(|request| request.sent_at)
    }

    /// Requests a read index for the waiting callers, now or when the request is due.
    pub fn begin_read_round(&self, environment: &mut impl Environment<ReplyTo = R>) {
        let context = environment.new_request_id();
        match self.rounds.begin(context, environment.now()) {
            Start::Now => self.request_read_index(context, environment),
            Start::At(due) => environment.begin_read_round_at(due),
            Start::Later => {}
        }
    }

    /// Lets this leader's rounds overlap if its own reads are slow, or if a round needs a distant voter.
    pub(crate) fn choose_read_overlap(&self, environment: &impl Environment<ReplyTo = R>) {
        let voters = self.raft().conf_state().voters.clone();
        let round_trips = voters.iter().filter_map(|voter| environment.round_trip(*voter));
        let nearby = round_trips.filter(|round_trip| *round_trip < SLOW_ROUND).count();
        let overlaps = nearby < voters.len() / 2 || self.rounds.is_slow();
        self.raft().set_overlaps_reads(overlaps);
    }

    /// Requests an index again if the response is overdue; at once when the leader has changed.
    pub(crate) fn retry_reads(
        &self,
        is_new_leader: bool,
        environment: &mut impl Environment<ReplyTo = R>,
    ) {
        // With the default election timeout this is etcd's 500 ms.
        let timeout = if is_new_leader { Duration::ZERO } else { self.election_timeout / 2 };
        let context = environment.new_request_id();
        if self.rounds.retry(context, environment.now(), timeout) {
            if !is_new_leader {
                environment.read_index_overdue(context, timeout);
            }
            self.request_read_index(context, environment);
        }
    }

    fn request_read_index(&self, context: u64, environment: &mut impl Environment<ReplyTo = R>) {
        environment.read_index_requested(context);
        let mut raft = self.raft();
        // Without a leader there is no answer, and the index is requested again later.
        raft.read_index(Bytes::copy_from_slice(&context.to_be_bytes()));
        self.react(raft, environment);
    }

    /// Handles Raft's read index responses.
    pub(crate) fn answer_reads(
        &self,
        states: &[ReadState],
        environment: &mut impl Environment<ReplyTo = R>,
    ) {
        let mut is_answered = false;
        for state in states {
            environment.read_index_answered(state);
            if let Some(confirmations) =
                self.rounds.answered(&state.context, state.index, environment.now())
            {
                is_answered = true;
                if !confirmations.is_empty() {
                    environment.answer_reads(confirmations);
                }
            }
        }
        if is_answered {
            self.answer_applied_reads(environment);
            self.begin_read_round(environment);
        }
    }

    /// Answers the reads whose index is applied.
    pub(crate) fn answer_applied_reads(&self, environment: &mut impl Environment<ReplyTo = R>) {
        let reads = self.rounds.finish(|| self.reader.applied_index());
        if !reads.is_empty() {
            environment.answer_reads(reads);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(500);

    fn answer<R: Copy + Ord>(rounds: &Rounds<R>, context: u64, index: u64) -> Option<Vec<R>> {
        rounds.answered(&context.to_be_bytes(), index, Duration::ZERO)
    }

    #[test]
    fn reads_that_come_during_a_request_share_the_next() {
        let rounds = Rounds::default();
        assert!(rounds.join('a', Need::State));
        assert_eq!(rounds.begin(1, Duration::ZERO), Start::Now);
        assert!(!rounds.join('b', Need::State), "a request is open");
        assert_eq!(rounds.begin(2, Duration::ZERO), Start::Later);
        assert_eq!(rounds.finish(|| 100), [], "there is no index yet");
        assert!(answer(&rounds, 1, 7).is_some());
        assert_eq!(rounds.finish(|| 6), [], "7 is not applied");
        assert_eq!(rounds.finish(|| 7), ['a']);
        assert_eq!(rounds.begin(2, Duration::ZERO), Start::Now);
        assert!(answer(&rounds, 1, 8).is_none(), "a duplicate of the earlier response");
        assert_eq!(rounds.finish(|| 100), []);
    }

    #[test]
    fn slow_rounds_overlap_at_a_limited_rate_and_number() {
        let (rounds, interval) = (Rounds::default(), SLOW_ROUND);
        while !rounds.is_slow() {
            rounds.join(0, Need::Index);
            rounds.begin(0, Duration::ZERO);
            rounds.answered(&[0; 8], 1, interval * REQUESTS_PER_ROUND);
        }
        for caller in (1..).take(OVERLAPPING_MAX) {
            let due = interval * caller;
            assert!(rounds.join(caller, Need::Index));
            if caller > 1 {
                assert_eq!(rounds.begin(caller.into(), interval * (caller - 1)), Start::At(due));
            }
            assert_eq!(rounds.begin(caller.into(), due), Start::Now);
        }
        assert!(!rounds.join(99, Need::Index), "too many requests are open");
        assert_eq!(answer(&rounds, 3, 7), Some(vec![1, 2, 3]));
        assert_eq!(answer(&rounds, 2, 7), None);
    }

    #[test]
    fn a_late_response_serves_only_the_reads_before_its_request() {
        let rounds = Rounds::default();
        rounds.join('a', Need::State);
        rounds.begin(1, Duration::ZERO);
        rounds.join('b', Need::State);
        assert!(!rounds.retry(2, TIMEOUT / 2, TIMEOUT));
        assert!(rounds.retry(2, TIMEOUT, TIMEOUT));
        assert!(answer(&rounds, 1, 3).is_some());
        assert_eq!(rounds.finish(|| 9), ['a']);
        assert!(answer(&rounds, 2, 10).is_some());
        assert!(!rounds.retry(3, TIMEOUT * 9, TIMEOUT), "the read only waits for apply");
        assert_eq!(rounds.finish(|| 10), ['b']);
    }

    #[test]
    fn a_response_serves_the_reads_of_lost_requests() {
        let rounds = Rounds::default();
        for turn in 1..100 {
            rounds.join(turn, Need::State);
            rounds.begin(turn.into(), TIMEOUT * turn);
            rounds.retry(turn.into(), TIMEOUT * turn, TIMEOUT);
            assert!(rounds.state.lock().requests.len() <= REQUESTS_MAX);
        }
        answer(&rounds, 99, 7);
        let mut reads = rounds.finish(|| 7);
        reads.sort_unstable();
        assert_eq!(reads, (1..100).collect::<Vec<_>>());
    }

    #[test]
    fn confirmations_do_not_wait_for_apply_or_for_reads_that_do() {
        let rounds = Rounds::default();
        rounds.join('a', Need::State);
        rounds.begin(1, Duration::ZERO);
        assert!(rounds.has_callers());
        answer(&rounds, 1, 7);
        assert!(rounds.has_callers());
        assert!(rounds.join('b', Need::Index));
        assert_eq!(rounds.begin(2, Duration::ZERO), Start::Now);
        assert_eq!(answer(&rounds, 2, 8), Some(vec!['b']));
        assert_eq!((rounds.highest_index(), rounds.finish(|| 7)), (8, vec!['a']));
        assert!(!rounds.has_callers());
    }

    #[test]
    fn reads_that_were_given_up_do_not_pile_up() {
        let rounds = Rounds::default();
        for turn in 1..100 {
            rounds.join(turn, Need::State);
            assert_eq!(rounds.begin(turn, Duration::ZERO), Start::Now);
            if turn % 2 == 0 {
                answer(&rounds, turn, turn);
            }
            rounds.forget(&[turn]);
        }
        let state = rounds.state.lock();
        assert!(state.requests.is_empty() && state.unapplied.len() == 1);
    }
}
