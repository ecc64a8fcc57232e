//! Shortening of a failing run: leaves out actions as long as something is still wrong.

use std::collections::BTreeSet;
use std::panic::catch_unwind;

use crate::{Plan, Run, run};

/// Runs that a search may take: about half a minute.
const RUNS_MAX: usize = 400;
/// More than any run has: for runs that end in a panic, whose number is not known.
const ACTIONS_MAX: u64 = 4096;

/// Looks for a small set of actions (calls of clients, membership changes, faults) that is enough for a violation, by
/// leaving out ever smaller parts of them. Returns the traced run; `None` if the seed shows no violation, or if only an
/// assertion of the shipped code fails, which leaves no trace.
///
/// A run ends with its first violation, so fewer actions also mean a shorter history. What is found need not be the same
/// violation, nor the shortest history of all.
pub fn shortest(plan: Plan) -> Option<Run> {
    let fails = |left_out: &BTreeSet<u64>| {
        let result = catch_unwind(|| run(plan, left_out, false));
        result.map_or(Some(ACTIONS_MAX), |run| (!run.violations.is_empty()).then_some(run.actions))
    };
    let mut left_out = BTreeSet::new();
    let actions = fails(&left_out)?;
    let mut size = actions.div_ceil(2);
    let mut runs = 1;
    while size > 0 && runs < RUNS_MAX {
        for from in (0..actions).step_by(usize::try_from(size).unwrap_or(usize::MAX)) {
            let mut part = from..actions.min(from + size);
            if part.all(|action| left_out.contains(&action)) || runs == RUNS_MAX {
                continue;
            }
            let without = left_out.iter().copied().chain(from..actions.min(from + size)).collect();
            runs += 1;
            if fails(&without).is_some() {
                left_out = without;
            }
        }
        size /= 2;
    }
    let run = catch_unwind(|| run(plan, &left_out, true)).ok()?;
    (!run.violations.is_empty()).then_some(run)
}
