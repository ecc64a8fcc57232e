//! Replacement of a member with damaged files by a new member on the same host. This module decides the next step.
//!
//! A damaged log may have lost a vote or an acknowledged entry on which other members rely. So the member never takes part
//! under its old ID again. A new member has made no such promises.
//!
//! ```text
//!  stage     members of the cluster             files
//!  ─────     ──────────────────────             ─────
//!  Asking    old                                old's, untouched
//!  Added     old, and new as a learner          old's; they are set aside
//!  Emptied   the same                           none yet
//!  Running   the same                           new's: it gets everything from the others
//!            new as a learner                   ─ it has caught up, and has removed old
//!            new as a voter
//! ```
//!
//! Invariants
//! - **No file is given up before the cluster has added the new member.** The addition needs a quorum without this member, and
//!   so proves that one exists. Until then, a start with repaired files continues normally.
//! - **At each moment the cluster tolerates as many failures as if the old member had simply stopped.** So the old member is
//!   removed before the new member is promoted: with both voting, the quorum could be larger.
//! - **A member that an operator removed stays out.** If the old member is removed before the new member asks for that, the new
//!   member leaves too.
//! - **A member that has lost its log never restarts under the same ID.** This holds for both the old and the new member.
//!
//! Two members cannot have the same peer URL. Until the old member is removed, the new member uses the same URLs with a
//! different letter case in the scheme.
//!
//! A host without files joins by the same stages. The server carries the steps out, and so does the simulation.

pub mod identity;
mod joining;

use retcd_api::raftpb::{ConfChange, ConfChangeType};
use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::cluster::{Member, MemberKind};
use serde::{Deserialize, Serialize};

pub use joining::{shadow_departure, stray_learner};

/// The progress of a replacement. Each stage is durable before the next step begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    Asking,
    Added,
    Emptied,
    Running,
}

/// The durable state of a replacement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own, and they are stored")]
pub struct Plan {
    pub cluster: u64,
    /// The member being replaced. 0 while a joining member replaces none.
    pub old: u64,
    pub new: u64,
    /// Whether the new member is to become a voter.
    pub is_voter: bool,
    #[serde(default)]
    pub kind: MemberKind,
    /// The host had no files when the plan was made.
    #[serde(default)]
    is_newcomer: bool,
    /// The name of a joining member, if no other member may have it.
    #[serde(default)]
    name: Option<String>,
    pub peer_urls: Vec<String>,
    /// The peer URLs of the other members.
    pub others: Vec<String>,
    /// All members, once the new one is among them and the old files are set aside.
    pub members: Vec<Member>,
    /// `None` in plans that the first releases wrote.
    #[serde(default)]
    stage: Option<Stage>,
    /// This plan removes the old member. The default is true, because the first releases removed it as their first step.
    #[serde(default = "yes")]
    removes_old: bool,
    /// The old member runs again with repaired files, and removes the new member.
    #[serde(default)]
    is_abandoned: bool,
    /// The new members of abandoned plans. If a late proposal adds one of them, it is removed.
    #[serde(default)]
    abandoned: Vec<u64>,
}

fn yes() -> bool {
    true
}

/// What a start finds in the directories of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Files {
    Missing,
    Damaged,
    /// No damage was found. Holds the ID of the member that wrote the files.
    Whole(u64),
}

/// The next step of a member that does not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Start with the files that are there.
    Start,
    /// Start the new member with an empty log.
    StartEmpty,
    /// Replace the stored plan with this plan.
    Save(Box<Plan>),
    /// Remove the obsolete plan, and start normally.
    Forget,
    /// Make a new plan with a new member ID, because the current ID may be removed at any time.
    Renew,
    /// Set all files aside.
    SetAside,
    /// Ask the other members to propose this change. If it is lost, the same step is returned again.
    Propose(ConfChange),
    Wait(Reason),
    /// Exit, after one attempt to propose the change, if there is one.
    Refuse(Refusal, Option<ConfChange>),
}

