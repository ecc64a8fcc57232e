//! Joining: a machine without files becomes a member, by the [stages](super) and with the invariants of a replacement.
//!
//! It remembers nothing, so it may have been a member before, and may have lost its disk again while it joined. All that counts is
//! who has its peer URL: these *former members* never run again.
//!
//! ```text
//!  before the start    remove a former learner; be added as a learner or an observer
//!  once caught up      remove the former members
//!                      if none of them was a voter: ask the leader, who may remove a voter that is gone
//!                      be promoted, unless it is an observer
//! ```
//!
//! If no cluster exists yet, one of the machines [`founds`] it, and the others join.

use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::cluster::{Kind, Member, Place};

use super::{Plan, Reason, Stage, Step, Task, has, has_room, removal, save};

/// The answer of a machine that has no files and waits for a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    /// Its first peer URL.
    pub url: String,
    /// It will hold keys and vote.
    pub may_found: bool,
    /// A member has called it, or it has files that a member left behind.
    pub knows_of_cluster: bool,
}

/// Whether the machine with the peer URL `own` founds a cluster. `answers`: of all addresses that it was given; `None` for one that
/// did not say that it waits.
///
/// Silence proves nothing: a member with all data may be down. Of machines that were given the same addresses at most one founds a
/// cluster, since it says no more that it waits once it has. The cluster may have grown beyond these addresses, so a sign of it at
/// any of the hosts stops all of them.
pub fn founds(own: &str, answers: &[Option<Waiting>]) -> bool {
    let waiting = answers.iter().flatten();
    let all_wait = answers.iter().all(Option::is_some) || is_on(Mutant::FoundWithoutAllAnswers);
    let first =
        waiting.clone().filter(|machine| machine.may_found).map(|machine| &machine.url).min();
    let has_company = answers.iter().any(|answer| answer.as_ref().is_none_or(|it| it.url != own));
    let is_first_start = waiting.clone().all(|host| !host.knows_of_cluster);
    all_wait && is_first_start && has_company && first.is_some_and(|first| first == own)
}

impl Plan {
    /// A plan to join as `new`, of which nobody knows yet. `peer_urls` are sorted.
    pub fn to_join(cluster: u64, new: u64, kind: Kind, peer_urls: Vec<String>) -> Self {
        let none =
            Member { peer_urls, kind, is_learner: kind == Kind::Observer, ..Member::default() };
        Plan { is_newcomer: true, removes_old: true, ..Plan::new(cluster, &none, new, Vec::new()) }
    }

    pub fn is_newcomer(&self) -> bool {
        self.is_newcomer
    }

    /// Whether a member is another one at the same address.
    pub fn is_former(&self, member: &Member) -> bool {
        let is_own = |url: &String| self.peer_urls.iter().any(|own| own.eq_ignore_ascii_case(url));
        member.id != self.new && member.peer_urls.iter().any(is_own)
    }

    /// Has the others add the new member. Any of them may lag, so the caller varies which answer is the first.
    pub(super) fn apply(&self, answers: &[Vec<Member>], learners_max: usize) -> Step {
        if answers.iter().any(|members| has(members, self.new)) {
            return save(self.at(Stage::Added));
        }
        let was_observer =
            |member: &Member| self.is_former(member) && member.kind == Kind::Observer;
        if self.kind.is_full() && answers.iter().flatten().any(was_observer) {
            return save(Plan { kind: Kind::Observer, is_voter: false, ..self.clone() });
        }
        let mut known = answers.iter().filter(|members| !members.is_empty());
        let count = known.clone().count();
        let Some(members) = known.next() else { return Step::Wait(Reason::NoAnswer) };
        if count <= members.iter().filter(|member| !member.is_learner).count() / 2 {
            return Step::Wait(Reason::NoMajority);
        }
        if let Some(former) = members.iter().find(|m| self.is_former(m) && m.is_promotable()) {
            return Step::Propose(removal(former.id));
        }
        if !has_room(self.kind, members, learners_max) {
            return Step::Wait(Reason::OtherLearner);
        }
        Step::Propose(self.addition(members))
    }

    /// The next task of the new member, which has caught up.
    pub(super) fn settle(&self, new: &Member, members: &[Member]) -> Task {
        let former = members.iter().find(|member| self.is_former(member));
        match former {
            // It was added a moment before this machine asked, which is not meant to vote.
            Some(former)
                if former.kind == Kind::Observer && new.is_promotable() && self.kind.is_full() =>
            {
                Task::Propose(removal(new.id))
            }
            Some(_) if new.is_promotable() && is_on(Mutant::JoinBesideFormer) => {
                Task::Propose(self.promotion())
            }
            Some(former) if !former.is_learner && self.old != former.id => {
                self.in_place_of(former.id)
            }
            Some(former) => Task::Propose(removal(former.id)),
            None if !new.is_promotable() => self.finish(new),
            None if self.old == 0 => Task::AskLeader(None),
            None if has(members, self.old) => Task::AskLeader(Some(self.old)),
            None => Task::Propose(self.promotion()),
        }
    }

    /// The task that follows from the leader's answer.
    pub fn placed(&self, place: Place) -> Task {
        match place {
            Place::Additional => Task::Propose(self.promotion()),
            Place::Of(old) if self.old == 0 => self.in_place_of(old),
            Place::Of(_) | Place::Undecided => Task::Wait,
        }
    }

    fn in_place_of(&self, old: u64) -> Task {
        Task::Save(Box::new(Plan { old, ..self.clone() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_full_member_founds_and_only_if_all_wait() {
        let waits = |url: &str, may_found| {
            Some(Waiting { url: url.to_owned(), may_found, knows_of_cluster: false })
        };
        let all = [waits("c", true), waits("a", false), waits("b", true)];
        assert_eq!(["a", "b", "c", "d"].map(|own| founds(own, &all)), [false, true, false, false]);
        assert!(!founds("b", &[waits("b", true), waits("c", true), None]));
        assert!(!founds("b", &[waits("b", true), waits("b", true)]), "it has asked only itself");
    }

    #[test]
    fn a_sign_of_a_cluster_at_any_host_forbids_bootstrapping() {
        let hosts = ["a", "b", "c"];
        for witness in hosts {
            let answers = hosts.map(|url| {
                Some(Waiting {
                    url: url.to_owned(),
                    may_found: url != "c",
                    knows_of_cluster: url == witness,
                })
            });
            assert!(!hosts.iter().any(|own| founds(own, &answers)), "{witness} has the sign");
        }
    }
}
