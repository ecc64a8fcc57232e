//! The verdict: whether the cluster serves, and how many voters may fail.

use serde::Serialize;

use crate::condition::Code;
use crate::facts::{Facts, Kind, Liveness, MemberFacts, Scope, names};
use crate::hash_comparison::HashComparison;
use crate::report::{Check, Finding, Severity};
use crate::state::State;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Every voter is known to work, and to reach the others.
    Healthy,
    /// No problem was seen, but evidence is missing.
    Unknown,
    /// The cluster has a problem, and still serves.
    Degraded,
    /// Writes fail, or clients may get wrong data.
    Critical,
}

#[derive(Debug, Clone, Serialize)]
pub struct Verdict {
    pub level: Level,
    /// One sentence, without a period.
    pub summary: String,
    pub voters: usize,
    /// The voters that answer this survey or another member.
    pub answering: usize,
    /// The voters that are known to work.
    pub working: usize,
    pub quorum: usize,
    /// How many voters may fail, whichever they are, without stopping writes. 0 if it is unknown.
    pub spare: usize,
    /// Whether any one member may be restarted without stopping writes.
    pub may_restart: bool,
    /// The problems that should stop a rolling restart.
    pub problems: Vec<String>,
    /// The other problems.
    pub warnings: Vec<String>,
    /// The missing evidence.
    pub unknown: Vec<String>,
}

impl Verdict {
    pub(crate) fn of(facts: &Facts) -> Self {
        let (outage, mut unknown, warnings) = (outage(facts), unknown(facts), warnings(facts));
        let working: Vec<_> = facts.voters().filter(|it| facts.works(it)).collect();
        let (voters, quorum) = (facts.voters().count(), facts.quorum());
        let spare = if outage.is_none() && unknown.is_empty() { spare(facts, &working) } else { 0 };
        unknown.extend(unknown_of_non_voters(facts));
        let mut problems = problems(facts);
        if spare == 0 && working.len() > quorum && !facts.broken_links().is_empty() {
            problems.push("some voters cannot reach each other".to_owned());
        }
        let critical = outage.or_else(|| inconsistency(facts));
        let level = match critical {
            Some(_) => Level::Critical,
            None if !problems.is_empty() || !warnings.is_empty() => Level::Degraded,
            None if !unknown.is_empty() => Level::Unknown,
            None => Level::Healthy,
        };
        let mut verdict = Verdict {
            level,
            summary: String::new(),
            voters,
            answering: facts.voters().filter(|it| it.is_up()).count(),
            working: working.len(),
            quorum,
            spare,
            may_restart: level == Level::Healthy && spare > 0,
            problems,
            warnings,
            unknown,
        };
        verdict.summary = critical.map_or_else(|| verdict.redundancy(facts), str::to_owned);
        verdict
    }

    /// Withdraws the permission to restart if a finding speaks against it, and lists what the
    /// permission does not cover.
    pub(crate) fn follow(&mut self, facts: &Facts, checks: &[Check]) {
        let allows = |it: &Finding| it.allows_restart() && it.severity < Severity::Critical;
        self.may_restart &= checks.iter().flat_map(|it| &it.findings).all(allows);
        let heard = facts.members.iter().filter(|it| it.status().is_some());
        let silent = names(heard.filter(|it| !it.is_retcd));
        if !silent.is_empty() && facts.request.scope != Scope::Service {
            self.unknown.push(format!(
                "the variables, files and loaded CAs of {silent} (their release does not report them)"
            ));
        }
    }

    /// Why a rolling restart must not continue, given that every client URL has passed a health
    /// check. That check is evidence enough for its voter, as with etcd's etcdctl.
    pub fn objection(&self, facts: &Facts) -> Option<String> {
        let unchecked = facts.voters().filter(|it| it.member.client_ur_ls.is_empty());
        let unchecked =
            unchecked.filter(|it| it.status().is_none() && it.liveness != Liveness::Down);
        let mut causes = self.problems.clone();
        causes.extend(unchecked.map(|it| format!("the state of {} is unknown", it.name)));
        let summary = || (self.level == Level::Critical).then(|| self.summary.clone());
        Some(causes.join("; ")).filter(|it| !it.is_empty()).or_else(summary)
    }

    fn redundancy(&self, facts: &Facts) -> String {
        let failed =
            facts.voters().filter(|it| matches!(facts.state(it), State::Failed(_))).count();
        let is_at_limit = failed > 0 && facts.has_quorum() && self.voters - failed <= self.quorum;
        let stuck = names(facts.members.iter().filter(|it| it.has(Code::RestartWouldFail)));
        match self.spare {
            _ if facts.members.is_empty() => "No member answers".to_owned(),
            _ if !stuck.is_empty() => format!("Do not restart {stuck}: the restart is not safe"),
            _ if facts.reports(Code::OneCopy) => "Only one copy of the data is left".to_owned(),
            0 if !self.unknown.is_empty() && !is_at_limit => {
                "It is unknown whether a member may fail".to_owned()
            }
            _ if self.voters == 1 => "Losing the only voting member stops writes".to_owned(),
            0 => "One more loss stops writes".to_owned(),
            spare => {
                let more = if failed > 0 { " more" } else { "" };
                let noun = if spare == 1 { "member" } else { "members" };
                format!("The cluster survives the loss of {spare}{more} {noun}")
            }
        }
    }
}