/// The next step of a member that runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    Save(Box<Plan>),
    Propose(ConfChange),
    /// Ask the leader for a [vacancy](crate::Replica::vacancy_for), and continue with [`Plan::on_vacancy`]. Holds the member that the
    /// leader has already chosen for replacement.
    AskLeader(Option<u64>),
    Wait,
    /// All is done: remove the plan.
    End,
}

/// What has to change before a replacement can go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    #[error("no other member answers")]
    NoAnswer,
    #[error("there is no majority of other members")]
    NoMajority,
    #[error(
        "another learner is being added; if it stays a learner, promote or remove it; a shadow can only be removed"
    )]
    OtherLearner,
}

/// A permanent reason why a replacement cannot continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "there is no quorum of other members to get the data from: start those that are down, restore undamaged \
         files, or create a new cluster from the remaining data with `etcdutl recover`"
    )]
    NoMajority,
    #[error(
        "this member was just replaced and has not caught up yet, so its disk may be failing: check it, then remove the member from the \
         cluster and add it again"
    )]
    NotCaughtUp,
    #[error(
        "this member was replaced {REPLACEMENTS_MAX} times within a day, so its disk may be failing: check it, then remove the member \
         from the cluster and add it again"
    )]
    TooOften,
    #[error(
        "the cluster does not know this member any more, or not at its --initial-advertise-peer-urls"
    )]
    UnknownMember,
    #[error(
        "member {0:x} at another peer URL has this host's name: choose another --name, or remove that member"
    )]
    NameInUse(u64),
    #[error(
        "member {0:x} has this host's peer URL: give the shadow its own --initial-advertise-peer-urls"
    )]
    UrlInUse(u64),
}

/// The most replacements in a day. Repeated damage indicates a failing disk.
pub const REPLACEMENTS_MAX: usize = 3;
const DAY_SECS: u64 = 24 * 60 * 60;

/// Whether the limit of replacements is reached. `earlier` has the times of past replacements, in seconds on the clock of
/// `now`.
pub fn is_too_often(earlier: &[u64], now: u64) -> bool {
    let recent = earlier.iter().filter(|time| now.abs_diff(**time) < DAY_SECS);
    recent.count() >= REPLACEMENTS_MAX && !is_on(Mutant::ReplaceWithoutLimit)
}

/// Whether the files count as damaged. A damage note from an earlier run only triggers a full check: the files may have been
/// repaired.
pub fn is_damaged(has_note: bool, is_whole: bool) -> bool {
    !is_whole || has_note && is_on(Mutant::TrustOldNote)
}

impl Plan {
    /// A plan to replace `old` with `new`, which the cluster does not know yet.
    pub fn new(cluster: u64, old: &Member, new: u64, others: Vec<String>) -> Self {
        Plan {
            cluster,
            old: old.id,
            new,
            is_voter: !old.is_learner,
            kind: old.kind,
            is_newcomer: false,
            name: None,
            peer_urls: old.peer_urls.clone(),
            others,
            members: Vec::new(),
            stage: Some(Stage::Asking),
            removes_old: false,
            is_abandoned: false,
            abandoned: Vec::new(),
        }
    }

    /// Makes this plan the successor of an abandoned plan.
    #[must_use]
    pub fn instead_of(mut self, abandoned: &Plan) -> Self {
        self.abandoned.clone_from(&abandoned.abandoned);
        self.abandoned.push(abandoned.new);
        self
    }

