//! One stream for all the watches of a client.
//!
//! A task owns a [`Watcher`] and hands its answers to the slots of the watches. It lives as long as there is a watch.
//!
//! ```text
//!   Subscription ── commands ──▶ task ── Watcher ── one stream
//!        ▲                         │
//!        └──────── slot ◀──────────┘          one small queue per watch
//! ```
//!
//! A slow reader does not hold up the others. When the queue of a slot is full, its watch is canceled at the server;
//! once the reader has emptied the queue, the watch is created again from where it stopped. So a watch costs a bounded
//! amount of memory.
//!
//! The task runs on the tokio runtime of the first watch. If that runtime ends, all watches are
//! paused in the same way, and each reader resumes its watch on its own runtime.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use retcd_api::etcdserverpb::WatchResponse;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendError;
use tokio::time::{Instant, sleep_until};

use crate::error::parse_status;
use crate::watch::{Report, Start};
use crate::{Client, Error, Watcher, is_progress_notify};

/// Answers that wait for the reader of one watch.
const ANSWERS_MAX: usize = 64;
/// Events that wait for the reader of one watch. One answer may exceed it: revisions are not cut.
const EVENTS_MAX: usize = 8192;
/// The least time between progress requests, per watch: each notification goes to all watches.
const PROGRESS_SPACING: Duration = Duration::from_micros(100);

/// The streams of a client: one for watches that end when the leader is lost, and one for those that do not.
#[derive(Debug, Default)]
pub(crate) struct Hubs {
    with_leader: Mutex<Option<mpsc::WeakUnboundedSender<Command>>>,
    without_leader: Mutex<Option<mpsc::WeakUnboundedSender<Command>>>,
}

type Commands = mpsc::UnboundedSender<Command>;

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
struct State {
    /// The queue of the task that has the watch. `None` once the subscription is dropped.
    commands: Option<Commands>,
    answers: VecDeque<WatchResponse>,
    /// Events in `answers`.
    events: usize,
    /// Why there will be no more answers.
    end: Option<Error>,
    /// Of the compaction that ended the watch; 0 for other ends.
    compact_revision: i64,
    was_restored: bool,
    /// See [`Watcher::state`].
    is_live: bool,
    next_revision: i64,
    /// The id of the watch; 0 while it has none.
    id: i64,
    /// The request that resumes the watch, if it was cancelled because the queue was full.
    resume: Option<Box<Start>>,
    /// Whether the task has ended, so that `resume` needs another one.
    is_orphaned: bool,
    /// See [`Watcher::lacks_progress`].
    lacks_progress: bool,
    /// The revision at which the server began to watch; 0 until it has confirmed the watch.
    created: i64,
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

impl Hubs {
    /// The queue of the task, which is started if there is none but `retired`.
    fn commands(&self, client: &Client, retired: Option<&Commands>) -> Commands {
        let hub = if client.needs_leader { &self.with_leader } else { &self.without_leader };
        let mut hub = hub.lock().unwrap_or_else(PoisonError::into_inner);
        let running = hub.as_ref().and_then(mpsc::WeakUnboundedSender::upgrade);
        let running = running.filter(|it| retired.is_none_or(|retired| !retired.same_channel(it)));
        if let Some(commands) = running.filter(|commands| !commands.is_closed()) {
            return commands;
        }
        let (sender, receiver) = mpsc::unbounded_channel();
        *hub = Some(sender.downgrade());
        // The task handles keys without namespaces; each subscription has its own.
        let mut watcher = client.without_timeout().without_namespace().watcher();
        watcher.is_shared = true;
        let (slots, is_progress_due, is_progress_held) = Default::default();
        let hub = Hub { watcher, commands: receiver, slots, is_progress_due, is_progress_held };
        tokio::spawn(hub.run());
        sender
    }
}

/// The task.
struct Hub {
    watcher: Watcher,
    commands: mpsc::UnboundedReceiver<Command>,
    slots: HashMap<i64, Arc<Slot>>,
    is_progress_due: bool,
    /// Whether progress was withheld from a watch, which gets it once a member proves reliable.
    is_progress_held: bool,
}

impl Hub {
    async fn run(mut self) {
        let mut next_progress = Instant::now();
        loop {
            if self.is_progress_due && Instant::now() >= next_progress {
                let watches = u32::try_from(self.slots.len()).unwrap_or(u32::MAX);
                next_progress = Instant::now() + PROGRESS_SPACING * watches;
                self.is_progress_due = false;
                self.watcher.send_progress_request();
            }
            tokio::select! {
                // First the commands: a stream that is opened after them creates all watches at once.
                biased;
                command = self.commands.recv() => match command {
                    Some(command) => self.execute(command),
                    None => return,
                },
                () = async { sleep_until(next_progress).await }, if self.is_progress_due => {}
                report = self.watcher.next_report() => match report {
                    Ok(Report::Created(reply)) => self.created(&reply),
                    Ok(Report::Answer(reply)) => self.deliver(reply),
                    Ok(Report::State) => {
                        self.slots.values().for_each(|slot| self.update(slot));
                        if self.is_progress_held && self.watcher.has_reliable_progress() {
                            (self.is_progress_held, self.is_progress_due) = (false, true);
                        }
                    }
                    Ok(Report::NeedsNewStream(id)) => self.move_to_new_stream(id),
                    // The watcher has given up and dropped all watches.
                    Err(error) => {
                        for (_, slot) in self.slots.drain() {
                            slot.end(error.clone());
                        }
                    }
                },
            }
        }
    }

