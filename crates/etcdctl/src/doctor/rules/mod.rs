//! The rules: pure functions from facts to findings. `docs/operate/doctor.md` lists the findings and their thresholds.

mod availability;
mod consistency;
mod fixes;
mod security;
mod status_errors;
mod storage;
#[cfg(test)]
mod tests;
mod timing;
mod versions;

use super::facts::Facts;
use super::report::{Check, Report};

type Rule = fn(&Facts, &mut Check);

const CHECKS: [(&str, Rule); 15] = [
    ("access", security::access),
    ("quorum", availability::quorum),
    ("members", availability::members),
    ("member-lists", consistency::member_lists),
    ("hashes", consistency::hashes),
    ("alarms", status_errors::alarms),
    ("errors", status_errors::errors),
    ("space", storage::space),
    ("compaction", storage::compaction),
    ("disks", timing::disks),
    ("links", timing::links),
    ("clocks", timing::clocks),
    ("certificates", security::certificates),
    ("backup", status_errors::backup),
    ("versions", versions::versions),
];

pub(crate) fn examine(facts: &Facts) -> Report {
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
    Report { checks: CHECKS.map(run).into() }
}

/// Whether an election, a restart or a membership change in progress may explain a finding.
pub(super) fn may_be_transient(facts: &Facts) -> bool {
    const TRANSIENT: [&str; 7] = [
        "client-url-unreachable",
        "cluster-version-behind",
        "link-down",
        "member-lagging",
        "member-list-mismatch",
        "no-leader",
        "reads-fail",
    ];
    examine(facts).findings().iter().any(|finding| TRANSIENT.contains(&finding.id))
}
