//! What `status` knows about a cluster. `None` means unknown.

use retcd_health::condition::Code;
use retcd_health::facts::{Facts, Kind, Liveness, MemberFacts};
use retcd_health::{Report, Severity, Verdict};
use serde::Serialize;

use crate::survey::monitor::{State, behind};

#[derive(Serialize)]
pub(super) struct Summary<'a> {
    pub(super) context: Option<&'a str>,
    pub(super) cluster_id: Option<String>,
    pub(super) verdict: &'a Verdict,
    pub(super) members: Vec<Member<'a>>,
    /// Known only with a quorum: other members may have newer revisions.
    pub(super) revision: Option<i64>,
    pub(super) alarms: Option<Vec<&'static str>>,
    /// `None` unless a member reports a continuous backup.
    pub(super) backup: Option<Backup>,
    /// The most severe first.
    pub(super) findings: Vec<Finding<'a>>,
}

#[derive(Default, Serialize)]
pub(super) struct Member<'a> {
    pub(super) id: String,
    pub(super) name: &'a str,
    /// Without a status: `up`, `down` or `unknown`.
    pub(super) role: &'static str,
    pub(super) release: Option<&'a str>,
    pub(super) db_size: Option<i64>,
    pub(super) db_size_quota: Option<i64>,
    /// Log entries that it has yet to apply.
    pub(super) behind: Option<u64>,
    pub(super) endpoint: Option<&'a str>,
}

#[derive(Serialize)]
pub(super) struct Backup {
    /// As its writer reports it.
    pub(super) lag_seconds: Option<f64>,
    pub(super) is_failing: bool,
}

#[derive(Serialize)]
pub(super) struct Finding<'a> {
    pub(super) id: &'static str,
    pub(super) severity: Severity,
    pub(super) message: &'a str,
}

impl<'a> Summary<'a> {
    pub(super) fn of(
        facts: &'a Facts,
        states: &'a [State],
        report: &'a Report,
        context: &'a str,
    ) -> Self {
        let serving = facts.members.iter().filter(|it| it.serves_reads());
        Summary {
            context: Some(context).filter(|name| !name.is_empty()),
            cluster_id: facts.cluster_id.map(|id| format!("{id:x}")),
            verdict: &report.verdict,
            members: facts
                .members
                .iter()
                .map(|it| member(it, states, facts.has_quorum()))
                .collect(),
            revision: serving.map(|it| it.current_revision).max().filter(|it| *it > 0),
            alarms: alarms(facts, report),
            backup: backup(facts, states),
            findings: findings(report),
        }
    }
}

fn member<'a>(facts: &'a MemberFacts, states: &'a [State], has_quorum: bool) -> Member<'a> {
    let state = states.iter().filter(|it| it.id == Some(facts.id())).min_by_key(|it| !it.is_listed);
    let status = facts.status();
    let role = match (status, facts.liveness) {
        (Some(status), _) if status.leader == facts.id() => "leader",
        (Some(_), _) if facts.kind == Kind::Voter => "follower",
        (Some(_), _) => facts.kind.name(),
        (None, Liveness::Up) => "up",
        (None, Liveness::Down) => "down",
        (None, Liveness::Unknown) => "unknown",
    };
    // Without a leader, the end of the cluster's log is unknown.
    let compared = state.and_then(|state| state.status.as_ref().ok());
    let compared = compared.filter(|_| status.is_some() && has_quorum);
    let mut endpoints = [&facts.seen.endpoint].into_iter().chain(&facts.member.client_ur_ls);
    Member {
        id: format!("{:x}", facts.id()),
        name: &facts.name,
        role,
        release: state.map(|it| it.overview.release.as_str()).filter(|it| !it.is_empty()),
        db_size: status.map(|it| it.db_size),
        db_size_quota: status.map(|it| it.db_size_quota).filter(|quota| *quota > 0),
        behind: compared.map(|status| behind(states, status)),
        endpoint: endpoints.find(|it| !it.is_empty()).map(String::as_str),
    }
}

/// The verdict also counts what only the checks of `doctor` report, such as an expired certificate.
/// It must not be left without a cause and an exit code.
fn findings(report: &Report) -> Vec<Finding<'_>> {
    let found = report.findings();
    if !found.is_empty() {
        let all = found.into_iter();
        return all
            .map(|it| Finding { id: it.id, severity: it.severity, message: &it.message })
            .collect();
    }
    let problems = report.verdict.problems.iter().map(|it| (Severity::Critical, it));
    let warnings = report.verdict.warnings.iter().map(|it| (Severity::Warning, it));
    let all = problems.chain(warnings);
    all.map(|(severity, message)| Finding { id: "verdict", severity, message }).collect()
}

fn alarms(facts: &Facts, report: &Report) -> Option<Vec<&'static str>> {
    let types = [(Code::AlarmCorrupt, "CORRUPT"), (Code::AlarmNospace, "NOSPACE")].into_iter();
    let active = types.filter(|(code, _)| !facts.alarms(*code).is_empty()).map(|(_, name)| name);
    let is_skipped = report.checks.iter().any(|it| it.name == "alarms" && it.result() == "skipped");
    (!is_skipped).then(|| active.collect())
}

fn backup(facts: &Facts, states: &[State]) -> Option<Backup> {
    let foreign = &facts.foreign_endpoints;
    let own = states.iter().filter(|it| foreign.iter().all(|(url, _)| url != it.endpoint()));
    let states: Vec<_> = own.filter_map(|it| it.overview.backup.as_ref()).collect();
    (!states.is_empty()).then(|| Backup {
        lag_seconds: states.iter().find(|it| it.is_writing).map(|it| it.lag_seconds),
        is_failing: states.iter().any(|it| !it.problem.is_empty()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_of_the_verdict_alone_is_a_finding() {
        let mut report = retcd_health::examine(&Facts::default());
        report.checks.clear();
        report.verdict.problems.push("m1: a certificate has expired".to_owned());
        let found: Vec<_> = findings(&report).iter().map(|it| (it.severity, it.message)).collect();
        assert_eq!(found, [(Severity::Critical, "m1: a certificate has expired")]);
    }
}
