//! Environment of the simulated members: time, randomness, checkers, the trace, and the output of members.

use std::collections::BTreeSet;
use std::fmt;
use std::fmt::Write as _;
use std::time::Duration;

use retcd_api::raftpb::Message;
use retcd_checkers::Rng;
use retcd_consensus::Output;
use retcd_state_machine::Response;

use crate::checkers::Checkers;
use crate::model::Recorder;
use crate::{Newcomers, Plan};

/// Milliseconds of simulated time.
pub(crate) const STEP_MS: u64 = 10;
pub(crate) const STEPS_PER_SECOND: u64 = 1000 / STEP_MS;
/// Steps per tick of Raft's clock: 100 ms, as in the server.
pub(crate) const STEPS_PER_TICK: u64 = 10;
/// A call that takes longer has an unknown outcome.
pub(crate) const CALL_STEPS_MAX: u64 = 250;
/// An election timeout.
pub(crate) const ELECTION_STEPS: u64 = 10 * STEPS_PER_TICK;

/// The speeds of bad clocks, per mille.
pub(crate) const CLOCK_RATE_MIN: u64 = 950;
pub(crate) const CLOCK_RATE_MAX: u64 = 1050;

pub(crate) fn clock(steps: u64) -> Duration {
    Duration::from_millis(STEP_MS * steps)
}

/// A time to live in steps.
fn steps(ttl_secs: i64) -> u64 {
    u64::try_from(ttl_secs).unwrap_or(0) * STEPS_PER_SECOND
}

/// The reply to a call.
#[derive(Debug, Clone)]
pub(crate) enum Reply {
    Applied(Response),
    /// It was rejected when it was applied.
    Refused(String),
    /// It was not proposed.
    Failed(String),
    /// The state is fresh enough to be read.
    ReadReady,
    /// The lease was renewed.
    Renewed,
    /// An error that says nothing about whether the request takes effect.
    Unknown,
}

/// Passed to every step of a member or client.
pub(crate) struct Environment {
    pub(crate) plan: Plan,
    pub(crate) rng: Rng,
    pub(crate) now: u64,
    /// No faults are injected.
    pub(crate) is_calm: bool,
    /// An apply that begins earlier ends at this step.
    pub(crate) applies_end_at: u64,
    pub(crate) checkers: Checkers,
    pub(crate) outbox: Vec<Message>,
    pub(crate) replies: Vec<(u64, Reply)>,
    /// Ids of all members that were ever added.
    pub(crate) known: BTreeSet<u64>,
    pub(crate) newcomers: Newcomers,
    /// Of the trace for the model of Raft.
    pub(crate) recorder: Option<Recorder>,
    trace: Option<String>,
    actions: u64,
    left_out: BTreeSet<u64>,
}

impl Environment {
    pub(crate) fn new(plan: Plan, left_out: &BTreeSet<u64>, is_traced: bool) -> Self {
        Environment {
            rng: Rng::from_seed(plan.seed),
            plan,
            now: 0,
            is_calm: false,
            applies_end_at: 0,
            checkers: Checkers::default(),
            outbox: Vec::new(),
            replies: Vec::new(),
            known: BTreeSet::new(),
            newcomers: Newcomers::default(),
            recorder: None,
            trace: is_traced.then(String::new),
            actions: 0,
            left_out: left_out.clone(),
        }
    }

    /// Counts an action of a client, the operator or a fault. Returns whether it takes place: shortened runs leave some out.
    pub(crate) fn acts(&mut self) -> bool {
        self.actions += 1;
        !self.left_out.contains(&(self.actions - 1))
    }

    /// The step at which an apply ends that begins now.
    pub(crate) fn apply_ends_at(&mut self) -> u64 {
        if self.is_calm || !self.plan.has_slow_applies {
            return self.applies_end_at;
        }
        self.now
            + match self.rng.below(60) {
                0 => self.rng.below(300),
                1..15 => self.rng.below(20),
                _ => 0,
            }
    }

    pub(crate) fn actions(&self) -> u64 {
        self.actions
    }

    pub(crate) fn reply(&mut self, call: u64, reply: Reply) {
        self.replies.push((call, reply));
    }

    /// A client knows that a lease lives for so many seconds after its call, by the member's clock.
    pub(crate) fn lease_acknowledged(&mut self, lease: i64, called: u64, ttl_secs: i64) {
        let mut steps = steps(ttl_secs);
        if self.plan.has_bad_clocks {
            steps = steps * 1000 / CLOCK_RATE_MAX;
        }
        self.checkers.leases.check_not_revived(lease, called, &mut self.checkers.violations);
        self.checkers.leases.acknowledged(lease, called, steps, self.now);
    }

    pub(crate) fn trace(&mut self, what: fmt::Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            writeln!(trace, "{} {what}", self.now).expect("a text has room");
        }
    }

    pub(crate) fn trace_output(&mut self, id: u64, output: &Output) {
        if self.trace.is_none() {
            return;
        }
        let entries = output.persist.entries.iter().map(|entry| (entry.index, entry.term));
        let committed = output.committed.iter().map(|entry| entry.index);
        self.trace(format_args!(
            "{id} output {} entries {:?} state {:?} committed {:?} soft {:?} sends {} then {}",
            output.number,
            entries.collect::<Vec<_>>(),
            output.persist.hard_state,
            committed.collect::<Vec<_>>(),
            output.soft_state,
            output.messages.len(),
            output.messages_after_persist.len(),
        ));
    }

    pub(crate) fn into_trace(self) -> String {
        self.trace.unwrap_or_default()
    }
}
