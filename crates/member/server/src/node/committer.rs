//! [`Committer`]: runs the steps of the [`CommitLoop`] on the thread that the [scheduler](retcd_commit_scheduler) has chosen.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::{self, Scope};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use retcd_commit_scheduler::{LogThreads, Member, Mode, Progress};
use retcd_replica::{CommitLoop, Progress as Turn, Write};
use retcd_state_machine::backend::Failure;
use retcd_state_machine::{LongEntry, NoStoreLock};
use retcd_storage::wal::WRITES_MAX;
use retcd_telemetry::metrics::Counter;

use super::environment::ServerEnvironment;
use super::handle::Node;
use super::mailbox::ReplyTo;
use super::parked_runtime::ParkedRuntime;
use super::response_memory::ResponseMemory;
use super::short_timer::ShortTimer;
use super::{disk_jobs, inline_commit};

pub(crate) struct Committer {
    pub(super) node: Node,
    /// Lock order: before Raft and the scheduler. Released during a write or an apply, so that another thread can take turns.
    commit_loop: Mutex<(CommitLoop<ReplyTo>, Environment)>,
    pub(super) background: ParkedRuntime,
    /// Expires when the background thread must take a turn.
    pub(super) timer: ShortTimer,
    pub(crate) log_threads: LogThreads<Write>,
    turns: [Arc<Counter>; 5],
    response_memory: ResponseMemory,
}

type Environment = ServerEnvironment<Node>;
type Locked<'a> = MutexGuard<'a, (CommitLoop<ReplyTo>, Environment)>;

impl Committer {
    pub(crate) fn new(node: Node, commit_loop: CommitLoop<ReplyTo>) -> Self {
        let commit_loop = Mutex::new((commit_loop, Environment::of_commit_loop(node.clone())));
        let threads = ["client", "background", "commit", "slow_disk", "log"];
        let turns = threads.map(|thread| node.local.metrics().commit_turns_total.with([thread]));
        // One log thread may be the driver while the others write.
        let (timer, log_threads) = (ShortTimer::new(), LogThreads::new(WRITES_MAX + 1));
        Committer {
            node,
            commit_loop,
            background: ParkedRuntime::default(),
            timer,
            log_threads,
            turns,
            response_memory: ResponseMemory::default(),
        }
    }

