//! [`Presence`]: the leader's record of the other members over time. It decides which absent member a joining member replaces,
//! which member gets the leadership, and the cluster's [`Redundancy`].
//!
//! A new leader has no record, so its timeouts start again. The same holds for a leader that was paused.
//!
//! Invariants of a replacement
//! - **The members that respond form a quorum**, before and after the replacement.
//! - **One at a time, and not against an operator.** Each change of the voters or of their URLs restarts the timeout, and a
//!   removal is proposed only if no membership change was applied or proposed since it was decided.
//! - **A joining member replaces at most one member**, which it records in its plan.
//! - **A joining member that waits blocks no other host.** If another host needs its learner slot, it becomes an additional
//!   voter.

use std::collections::BTreeMap;
use std::time::Duration;

use retcd_consensus::{Node, ProgressState, Report, Status};
use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::cluster::{Member, MemberKind, Vacancy};
use serde::{Deserialize, Serialize};

use crate::redundancy::{Progress, Redundancy, Voter};
use crate::replacement::removal;
use crate::replica::Replica;

/// A preferred member must stay caught up for this many election timeouts before it gets the leadership.
const STEADY_TIMEOUTS: u32 = 5;
/// Each short-lived leader transfer doubles that time, at most this many times.
const DOUBLINGS_MAX: u32 = 7;
/// For this many election timeouts after its last request a host counts as waiting for a learner slot.
const QUEUED_TIMEOUTS: u32 = 10;
/// The most waiting hosts that are tracked. More would not change any decision.
const QUEUED_MAX: usize = 16;

/// A joining member's question to the leader: which member, if any, does it replace?
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VacancyRequest {
    pub newcomer: u64,
    /// The member that the leader has already chosen for replacement.
    pub chosen: Option<u64>,
    /// For a host that waits for a learner slot: the kind of member that it will be. `None` if it replaces its own former
    /// member.
    pub wanted: Option<MemberKind>,
}

/// A leader's decision to remove a member that is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Removal {
    pub member: u64,
    term: u64,
    /// See [`Presence::changes`].
    changes: u64,
}

pub(crate) struct Presence {
    election_timeout: Duration,
    members: Vec<Member>,
    /// The number of membership changes so far.
    changes: u64,
    /// The term and the time of the last observation.
    term: u64,
    observed: Duration,
    peers: BTreeMap<u64, Peer>,
    /// When the voters have last changed; `None` if that was after the last tick.
    voters_changed: Option<Duration>,
    /// The time of the last transfer to a preferred member, and the number of consecutive transfers.
    last_transfer: Option<(Duration, u32)>,
    /// Hosts that wait for a learner slot: the time of each host's last request, and the member kind that it wants.
    queued: BTreeMap<u64, (Duration, Option<MemberKind>)>,
}

struct Peer {
    known_since: Duration,
    heard: Option<Duration>,
    /// The commit index that the peer has to reach next, and when it was set.
    mark: (u64, Duration),
    /// Since when the peer has been caught up and has reported a priority.
    steady_since: Option<Duration>,
    /// The last time at which the leader had committed no more than the peer now has.
    current_at: Option<Duration>,
    /// The peer has all entries up to this index.
    position: u64,
    report: Report,
}

