//! Read barriers of machines that carry out a plan: each task follows one, as in the server.

use std::collections::BTreeMap;

use crate::environment::{CALL_STEPS_MAX, Environment, Reply};
use crate::member::Member;

/// Ids of calls from machines, so that they differ from those of clients. The first one is for calls whose answer is not read.
pub(super) const FIRST_CALL: u64 = 1 << 61;
const CALLS_END: u64 = 1 << 62;

#[derive(Default)]
pub(super) struct Barriers {
    calls: u64,
    /// By machines.
    running: BTreeMap<u64, Barrier>,
}

struct Barrier {
    call: u64,
    began: u64,
    has_ended: bool,
}

impl Barriers {
    /// Takes the ends of read barriers out of the replies.
    pub(super) fn take(&mut self, environment: &mut Environment) {
        environment.replies.retain(|(call, reply)| {
            if !(FIRST_CALL..CALLS_END).contains(call) {
                return true;
            }
            for barrier in self.running.values_mut().filter(|barrier| barrier.call == *call) {
                barrier.has_ended = matches!(reply, Reply::ReadReady);
            }
            false
        });
    }

    /// When the barrier of a machine began, once it has ended. Begins one if none runs.
    pub(super) fn pass(
        &mut self,
        machine: u64,
        member: &mut Member,
        environment: &mut Environment,
    ) -> Option<u64> {
        let now = environment.now;
        let running = self.running.remove(&machine);
        if !member.is_up() || member.paused_until(now).is_some() {
            return None;
        }
        let barrier = match running {
            Some(barrier) if barrier.has_ended => return Some(barrier.began),
            Some(barrier) if now - barrier.began < CALL_STEPS_MAX => barrier,
            _ => {
                self.calls += 1;
                let call = FIRST_CALL + self.calls;
                let (process, disk) = member.parts();
                process.read_barrier(call, disk, environment);
                Barrier { call, began: now, has_ended: false }
            }
        };
        self.running.insert(machine, barrier);
        None
    }

    /// The machine has lost its member.
    pub(super) fn forget(&mut self, machine: u64) {
        self.running.remove(&machine);
    }
}
