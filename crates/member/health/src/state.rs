//! What the facts prove about each member, the quorum and the data.

use std::collections::BTreeSet;

use retcd_api::retcdpb::VoterState;

use crate::condition::{self, Code, ConditionSeverity};
use crate::facts::{Facts, Kind, Liveness, MemberFacts, Scope};
use crate::hash_comparison::{HashComparison, HashReply, MemberHash};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum State {
    /// The member follows the leader, is caught up, and reports nothing that makes it unfit.
    Works,
    /// The text continues a sentence that begins with the member's name.
    Failed(String),
    /// The text says which evidence is missing.
    Unknown(String),
}

impl Facts {
    pub(crate) fn state(&self, member: &MemberFacts) -> State {
        if let Some(problem) = self.failure(member) {
            return State::Failed(problem);
        }
        let leader = self.leader().map(MemberFacts::id);
        // etcd acknowledges entries that it does not apply, and does not report that.
        let is_caught_up = member.serves_reads() || member.is_retcd && member.by_leader.is_some();
        let gap = match (&member.conditions, &member.seen.serves_reads) {
            (Err(reason), _) => reason.to_string(),
            _ if member.has(Code::Other) => "its status has an error".to_owned(),
            _ if member.status().map(|it| it.leader) != leader => "the leader changes".to_owned(),
            _ if is_caught_up => return State::Works,
            (_, Err(reason)) if !member.is_retcd => reason.to_string(),
            _ => "the leader does not report its progress".to_owned(),
        };
        State::Unknown(gap)
    }

    fn failure(&self, member: &MemberFacts) -> Option<String> {
        // Alarms and stalled commits concern the whole cluster.
        let unfit = member.conditions().find(|it| {
            it.severity() == ConditionSeverity::Unfit
                && !condition::is_alarm(it)
                && ![Code::CommitsStalled, Code::NoLeader, Code::Lagging].contains(&it.code())
        });
        let problem = match unfit {
            _ if self.is_lost(member) => "is declared lost",
            _ if member.liveness == Liveness::Down => "is missing",
            _ if self.comparison().names(member.id()) => "has other data than the majority",
            Some(condition) => return Some(format!("is unfit to serve: {}", condition.evidence)),
            None => return member.stall().map(|(_, problem)| problem),
        };
        Some(problem.to_owned())
    }

    pub(crate) fn works(&self, member: &MemberFacts) -> bool {
        self.state(member) == State::Works
    }

    /// A member that a self-repair has added on a lost host is lost too, unless it runs.
    pub(crate) fn is_lost(&self, member: &MemberFacts) -> bool {
        let mut lost = self.request.lost.iter().filter_map(|id| self.member(*id));
        lost.any(|it| it.id() == member.id() || it.shares_host_with(member) && !member.is_up())
    }

    /// The leader of the highest term that has one.
    pub(crate) fn leader(&self) -> Option<&MemberFacts> {
        let statuses = self.members.iter().filter_map(MemberFacts::status);
        self.member(statuses.filter(|it| it.leader != 0).max_by_key(|it| it.raft_term)?.leader)
    }

    pub(crate) fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Whether a linearizable read, or the leader's view of the voters, proves a quorum.
    pub fn has_quorum(&self) -> bool {
        self.members.iter().any(MemberFacts::serves_reads)
            || self.voters().filter(|it| self.works(it)).count() >= self.quorum()
    }

    /// Whether the members that answer lack a quorum. Others may have one. A member that knows a
    /// leader may be unaware that the leader has lost its quorum, so failed reads count too.
    pub(crate) fn lacks_quorum(&self) -> bool {
        let fails =
            |it: &MemberFacts| it.seen.serves_reads == Ok(false) || it.has_leader() == Some(false);
        self.list.is_some() && !self.has_quorum() && self.members.iter().any(fails)
    }

    /// The members that an alarm names. A member that is cut off may have outdated alarms.
    pub fn alarms(&self, code: Code) -> BTreeSet<u64> {
        let is_any_current = self.with_keys().any(MemberFacts::serves_reads);
        let current = self.with_keys().filter(|it| it.serves_reads() || !is_any_current);
        let alarms = current.flat_map(MemberFacts::conditions).filter(|it| it.code() == code);
        alarms.map(|it| it.member).collect()
    }

    /// Members that are declared lost have no vote.
    pub(crate) fn comparison(&self) -> HashComparison {
        self.compare(|member| !self.is_lost(member))
    }

    /// Compares the digests of the members that count.
    pub(crate) fn compare(&self, counts: impl Fn(&MemberFacts) -> bool) -> HashComparison {
        let hashes = self.with_keys().map(|member| {
            let digest = member.digest.as_ref().ok().filter(|_| counts(member));
            let reply = digest.map_or(HashReply::Missing, |digest| HashReply::Digest(*digest));
            MemberHash { id: member.id(), is_voter: member.is_voter(), reply }
        });
        HashComparison::of(&hashes.collect::<Vec<_>>())
    }

    /// The members that work, but whose hash was requested in vain.
    pub(crate) fn unhashed(&self) -> Vec<&MemberFacts> {
        let mut working: Vec<_> =
            self.members.iter().filter(|it| it.can_hash() && self.works(it)).collect();
        let is_requested = self.request.scope == Scope::Data && working.len() > 1;
        working.retain(|it| is_requested && it.digest.is_err());
        working
    }

    /// The pairs of running voters of which the first does not reach the second.
    pub(crate) fn broken_links(&self) -> Vec<[&MemberFacts; 2]> {
        let running = || self.voters().filter(|it| it.is_up() && self.list.is_some());
        let pairs = running().flat_map(|from| running().map(move |to| [from, to]));
        pairs.filter(|[from, to]| from.reaches(to) == Some(false)).collect()
    }
}

impl MemberFacts {
    /// The finding's ID and text, if this member runs and does not keep up with the cluster.
    pub(crate) fn stall(&self) -> Option<(&'static str, String)> {
        let (id, problem) = match self.by_leader {
            _ if self.has_leader() == Some(false) => ("no-leader", "has no leader"),
            _ if self.is_installing() => ("member-lagging", "is installing a snapshot"),
            _ if self.unapplied_entries > 0 => {
                let count = self.unapplied_entries;
                let problem = format!("lags behind the leader by at least {count} entries");
                return Some(("member-lagging", problem));
            }
            _ if self.seen.serves_reads == Ok(false) && self.kind != Kind::Arbiter => {
                ("reads-fail", "does not serve linearizable reads in time")
            }
            Some(VoterState { answers: false, .. }) => {
                ("member-lagging", "does not answer the leader")
            }
            Some(VoterState { is_damaged: true, .. }) => ("member-lagging", "has damaged files"),
            state if state.is_some_and(|it| !it.is_caught_up) || self.has(Code::Lagging) => {
                ("member-lagging", "lags behind the leader")
            }
            _ => return None,
        };
        Some((id, problem.to_owned()))
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.has(Code::FilesDamaged) || self.has(Code::EntriesLost)
    }

    /// Describes a broken link. etcd does not report which side fails to connect.
    pub(crate) fn cannot_reach(&self, other: &MemberFacts) -> String {
        if self.is_retcd {
            return format!("{} cannot reach {} at its peer URL", self.name, other.name);
        }
        format!(
            "{} reports a broken connection with {}, in either direction",
            self.name, other.name
        )
    }
}
