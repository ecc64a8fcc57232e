//! The queue between a watch on a shared stream and its reader, and the commands to the
//! stream's task.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use retcd_api::etcdserverpb::WatchResponse;
use tokio::sync::mpsc::{self, error::SendError};

use crate::locking::lock;
use crate::watch::start::Start;
use crate::{Error, is_progress_notify};

/// Answers that wait for the reader of one watch.
const ANSWERS_MAX: usize = 64;
/// Events that wait for the reader of one watch. One answer may exceed it: revisions are not cut.
const EVENTS_MAX: usize = 8192;

pub(super) type Commands = mpsc::UnboundedSender<Command>;

/// The streams of a client: one for watches that end when the leader is lost, and one for
/// those that do not.
#[derive(Debug, Default)]
pub(crate) struct Hubs {
    pub(super) with_leader: Mutex<Option<mpsc::WeakUnboundedSender<Command>>>,
    pub(super) without_leader: Mutex<Option<mpsc::WeakUnboundedSender<Command>>>,
}

#[derive(Debug)]
pub(crate) enum Command {
    Create(Start, Arc<Slot>),
    /// The reader has caught up.
    Resume(Arc<Slot>),
    /// The subscription was dropped.
    Cancel(Arc<Slot>),
    Progress,
}

/// What a watch and its reader share.
#[derive(Debug, Default)]
pub(crate) struct Slot {
    /// Whether the watch gets requested progress only from members that report it reliably.
    pub(crate) needs_reliable_progress: AtomicBool,
    state: Mutex<State>,
}

/// The part of a slot behind its lock.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(super) struct State {
    /// The queue of the task that has the watch. `None` once the subscription is dropped.
    pub(super) commands: Option<Commands>,
    pub(super) answers: VecDeque<WatchResponse>,
    /// Events in `answers`.
    events: usize,
    /// Why there will be no more answers.
    end: Option<Error>,
    /// Of the compaction that ended the watch; 0 for other ends.
    pub(super) compact_revision: i64,
    pub(super) was_restored: bool,
    /// See [`Watcher::state`](crate::Watcher::state).
    pub(super) is_live: bool,
    pub(super) next_revision: i64,
    /// The id of the watch; 0 while it has none.
    pub(super) id: i64,
    /// The request that resumes the watch, if it was cancelled because the queue was full.
    pub(super) resume: Option<Box<Start>>,
    /// Whether the task has ended, so that `resume` needs another one.
    pub(super) is_orphaned: bool,
    /// See [`Watcher::lacks_progress`](crate::Watcher::lacks_progress).
    pub(super) lacks_progress: bool,
    /// The revision at which the server began to watch; 0 until it has confirmed the watch.
    pub(super) created: i64,
    /// The reader, while it waits.
    reader: Option<Waker>,
}

/// What a reader finds in its slot.
pub(crate) enum Taken {
    Answer(WatchResponse),
    /// An answer, after which the watch must be [resumed](Command::Resume).
    LastAnswer(WatchResponse),
    End(Error),
}

impl Slot {
    pub(crate) fn send(&self, command: Command) {
        self.lock().send(command);
    }

    pub(crate) fn cancel(self: &Arc<Self>) {
        let mut state = self.lock();
        state.send(Command::Cancel(self.clone()));
        state.commands = None;
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Adds an answer. `true` when the queue is full now.
    pub(super) fn push(&self, reply: WatchResponse) -> bool {
        let mut state = self.lock();
        state.events += reply.events.len();
        state.answers.push_back(reply);
        state.wake_reader();
        state.answers.len() >= ANSWERS_MAX || state.events >= EVENTS_MAX
    }

    /// Adds progress, in place of earlier progress that is still unread.
    pub(super) fn push_progress(&self, reply: &WatchResponse) {
        let mut state = self.lock();
        match state.answers.back_mut() {
            Some(last) if is_progress_notify(last) => last.clone_from(reply),
            Some(_) | None => state.answers.push_back(reply.clone()),
        }
        state.wake_reader();
    }

    pub(super) fn end(&self, error: Error) {
        let mut state = self.lock();
        (state.end, state.is_live) = (Some(error), false);
        state.wake_reader();
    }

    /// Takes the next answer, or waits for it. The error that ends a watch comes after all answers, and only once.
    pub(crate) fn poll_take(&self, context: &mut Context<'_>) -> Poll<Taken> {
        let mut state = self.lock();
        state.take().map_or_else(|| state.wait(context), Poll::Ready)
    }

    /// The revision at which the server began to watch, or why it refused; waits until it has answered.
    pub(crate) fn poll_created(&self, context: &mut Context<'_>) -> Poll<Result<i64, Error>> {
        let mut state = self.lock();
        match (&state.end, state.created) {
            (_, created) if created > 0 => Poll::Ready(Ok(created)),
            (Some(error), _) => Poll::Ready(Err(error.clone())),
            (None, _) => state.wait(context),
        }
    }

    pub(crate) fn is_live(&self) -> bool {
        self.lock().is_live
    }

    pub(crate) fn lacks_progress(&self) -> bool {
        self.lock().lacks_progress
    }

    pub(crate) fn was_restored(&self) -> bool {
        self.lock().was_restored
    }

    pub(crate) fn progress_revision(&self) -> i64 {
        let state = self.lock();
        if state.answers.is_empty() { (state.next_revision - 1).max(0) } else { 0 }
    }

    pub(crate) fn compact_revision(&self) -> i64 {
        self.lock().compact_revision
    }
}

pub(super) fn runtime_has_ended() -> Error {
    Error::ConnectionLost("the runtime of the watch has ended".into())
}

impl State {
    pub(super) fn send(&mut self, command: Command) {
        let Some(commands) = &self.commands else { return };
        match commands.send(command) {
            Err(SendError(Command::Create(start, _))) => self.orphan(Some(start)),
            Err(SendError(Command::Resume(_))) => self.orphan(None),
            Ok(()) | Err(SendError(Command::Cancel(_) | Command::Progress)) => {}
        }
    }

