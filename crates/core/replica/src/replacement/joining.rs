//! Joining: a host without files becomes a member, by the [stages](super) and with the invariants of a replacement.
//!
//! The host has no state, so it may have been a member before, and may have lost its disk again while joining. Members with its
//! peer URL are its *former members*, which never run again.
//!
//! ```text
//!  before the start    remove a former learner; be added as a learner or an observer
//!  once caught up      remove the former members
//!                      if none of them was a voter: ask the leader, who may remove a voter that is gone
//!                      be promoted, unless it is an observer or a shadow
//! ```
//!
//! Which cluster it joins is decided [before](super::identity).

use retcd_api::raftpb::ConfChange;
use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::cluster::{Member, MemberKind, Vacancy};

use crate::VacancyRequest;

use super::{Plan, Reason, Refusal, Stage, Step, Task, has, may_add_learner, removal, save};

impl Plan {
    /// A plan to join as `own`, which the cluster does not know yet. Its peer URLs are sorted. An empty name is not checked.
    pub fn to_join(cluster: u64, own: &Member) -> Self {
        let none = Member { id: 0, is_learner: own.kind == MemberKind::Observer, ..own.clone() };
        let name = Some(own.name.clone()).filter(|name| !name.is_empty());
        let plan = Plan::new(cluster, &none, own.id, Vec::new());
        Plan { is_newcomer: true, name, removes_old: true, ..plan }
    }

    /// Like [`to_join`](Self::to_join), for a shadow: it stays a learner, and takes the place of no other member than a learner.
    pub fn to_shadow(cluster: u64, own: &Member) -> Self {
        Plan { is_voter: false, ..Plan::to_join(cluster, own) }
    }

    pub fn is_shadow(&self) -> bool {
        self.is_newcomer && !self.is_voter && self.kind.is_full()
    }

    /// The request of a host that waits for a learner slot. `members` is the member list of any member.
    pub fn slot_request(&self, members: &[Member]) -> VacancyRequest {
        let is_returning = !self.is_newcomer || members.iter().any(|it| self.is_former(it));
        let wanted = (!is_returning).then_some(self.kind);
        VacancyRequest { newcomer: self.new, chosen: None, wanted }
    }

    pub fn is_newcomer(&self) -> bool {
        self.is_newcomer
    }

    /// Whether `member` has one of this host's peer URLs, but another ID.
    pub fn is_former(&self, member: &Member) -> bool {
        let is_own = |url: &String| self.peer_urls.iter().any(|own| own.eq_ignore_ascii_case(url));
        member.id != self.new && member.peer_urls.iter().any(is_own)
    }

    /// The next step towards adding the new member. Any member list may be stale, so the caller varies the order of `answers`.
    pub(super) fn apply(&self, answers: &[Vec<Member>], learners_max: usize) -> Step {
        if answers.iter().any(|members| has(members, self.new)) {
            return save(self.at(Stage::Added));
        }
        let is_established = |it: &&Member| self.is_former(it) && !it.is_promotable();
        if let Some(owner) =
            answers.iter().flatten().find(is_established).filter(|_| self.is_shadow())
        {
            return Step::Refuse(Refusal::UrlInUse(owner.id), None);
        }
        let was_observer =
            |member: &Member| self.is_former(member) && member.kind == MemberKind::Observer;
        if self.kind.is_full() && answers.iter().flatten().any(was_observer) {
            return save(Plan { kind: MemberKind::Observer, is_voter: false, ..self.clone() });
        }
        let known = answers.iter().filter(|members| !members.is_empty());
        let count = known.clone().count();
        // A stale list must not make a former voter look like a learner, or like a member that has never run.
        let is_current = |members: &&Vec<Member>| {
            !members.iter().any(|it| self.is_former(it) && is_outdated(it, answers))
        };
        let Some(members) = known.clone().find(is_current) else {
            return Step::Wait(if count == 0 { Reason::NoAnswer } else { Reason::NoMajority });
        };
        if let Some(namesake) = self.namesake(answers) {
            return Step::Refuse(Refusal::NameInUse(namesake), None);
        }
        let former: Vec<_> = members.iter().filter(|member| self.is_former(member)).collect();
        let voters = members.iter().filter(|member| !member.is_learner).count();
        // `member add` has added this host as the second voter. Nothing commits without it, so the first voter has every committed
        // entry, and starting with an empty log under the added ID loses nothing.
        let is_awaited = |member: &&&Member| !member.is_learner && !member.is_started();
        if let Some(added) = former.iter().find(is_awaited).filter(|_| voters == 2 && self.is_voter)
        {
            return save(Plan {
                new: added.id,
                members: members.clone(),
                ..self.at(Stage::Emptied)
            });
        }
        if count <= voters / 2 {
            return Step::Wait(Reason::NoMajority);
        }
        // Keep one former observer for now: if the disk is lost again, it still admits this host and records the host's kind.
        let is_surplus = |it: &&&Member| it.is_promotable() || it.is_learner && former.len() > 1;
        if let Some(surplus) = former.iter().find(is_surplus) {
            return Step::Propose(removal(surplus.id));
        }
        if !may_add_learner(self.kind, members, learners_max) {
            return Step::Wait(Reason::OtherLearner);
        }
        Step::Propose(self.addition(members))
    }

    /// A member on another host that has this host's name. It must be in every list, because a single list may be stale. A host
    /// whose former member had the name keeps it.
    fn namesake(&self, answers: &[Vec<Member>]) -> Option<u64> {
        let has_name = |member: &&Member| Some(&member.name) == self.name.as_ref();
        let mut namesakes = answers.iter().flatten().filter(has_name);
        if namesakes.clone().any(|member| self.is_former(member)) {
            return None;
        }
        let lists = || answers.iter().filter(|members| !members.is_empty());
        namesakes.find(|it| lists().all(|members| has(members, it.id))).map(|it| it.id)
    }