impl Presence {
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Presence {
            election_timeout,
            members: Vec::new(),
            changes: 0,
            term: 0,
            observed: Duration::ZERO,
            peers: BTreeMap::new(),
            voters_changed: None,
            last_transfer: None,
            queued: BTreeMap::new(),
        }
    }

    pub(crate) fn set_members(&mut self, members: Vec<Member>) {
        let voters = |members: &[Member]| -> Vec<(u64, Vec<String>)> {
            let voters = members.iter().filter(|member| !member.is_learner);
            voters.map(|voter| (voter.id, voter.peer_urls.clone())).collect()
        };
        if voters(&members) != voters(&self.members) && !is_on(Mutant::ReplaceAgainstOperator) {
            self.voters_changed = None;
        }
        self.changes += u64::from(members != self.members);
        self.members = members;
    }

    pub(crate) fn is_full_voter(&self, id: u64) -> bool {
        self.member(id).is_some_and(Member::is_full_voter)
    }

    pub(crate) fn is_arbiter(&self, id: u64) -> bool {
        self.member(id).is_some_and(|member| member.kind == MemberKind::Arbiter)
    }

    fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// To be called with each tick of a leader.
    pub(crate) fn observe(&mut self, status: &Status, now: Duration) {
        let mut before = std::mem::take(&mut self.peers);
        if self.term != status.term || self.is_outdated(now) {
            before.clear();
        }
        (self.term, self.observed) = (status.term, now);
        self.queued.retain(|_, (asked, _)| now < *asked + QUEUED_TIMEOUTS * self.election_timeout);
        self.voters_changed.get_or_insert(now);
        // A new leader has all committed entries, but does not know yet which ones they are.
        let commit = if status.is_commit_of_term { status.commit } else { status.last_index };
        for progress in &status.progress {
            let new = Peer {
                known_since: now,
                heard: None,
                mark: (commit, now),
                steady_since: None,
                current_at: None,
                position: 0,
                report: Report::default(),
            };
            let mut peer = before.remove(&progress.id).unwrap_or(new);
            if progress.recently_active {
                peer.heard = Some(now);
            }
            // This includes the leader itself, whose disk may lag too.
            let written = progress.matched;
            if progress.report.is_installing {
                // It stops appending when its memory is full, and cannot lead.
                peer.current_at = None;
            } else if written >= peer.mark.0 {
                peer.current_at = Some(if written >= commit { now } else { peer.mark.1 });
                peer.mark = (commit, now);
            }
            (peer.position, peer.report) = (written.max(progress.report.commit), progress.report);
            let is_steady = progress.priority > 0
                && progress.state == ProgressState::Replicate
                && now.saturating_sub(peer.mark.1) <= self.election_timeout / 2
                && self.is_present(&peer, now);
            peer.steady_since = peer.steady_since.or(Some(now)).filter(|_| is_steady);
            self.peers.insert(progress.id, peer);
        }
    }

    /// Whether the last observation is too old to tell that a peer is absent, because this member was paused or no longer
    /// leads.
    fn is_outdated(&self, now: Duration) -> bool {
        now.saturating_sub(self.observed) > self.election_timeout
    }

    fn is_current(&self, term: u64, now: Duration) -> bool {
        term == self.term && !self.is_outdated(now)
    }

    fn is_present(&self, peer: &Peer, now: Duration) -> bool {
        peer.heard.is_some_and(|heard| now.saturating_sub(heard) <= self.election_timeout)
    }

    /// `None` until every voter is either caught up or has been observed for two election timeouts.
    fn redundancy(&self) -> Option<Redundancy> {
        let now = self.observed;
        // Two timeouts, because `current_at` can be two round trips old: one to reach the last mark, and one for the next.
        let is_caught_up = |peer: &Peer| {
            let is_recent = |at| now.saturating_sub(at) <= 2 * self.election_timeout;
            self.is_present(peer, now) && peer.current_at.is_some_and(is_recent)
        };
        let members = self.members.iter().filter(|member| !member.is_learner);
        let peers: Vec<_> =
            members.map(|it| Some((it, self.peers.get(&it.id)?))).collect::<Option<_>>()?;
        let arbiter_for = |position: u64| {
            let has_rest = |start| start <= position + 1;
            let mut fit = peers.iter().filter(|(_, peer)| is_caught_up(peer));
            fit.find(|(_, peer)| peer.report.log_start.is_some_and(has_rest)).map(|it| it.0.id)
        };
        let voter = |(member, peer): &(&Member, &Peer)| {
            // An arbiter may not have published its kind yet.
            let is_arbiter = member.kind == MemberKind::Arbiter || peer.report.log_start.is_some();
            let progress = match arbiter_for(peer.position) {
                _ if is_caught_up(peer) => Progress::CaughtUp,
                _ if now < peer.known_since + 2 * self.election_timeout => return None,
                _ if !self.is_present(peer, now) => Progress::Missing,
                Some(arbiter) if !is_arbiter => Progress::CoveredBy(arbiter),
                Some(_) | None => Progress::Lagging,
            };
            Some(Voter { id: member.id, is_arbiter, is_damaged: peer.report.is_damaged, progress })
        };
        Some(Redundancy { voters: peers.iter().map(voter).collect::<Option<_>>()? })
    }

    /// The member with a higher priority to which the leadership should be transferred now.
    pub(crate) fn take_preferred(&mut self, status: &Status, now: Duration) -> Option<u64> {
        let steady = |doublings: u32| self.election_timeout * (STEADY_TIMEOUTS << doublings);
        let is_recent = |(at, _): &(Duration, u32)| now < *at + 2 * steady(DOUBLINGS_MAX);
        let doublings = self.last_transfer.filter(is_recent).map_or(0, |(_, count)| count);
        let is_steady = |id: u64| {
            let since = self.peers.get(&id).and_then(|peer| peer.steady_since);
            since.is_some_and(|since| {
                now >= since + steady(doublings) || is_on(Mutant::PreferAtOnce)
            })
        };
        let higher = status.progress.iter().filter(|peer| peer.priority > status.priority);
        let fit = higher.filter(|peer| self.is_full_voter(peer.id) && is_steady(peer.id));
        let to = fit.max_by_key(|peer| peer.priority).filter(|_| status.transfer_to.is_none())?.id;
        self.last_transfer = Some((now, DOUBLINGS_MAX.min(doublings + 1)));
        self.peers.values_mut().for_each(|peer| peer.steady_since = None);
        Some(to)
    }

    /// How long a member has been absent, counted at most from the last change of the voters; `None` if it responds.
    fn absence(&self, id: u64, now: Duration) -> Option<Duration> {
        let Some(peer) = self.peers.get(&id) else { return Some(Duration::ZERO) };
        let since = peer.heard.unwrap_or(peer.known_since).max(self.voters_changed.unwrap_or(now));
        (!self.is_present(peer, now)).then(|| now.saturating_sub(since))
    }

    /// Whether a member that failed before `newcomer` joined would count as absent by now. Raft keeps a member active for up to
    /// one election timeout, and the member counts as present for one more.
    fn would_have_missed(&self, newcomer: u64, now: Duration) -> bool {
        let known_since = self.peers.get(&newcomer).map_or(now, |peer| peer.known_since);
        now.saturating_sub(known_since) > 3 * self.election_timeout
    }

    /// See [`Replica::vacancy_for`]. Returns the member to remove now, too.
    fn place(
        &mut self,
        VacancyRequest { newcomer, chosen, wanted }: VacancyRequest,
        after: Duration,
    ) -> (Vacancy, Option<u64>) {
        let now = self.observed;
        self.queued.remove(&newcomer);
        if self.member(newcomer).is_none() && self.queued.len() < QUEUED_MAX {
            self.queued.insert(newcomer, (now, wanted));
        }
        let absent = self.members.iter().filter_map(|m| Some((m, self.absence(m.id, now)?)));
        let is_gone = |absence: Duration| absence > after || is_on(Mutant::ReplaceAtOnce);
        let Some(newcomer) = self.member(newcomer) else {
            let mut learners = absent.filter(|(member, _)| member.is_promotable());
            let gone = learners.find(|(_, absence)| is_gone(*absence));
            return (Vacancy::Undecided, gone.map(|(learner, _)| learner.id));
        };
        let missed: Vec<_> = absent.filter(|(member, _)| !member.is_learner).collect();
        let voters = self.members.iter().filter(|member| !member.is_learner).count();
        let fitting = missed.iter().filter(|(member, _)| {
            member.kind == newcomer.kind && chosen.is_none_or(|chosen| chosen == member.id)
        });
        // Queued hosts of the same kind lose no time by waiting, as long as there is an absent member for each to replace.
        let blocks_others = !self.queued.is_empty()
            && (self.queued.values().any(|(_, wanted)| *wanted != Some(newcomer.kind))
                || self.queued.len() >= fitting.clone().count());
        match fitting.max_by_key(|(_, absence)| *absence) {
            None if self.would_have_missed(newcomer.id, now) => (Vacancy::Additional, None),
            Some((member, absence)) if is_gone(*absence) && 2 * missed.len() < voters => {
                (Vacancy::Of(member.id), chosen)
            }
            Some(_) if blocks_others => (Vacancy::Additional, None),
            Some(_) | None => (Vacancy::Undecided, None),
        }
    }
}