    /// Leaves it to the reader to resume the watch at `start`, or else where it was paused.
    pub(super) fn orphan(&mut self, start: Option<Start>) {
        self.resume = start.map(Box::new).or_else(|| self.resume.take());
        (self.id, self.is_live, self.is_orphaned) = (0, false, true);
        self.wake_reader();
    }

    fn wait<T>(&mut self, context: &mut Context<'_>) -> Poll<T> {
        self.reader = Some(context.waker().clone());
        if self.is_orphaned && self.answers.is_empty() {
            // It was orphaned after the reader had checked.
            self.wake_reader();
        }
        Poll::Pending
    }

    pub(super) fn wake_reader(&mut self) {
        self.reader.take().into_iter().for_each(Waker::wake);
    }

    fn take(&mut self) -> Option<Taken> {
        let Some(answer) = self.answers.pop_front() else {
            return self.end.take().map(Taken::End);
        };
        self.events -= answer.events.len();
        if self.answers.is_empty() {
            // Keeps the memory of idle watches small.
            self.answers.shrink_to(0);
        }
        let is_waiting = self.answers.is_empty() && self.resume.is_some() && !self.is_orphaned;
        Some(if is_waiting { Taken::LastAnswer(answer) } else { Taken::Answer(answer) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use retcd_api::etcdserverpb::ResponseHeader;
    use retcd_api::mvccpb::Event;

    fn events(count: usize) -> WatchResponse {
        WatchResponse { events: vec![Event::default(); count], ..Default::default() }
    }

    #[test]
    fn queues_are_bounded_by_answers_and_by_events() {
        let slot = Slot::default();
        for _ in 1..ANSWERS_MAX {
            assert!(!slot.push(events(1)));
        }
        assert!(slot.push(events(1)));
        assert!(Slot::default().push(events(EVENTS_MAX)));
    }

    #[test]
    fn the_reader_of_the_last_answer_resumes_a_paused_watch() {
        let slot = Slot::default();
        slot.push(events(1));
        slot.push(events(1));
        slot.lock().resume = Some(Box::default());
        assert!(matches!(slot.lock().take(), Some(Taken::Answer(_))));
        assert!(matches!(slot.lock().take(), Some(Taken::LastAnswer(_))));
        assert!(slot.lock().take().is_none());
    }

    #[test]
    fn an_end_comes_after_the_answers_and_once() {
        let slot = Slot::default();
        slot.push(events(1));
        slot.end(Error::NoEndpoints);
        assert!(matches!(slot.lock().take(), Some(Taken::Answer(_))));
        assert!(matches!(slot.lock().take(), Some(Taken::End(Error::NoEndpoints))));
        assert!(slot.lock().take().is_none());
    }

    #[test]
    fn unread_progress_is_replaced() {
        let slot = Slot::default();
        for revision in 1..10 {
            let header = Some(ResponseHeader { revision, ..Default::default() });
            slot.push_progress(&WatchResponse { header, ..Default::default() });
        }
        let Some(Taken::Answer(newest)) = slot.lock().take() else { panic!("there is progress") };
        assert_eq!(newest.header.unwrap().revision, 9);
        assert!(slot.lock().take().is_none());
    }
}