    fn execute(&mut self, command: Command) {
        match command {
            Command::Create(request, slot) => self.create(request, slot),
            Command::Resume(slot) => {
                let resume = slot.lock().resume.take();
                if let Some(request) = resume {
                    self.create(*request, slot);
                }
            }
            Command::Cancel(slot) => {
                let id = slot.lock().id;
                if self.slots.remove(&id).is_some() {
                    self.watcher.end(id);
                }
            }
            Command::Progress => self.is_progress_due = true,
        }
    }

    fn create(&mut self, request: Start, slot: Arc<Slot>) {
        let id = self.watcher.begin(request);
        slot.lock().id = id;
        self.slots.insert(id, slot);
    }

    /// Moves a watch to another task, which also gets all later watches.
    fn move_to_new_stream(&mut self, id: i64) {
        let (Some(start), Some(slot)) = (self.watcher.end(id), self.slots.remove(&id)) else {
            return;
        };
        let (own, client) = (slot.lock().commands.clone(), self.watcher.client());
        let successor = client.hubs.commands(client, own.as_ref());
        let mut state = slot.lock();
        state.id = 0;
        // Under the lock, so that a cancellation goes to the same task, and after the creation.
        if let Some(commands) = &mut state.commands {
            *commands = successor;
            state.send(Command::Create(start, slot.clone()));
        }
    }

    fn update(&self, slot: &Slot) {
        let mut state = slot.lock();
        (state.is_live, state.next_revision) = self.watcher.state(state.id).unwrap_or_default();
        state.lacks_progress = self.watcher.lacks_progress();
    }

    fn created(&mut self, reply: &WatchResponse) {
        if let Some(slot) = self.slots.get(&reply.watch_id) {
            self.update(slot);
            let mut state = slot.lock();
            if state.created == 0 {
                // etcd's `grpc-proxy` names none.
                state.created = reply.header.map_or(1, |header| header.revision.max(1));
            }
            state.wake_reader();
        }
    }

    fn deliver(&mut self, reply: WatchResponse) {
        if reply.watch_id < 0 {
            // Progress of the whole stream holds for each watch that was on it when the server was asked.
            let is_reliable = self.watcher.has_reliable_progress();
            for (id, slot) in &self.slots {
                if !self.watcher.has_progress(*id) {
                    continue;
                }
                if is_reliable || !slot.needs_reliable_progress.load(Ordering::Relaxed) {
                    slot.push_progress(&reply);
                } else {
                    self.is_progress_held = true;
                }
            }
            return;
        }
        let id = reply.watch_id;
        if let Some(error) = crate::cancellation(&reply) {
            if let Some(slot) = self.slots.remove(&id) {
                slot.lock().compact_revision = reply.compact_revision;
                slot.lock().was_restored = reply.cancel_reason == retcd_api::RESTORED_REASON;
                slot.end(parse_status(&reply.cancel_reason).map_or(error, Error::Rpc));
            }
            return;
        }
        let Some(slot) = self.slots.get(&id) else { return };
        if slot.push(reply) {
            if let Some(slot) = self.slots.remove(&id) {
                self.pause(id, slot);
            }
        }
    }