impl<R: Copy + Ord> Replica<R> {
    /// Decides which member a caught-up joining member replaces, and returns the removal to propose. `replace_after` is how
    /// long a member must be absent to be replaced; `None` disables replacement.
    ///
    /// For a host that is not a member yet and waits for a learner slot, an absent learner is removed.
    pub fn vacancy_for(
        &self,
        request: VacancyRequest,
        replace_after: Option<Duration>,
        now: Duration,
    ) -> (Vacancy, Option<Removal>) {
        let mut presence = self.presence.lock();
        let Some(term) = self.leading_term().filter(|term| presence.is_current(*term, now)) else {
            return (Vacancy::Undecided, None);
        };
        let Some(after) = replace_after else { return (Vacancy::Additional, None) };
        let (place, gone) = presence.place(request, after);
        (place, gone.map(|member| Removal { member, term, changes: presence.changes }))
    }

    /// The voters as this leader sees them. `None` on other members, and for a moment after an election or a change of the voters.
    pub fn redundancy(&self, now: Duration) -> Option<Redundancy> {
        let presence = self.presence.lock();
        self.leading_term().filter(|term| presence.is_current(*term, now))?;
        presence.redundancy()
    }

    /// The leader, unless it is an arbiter, which serves nothing.
    pub fn serving_leader(&self) -> Option<u64> {
        self.leader().filter(|leader| !self.presence.lock().is_arbiter(*leader))
    }

    /// Proposes the removal unless it is outdated. Raft refuses it while another change is pending; the joining member then
    /// asks again.
    pub(crate) fn propose_removal(&self, raft: &mut Node, decided: Removal) {
        let is_current = self.presence.lock().changes == decided.changes;
        if is_current && raft.is_leader() && raft.term() == decided.term {
            let _ = raft.propose_conf_change(&removal(decided.member));
        }
    }
}
