//! The plan: one ordered list of steps for all findings.
//!
//! 1. Remove the obstacles to restarts, repair hosts and start members.
//! 2. `replacement.rs`: replace members, and disarm CORRUPT.
//! 3. `space.rs`: compact, defragment, and disarm NOSPACE.
//! 4. Maintenance that needs a healthy cluster.
//!
//! Only stages 2 and 3 destroy anything, and `precondition.rs` guards both. The last step examines
//! the cluster again. A member that does not answer is never assumed to have lost its data. The
//! operator declares that with `--lost`. There is no plan for a lost quorum or for two clusters.

mod commands;
mod host;
mod precondition;
mod replacement;
mod space;
mod start;
mod step;

pub use self::step::{Action, Risk, Step};
use crate::facts::{Facts, MemberFacts, Scope};
use crate::notes::REPLACED_CLUSTER_ADVICE;
use crate::report::{Check, Finding};
use crate::verdict::{Level, Verdict};

/// What a finding needs. The planner decides whether that is safe, and when.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Remedy {
    /// The member must not stop before an obstacle to its restart is removed.
    Restart(u64),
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
            Remedy::Restart(_) => 0,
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
    let is_healthy =
        verdict.level == Level::Healthy && findings.iter().all(|it| it.allows_restart());
    let needs_hashes =
        findings.iter().any(|it| matches!(it.remedy, Remedy::Data | Remedy::Space { .. }));
    for finding in &mut findings {
        let of = |id: &u64, steps: fn(&Facts, &MemberFacts) -> Vec<Step>| {
            facts.member(*id).map_or_else(Vec::new, |it| steps(facts, it))
        };
        let steps = match &finding.remedy {
            Remedy::Restart(id) => of(id, remove_obstacle),
            Remedy::OneCluster => vec![choose_cluster(facts)],
            // Even a repair or a start may let one cluster stop the other, or revive an old one.
            _ if !facts.foreign_endpoints.is_empty() => Vec::new(),
            Remedy::Now(step) => vec![step.clone()],
            Remedy::Data | Remedy::Space { .. } if facts.list.is_none() => Vec::new(),
            Remedy::Start(id) => of(id, start::steps),
            Remedy::Data => replacement::steps(facts),
            Remedy::Space { .. } => space.clone(),
            Remedy::WhenHealthy(step) => Vec::from_iter(is_healthy.then(|| step.clone())),
            Remedy::WholePlan => plan[first..].to_vec(),
        };
        let numbers = steps.iter().map(|step| {
            let known = plan.iter().position(|it| it == step);
            plan.extend(known.is_none().then(|| step.clone()));
            known.map_or(plan.len(), |at| at + 1)
        });
        finding.steps = numbers.collect();
    }
    let is_any_unheard = facts.list.is_none()
        || !facts.silent_endpoints.is_empty()
        || facts.members.iter().any(|it| it.status().is_none());
    if is_any_unheard && let Some(step) = plan.iter_mut().find(|it| it.action == Action::Repair) {
        step.text += " Before any repair or start, remove --force-new-cluster from all hosts' \
                      settings. Do not reconnect a member that has run with it alone: it would stop \
                      the others.";
    }
    let has_no_hashes = facts.request.scope == Scope::Members && !needs_hashes;
    let flags: &[&str] = if has_no_hashes { &["--no-hashes"] } else { &[] };
    let text = "Examine the cluster again. The next plan may have further steps.";
    plan.push(Step::new(Action::Examine, text, [facts.doctor(flags, None)]));
    plan
}

fn login(flag: &str) -> Step {
    let secret = if flag == "password" { "password" } else { "token" };
    let text = format!("Run this line alone and type the {secret}, which the other steps use.");
    Step::new(Action::Login, text, ["IFS= read -rs secret".to_owned()])
}

fn remove_obstacle(facts: &Facts, member: &MemberFacts) -> Vec<Step> {
    if facts.is_lost(member) {
        return Vec::new();
    }
    let text = "Correct the file, key or setting that the finding names, and do not stop the member \
                before that. A flag or variable is still reported after its removal: restart the \
                member then, while all others work.";
    let save = facts.save(facts.best_endpoint(), "cluster");
    vec![
        Step::new(Action::Save, "Save the data while the members run.", [save]),
        Step::new(Action::Repair, text, []).on(member),
    ]
}

fn choose_cluster(facts: &Facts) -> Step {
    let others: Vec<_> = facts.foreign_endpoints.iter().map(|(it, _)| it.as_str()).collect();
    let text = format!(
        "There is no plan while another cluster or a removed member answers at {}. If it is \
         unrelated, leave it alone: correct --endpoints, or remove the member whose address it has \
         got, if that member is gone. Otherwise both sides may have taken writes: find out which is \
         current. Stop the other's processes, set --cluster-id=any or \
         --initial-cluster-state=existing for them, and move their data directories aside before you \
         start a member or repair a network. {REPLACED_CLUSTER_ADVICE}",
        others.join(", ")
    );
    let endpoints = [&[facts.best_endpoint()], &others[..]].concat().join(",");
    Step::new(Action::Decide, text, [facts.etcdctl_at(&endpoints, &["endpoint", "status"])])
}
