//! Slow disk or slow apply: while a write of the log or an apply is late, a thread of its own does the other steps of the commit loop.
//!
//! The thread that writes or applies has nothing else to do meanwhile, and as long as both are fast that is best: requests
//! collect and make the next batch. But the other members can commit without this one, so a late write must not hold up
//! requests, answers and reads. Nor must a late apply hold up votes and replication. A write is late from its start if the
//! previous write was slow. Otherwise a tick detects the late step.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Thread;
use std::time::Duration;

use parking_lot::Mutex;
use retcd_replica::Progress;
use retcd_state_machine::LongEntry;
use retcd_state_machine::backend::Failure;

use super::commit_thread::Loop;
use super::handle::NodeHandle;

/// A write or an apply that takes longer is late. Both are local.
pub(super) const STEP_MAX: Duration = Duration::from_millis(10);

/// The state that the slow-disk thread shares with the threads that request turns.
#[derive(Default)]
pub(crate) struct SlowDisk {
    thread: OnceLock<Thread>,
    is_late: AtomicBool,
    is_stopped: AtomicBool,
}

impl SlowDisk {
    pub(super) fn is_late(&self) -> bool {
        self.is_late.load(Ordering::SeqCst)
    }

    /// Sets whether the current write or apply is late.
    pub(super) fn set_late(&self, is_late: bool) {
        if is_late || self.is_late() {
            self.is_late.store(is_late, Ordering::SeqCst);
            self.request();
        }
    }

    /// Wakes the slow-disk thread if a step is late.
    pub(super) fn request(&self) {
        if self.is_late()
            && let Some(thread) = self.thread.get()
        {
            thread.unpark();
        }
    }
}

/// Runs until [`stop`].
///
/// # Errors
/// Those of a turn: the member has failed.
pub(crate) fn run(node: &NodeHandle, commit_loop: &Mutex<Loop>) -> Result<(), Failure> {
    let slow_disk = node.shared.proposals.slow_disk();
    slow_disk.thread.get_or_init(std::thread::current);
    let mut due = None;
    while !slow_disk.is_stopped.load(Ordering::SeqCst) {
        match due {
            Some(due) => std::thread::park_timeout(node.until(due)),
            None => std::thread::park(),
        }
        let mut progress = None;
        due = loop {
            let mut commit_loop = commit_loop.lock();
            if !commit_loop.is_writing_or_applying() {
                slow_disk.set_late(false);
                // The late step may have ended during this thread's step, and its thread may be asleep again.
                if progress.is_some() {
                    node.shared.proposals.wake_commit_thread();
                }
                break None;
            }
            progress = Some(Loop::advance(&mut commit_loop, LongEntry::Apply)?);
            match progress {
                Some(Progress::Idle { due, .. }) if commit_loop.is_writing_or_applying() => {
                    break due;
                }
                Some(Progress::Stalled) if commit_loop.is_writing_or_applying() => break None,
                _ => {}
            }
        };
    }
    Ok(())
}

/// Ends the thread that runs [`run`].
pub(crate) fn stop(node: &NodeHandle, thread: &Thread) {
    node.shared.proposals.slow_disk().is_stopped.store(true, Ordering::SeqCst);
    thread.unpark();
}