    /// Cancels a watch whose reader does not keep up, until it has.
    fn pause(&mut self, id: i64, slot: Arc<Slot>) {
        let resume = self.watcher.end(id);
        let mut state = slot.lock();
        state.id = 0;
        if !state.answers.is_empty() {
            state.resume = resume.map(Box::new);
            return;
        }
        drop(state);
        // The reader has emptied the queue meanwhile, and so will not resume the watch.
        if let Some(request) = resume {
            self.create(request, slot);
        }
    }
}

/// Runs when the last watch has ended, or when the runtime drops the task.
impl Drop for Hub {
    fn drop(&mut self) {
        self.commands.close();
        while let Ok(command) = self.commands.try_recv() {
            match command {
                Command::Create(start, slot) => slot.lock().orphan(Some(start)),
                Command::Resume(slot) => slot.lock().orphan(None),
                Command::Cancel(_) | Command::Progress => {}
            }
        }
        for (id, slot) in std::mem::take(&mut self.slots) {
            slot.lock().orphan(self.watcher.end(id));
        }
    }
}

impl Slot {
    /// Starts the watch on the client's shared stream.
    pub(crate) fn start(self: &Arc<Self>, client: &Client, start: Start) {
        let commands = client.hubs.commands(client, None);
        let mut state = self.lock();
        if commands.is_closed() {
            drop(state);
            return self.end(runtime_has_ended());
        }
        state.commands = Some(commands);
        state.send(Command::Create(start, self.clone()));
    }

    pub(crate) fn send(&self, command: Command) {
        self.lock().send(command);
    }

    pub(crate) fn cancel(self: &Arc<Self>) {
        let mut state = self.lock();
        state.send(Command::Cancel(self.clone()));
        state.commands = None;
    }

    /// Moves an orphaned watch whose queue is empty to a task on the reader's runtime.
    pub(crate) fn resume_if_orphaned(self: &Arc<Self>, client: &Client) {
        let mut state = self.lock();
        if !state.is_orphaned || !state.answers.is_empty() {
            return;
        }
        state.is_orphaned = false;
        let Some(start) = state.resume.take() else { return };
        drop(state);
        match Handle::try_current() {
            Ok(_) => self.start(client, *start),
            Err(_) => self.end(runtime_has_ended()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds an answer. `true` when the queue is full now.
    fn push(&self, reply: WatchResponse) -> bool {
        let mut state = self.lock();
        state.events += reply.events.len();
        state.answers.push_back(reply);
        state.wake_reader();
        state.answers.len() >= ANSWERS_MAX || state.events >= EVENTS_MAX
    }

    /// Adds progress, in place of earlier progress that is still unread.
    fn push_progress(&self, reply: &WatchResponse) {
        let mut state = self.lock();
        match state.answers.back_mut() {
            Some(last) if is_progress_notify(last) => last.clone_from(reply),
            Some(_) | None => state.answers.push_back(reply.clone()),
        }
        state.wake_reader();
    }

    fn end(&self, error: Error) {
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

fn runtime_has_ended() -> Error {
    Error::ConnectionLost("the runtime of the watch has ended".to_owned())
}

impl State {
    fn send(&mut self, command: Command) {
        match self.commands.as_ref().map(|commands| commands.send(command)) {
            Some(Err(SendError(Command::Create(start, _)))) => self.orphan(Some(start)),
            Some(Err(SendError(Command::Resume(_)))) => self.orphan(None),
            Some(Ok(()) | Err(SendError(Command::Cancel(_) | Command::Progress))) | None => {}
        }
    }

    /// Leaves it to the reader to resume the watch at `start`, or else where it was paused.
    fn orphan(&mut self, start: Option<Start>) {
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

    fn wake_reader(&mut self) {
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
