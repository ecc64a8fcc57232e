//! The plan: one ordered list of steps for all findings.
//!
//! 1. Restore encryption keys, choose between two clusters, repair hosts and start members.
//! 2. `data.rs`: replace members or rebuild the cluster, by the steps of `replacement.rs`.
//! 3. `space.rs`: compact, defragment and disarm.
//! 4. Maintenance that needs a healthy cluster.
//!
//! A stage whose preconditions are not proved is left out; the last step examines the cluster
//! again. A member that does not answer is never assumed to have lost its data. The operator
//! declares that with `--lost`.

mod commands;
mod data;
mod host;
mod replacement;
mod space;
mod start;
mod step;

pub use self::step::{Action, Risk, Step};
use crate::facts::{Facts, MemberFacts, Scope};
use crate::report::{Check, Finding, Fix};
use crate::verdict::{Level, Verdict};

/// What a finding needs. The planner decides whether that is safe, and when.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Remedy {
    /// The member's encryption key must be put back.
    Key(u64),
    /// The operator must choose one of several clusters.
    OneCluster,
    /// A step that is safe in any state.
    Now(Step),
    /// The member is down.
    Start(u64),
    /// Some member's data is lost, damaged or in doubt.
    Data,
    Space {
        compacts: bool,
        defragments: Vec<u64>,
    },
    /// A step that needs all voters, such as a rolling restart.
    WhenHealthy(Step),
    /// The finding follows from the others.
    WholePlan,
}

impl Remedy {
    pub(crate) fn repair(
        member: &MemberFacts,
        text: impl Into<String>,
        commands: impl IntoIterator<Item = String>,
    ) -> Self {
        Remedy::Now(Step::new(Action::Repair, text, commands).on(member))
    }

    fn stage(&self) -> u8 {
        match self {
            Remedy::Key(_) => 0,
            Remedy::OneCluster => 1,
            Remedy::Now(_) => 2,
            Remedy::Start(_) => 3,
            Remedy::Data => 4,
            Remedy::Space { .. } => 5,
            Remedy::WhenHealthy(_) => 6,
            Remedy::WholePlan => 7,
        }
    }
}

/// Makes the plan, and notes in each finding which steps address it.
pub(crate) fn make(facts: &Facts, verdict: &Verdict, checks: &mut [Check]) -> Vec<Step> {
    let mut findings: Vec<&mut Finding> =
        checks.iter_mut().flat_map(|it| &mut it.findings).collect();
    if findings.is_empty() {
        return Vec::new();
    }
    findings.sort_by_key(|it| (it.remedy.stage(), std::cmp::Reverse(it.severity)));
    let space = space::steps(facts, findings.iter().map(|it| &it.remedy));
    let mut plan = Vec::from_iter(facts.request.shell.secret_flag.map(login));
    let first = plan.len();
    // Once reconnected, a member that has run with --force-new-cluster stops all others.
    let is_split = facts.is_split();
    for finding in findings {
        let steps = match &finding.remedy {
            Remedy::Key(id) => facts.member(*id).map_or_else(Vec::new, |it| restore_key(facts, it)),
            Remedy::OneCluster => data::choose_cluster(facts),
            Remedy::Now(step) if is_split && step.action == Action::Repair => Vec::new(),
            Remedy::Now(step) => vec![step.clone()],
            Remedy::Start(id) => {
                facts.member(*id).map_or_else(Vec::new, |it| start::steps(facts, it))
            }
            Remedy::Data => data::steps(facts),
            Remedy::Space { .. } => space.clone(),
            Remedy::WhenHealthy(step) if verdict.level == Level::Healthy => vec![step.clone()],
            Remedy::WhenHealthy(_) => Vec::new(),
            Remedy::WholePlan => plan[first..].to_vec(),
        };
        let numbers = steps.iter().map(|step| {
            let known = plan.iter().position(|it| it == step);
            plan.extend(known.is_none().then(|| step.clone()));
            known.map_or(plan.len(), |at| at + 1)
        });
        finding.steps = numbers.collect();
        finding.fix = fix(&steps);
    }
    // A replacement needs the hashes.
    let has_no_hashes = facts.request.scope == Scope::Members && facts.request.lost.is_empty();
    let flags: &[&str] =
        if has_no_hashes && verdict.level == Level::Healthy { &["--no-hashes"] } else { &[] };
    let text = "Examine the cluster again. The next plan may have further steps.";
    plan.push(Step::new(Action::Examine, text, [facts.doctor(flags, None)]));
    plan
}

fn login(flag: &str) -> Step {
    let secret = if flag == "password" { "password" } else { "token" };
    let text = format!("Run this line alone and type the {secret}, which the other steps use.");
    Step::new(Action::Login, text, ["IFS= read -rs secret".to_owned()])
}

fn restore_key(facts: &Facts, member: &MemberFacts) -> Vec<Step> {
    if facts.is_lost(member) {
        return Vec::new();
    }
    let text = "Put the member's previous encryption key back into the key file, or repair \
                the key command. Do not stop the member before that. If the key is gone for good, \
                replace one member at a time with `doctor --lost ID`, or without a quorum restore \
                the snapshot.";
    let save = facts.save(facts.best_endpoint(), "cluster");
    vec![
        Step::new(Action::Save, "Save the data while the members run.", [save]),
        Step::new(Action::Repair, text, []).on(member),
    ]
}

/// A finding's steps in the form of earlier releases. Scripts may run these commands in one shell,
/// so those for a member's host are left out, unless they only read.
fn fix(steps: &[Step]) -> Fix {
    let texts: Vec<String> = steps.iter().map(Step::sentence).collect();
    let mut advice = texts.join(" ");
    if steps.is_empty() {
        "Fix the other findings first.".clone_into(&mut advice);
    }
    let is_portable = |it: &&Step| {
        it.action != Action::DeclareLost && (it.host.is_none() || it.action == Action::Repair)
    };
    // The commands after a restore or a change of a host's configuration depend on that step.
    let is_barrier = |it: &Step| {
        matches!(it.action, Action::Configure | Action::Upgrade)
            || (it.host.is_some() && it.risk == Risk::DataLoss)
    };
    let steps = steps.iter().take_while(|it| !is_barrier(it)).filter(is_portable);
    Fix { advice, commands: steps.flat_map(|it| it.commands.clone()).collect() }
}
