//! [`Queue`]: buffers calls and inventories between the serving threads and the writer thread.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use retcd_state_machine::inventory::Inventory;

use crate::calls::Calls;
use crate::line::Line;
use crate::writer::{Output, Writer};

/// The queue's capacity: over half a second of calls at full load. Further lines are dropped.
const BYTES_MAX: usize = 8 << 20;
/// How long lines are buffered. A crash loses the lines of this period.
const FLUSH_DELAY: Duration = Duration::from_millis(100);
/// Beyond this, the newest inventory replaces the one before, so their changes are logged together.
const INVENTORIES_MAX: usize = 64;
/// How often the state is written again after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long shutdown waits for a blocked output.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Queue {
    state: Mutex<State>,
    changed: Condvar,
    dropped: AtomicU64,
}

#[derive(Default)]
struct State {
    batch: Batch,
    is_finishing: bool,
    is_finished: bool,
}

#[derive(Default)]
struct Batch {
    calls: Calls,
    /// Each with the time at which it was applied.
    inventories: Vec<(Inventory, Instant)>,
}

impl Batch {
    fn is_empty(&self) -> bool {
        self.calls.is_empty() && self.inventories.is_empty()
    }
}

impl Queue {
    #[inline]
    pub fn push(&self, line: &Line<'_>) {
        let mut state = self.state.lock();
        if state.batch.calls.bytes() >= BYTES_MAX {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        if state.batch.is_empty() {
            self.changed.notify_all();
        }
        state.batch.calls.push(line);
    }

    pub(crate) fn push_inventory(&self, inventory: Inventory) {
        let inventories = &mut self.state.lock().batch.inventories;
        inventories.truncate(INVENTORIES_MAX - 1);
        inventories.push((inventory, Instant::now()));
        self.changed.notify_all();
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    pub(crate) fn finish(&self) {
        let mut state = self.state.lock();
        state.is_finishing = true;
        self.changed.notify_all();
        self.changed.wait_while_for(&mut state, |state| !state.is_finished, FINISH_TIMEOUT);
    }

    /// The writer thread's loop: formats and writes the queued calls until [`finish`](Self::finish).
    pub(crate) fn write_to(&self, output: Output<'_>) {
        let (mut batch, mut writer) = (Batch::default(), Writer::new(output));
        let mut reported = 0;
        // The newest inventory while the output lacks it, and the time of the next attempt.
        let (mut unwritten, mut retry_at) = (None, None);
        loop {
            let is_last = self.take(&mut batch, retry_at);
            self.dropped.fetch_add(writer.write_calls(&batch.calls), Ordering::Relaxed);
            retry_at = retry_at.filter(|at| !is_last && Instant::now() < *at);
            for (inventory, applied) in
                unwritten.take().into_iter().chain(batch.inventories.drain(..))
            {
                if retry_at.is_some() || !writer.write_state(&inventory, applied) {
                    unwritten = Some((inventory, applied));
                    retry_at.get_or_insert_with(|| Instant::now() + RETRY_INTERVAL);
                }
            }
            if !writer.has_failed && self.dropped() > reported {
                tracing::warn!(
                    lines = self.dropped() - reported,
                    "lines are missing in the access log"
                );
                reported = self.dropped();
            }
            if is_last {
                break;
            }
        }
        self.state.lock().is_finished = true;
        self.changed.notify_all();
    }

    /// Waits for work or the deadline, and swaps the buffers. Returns true for the last batch.
    fn take(&self, batch: &mut Batch, deadline: Option<Instant>) -> bool {
        batch.calls.clear();
        let mut state = self.state.lock();
        let is_idle = |state: &mut State| state.batch.is_empty() && !state.is_finishing;
        match deadline {
            Some(deadline) => _ = self.changed.wait_while_until(&mut state, is_idle, deadline),
            None => self.changed.wait_while(&mut state, is_idle),
        }
        self.changed.wait_while_for(&mut state, |state| !state.is_finishing, FLUSH_DELAY);
        std::mem::swap(&mut state.batch, batch);
        state.is_finishing && batch.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::super::subject::Subject;
    use super::*;

    #[test]
    fn every_line_is_written_whole_or_counted() {
        let (queue, subject) = (Queue::default(), Subject::of_range(&[b'x'; 1000], b""));
        (0..10_000).for_each(|_| queue.push(&Line::example(&subject)));
        let kept = usize::try_from(10_000 - queue.dropped()).unwrap();
        assert!((BYTES_MAX / 1200..BYTES_MAX / 1000).contains(&kept), "{kept}");
        queue.state.lock().is_finishing = true;
        let (mut written, mut calls) = (Vec::new(), 0);
        queue.write_to(&mut |lines| {
            calls += 1;
            written.extend_from_slice(if calls == 2 { &lines[..10] } else { lines });
            if calls == 2 { Err(std::io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        });
        let lines = written.split_inclusive(|byte| *byte == b'\n');
        let (whole, parts): (Vec<_>, Vec<_>) =
            lines.partition(|line| serde_json::from_slice::<serde_json::Value>(line).is_ok());
        assert_eq!((whole.len() as u64 + queue.dropped(), parts.len()), (10_000, 1));
    }
}