    /// The next task of the new member, which has caught up.
    pub(super) fn settle(&self, new: &Member, members: &[Member]) -> Task {
        let former = members.iter().find(|member| self.is_former(member));
        match former {
            _ if self.is_shadow() => Task::End,
            // The host was added as an observer just before this attempt, so it must not become a voter.
            Some(former)
                if former.kind == MemberKind::Observer
                    && new.is_promotable()
                    && self.kind.is_full() =>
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
    pub fn on_vacancy(&self, place: Vacancy) -> Task {
        match place {
            Vacancy::Additional => Task::Propose(self.promotion()),
            Vacancy::Of(old) if self.old == 0 => self.in_place_of(old),
            Vacancy::Of(_) | Vacancy::Undecided => Task::Wait,
        }
    }

    fn in_place_of(&self, old: u64) -> Task {
        Task::Save(Box::new(Plan { old, ..self.clone() }))
    }
}

/// Whether any list shows that `member` was promoted or started since. Neither is ever undone.
fn is_outdated(member: &Member, answers: &[Vec<Member>]) -> bool {
    let mut copies = answers.iter().flatten().filter(|it| it.id == member.id);
    copies.any(|it| member.is_learner && !it.is_learner || !member.is_started() && it.is_started())
}

/// Returns the removal of a shadow that has been promoted.
pub fn shadow_departure(shadow: &Member) -> Option<ConfChange> {
    (!shadow.is_learner).then(|| removal(shadow.id))
}

/// Returns the removal of an unstarted learner with the peer URL of member `own`. An earlier process on this host proposed that
/// learner, and the proposal arrived after `own` had joined.
pub fn stray_learner(own: u64, members: &[Member]) -> Option<ConfChange> {
    let own = members.iter().find(|member| member.id == own)?;
    let is_here = |url: &String| own.peer_urls.iter().any(|it| it.eq_ignore_ascii_case(url));
    let unstarted = |it: &&Member| it.id != own.id && it.is_learner && !it.is_started();
    let stray = members.iter().filter(unstarted).find(|it| it.peer_urls.iter().any(is_here))?;
    Some(removal(stray.id))
}

#[cfg(test)]
mod tests {
    use super::super::Files;
    use super::*;

    fn member(id: u64, name: &str, host: &str) -> Member {
        let peer_urls = vec![format!("http://{host}:2380")];
        Member { id, name: name.to_owned(), peer_urls, ..Member::default() }
    }

    /// The first step of host `b` under `name`, when `answers` members respond with the list `members`.
    fn first_step(name: &str, members: &[Member], answers: usize) -> Step {
        let own = member(9, name, "b");
        let answers = vec![members.to_vec(); answers];
        Plan::to_join(1, &own).before_start(Files::Missing, &answers, 1)
    }

    #[test]
    fn only_an_unstarted_learner_of_the_same_host_is_stray() {
        let learner = |name, host| Member { is_learner: true, ..member(2, name, host) };
        let stray = |other| stray_learner(1, &[member(1, "a", "a"), other]);
        assert_eq!(stray(learner("", "A")), Some(removal(2)));
        for other in [learner("", "b"), learner("a", "A"), member(2, "", "A")] {
            assert_eq!(stray(other), None);
        }
    }

    #[test]
    fn a_shadow_does_not_take_the_place_of_a_voter() {
        let members = vec![member(1, "a", "a"), member(2, "b", "b"), member(3, "c", "c")];
        let plan = Plan::to_shadow(1, &member(9, "b", "b"));
        let step = plan.before_start(Files::Missing, &[members.clone(), members], 1);
        assert_eq!(step, Step::Refuse(Refusal::UrlInUse(2), None));
    }

    #[test]
    fn a_name_belongs_to_one_host() {
        let members = [member(1, "a", "a"), member(2, "x", "b"), member(3, "x", "c")];
        assert_eq!(first_step("a", &members, 2), Step::Refuse(Refusal::NameInUse(1), None));
        for name in ["b", "", "x"] {
            assert!(matches!(first_step(name, &members, 2), Step::Propose(_)), "{name}");
        }
    }

    #[test]
    fn the_second_voter_starts_as_the_member_that_was_added_for_it() {
        let step = first_step("b", &[member(1, "a", "a"), member(2, "", "b")], 1);
        assert!(
            matches!(step, Step::Save(plan) if plan.new == 2 && plan.stage() == Stage::Emptied)
        );
        let has_run = [member(1, "a", "a"), member(2, "b", "b")];
        assert_eq!(first_step("b", &has_run, 1), Step::Wait(Reason::NoMajority));
    }

    #[test]
    fn a_stale_list_neither_removes_a_former_voter_nor_reuses_its_id() {
        let plan = Plan::to_join(1, &member(9, "b", "b"));
        let current = vec![member(1, "a", "a"), member(2, "b", "b"), member(3, "c", "c")];
        for former in [Member { is_learner: true, ..member(2, "b", "b") }, member(2, "", "b")] {
            let answers = [vec![member(1, "a", "a"), former], current.clone()];
            let step = plan.before_start(Files::Missing, &answers, 1);
            assert_eq!(step, Step::Propose(plan.addition(&current)));
        }
    }

    #[test]
    fn an_observer_that_is_wiped_again_and_again_leaves_two_members_at_most() {
        let observer =
            |id| Member { is_learner: true, kind: MemberKind::Observer, ..member(id, "", "b") };
        let members = vec![member(1, "a", "a"), observer(2), observer(3)];
        let step = Plan::to_join(1, &observer(9)).before_start(Files::Missing, &[members], 1);
        assert_eq!(step, Step::Propose(removal(2)));
    }
}
