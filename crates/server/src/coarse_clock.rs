//! Clocks that move only with the ticks of the kernel, every few milliseconds. The exact ones take several times as long to read,
//! which counts in every put.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

pub(crate) fn since_boot() -> Duration {
    read(ClockId::MonotonicCoarse)
}

pub(crate) fn since_epoch() -> Duration {
    read(ClockId::RealtimeCoarse)
}

fn read(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().unwrap_or_default()
}