    fn leftover<'a>(&self, mut members: impl Iterator<Item = &'a Member>) -> Option<ConfChange> {
        let leftover = members.find(|member| self.abandoned.contains(&member.id));
        leftover.map(|member| removal(member.id))
    }

    pub fn stage(&self) -> Stage {
        let of_first_releases =
            if self.members.is_empty() { Stage::Asking } else { Stage::Emptied };
        self.stage.unwrap_or(of_first_releases)
    }

    /// Whether this plan removes the old member. If not, a removal was someone else's decision.
    pub fn removes_old(&self) -> bool {
        self.removes_old
    }

    #[must_use]
    pub fn at(&self, stage: Stage) -> Plan {
        Plan { stage: Some(stage), ..self.clone() }
    }

    /// The next step of a member that does not run.
    ///
    /// `answers` are the member lists of the other members. `learners_max` is the cluster's limit of learners.
    pub fn before_start(&self, files: Files, answers: &[Vec<Member>], learners_max: usize) -> Step {
        match (self.stage(), files) {
            (Stage::Running, Files::Whole(_)) => Step::Start,
            (_, Files::Whole(id)) if id == self.new => save(self.at(Stage::Running)),
            // Some files may already be set aside, so the rest only appears intact.
            (Stage::Added, Files::Damaged | Files::Whole(_)) => Step::SetAside,
            // The files were repaired.
            (_, Files::Whole(_)) => Step::Start,
            _ if self.is_abandoned => Step::Renew,
            (Stage::Asking, _) if is_on(Mutant::GiveUpFilesEarly) && files == Files::Damaged => {
                Step::SetAside
            }
            (Stage::Asking, _) if self.is_newcomer => self.apply(answers, learners_max),
            (Stage::Asking, _) => self.ask(files, answers, learners_max),
            (Stage::Added, Files::Missing) => {
                let members = answers.iter().find(|members| has(members, self.new));
                members.map_or(Step::Wait(Reason::NoAnswer), |members| {
                    save(Plan { members: members.clone(), ..self.at(Stage::Emptied) })
                })
            }
            (Stage::Emptied, Files::Missing) => Step::StartEmpty,
            (Stage::Emptied | Stage::Running, _) if is_on(Mutant::BeginLostLogAgain) => {
                if files == Files::Missing { Step::StartEmpty } else { Step::SetAside }
            }
            (Stage::Emptied | Stage::Running, _) => self.give_up(files, answers),
        }
    }

    /// The next step towards adding the new member.
    fn ask(&self, files: Files, answers: &[Vec<Member>], learners_max: usize) -> Step {
        if let Some(removal) = self.leftover(answers.iter().flatten()) {
            return Step::Propose(removal);
        }
        let knows = |id: u64| answers.iter().find(|members| has(members, id));
        if let Some(members) = knows(self.new) {
            if has(members, self.old) || self.removes_old || is_on(Mutant::JoinThoughRemoved) {
                return save(self.at(Stage::Added));
            }
            return self.stay_out(files, answers);
        }
        // A member that has just joined has an empty member list.
        let voters = |members: &Vec<Member>| members.iter().filter(|m| !m.is_learner).count();
        let longest = answers.iter().max_by_key(|members| voters(members));
        let Some(members) = knows(self.old).or(longest).filter(|members| voters(members) > 0)
        else {
            return Step::Wait(Reason::NoAnswer);
        };
        let (voters, majority) = (voters(members), voters(members) / 2 + 1);
        let is_known = has(members, self.old);
        if !is_known && !self.removes_old && !is_on(Mutant::JoinThoughRemoved) {
            // A single member list may be stale.
            if answers.iter().filter(|members| !members.is_empty()).count() < majority {
                return Step::Wait(Reason::NoMajority);
            }
            return self.stay_out(files, answers);
        }
        // The damaged files may predate the old member's promotion to voter.
        let is_promoted = |member: &&Member| member.id == self.old && !member.is_learner;
        if !self.is_voter
            && let Some(old) = answers.iter().flatten().find(is_promoted)
        {
            let peer_urls = old.peer_urls.clone();
            return save(Plan { is_voter: true, peer_urls, ..self.clone() });
        }
        if is_known && self.is_voter && voters - 1 < majority {
            return Step::Refuse(Refusal::NoMajority, None);
        }
        let others = members.iter().filter(|member| member.id != self.old);
        if !may_add_learner(self.kind, others, learners_max) && !is_on(Mutant::LeaveBeforeJoining) {
            return Step::Wait(Reason::OtherLearner);
        }
        // A learner leaves first: the limit may not allow two learners, and its removal does not affect the quorum.
        let leaves_first = !self.is_voter || is_on(Mutant::LeaveBeforeJoining);
        match is_known && leaves_first {
            true if self.removes_old => Step::Propose(removal(self.old)),
            true => save(Plan { removes_old: true, ..self.clone() }),
            false => Step::Propose(self.addition(members)),
        }
    }

    fn addition(&self, members: &[Member]) -> ConfChange {
        let is_taken = |url: &String| members.iter().any(|member| member.peer_urls.contains(url));
        let spelled = |variant| self.peer_urls.iter().map(|url| respelled(url, variant)).collect();
        let mut variants = (0..SPELLINGS).map(spelled);
        let free = variants.find(|urls: &Vec<String>| !urls.iter().any(is_taken));
        let peer_urls = free.unwrap_or_else(|| self.peer_urls.clone());
        let (id, kind) = (self.new, self.kind);
        let learner = Member { id, peer_urls, is_learner: true, kind, ..Member::default() };
        change(
            ConfChangeType::ConfChangeAddLearnerNode,
            self.new,
            learner.to_addition_context(false),
        )
    }

    /// The step after someone else has removed the old member: this plan must not rejoin the cluster.
    fn stay_out(&self, files: Files, answers: &[Vec<Member>]) -> Step {
        // Without files this is a start like any other.
        if files == Files::Missing && !answers.iter().any(|members| has(members, self.new)) {
            return Step::Forget;
        }
        Step::Refuse(Refusal::UnknownMember, self.departure(answers))
    }

    /// The removal of the new member, if the cluster has one that will never run.
    fn departure(&self, answers: &[Vec<Member>]) -> Option<ConfChange> {
        let is_listed = answers.iter().any(|members| has(members, self.new));
        is_listed.then(|| removal(self.new))
    }

    /// The step after the new member's files are lost or damaged too.
    fn give_up(&self, files: Files, answers: &[Vec<Member>]) -> Step {
        let known = answers.iter().flatten();
        let is_known = known.clone().any(|member| member.id == self.old || member.id == self.new);
        if !is_known && !answers.is_empty() {
            return self.stay_out(files, answers);
        }
        // Removing the new member restores the earlier membership and frees the learner slot, unless the old member's removal
        // is pending.
        let is_learner = known.clone().any(|member| member.id == self.new && member.is_learner);
        let departure = self.departure(answers).filter(|_| is_learner && !self.removes_old);
        Step::Refuse(Refusal::NotCaughtUp, departure)
    }

    /// The next step of the running member `own`, which has caught up. `members` and `removed` come from its applied state.
    pub fn while_running(
        &self,
        own: u64,
        members: &[Member],
        removed: &[u64],
        learners_max: usize,
    ) -> Task {
        if let Some(removal) = self.leftover(members.iter()) {
            return Task::Propose(removal);
        }
        if own != self.new {
            return self.abandon(members, removed, learners_max);
        }
        // A member that is not in its own list was removed, and exits.
        let Some(new) = members.iter().find(|member| member.id == own) else { return Task::Wait };
        if self.is_newcomer {
            return self.settle(new, members);
        }
        let (has_old, is_done) = (has(members, self.old), !new.is_learner || !self.is_voter);
        match (is_done, has_old) {
            (true, false) => self.finish(new),
            (false, _) if is_on(Mutant::PromoteBeforeRemoval) => Task::Propose(self.promotion()),
            (_, true) if self.removes_old => Task::Propose(removal(self.old)),
            (_, true) => Task::Save(Box::new(Plan { removes_old: true, ..self.clone() })),
            (false, false) if is_on(Mutant::JoinThoughRemoved) => Task::Propose(self.promotion()),
            (false, false) if self.removes_old => Task::Propose(self.promotion()),
            // An operator removed the old member, so this host must leave the cluster.
            (false, false) => Task::Propose(removal(own)),
        }
    }

    /// The last task: restores the configured spelling of the new member's peer URLs.
    fn finish(&self, new: &Member) -> Task {
        if new.peer_urls == self.peer_urls {
            return Task::End;
        }
        let update = Member { peer_urls: self.peer_urls.clone(), ..new.clone() };
        Task::Propose(change(ConfChangeType::ConfChangeUpdateNode, new.id, update.to_json()))
    }

    fn promotion(&self) -> ConfChange {
        let own = Member { id: self.new, ..Member::default() };
        change(ConfChangeType::ConfChangeAddNode, self.new, own.to_addition_context(true))
    }

    /// Abandons the plan, because the old member runs again with repaired files. The proposal to add the new member may still be in
    /// flight, and only a removed ID can never be added. So the new member is added if necessary, and then removed.
    fn abandon(&self, members: &[Member], removed: &[u64], learners_max: usize) -> Task {
        if !self.is_abandoned {
            return Task::Save(Box::new(Plan { is_abandoned: true, ..self.clone() }));
        }
        if has(members, self.new) {
            return Task::Propose(removal(self.new));
        }
        if removed.contains(&self.new) {
            return Task::End;
        }
        if !may_add_learner(self.kind, members, learners_max) {
            return Task::Wait;
        }
        Task::Propose(self.addition(members))
    }
}

