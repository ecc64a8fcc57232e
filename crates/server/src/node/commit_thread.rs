//! The commit thread: takes the turns of the [`CommitLoop`], except for a client thread with few calls
//! ([`inline_commit`](super::inline_commit)) and in a lightly loaded cluster ([`background_commit`](super::background_commit)).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use retcd_replica::{CommitLoop, Progress, commit_loop};
use retcd_state_machine::backend::Failure;
use retcd_state_machine::{LongEntry, StateMachine};
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::Wal;

use super::background_commit::watch_interval;
use super::environment::ServerEnvironment;
use super::handle::NodeHandle;
use super::mailbox::ReplyTo;
use super::slow_disk::STEP_MAX;

/// How long a commit index may wait for entries to be written with, before it is written by itself.
const IDLE_WRITE: Duration = Duration::from_millis(100);
/// After this many consecutive turns the commit thread takes over. A put needs up to four.
const TURNS_MAX: usize = 12;
/// The pause before a stalled loop is retried, such as on a full disk.
const ROOM_PAUSE: Duration = Duration::from_millis(100);

/// The commit loop with all that it needs of this server.
pub(crate) struct Loop {
    commit: CommitLoop<ReplyTo>,
    environment: ServerEnvironment<NodeHandle>,
    node: NodeHandle,
}

impl Loop {
    /// Whether another thread has released the loop's lock to write or apply.
    pub(super) fn is_writing_or_applying(&self) -> bool {
        self.commit.is_writing() || self.commit.is_applying()
    }

    /// Runs the pending write, takes one turn, and applies the committed entries. With [`LongEntry::Leave`] only one slice is
    /// applied, and [`Progress::Stalled`] asks for the commit thread if more is left.
    ///
    /// # Errors
    /// As [`run`].
    pub(super) fn advance(
        locked: &mut MutexGuard<'_, Loop>,
        long_entry: LongEntry,
    ) -> Result<Progress, Failure> {
        if let Some(mut write) = locked.step(CommitLoop::begin_write)? {
            let Loop { commit, node, .. } = &**locked;
            let is_late =
                commit.is_applying() || commit.write_took().is_some_and(|took| took > STEP_MAX);
            // A sole voter can commit nothing during its own write.
            node.shared.proposals.slow_disk().set_late(is_late && !node.is_sole_voter());
            MutexGuard::unlocked(locked, || write.run());
            locked.step(|commit, environment| commit.end_write(write, environment))?;
        }
        let mut progress = locked.step(CommitLoop::turn)?;
        while locked.commit.has_to_apply() {
            let begun = locked.step(|commit, environment| Ok(commit.begin_apply(environment)))?;
            let mut apply = begun.expect("there are entries to apply");
            let result = MutexGuard::unlocked(locked, || catch_panic(|| apply.run(long_entry)));
            locked.step(|commit, environment| {
                result.and_then(|()| commit.end_apply(apply, environment))
            })?;
            if long_entry == LongEntry::Leave && locked.commit.has_to_apply() {
                return Ok(Progress::Stalled);
            }
            // Another turn must report the applied index to Raft.
            progress = Progress::Busy;
        }
        Ok(progress)
    }

    /// A step that fails may leave anything half done. So the member fails under the loop's lock, and no other step follows.
    fn step<T>(
        &mut self,
        step: impl FnOnce(
            &mut CommitLoop<ReplyTo>,
            &mut ServerEnvironment<NodeHandle>,
        ) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if self.node.failed().is_some() {
            return Err(Failure::new("the member has failed before"));
        }
        catch_panic(|| step(&mut self.commit, &mut self.environment)).inspect_err(|failure| {
            self.node.fail(failure);
        })
    }
}

/// Converts a panic to a failure. Unwinding would skip the state that the calling thread must restore after its turn.
fn catch_panic<T>(step: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    let done = catch_unwind(AssertUnwindSafe(step));
    done.unwrap_or_else(|_| Err(Failure::new("the commit loop has panicked")))
}

/// The right to drive the commit loop. Its lock is taken before the loop's lock. The loop's lock is released during a write or
/// an apply, when only the [`slow_disk`](super::slow_disk) thread can take it.
pub(crate) struct Committer {
    commit_loop: Arc<Mutex<Loop>>,
}

