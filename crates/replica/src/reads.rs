//! Linearizable reads: rounds of Raft's `ReadIndex`.
//!
//! A member applies an entry before it acknowledges or shows it. So the state of the only member of a cluster is never stale, once
//! it has applied an entry of its own term ([`Replica::is_linearizable`]). That does not hold for a sole voter with a learner or an
//! observer, which may apply a committed entry first.
//!
//! With other members a read needs Raft's `ReadIndex`, which costs a round of messages. One round serves all reads of
//! the member that wait when it begins; those that come while it runs share the next one:
//!
//! ```text
//!   reads ─► next ──(no round runs)──► running ─► Raft: index ─► applied here? ─► answers, one wake per thread
//! ```
//!
//! A round whose answer or leader is lost requests a new index, with a new context; answers to earlier contexts are
//! ignored. A later index is never wrong: it only grows.

use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use retcd_consensus::ReadState;
use retcd_mutants::{Mutant, is_on};

use crate::environment::Environment;
use crate::replica::Replica;

/// After so long without an answer the index is requested again, as in etcd.
pub const READ_RETRY: Duration = Duration::from_millis(500);
/// No round waits for an index to be applied.
const NO_INDEX: u64 = u64::MAX;

/// The linearizable reads that wait for an index.
pub(crate) struct Rounds<R> {
    state: Mutex<State<R>>,
    /// The index that the running round waits to see applied. Written under the lock, read without.
    awaited: AtomicU64,
}

struct State<R> {
    /// For the round after the running one.
    next: Vec<R>,
    running: Vec<R>,
    /// Of the last request for an index.
    context: u64,
    requested_at: Duration,
}

impl<R> Default for Rounds<R> {
    fn default() -> Self {
        let state = State {
            next: Vec::new(),
            running: Vec::new(),
            context: 0,
            requested_at: Duration::ZERO,
        };
        Rounds { state: Mutex::new(state), awaited: AtomicU64::new(NO_INDEX) }
    }
}

impl<R: Copy + Ord> Rounds<R> {
    /// Adds a read. Returns whether a round can begin now.
    fn join(&self, reply_to: R) -> bool {
        let mut state = self.state.lock();
        if is_on(Mutant::JoinRunningRound) && !state.running.is_empty() {
            state.running.push(reply_to);
            return false;
        }
        state.next.push(reply_to);
        state.running.is_empty()
    }

    /// Drops the reads whose callers have given up; `given_up` is sorted.
    fn forget(&self, given_up: &[R]) {
        let mut state = self.state.lock();
        let State { next, running, .. } = &mut *state;
        let is_wanted = |reply_to: &R| given_up.binary_search(reply_to).is_err();
        next.retain(is_wanted);
        // A round without reads would count as over, while its answer is still on the way. So the last read stays: nobody
        // gets its answer.
        let last = running.last().copied();
        running.retain(is_wanted);
        if running.is_empty() {
            running.extend(last);
        }
    }

    /// Begins a round with `context`, if there are reads for one and none runs.
    fn begin(&self, context: u64, now: Duration) -> bool {
        let mut state = self.state.lock();
        if !state.running.is_empty() || state.next.is_empty() {
            return false;
        }
        let State { next, running, .. } = &mut *state;
        std::mem::swap(next, running);
        state.context = context;
        state.requested_at = now;
        true
    }

    /// Takes `context` for another request of the running round, and the reads that have come since, if the answer is
    /// overdue.
    fn retry(&self, context: u64, now: Duration, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        let is_answered = self.awaited.load(Ordering::Relaxed) != NO_INDEX;
        if state.running.is_empty() || is_answered || state.requested_at + timeout > now {
            return false;
        }
        let State { next, running, .. } = &mut *state;
        running.append(next);
        state.context = context;
        state.requested_at = now;
        true
    }

    /// Stores Raft's answer. Returns whether it belongs to the last request.
    fn answered(&self, context: &[u8], index: u64) -> bool {
        let state = self.state.lock();
        let is_ours = !state.running.is_empty()
            && (context == state.context.to_be_bytes() || is_on(Mutant::TakeOldReadIndex));
        if is_ours && self.awaited.load(Ordering::Relaxed) == NO_INDEX {
            self.awaited.store(index, Ordering::Relaxed);
            // Pairs with the fence in `finish`: either the commit loop sees what is awaited, or the caller sees it
            // applied.
            fence(Ordering::SeqCst);
        }
        is_ours
    }

    /// Ends the running round if what it waits for is applied. Returns its reads.
    fn finish(&self, applied: u64) -> Option<Vec<R>> {
        fence(Ordering::SeqCst);
        let applied = if is_on(Mutant::ReadBeforeApply) { NO_INDEX - 1 } else { applied };
        if self.awaited.load(Ordering::Relaxed) > applied {
            return None;
        }
        let mut state = self.state.lock();
        // Another thread may have ended the round meanwhile, and one may have begun.
        if self.awaited.load(Ordering::Relaxed) > applied {
            return None;
        }
        self.awaited.store(NO_INDEX, Ordering::Relaxed);
        Some(std::mem::take(&mut state.running))
    }
}

