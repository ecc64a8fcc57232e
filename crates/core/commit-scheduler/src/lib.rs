//! Commit scheduler: chooses and wakes the thread that runs a member's commit loop.
//!
//! A thread switch costs more than a turn of the loop. So under light load the commit thread sleeps, and the thread that has read
//! a request takes the turns. [`Policy`] chooses the [`Mode`], and [`Scheduler`] wakes its thread.
//!
//! At most one thread is the *driver*, which takes turns until the loop is idle. Two threads help if the driver is stuck in a write
//! or an apply: the slow-disk thread takes the turns, and the commit thread runs a stuck background thread's runtime.
//!
//! If most syncs are slow, the driver offloads its writes to the [`LogThreads`], and a log thread takes the turn after its write.
//!
//! All state is under one lock, which is never held during a call to the [`Member`]. The tests run this code under a model checker.

mod log_threads;
mod policy;
mod scheduler;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use log_threads::LogThreads;
pub use policy::{Client, Mode, Policy};
pub use scheduler::Scheduler;

/// The member whose commit loop is scheduled.
pub trait Member {
    /// The member's monotonic clock.
    fn now(&self) -> Duration;

    /// Runs the pending write, takes a turn that calls [`Scheduler::take`], and applies the committed entries.
    fn advance(&self, mode: Mode) -> Progress;

    /// Makes the background thread call [`Scheduler::drive_background`] at `due`, in place of the time that was set before.
    fn set_timer(&self, due: Duration);

    /// Makes the next [`advance`](Self::advance) write a buffered commit index.
    fn write_commit_index(&self);

    /// Runs the background thread's runtime on this thread until `until` completes.
    fn run_background(&self, until: impl Future<Output = ()>);
}

/// The result of [`Member::advance`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// Another turn is needed at once.
    Busy,
    /// The next turn is needed at `due`, or after more than `batch_slots` proposals. `has_unwritten`: a commit index is buffered.
    Idle { due: Option<Duration>, batch_slots: usize, has_unwritten: bool },
    /// Nothing was done, because the mode [may not advance](Mode::may_advance) the loop now.
    Declined,
    /// The commit thread must retry: the disk is full, or an entry is too long for this mode.
    Stalled,
    /// The queue is closed and all work is done, or the member has failed.
    Ended,
}
