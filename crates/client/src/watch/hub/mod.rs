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

pub(crate) mod slot;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use retcd_api::etcdserverpb::WatchResponse;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

pub(crate) use self::slot::{Command, Slot, Taken};
use self::slot::{Commands, Hubs, runtime_has_ended};
use crate::error::parse_status;
use crate::locking::lock;
use crate::watch::start::Start;
use crate::watch::watcher::Report;
use crate::{Client, Error, Watcher};

/// The least time between progress requests, per watch: each notification goes to all watches.
const PROGRESS_SPACING: Duration = Duration::from_micros(100);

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
}

impl Hubs {
    /// The queue of the task, which is started if there is none but `retired`.
    fn commands(&self, client: &Client, retired: Option<&Commands>) -> Commands {
        let hub = if client.needs_leader { &self.with_leader } else { &self.without_leader };
        let mut hub = lock(hub);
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
        assert!(self.slots.insert(id, slot).is_none(), "a watch has one slot");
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
        if slot.push(reply)
            && let Some(slot) = self.slots.remove(&id)
        {
            self.pause(id, slot);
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