    /// Runs offloaded writes on this thread, and on further threads in `scope`, until the log threads are stopped.
    pub(crate) fn run_log_thread<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>) {
        let _guard = self.node.failures.fail_on_panic();
        let spawn = || {
            let thread = thread::Builder::new().name("log".to_owned());
            thread.spawn_scoped(scope, || self.run_log_thread(scope)).is_ok()
        };
        self.log_threads.run(|write| self.run_offloaded(write), spawn);
    }

    fn run_offloaded(&self, mut write: Write) {
        if self.node.failures.failed().is_none() {
            write.run();
        }
        self.with_loop(|locked| {
            let (commit, environment) = self.unless_failed(locked)?;
            commit.end_write(write, environment)
        });
        self.node.channels.scheduler().drive_after_write(self);
    }

    /// Fails the member on an error or a panic, before unlocking the loop. Unwinding would leave this thread the driver forever.
    fn with_loop<T>(&self, run: impl FnOnce(&mut Locked<'_>) -> Result<T, Failure>) -> Option<T> {
        let mut locked = self.commit_loop.lock();
        let result = catch_unwind(AssertUnwindSafe(|| run(&mut locked)));
        let result = result.unwrap_or_else(|_| Err(Failure::new("the commit loop has panicked")));
        result.map_err(|failure| self.node.failures.fail(&failure)).ok()
    }

    fn run_steps(&self, locked: &mut Locked<'_>, mode: Mode) -> Result<Progress, Failure> {
        let (mut commit, mut environment) = self.unless_failed(locked)?;
        if !mode.may_advance(commit.has_to_write() && !commit.offloads(), commit.is_blocked()) {
            return Ok(Progress::Declined);
        }
        if !commit.offloads()
            && let Some(mut write) = commit.begin_write(environment)?
        {
            // During an apply, report the write as slow: a fast write would clear the scheduler's `is_late`, which the apply has set.
            let took = if commit.is_applying() { Some(Duration::MAX) } else { commit.write_took() };
            self.node.channels.scheduler().write_begins(took.unwrap_or_default());
            MutexGuard::unlocked(locked, || write.run());
            (commit, environment) = self.unless_failed(locked)?;
            commit.end_write(write, environment)?;
        }
        self.count_turn(mode);
        let mut progress = match commit.turn(environment)? {
            Turn::Busy => Progress::Busy,
            Turn::Idle { due, batch_slots, has_unwritten } => {
                Progress::Idle { due, batch_slots, has_unwritten }
            }
            Turn::Stalled => Progress::Stalled,
            Turn::Closed => Progress::Ended,
        };
        if commit.offloads()
            && let Some(write) = commit.begin_write(environment)?
        {
            self.log_threads.submit(write);
        }
        let long = if mode.applies_long_entries() { LongEntry::Apply } else { LongEntry::Leave };
        while commit.has_to_apply() {
            let must_wait = self.response_memory.must_wait(&self.node);
            if (must_wait || commit.has_to_install()) && long == LongEntry::Leave {
                return Ok(Progress::Stalled);
            }
            let Some(mut apply) = commit.begin_apply(environment) else { break };
            MutexGuard::unlocked(locked, || {
                if must_wait {
                    self.response_memory.wait(&self.node);
                }
                apply.run(long)
            })?;
            (commit, environment) = self.unless_failed(locked)?;
            commit.end_apply(apply, environment)?;
            if long == LongEntry::Leave && commit.has_to_apply() {
                return Ok(Progress::Stalled);
            }
            // Another turn must report the applied index to Raft.
            progress = Progress::Busy;
        }
        Ok(progress)
    }

    /// Returns the commit loop unless the member has failed: a failed step may leave inconsistent state, so no step may follow it.
    fn unless_failed<'a>(
        &self,
        locked: &'a mut Locked<'_>,
    ) -> Result<(&'a mut CommitLoop<ReplyTo>, &'a mut Environment), Failure> {
        if self.node.failures.failed().is_some() {
            return Err(Failure::new("the member has failed before"));
        }
        let (commit, environment) = &mut **locked;
        Ok((commit, environment))
    }

    fn count_turn(&self, mode: Mode) {
        let [client, background, commit, slow_disk, log] = &self.turns;
        match mode {
            Mode::Inline | Mode::InlineProposal => client.increment(),
            Mode::Background => background.increment(),
            Mode::CommitThread => commit.increment(),
            Mode::SlowDisk => slow_disk.increment(),
            Mode::LogThread => log.increment(),
        }
    }
}

impl Member for Committer {
    fn now(&self) -> Duration {
        self.node.local.now()
    }

    fn advance(&self, mode: Mode) -> Progress {
        self.with_loop(|locked| self.run_steps(locked, mode)).unwrap_or(Progress::Ended)
    }

    fn set_timer(&self, due: Duration) {
        self.timer.set(self.node.local.instant(due));
    }

    fn write_commit_index(&self) {
        self.commit_loop.lock().0.write_commit_index();
    }

    fn run_background(&self, until: impl Future<Output = ()>) {
        let _no_store = NoStoreLock::enter();
        self.background.run_until(until);
    }
}

/// Takes the turns that are [requested](inline_commit::request) on this thread. Never ends.
pub(crate) async fn run_inline(committer: Arc<Committer>) {
    let requested = inline_commit::register();
    let (node, timer) = (&committer.node, ShortTimer::new());
    let expiries = timer.expiries();
    let mut due = None;
    loop {
        tokio::select! {
            biased;
            () = requested.notified() => {}
            () = expiries.next(), if due.is_some() => {}
        }
        let (client, committer) = (inline_commit::describe(&node.replica), committer.clone());
        let drive = move || committer.node.channels.scheduler().drive_inline(&*committer, client);
        // Only a sole voter writes the log on this thread.
        due = if node.replica.is_sole_voter() {
            disk_jobs::run(drive).await.unwrap_or_else(|_| {
                node.channels.scheduler().decline_inline();
                None
            })
        } else {
            drive()
        };
        if let Some(due) = due {
            timer.set(node.local.instant(due));
        }
    }
}
