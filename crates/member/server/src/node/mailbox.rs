//! Mailboxes: carry answers from the commit loop, and from completed read barriers, to the client threads.
//!
//! Every client thread runs its own single-threaded runtime. Waking one of its tasks from outside costs a lock and a
//! write to an eventfd, so the commit loop wakes a runtime once per batch: it appends the answers to the runtime's
//! [`Mailbox`], and a task of that runtime hands them to the waiting calls, whose wakers are local and cheap.
//!
//! A waiting call holds a [`Pending`]: the number of a slot in a table of its own thread. It must be polled and dropped
//! on that thread, which the single-threaded runtime guarantees. A call that times out, or is dropped before its answer,
//! is noted, so that no more work is done for it ([`take_cancelled`]).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::{Mutex, RwLock};
use retcd_api::error::RpcError;
use retcd_state_machine::Response;
use retcd_state_machine::watch::Topic;

/// The answer to a request.
pub(crate) type Outcome = Result<Response, RpcError>;

/// Where an answer goes: a slot on a client thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReplyTo {
    pub(crate) runtime: u16,
    slot: SlotKey,
}

/// A slot's index and generation. The generation changes on reuse, so a late answer cannot reach another call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SlotKey {
    index: u32,
    generation: u32,
}

/// Answers on their way to one client thread.
#[derive(Default)]
pub(crate) struct Mailbox {
    state: Mutex<MailboxState>,
    /// The size of the posted responses.
    response_bytes: AtomicUsize,
    /// This thread has watch streams.
    has_watchers: AtomicBool,
    /// The read topics for which this thread's watchers expect a progress notification.
    topics: RwLock<BTreeSet<Topic>>,
}

#[derive(Default)]
struct MailboxState {
    answers: Vec<(ReplyTo, Outcome)>,
    /// The store has new revisions: watchers of this thread may have events to read.
    has_events: bool,
    /// The highest revision that a read of each topic has returned.
    reads: BTreeMap<Topic, i64>,
    waker: Option<Waker>,
}

/// The watch notifications that are delivered with a batch of answers.
pub(crate) struct Delivery {
    pub(crate) has_events: bool,
    pub(crate) reads: BTreeMap<Topic, i64>,
}

