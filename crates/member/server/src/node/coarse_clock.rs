//! Coarse clocks, which advance with the kernel's ticks. Precise clocks take several times as long to read, and every put reads
//! one.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

#[cfg(target_os = "linux")]
const CLOCKS: (ClockId, ClockId) = (ClockId::MonotonicCoarse, ClockId::RealtimeCoarse);
/// Other systems use the precise clocks.
#[cfg(not(target_os = "linux"))]
const CLOCKS: (ClockId, ClockId) = (ClockId::Monotonic, ClockId::Realtime);

pub(crate) fn since_boot() -> Duration {
    read(CLOCKS.0)
}

pub(crate) fn since_epoch() -> Duration {
    read(CLOCKS.1)
}

fn read(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().unwrap_or_default()
}