impl<R: Copy + Ord> Replica<R> {
    /// Answers the read once this member's state holds everything that the cluster had acknowledged before the call. Only
    /// needed when the state is not [linearizable](Self::is_linearizable) anyway.
    pub fn join_reads(&self, reply_to: R, environment: &mut impl Environment<ReplyTo = R>) {
        if is_on(Mutant::ReadWithoutIndex) {
            environment.answer_reads(vec![reply_to]);
        } else if self.rounds.join(reply_to) {
            self.begin_read_round(environment);
        }
    }

    /// Forgets the reads whose callers have given up; `given_up` is sorted. Without a leader they would wait for ever.
    pub fn forget_reads(&self, given_up: &[R]) {
        self.rounds.forget(given_up);
    }

    fn begin_read_round(&self, environment: &mut impl Environment<ReplyTo = R>) {
        let context = environment.new_request_id();
        if self.rounds.begin(context, environment.now()) {
            self.request_read_index(context, environment);
        }
    }

    /// Requests an index again for reads whose answer is overdue; at once when the leader has changed.
    pub(crate) fn retry_reads(
        &self,
        is_new_leader: bool,
        environment: &mut impl Environment<ReplyTo = R>,
    ) {
        let timeout = if is_new_leader { Duration::ZERO } else { READ_RETRY };
        let context = environment.new_request_id();
        if self.rounds.retry(context, environment.now(), timeout) {
            if !is_new_leader {
                environment.read_index_overdue(context);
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

    /// Takes Raft's answers to requests for an index.
    pub(crate) fn answer_reads(
        &self,
        states: &[ReadState],
        environment: &mut impl Environment<ReplyTo = R>,
    ) {
        let mut is_answered = false;
        for state in states {
            environment.read_index_answered(state);
            is_answered |= self.rounds.answered(&state.context, state.index);
        }
        if is_answered {
            self.answer_reads_applied(self.reader.applied_index(), environment);
        }
    }

    /// Answers the reads that have waited for the index `applied`.
    pub(crate) fn answer_reads_applied(
        &self,
        applied: u64,
        environment: &mut impl Environment<ReplyTo = R>,
    ) {
        if let Some(reads) = self.rounds.finish(applied) {
            environment.answer_reads(reads);
            self.begin_read_round(environment);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_that_come_during_a_round_share_the_next() {
        let rounds = Rounds::default();
        assert!(rounds.join('a'));
        assert!(rounds.begin(1, Duration::ZERO));
        assert!(!rounds.join('b'), "a round runs");
        assert!(!rounds.begin(2, Duration::ZERO));
        assert_eq!(rounds.finish(100), None, "there is no answer yet");
        assert!(rounds.answered(&1u64.to_be_bytes(), 7));
        assert_eq!(rounds.finish(6), None, "7 is not applied");
        assert_eq!(rounds.finish(7), Some(vec!['a']));
        assert!(rounds.begin(2, Duration::ZERO));
        assert!(!rounds.answered(&1u64.to_be_bytes(), 8), "an answer to an earlier request");
        assert_eq!(rounds.finish(100), None);
    }

    #[test]
    fn an_overdue_round_is_retried_with_all_reads_that_wait() {
        let rounds = Rounds::default();
        rounds.join('a');
        rounds.begin(1, Duration::ZERO);
        rounds.join('b');
        assert!(!rounds.retry(2, READ_RETRY / 2, READ_RETRY));
        assert!(rounds.retry(2, READ_RETRY, READ_RETRY));
        assert!(!rounds.answered(&1u64.to_be_bytes(), 3));
        assert!(rounds.answered(&2u64.to_be_bytes(), 4));
        assert!(!rounds.retry(3, READ_RETRY * 9, READ_RETRY), "it only waits for apply");
        assert_eq!(rounds.finish(4), Some(vec!['a', 'b']));
        assert!(!rounds.begin(3, Duration::ZERO), "nobody waits any more");
    }

    #[test]
    fn reads_that_were_given_up_do_not_pile_up() {
        let rounds = Rounds::default();
        let mut given_up = Vec::new();
        for turn in 1..100 {
            let (context, now) = (u64::from(turn), READ_RETRY * turn);
            rounds.join(turn);
            rounds.begin(context, now);
            rounds.retry(context, now, READ_RETRY);
            given_up.push(turn);
            rounds.forget(&given_up);
            assert!(rounds.state.lock().running.len() <= 1);
        }
        assert!(!rounds.join(100), "the round still waits for its answer");
        assert!(rounds.answered(&99u64.to_be_bytes(), 7) && rounds.finish(7).is_some());
        assert!(rounds.begin(100, Duration::ZERO));
    }
}