impl Mailbox {
    /// Adds a batch of answers, leaving `answers` empty, and wakes the thread once.
    pub(crate) fn post(&self, answers: &mut Vec<(ReplyTo, Outcome)>, has_events: bool) {
        if answers.is_empty() && !has_events {
            return;
        }
        let bytes = answers.iter().flat_map(|(_, outcome)| outcome).map(|it| it.body.len()).sum();
        let waker = {
            let mut state = self.state.lock();
            self.response_bytes
                .store(self.response_bytes().saturating_add(bytes), Ordering::Relaxed);
            if state.answers.is_empty() {
                std::mem::swap(&mut state.answers, answers);
            } else {
                state.answers.append(answers);
            }
            state.has_events |= has_events;
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Schedules the next delivery in advance, so that posts until then wake nothing.
    pub(crate) fn schedule_delivery(&self) {
        let waker = self.state.lock().waker.take();
        waker.into_iter().for_each(Waker::wake);
    }

    /// Notifies this thread's watchers of a linearizable read at `revision`, if any of them subscribes to `topic`.
    pub(crate) fn post_read(&self, topic: Topic, revision: i64) {
        if !(self.has_watchers() && self.topics.read().contains(&topic)) {
            return;
        }
        let mut state = self.state.lock();
        let highest = state.reads.entry(topic).or_default();
        *highest = revision.max(*highest);
        state.has_events = true;
        let waker = state.waker.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn topics(&self) -> BTreeSet<Topic> {
        self.topics.read().clone()
    }

    pub(crate) fn set_topics(&self, topics: BTreeSet<Topic>) {
        *self.topics.write() = topics;
    }

    pub(super) fn response_bytes(&self) -> usize {
        self.response_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn has_watchers(&self) -> bool {
        self.has_watchers.load(Ordering::Relaxed)
    }

    pub(crate) fn set_has_watchers(&self, has_watchers: bool) {
        self.has_watchers.store(has_watchers, Ordering::Relaxed);
    }

    /// Waits for a batch and hands its answers to the calls of this thread.
    pub(crate) fn poll_deliver(
        &self,
        context: &mut Context<'_>,
        scratch: &mut Vec<(ReplyTo, Outcome)>,
    ) -> Poll<Delivery> {
        let delivery = {
            let mut state = self.state.lock();
            if state.answers.is_empty() && !state.has_events {
                state.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            std::mem::swap(&mut state.answers, scratch);
            self.response_bytes.store(0, Ordering::Relaxed);
            let has_events = std::mem::take(&mut state.has_events);
            Delivery { has_events, reads: std::mem::take(&mut state.reads) }
        };
        SLOTS.with_borrow_mut(|slots| {
            for (to, outcome) in scratch.drain(..) {
                slots.fill(to.slot, outcome);
            }
        });
        Poll::Ready(delivery)
    }
}

/// The mailboxes of all client threads, by their number.
pub(crate) type Mailboxes = Arc<[Mailbox]>;

thread_local! {
    static SLOTS: RefCell<Slots> = RefCell::default();
}

/// The calls of one thread that wait for an answer.
#[derive(Default)]
struct Slots {
    all: Vec<Slot>,
    free: Vec<u32>,
    /// Calls that ended without an answer from the node.
    cancelled: Vec<SlotKey>,
}

/// A runtime's table of waiting calls, while it moves between threads.
pub(crate) struct WaitingCalls(Slots);

impl WaitingCalls {
    /// Takes the table from this thread.
    pub(crate) fn leave() -> Self {
        WaitingCalls(SLOTS.take())
    }

    /// Gives the table to this thread, which runs the runtime from now on.
    pub(crate) fn enter(self) {
        SLOTS.set(self.0);
    }
}

/// How many calls of this thread wait for an answer.
pub(crate) fn waiting() -> usize {
    SLOTS.with_borrow(|slots| slots.all.len() - slots.free.len())
}

struct Slot {
    generation: u32,
    /// When the call times out, in the units of [`expire`].
    deadline: u64,
    waits_for: WaitsFor,
    state: SlotState,
}

/// What a call waits for, which selects its timeout error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitsFor {
    /// A request to be applied.
    Apply,
    /// The state to be recent enough for a linearizable read.
    Read,
}

enum SlotState {
    Free,
    Waiting(Option<Waker>),
    Answered(Outcome),
}

impl Slots {
    fn reserve(&mut self, deadline: u64, waits_for: WaitsFor) -> SlotKey {
        if let Some(index) = self.free.pop() {
            let slot = &mut self.all[index as usize];
            slot.deadline = deadline;
            slot.waits_for = waits_for;
            slot.state = SlotState::Waiting(None);
            return SlotKey { index, generation: slot.generation };
        }
        let index =
            u32::try_from(self.all.len()).expect("the queue bounds the number of waiting calls");
        let state = SlotState::Waiting(None);
        self.all.push(Slot { generation: 0, deadline, waits_for, state });
        SlotKey { index, generation: 0 }
    }

    /// The slot, or `None` if the key's call has ended.
    fn get(&mut self, key: SlotKey) -> Option<&mut Slot> {
        self.all.get_mut(key.index as usize).filter(|slot| slot.generation == key.generation)
    }

    fn fill(&mut self, key: SlotKey, outcome: Outcome) {
        let Some(slot) = self.get(key) else { return };
        if let SlotState::Waiting(waker) = &mut slot.state {
            let waker = waker.take();
            slot.state = SlotState::Answered(outcome);
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }

    fn release(&mut self, key: SlotKey) {
        if let Some(slot) = self.get(key) {
            slot.generation = slot.generation.wrapping_add(1);
            let state = std::mem::replace(&mut slot.state, SlotState::Free);
            self.free.push(key.index);
            if let SlotState::Waiting(_) = state {
                self.cancelled.push(key);
            }
        }
    }
}

/// Fails every call of this thread whose deadline has passed. `now` and the deadlines are milliseconds of the node's clock.
pub(crate) fn expire(now: impl Fn(WaitsFor) -> u64, error: impl Fn(WaitsFor) -> RpcError) {
    SLOTS.with_borrow_mut(|Slots { all, cancelled, .. }| {
        for (index, slot) in (0..).zip(all) {
            if slot.deadline > now(slot.waits_for) {
                continue;
            }
            if let SlotState::Waiting(waker) = &mut slot.state {
                let waker = waker.take();
                cancelled.push(SlotKey { index, generation: slot.generation });
                slot.state = SlotState::Answered(Err(error(slot.waits_for)));
                if let Some(waker) = waker {
                    waker.wake();
                }
            }
        }
    });
}

/// The calls of this thread that have timed out, or were dropped by their clients, since the last time. `runtime` is the
/// thread's number.
pub(crate) fn take_cancelled(runtime: u16) -> Vec<ReplyTo> {
    SLOTS.with_borrow_mut(|slots| {
        slots.cancelled.drain(..).map(|slot| ReplyTo { runtime, slot }).collect()
    })
}

/// A call that waits for its answer.
pub(crate) struct Pending {
    slot: SlotKey,
}

impl Pending {
    /// Takes a slot on this thread. `runtime` is the thread's number, `deadline` a time in the units of [`expire`].
    pub(crate) fn new(runtime: u16, deadline: u64, waits_for: WaitsFor) -> (Pending, ReplyTo) {
        let slot = SLOTS.with_borrow_mut(|slots| slots.reserve(deadline, waits_for));
        (Pending { slot }, ReplyTo { runtime, slot })
    }

    /// Frees the slot of a refused call, without reporting the call as given up.
    pub(crate) fn refuse(self) {
        SLOTS.with_borrow_mut(|slots| {
            if let Some(slot) = slots.get(self.slot) {
                slot.state = SlotState::Free;
            }
        });
    }
}

impl Future for Pending {
    type Output = Outcome;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        SLOTS.with_borrow_mut(|slots| {
            let slot =
                slots.get(self.slot).expect("a pending call owns its slot until it is dropped");
            match &mut slot.state {
                SlotState::Waiting(waker) => {
                    match waker {
                        Some(waker) => waker.clone_from(context.waker()),
                        None => *waker = Some(context.waker().clone()),
                    }
                    Poll::Pending
                }
                SlotState::Answered(_) => {
                    let state = std::mem::replace(&mut slot.state, SlotState::Free);
                    let SlotState::Answered(outcome) = state else { unreachable!("matched above") };
                    Poll::Ready(outcome)
                }
                SlotState::Free => unreachable!("polled after it was ready"),
            }
        })
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        // At thread exit, the thread-local table may be destroyed before the tasks.
        let _ = SLOTS.try_with(|slots| slots.borrow_mut().release(self.slot));
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    fn response(revision: i64) -> Response {
        Response { revision, body: Vec::new() }
    }

    fn poll(pending: &mut Pending) -> Poll<Outcome> {
        Pin::new(pending).poll(&mut Context::from_waker(Waker::noop()))
    }

    fn deliver(mailbox: &Mailbox) -> Poll<Delivery> {
        mailbox.poll_deliver(&mut Context::from_waker(Waker::noop()), &mut Vec::new())
    }

    #[test]
    fn an_answer_reaches_its_call() {
        let mailbox = Mailbox::default();
        let (mut first, to_first) = Pending::new(0, u64::MAX, WaitsFor::Apply);
        let (mut second, to_second) = Pending::new(0, u64::MAX, WaitsFor::Apply);
        assert!(poll(&mut first).is_pending());
        mailbox.post(&mut vec![(to_second, Ok(response(3))), (to_first, Ok(response(2)))], false);
        assert!(deliver(&mailbox).is_ready());
        assert!(matches!(poll(&mut first), Poll::Ready(Ok(response)) if response.revision == 2));
        assert!(matches!(poll(&mut second), Poll::Ready(Ok(response)) if response.revision == 3));
        assert!(deliver(&mailbox).is_pending());
    }

    #[test]
    fn an_answer_to_a_dropped_call_reaches_no_other() {
        let mailbox = Mailbox::default();
        let (gone, to_gone) = Pending::new(0, u64::MAX, WaitsFor::Apply);
        drop(gone);
        let (mut next, to_next) = Pending::new(0, u64::MAX, WaitsFor::Apply);
        mailbox.post(&mut vec![(to_gone, Ok(response(2)))], false);
        assert!(deliver(&mailbox).is_ready());
        assert!(poll(&mut next).is_pending());
        mailbox.post(&mut vec![(to_next, Ok(response(5)))], false);
        assert!(deliver(&mailbox).is_ready());
        assert!(matches!(poll(&mut next), Poll::Ready(Ok(response)) if response.revision == 5));
    }

    #[test]
    fn a_call_past_its_deadline_gets_the_error() {
        let (mut late, _) = Pending::new(0, 10, WaitsFor::Read);
        let (mut patient, _) = Pending::new(0, 11, WaitsFor::Read);
        expire(|_| 10, |_| RpcError::Timeout);
        assert!(matches!(poll(&mut late), Poll::Ready(Err(RpcError::Timeout))));
        assert!(poll(&mut patient).is_pending());
    }

    #[test]
    fn calls_that_were_given_up_are_noted_once() {
        let mailbox = Mailbox::default();
        let pending = |deadline| Pending::new(3, deadline, WaitsFor::Apply);
        let ((late, to_late), (dropped, to_dropped)) = (pending(10), pending(u64::MAX));
        let ((refused, _), (mut answered, to_answered)) = (pending(u64::MAX), pending(u64::MAX));
        expire(|_| 10, |_| RpcError::Timeout);
        drop((late, dropped));
        refused.refuse();
        mailbox.post(&mut vec![(to_answered, Ok(response(2)))], false);
        assert!(deliver(&mailbox).is_ready() && poll(&mut answered).is_ready());
        drop(answered);
        assert_eq!(take_cancelled(3), [to_late, to_dropped]);
        assert_eq!(take_cancelled(3), []);
    }
}
