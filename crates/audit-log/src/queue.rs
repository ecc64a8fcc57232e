//! [`Queue`]: buffers finished calls between the serving threads and the writer thread.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::calls::Calls;
use crate::line::{Formatter, Line};

/// The queue's capacity: over half a second of calls at full load. Further lines are dropped.
const BYTES_MAX: usize = 8 << 20;
/// How long lines are buffered. A crash loses the lines of this period.
const FLUSH_DELAY: Duration = Duration::from_millis(100);
/// The size of one write, which is the unit of rotation and of counting lost lines.
const PIECE_BYTES: usize = 128 << 10;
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
    calls: Calls,
    is_finishing: bool,
    is_finished: bool,
}

impl Queue {
    #[inline]
    pub fn push(&self, line: &Line<'_>) {
        let mut state = self.state.lock();
        if state.calls.bytes() >= BYTES_MAX {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        if state.calls.is_empty() {
            self.changed.notify_all();
        }
        state.calls.push(line);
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
    pub(crate) fn write_to(&self, write: &mut dyn FnMut(&[u8]) -> io::Result<()>) {
        let (mut calls, mut piece) = (Calls::default(), Vec::new());
        let (mut has_failed, mut reported) = (false, 0);
        while self.take(&mut calls) {
            let mut write_piece = |piece: &mut Vec<u8>| {
                // A failed write may have left a part of a line.
                let written =
                    if has_failed { write(b"\n") } else { Ok(()) }.and_then(|()| write(piece));
                if let Err(error) = &written {
                    let count = piece.split_inclusive(|byte| *byte == b'\n').count();
                    self.dropped.fetch_add(count as u64, Ordering::Relaxed);
                    if !has_failed {
                        tracing::warn!(%error, "the access log cannot be written; its lines are dropped");
                    }
                }
                has_failed = written.is_err();
                piece.clear();
            };
            let mut formatter = Formatter::now();
            calls.for_each(|line| {
                if piece.len() >= PIECE_BYTES {
                    write_piece(&mut piece);
                }
                formatter.append(line, &mut piece);
            });
            write_piece(&mut piece);
            if !has_failed && self.dropped() > reported {
                tracing::warn!(
                    lines = self.dropped() - reported,
                    "lines are missing in the access log"
                );
                reported = self.dropped();
            }
        }
        self.state.lock().is_finished = true;
        self.changed.notify_all();
    }

    /// Waits for calls, and swaps the buffers. Returns false once the queue is finishing and empty.
    fn take(&self, calls: &mut Calls) -> bool {
        calls.clear();
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.calls.is_empty() && !state.is_finishing);
        self.changed.wait_while_for(&mut state, |state| !state.is_finishing, FLUSH_DELAY);
        std::mem::swap(&mut state.calls, calls);
        !calls.is_empty()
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
            if calls == 2 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        });
        let lines = written.split_inclusive(|byte| *byte == b'\n');
        let (whole, parts): (Vec<_>, Vec<_>) =
            lines.partition(|line| serde_json::from_slice::<serde_json::Value>(line).is_ok());
        assert_eq!((whole.len() as u64 + queue.dropped(), parts.len()), (10_000, 1));
    }
}
