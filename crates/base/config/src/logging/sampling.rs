//! Sampling: of equal messages within a second the first 100 are written and then each 100th, as in etcd.
//!
//! What goes wrong for every request of a busy member would otherwise cost it more than the requests do.

use std::fmt::{self, Write as _};
use std::hash::{DefaultHasher, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use tracing::Event;
use tracing::field::{Field, Visit};

const FIRST: u64 = 100;
const THEREAFTER: u64 = 100;

/// Messages that share a counter are counted together, which with so many counters hardly happens.
const COUNTERS: usize = 1024;
/// A counter holds the second in its upper bits and the number of messages in the lower ones.
const NUMBER_BITS: u32 = 24;

pub(super) struct Sampler {
    counters: Box<[AtomicU64]>,
}

impl Sampler {
    pub(super) fn new() -> Self {
        Sampler { counters: (0..COUNTERS).map(|_| AtomicU64::new(0)).collect() }
    }

    /// Counts an event. Returns whether it is to be written.
    pub(super) fn takes(&self, event: &Event<'_>, now: SystemTime) -> bool {
        let mut message = MessageHash(DefaultHasher::new());
        event.record(&mut message);
        let number = self.count(message.0.finish(), now);
        number <= FIRST || (number - FIRST).is_multiple_of(THEREAFTER)
    }

    /// How many events with this message there were in this second.
    fn count(&self, message: u64, now: SystemTime) -> u64 {
        let second = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() << NUMBER_BITS;
        let next = |counter: u64| {
            let is_current = counter >> NUMBER_BITS == second >> NUMBER_BITS;
            if is_current { counter + 1 } else { second + 1 }
        };
        let counter = usize::try_from(message % COUNTERS as u64).unwrap_or_default();
        let counter = &self.counters[counter];
        next(counter.update(Ordering::Relaxed, Ordering::Relaxed, next)) - second
    }
}

/// Hashes the message of an event without its other fields.
struct MessageHash(DefaultHasher);

impl fmt::Write for MessageHash {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.write(text.as_bytes());
        Ok(())
    }
}

impl Visit for MessageHash {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            let _ = write!(self, "{value:?}");
        }
    }
}
