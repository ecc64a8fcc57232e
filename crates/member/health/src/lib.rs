//! A cluster's health. `doctor`, `endpoint health`, `top`, the console and the explanation of a
//! failed command all show the result of [`examine`].
//!
//! ```text
//!   responses ─► merge.rs ─► facts.rs ─► state.rs ─┬─► rules/ ─► findings ─► plan/ ─┐
//!   by endpoint              by member   works,    ├─► verdict.rs ──────────────────┴─► report.rs
//!                                        failed or └─► notes.rs   sentences for other commands
//!                                        unknown
//! ```
//!
//! The crate is pure: etcdctl's `survey` module, or a member, makes the calls.
//!
//! **Claims and destructive steps need positive evidence.** A fact that could not be collected
//! carries the reason. Without it a check is skipped, a voter is unknown, and the plan stops early.
//! `tests/monotonicity.rs` checks that fewer facts never give a greener verdict or a more
//! destructive plan.

pub mod condition;
pub mod facts;
pub mod hash_comparison;
mod merge;
pub mod metrics;
pub mod notes;
mod plan;
mod release;
mod report;
mod rules;
pub mod self_check;
mod settings;
pub mod shadow_name;
mod shell;
mod state;
#[cfg(test)]
mod tests;
mod verdict;

pub use self::merge::{Response, is_same, merge, name};
pub use self::plan::{Action, Risk, Step};
pub use self::report::{Check, Finding, Report, Severity};
pub use self::settings::Settings;
pub use self::shell::Shell;
pub use self::verdict::{Level, Verdict};

/// Judges a cluster by its facts.
pub fn examine(facts: &facts::Facts) -> Report {
    let mut verdict = Verdict::of(facts);
    let mut checks = rules::run(facts, &verdict);
    verdict.follow(facts, &checks);
    let plan = plan::make(facts, &verdict, &mut checks);
    Report { verdict, checks, plan, notices: rules::notices(facts) }
}