/// Why writes fail, or may be based on wrong data.
fn outage(facts: &Facts) -> Option<&'static str> {
    let answering = facts.voters().filter(|it| it.is_up()).count();
    let has_no_leader = |it: &MemberFacts| it.has_leader() == Some(false);
    Some(if facts.lacks_quorum() {
        match facts.leader() {
            Some(_) => "No quorum can be reached from here",
            None if answering < facts.quorum() => "No quorum: writes have stopped",
            None => "No leader: writes wait for an election",
        }
    } else if !facts.members.is_empty() && facts.members.iter().all(has_no_leader) {
        "No member that answers has a leader"
    } else if !facts.alarms(Code::AlarmCorrupt).is_empty() {
        "Writes are refused: the CORRUPT alarm is active"
    } else if !facts.alarms(Code::AlarmNospace).is_empty() {
        "Puts are refused: the NOSPACE alarm is active"
    } else if facts.leader().is_some_and(|it| it.has(Code::CommitsStalled)) {
        "Writes wait: the cluster commits no entries"
    } else if facts.leader().is_some_and(|it| it.has(Code::DiskFull)) {
        "Puts are refused: the leader's disk is full"
    } else if facts.comparison() == (HashComparison::NoMajority { do_voters_differ: true }) {
        "The members have different data, and no majority agrees"
    } else {
        return None;
    })
}

fn inconsistency(facts: &Facts) -> Option<&'static str> {
    if !facts.foreign_endpoints.is_empty() {
        return Some("The endpoints belong to different clusters");
    }
    (facts.comparison() != HashComparison::Equal).then_some("The members have different data")
}

fn problems(facts: &Facts) -> Vec<String> {
    let foreign = facts.foreign_endpoints.iter();
    let foreign = foreign.map(|(endpoint, _)| format!("{endpoint} belongs to another cluster"));
    let failed = facts.voters().filter_map(|it| failure(facts, it));
    let obstacles =
        [Code::RestartWouldFail, Code::CertificateInvalid].map(|it| evidence(facts, it));
    foreign.chain(failed).chain(obstacles.into_iter().flatten()).collect()
}

fn warnings(facts: &Facts) -> Vec<String> {
    let others = facts.members.iter().filter(|it| !it.is_voter() && !it.member.name.is_empty());
    let failed = others.filter_map(|it| failure(facts, it));
    let links = facts.broken_links().into_iter().map(|[from, to]| from.cannot_reach(to));
    let silent = facts.silent_endpoints.iter().filter(|_| !facts.members.is_empty());
    let silent = silent.map(|(_, cause)| cause.clone());
    failed.chain(links).chain(silent).chain(evidence(facts, Code::ForeignCalls)).collect()
}

fn failure(facts: &Facts, member: &MemberFacts) -> Option<String> {
    let State::Failed(problem) = facts.state(member) else { return None };
    Some(format!("{} {problem}", member.name))
}

fn evidence(facts: &Facts, code: Code) -> impl Iterator<Item = String> {
    let members = facts.members.iter();
    members.filter_map(move |it| Some(format!("{}: {}", it.name, it.condition(code)?.evidence)))
}

fn unknown(facts: &Facts) -> Vec<String> {
    if facts.list.is_none() {
        let reason = facts.missing_list.as_ref().map(ToString::to_string);
        return vec![format!("the member list ({})", reason.as_deref().unwrap_or("no answer"))];
    }
    let mut gaps = Vec::new();
    for voter in facts.voters() {
        match (facts.state(voter), &voter.reached_peers) {
            (State::Unknown(gap), _) => gaps.push(format!("the state of {} ({gap})", voter.name)),
            // With fewer voters none may fail, whatever their links are.
            (State::Works, Err(gap)) if facts.voters().count() > 2 => {
                gaps.push(format!("the links of {} ({gap})", voter.name));
            }
            (State::Works | State::Failed(_), _) => {}
        }
    }
    gaps.extend(facts.unhashed().into_iter().filter(|it| it.is_voter()).filter_map(unknown_hash));
    gaps
}

/// These gaps do not affect the quorum.
fn unknown_of_non_voters(facts: &Facts) -> impl Iterator<Item = String> {
    let others = facts.members.iter().filter(|it| !it.is_voter() && failure(facts, it).is_none());
    others.filter_map(|it| match &it.conditions {
        Err(gap) => Some(format!("the state of {} ({gap})", it.name)),
        Ok(_) => unknown_hash(it).filter(|_| it.can_hash() && facts.request.scope == Scope::Data),
    })
}

fn unknown_hash(member: &MemberFacts) -> Option<String> {
    Some(format!("the hash of {} ({})", member.name, member.digest.as_ref().err()?))
}

/// Any voter may have to be the next leader, so the one with the fewest links decides.
fn spare(facts: &Facts, working: &[&MemberFacts]) -> usize {
    let is_needed = |it: &&MemberFacts| it.by_leader.is_some_and(|state| state.is_needed);
    // The leader may know of problems that the others do not report.
    let is_leader_known = facts.leader().is_some_and(|it| it.conditions.is_ok());
    if working.iter().any(is_needed) || !is_leader_known {
        return 0;
    }
    let reached_by = |a: &&MemberFacts| {
        working.iter().filter(|b| a.reaches(b) == Some(true) && b.reaches(a) == Some(true)).count()
    };
    let reached = working.iter().map(reached_by).min().unwrap_or(0);
    let copies = working.iter().filter(|it| it.kind != Kind::Arbiter).count();
    reached.saturating_sub(facts.quorum()).min(copies.saturating_sub(1))
}