/// Whether the limit of learners allows another member of this kind.
pub fn may_add_learner<'a>(
    kind: MemberKind,
    members: impl IntoIterator<Item = &'a Member>,
    learners_max: usize,
) -> bool {
    let learners = members.into_iter().filter(|member| member.is_promotable());
    kind == MemberKind::Observer || learners.count() < learners_max
}

fn save(plan: Plan) -> Step {
    Step::Save(Box::new(plan))
}

fn has(members: &[Member], id: u64) -> bool {
    members.iter().any(|member| member.id == id)
}

fn change(r#type: ConfChangeType, node_id: u64, context: Vec<u8>) -> ConfChange {
    ConfChange { r#type: r#type.into(), node_id, context: context.into(), id: 0 }
}

pub(crate) fn removal(id: u64) -> ConfChange {
    change(ConfChangeType::ConfChangeRemoveNode, id, Vec::new())
}

/// The number of letter-case variants of a URL scheme: 2^4, since every scheme has at least four letters.
const SPELLINGS: usize = 16;

/// Changes the letter case of the URL's scheme: variant 0 changes no letter, variant 1 all, and the other variants some.
fn respelled(url: &str, variant: usize) -> String {
    let (scheme, rest) = url.split_at(url.find(':').unwrap_or(0));
    let changed = (SPELLINGS - variant) % SPELLINGS;
    let letter = |(position, letter): (usize, char)| match changed >> (position % 4) & 1 {
        0 => letter,
        _ if letter.is_ascii_uppercase() => letter.to_ascii_lowercase(),
        _ => letter.to_ascii_uppercase(),
    };
    scheme.chars().enumerate().map(letter).chain(rest.chars()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_whose_files_are_from_before_its_promotion_is_replaced_by_a_voter() {
        let member = |id: u64, is_learner| Member {
            id,
            peer_urls: vec![format!("http://m{id}:2380")],
            is_learner,
            ..Member::default()
        };
        let plan = Plan::new(1, &member(3, true), 4, Vec::new());
        let before = vec![member(1, false), member(2, false), member(3, true)];
        let after = vec![member(1, false), member(2, false), member(3, false)];
        // One of the others lags, too.
        let Step::Save(plan) = plan.before_start(Files::Damaged, &[before, after.clone()], 1)
        else {
            panic!("the plan has to be corrected");
        };
        assert!(plan.is_voter);
        let step = plan.before_start(Files::Damaged, &[after], 1);
        assert!(matches!(step, Step::Propose(change) if change.node_id == 4));
    }
}
