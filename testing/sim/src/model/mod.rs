//! Traces for etcd's TLA+ model of Raft.
//!
//! ```text
//!   journals of the nodes ──────────────┐
//!   messages that leave, databases ─────┼─► Recorder ─► lines ─► TLC: model/Trace.tla ─► accepted, or refused at a line
//!   entries that are applied ───────────┘
//! ```
//!
//! Each line names a step of the model, and says what the program had after it. The recorder only guesses the steps: a wrong
//! guess, or a change that it cannot explain, is refused. What it leaves out are messages that promise nothing and change
//! nothing, which the model takes for lost.

mod line;
mod recorder;
mod transit;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub use line::{Digest, Event, Kind, Line, Message, State};
pub(crate) use recorder::Recorder;

use crate::environment::Environment;
use crate::world::World;
use crate::{FAULT_STEPS, Plan};

/// The kinds of runs take turns. Most have the faults of a usual run in a third of its time: the model keeps whole logs, so
/// the time to judge a trace grows with the square of its length.
pub fn plan(seed: u64) -> Plan {
    let plan = match seed % 11 {
        2 | 7 => Plan::with_replacements(seed),
        5 => Plan::with_splits(seed),
        _ => Plan::of(seed),
    };
    Plan { fault_rate: if seed % 97 == 96 { 1 } else { 3 }, ..plan }
}

#[derive(Debug)]
pub struct Trace {
    pub lines: Vec<Line>,
    /// What the simulation's own checkers have found, or the assertion that has ended the run.
    pub violations: Vec<String>,
}

/// Runs the phase with faults. It goes on whatever the checkers find.
pub fn trace(plan: Plan) -> Trace {
    let mut environment = Environment::new(plan, &BTreeSet::new(), false);
    environment.recorder = Some(Recorder::new(plan.members));
    let mut world = World::new(environment);
    let steps = FAULT_STEPS / plan.fault_rate;
    let run = catch_unwind(AssertUnwindSafe(|| (0..steps).for_each(|_| world.step())));
    let mut violations = world.environment.checkers.violations;
    violations.extend(run.err().map(|_| "an assertion has failed".to_owned()));
    let recorder = world.environment.recorder.expect("it was set above");
    Trace { lines: recorder.finish(), violations }
}
