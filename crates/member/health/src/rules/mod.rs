//! The rules: pure functions from facts to findings. `docs/reference/health.md` lists the findings and their thresholds.

mod availability;
mod conditions;
mod consistency;
mod security;
mod storage;
mod timing;
mod versions;

use crate::condition::ConditionSeverity;
use crate::facts::{Facts, Scope};
use crate::plan::{Action, Remedy, Step};
use crate::report::{Check, Severity};
use crate::verdict::{Level, Verdict};

type Rule = fn(&Facts, &mut Check);

const CHECKS: [(&str, Rule); 15] = [
    ("access", security::access),
    ("quorum", availability::quorum),
    ("members", availability::members),
    ("member-lists", consistency::member_lists),
    ("hashes", consistency::hashes),
    ("alarms", conditions::alarms),
    ("errors", conditions::errors),
    ("space", storage::space),
    ("compaction", storage::compaction),
    ("disks", timing::disks),
    ("links", timing::links),
    ("clocks", timing::clocks),
    ("certificates", security::certificates),
    ("backup", conditions::backup),
    ("versions", versions::versions),
];

/// The checks that [`Scope::Service`] leaves out.
const OF_DOCTOR_ONLY: [&str; 6] =
    ["hashes", "space", "compaction", "clocks", "certificates", "versions"];

pub(crate) fn run(facts: &Facts, verdict: &Verdict) -> Vec<Check> {
    let run = |(name, rule): (&'static str, Rule)| {
        let mut check = Check { name, ..Check::default() };
        rule(facts, &mut check);
        if facts.members.is_empty() {
            check.skipped = vec!["no member answers".to_owned()];
        } else if let Some(reason) = &facts.missing_list {
            check.skip(format!(
                "no member list, so only the given endpoints were examined: {reason}"
            ));
        }
        check
    };
    let is_in_scope =
        |name| facts.request.scope != Scope::Service || !OF_DOCTOR_ONLY.contains(&name);
    let mut checks: Vec<_> = CHECKS.into_iter().filter(|it| is_in_scope(it.0)).map(run).collect();
    // A finding about the access or the hashes already explains the missing evidence.
    let is_explained = facts.request.scope == Scope::Data && facts.hash_cost().is_some();
    let access = &mut checks[0];
    if verdict.level == Level::Unknown && access.findings.is_empty() && !is_explained {
        let message = format!("Evidence is missing: {}.", verdict.unknown.join("; "));
        let text = "Check that every voter runs. Run `etcdctl doctor` on a host that reaches all \
                    client URLs, and restart no member on the basis of this report.";
        let remedy = Remedy::Now(Step::new(Action::Repair, text, []));
        access.report("health-unknown", Severity::Warning, message, remedy);
    }
    checks
}

pub(crate) fn notices(facts: &Facts) -> Vec<String> {
    let notices = facts.members.iter().flat_map(|member| {
        let notices = member.conditions().filter(|it| it.severity() == ConditionSeverity::Notice);
        notices.map(|it| format!("{}: {}", member.name, it.evidence))
    });
    notices.collect()
}