impl Committer {
    pub(crate) fn new(
        node: &NodeHandle,
        machine: StateMachine,
        wal: Wal,
        snapshots: Snapshots,
        settings: commit_loop::Settings,
    ) -> Self {
        let replica = node.shared.replica.clone();
        let commit = CommitLoop::new(replica, machine, wal, snapshots, settings);
        let environment = ServerEnvironment::of_commit_loop(node.clone());
        let commit_loop = Arc::new(Mutex::new(Loop { commit, environment, node: node.clone() }));
        Committer { commit_loop }
    }

    /// For [`slow_disk::run`](super::slow_disk::run).
    pub(crate) fn commit_loop(&self) -> Arc<Mutex<Loop>> {
        self.commit_loop.clone()
    }

    /// See [`Loop::advance`].
    fn turn(&mut self, long_entry: LongEntry) -> Result<Progress, Failure> {
        Loop::advance(&mut self.commit_loop.lock(), long_entry)
    }

    /// Like [`turn`](Self::turn), for a thread that also serves clients or other members: it leaves long entries to the commit
    /// thread.
    pub(super) fn short_turn(&mut self) -> Result<Progress, Failure> {
        self.turn(LongEntry::Leave)
    }
}

/// Takes turns on this thread until the loop is idle, and returns when this thread's next turn is due, if ever. The commit
/// thread takes over after [`TURNS_MAX`] turns. Without `may_write`, another thread takes over as soon as the log must be
/// written.
///
/// If the committer is locked, this returns at once: its holder checks for new work after unlocking it.
pub(super) fn take_turns(
    node: &NodeHandle,
    committer: &Mutex<Committer>,
    may_write: bool,
    mut turn: impl FnMut(&mut Committer) -> Result<Progress, Failure>,
) -> Option<Duration> {
    let mut turns = 0;
    loop {
        let mut committer = committer.try_lock()?;
        let due = loop {
            if !may_write && committer.commit_loop.lock().commit.has_to_write() {
                drop(committer);
                node.shared.proposals.notify_raft_output();
                return None;
            }
            turns += 1;
            match turn(&mut committer) {
                Ok(Progress::Busy) if turns < TURNS_MAX => {}
                Ok(Progress::Idle { due, room, .. }) => {
                    if room > 0 {
                        node.shared.proposals.set_room(room);
                    }
                    break due;
                }
                Ok(Progress::Busy | Progress::Stalled | Progress::Closed) => {
                    drop(committer);
                    node.shared.proposals.wake_commit_thread();
                    return None;
                }
                // The member has failed.
                Err(_) => return None,
            }
        };
        drop(committer);
        if !node.shared.proposals.has_work() {
            return due;
        }
    }
}

/// Runs until the queue is closed and everything in it is done.
///
/// # Errors
/// A failure of the disk or damaged data. The member has failed.
pub(crate) fn run(node: &NodeHandle, committer: &Mutex<Committer>) -> Result<(), Failure> {
    let background = node.shared.proposals.background();
    let watch_interval = watch_interval(node);
    let mut timeout = Some(Duration::ZERO);
    // A turn follows after the timeout, whether there is work or not.
    let mut is_due = true;
    let mut has_unwritten = false;
    loop {
        let is_idle = !node.shared.proposals.wait(timeout) && !is_due;
        if is_idle {
            background.stand_in(node.now(), watch_interval);
            if background.needs_watch() {
                timeout = Some(watch_interval);
                has_unwritten = true;
                continue;
            }
        }
        let mut committer = lock(node, committer);
        if is_idle && has_unwritten {
            committer.commit_loop.lock().commit.write_commit_index();
        }
        (timeout, is_due) = match committer.turn(LongEntry::Apply)? {
            Progress::Busy => (Some(Duration::ZERO), true),
            Progress::Idle { due: Some(due), .. } => (Some(node.until(due)), true),
            Progress::Idle { has_unwritten: is_unwritten, .. } => {
                has_unwritten = is_unwritten;
                let watches = background.needs_watch().then_some(watch_interval);
                (watches.or_else(|| has_unwritten.then_some(IDLE_WRITE)), false)
            }
            Progress::Stalled => {
                drop(committer);
                std::thread::sleep(ROOM_PAUSE);
                (Some(Duration::ZERO), true)
            }
            Progress::Closed => return Ok(()),
        };
    }
}

/// Waits for the commit loop, and runs the background runtime if its thread has the loop and is stuck.
fn lock<'a>(node: &NodeHandle, committer: &'a Mutex<Committer>) -> MutexGuard<'a, Committer> {
    loop {
        if let Some(committer) = committer.try_lock_for(watch_interval(node)) {
            return committer;
        }
        node.shared.proposals.background().stand_in(node.now(), watch_interval(node));
    }
}
