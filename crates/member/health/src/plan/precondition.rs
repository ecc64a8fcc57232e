//! The one precondition of all destructive steps.
//!
//! Every member has been heard under its own ID, or is to be replaced. The members that stay work,
//! have a quorum among themselves, agree on their data, and have the newest revision that any
//! member has shown. A check that was skipped proves nothing.

use super::{Action, Step};
use crate::condition::Code;
use crate::facts::{Facts, Kind, MemberFacts, configuration, names};
use crate::state::State;

const RECEIVED_DATABASES: &str = "etcd_network_snapshot_receive_success";

impl Facts {
    /// The members whose data is lost, damaged or outvoted, and those that stay.
    pub(super) fn bad_and_kept(&self) -> (Vec<&MemberFacts>, Vec<&MemberFacts>) {
        let comparison = self.comparison();
        let is_bad =
            |it: &&MemberFacts| self.is_lost(it) || it.is_damaged() || comparison.names(it.id());
        self.members.iter().partition(is_bad)
    }

    /// Returns a voter that has served a linearizable read, or else the step that says what is
    /// missing.
    #[expect(clippy::result_large_err, reason = "it is called twice per report")]
    pub(super) fn verify<'a>(&self, kept: &[&'a MemberFacts]) -> Result<&'a MemberFacts, Step> {
        let wait = |cause: String| {
            let text =
                format!("Remove no member, compact nothing and disarm no alarm yet: {cause}");
            Step::new(Action::Wait, text, [])
        };
        let voters = || kept.iter().copied().filter(|it| it.is_voter());
        if voters().count() < self.quorum() || !voters().any(|it| it.kind == Kind::Voter) {
            return Err(self.positions());
        }
        if let Some((member, gap)) = kept.iter().find_map(|it| Some((it, self.gap(it, kept)?))) {
            let step = wait(format!("{} {gap}.", member.name));
            return Err(if self.lacks_quorum() { self.positions() } else { step });
        }
        let source = voters().filter(|it| it.serves_reads()).max_by_key(|it| it.current_revision);
        let source = source.ok_or_else(|| wait("no voter has served a read.".to_owned()))?;
        if let Some(ahead) = self.members.iter().find(|it| it.revision() > source.current_revision)
        {
            let text = format!(
                "{} has revision {}, but the quorum has only {}, so its data may be the newest. \
                 Keep its files, and compare its keys with the quorum's. To make a new cluster of \
                 them, see \"Disaster recovery\" in the manual. If the quorum's data is right, stop \
                 that member, and examine the cluster again.",
                ahead.name,
                ahead.revision(),
                source.current_revision
            );
            return Err(Step::new(Action::Decide, text, []).about(ahead));
        }
        let copies: Vec<_> = kept.iter().copied().filter(|it| it.can_hash()).collect();
        let mut digests = copies.windows(2).map(|pair| [&pair[0].digest, &pair[1].digest]);
        if digests.clone().any(|pair| pair.iter().any(|it| it.is_err())) {
            return Err(wait(format!("`doctor` must compare the hashes of {}.", names(copies))));
        }
        let do_agree = digests.all(|it| matches!(it, [Ok(a), Ok(b)] if a.matches(b) == Ok(true)));
        if !do_agree || self.full_voters().any(|it| self.is_outvoted_by_copies(it, &copies)) {
            let text = "No majority of independent copies shows which data is right. Stop the \
                        applications' writes, save a snapshot of each member, and compare their \
                        keys. Then see \"Disaster recovery\" in the manual.";
            return Err(Step::new(Action::Decide, text, []));
        }
        Ok(source)
    }

    /// A corrupt leader gains a vote with each database that it sends. So a voter does not count
    /// against `outlier` if it has received more of them from a member that stays.
    fn is_outvoted_by_copies(&self, outlier: &MemberFacts, kept: &[&MemberFacts]) -> bool {
        let received = |to: &MemberFacts, from: &MemberFacts| -> f64 {
            let all = to.seen.metrics.iter().flat_map(|it| it.named(RECEIVED_DATABASES));
            all.filter(|it| it.label("From") == Some(&from.hex_id())).map(|it| it.value).sum()
        };
        let is_own =
            |it: &MemberFacts| kept.iter().all(|by| received(it, by) <= received(outlier, by));
        let votes =
            kept.iter().filter(|it| it.is_voter() && it.seen.metrics.is_ok() && is_own(it)).count();
        let is_accused = self.comparison().names(outlier.id()) && !outlier.is_damaged();
        is_accused && votes <= self.full_voters().count() / 2
    }

    /// Why the cluster cannot rely on a member, as the rest of a sentence.
    fn gap(&self, member: &MemberFacts, kept: &[&MemberFacts]) -> Option<String> {
        let [own, reference] = [member.seen.list.as_ref().ok(), self.list.as_ref()]
            .map(|list| list.map(|it| configuration(&it.members)));
        // A leader that stays reaches each voter that works. Otherwise any voter may be the next.
        let has_leader =
            self.leader().is_some_and(|leader| kept.iter().any(|it| it.id() == leader.id()));
        let mut peers = kept.iter().filter(|it| !has_leader && it.is_voter() && member.is_voter());
        let has_outlier = self.members.iter().any(|it| self.comparison().names(it.id()));
        Some(match self.state(member) {
            _ if member.has(Code::ShadowDiffers) && has_outlier => return None,
            State::Failed(problem) => problem,
            // Learners serve no reads, so their state is unknown even if they answer.
            State::Unknown(gap) if member.conditions.is_err() || member.kind < Kind::Learner => {
                format!("was not seen to work ({gap})")
            }
            _ if own.is_some() && own != reference => "has another member list".to_owned(),
            _ if self.members.iter().any(|it| it.shares_host_with(member)) => {
                "has the peer URL of another member, as during a self-repair".to_owned()
            }
            _ => {
                let peer = peers.find(|it| member.reaches(it) != Some(true))?;
                format!("is not known to reach {}; move the leadership to one of them", peer.name)
            }
        })
    }

    /// `doctor` sees neither logs nor stopped members, so it does not choose among the survivors.
    fn positions(&self) -> Step {
        let position = |member: &MemberFacts| {
            let name = format!("{} ({})", member.name, member.kind.name());
            let Some(status) = member.status() else { return name + " has not answered" };
            let (term, index) = (status.raft_term, status.raft_applied_index);
            let is_wrong = self.is_lost(member) || self.comparison().names(member.id());
            let doubt = if is_wrong { ", and its data counts as wrong" } else { "" };
            format!(
                "{name} is at revision {} (term {term}, index {index}){doubt}",
                member.revision()
            )
        };
        let survivors = self.members.iter().filter(|it| it.is_up() || !self.is_lost(it));
        let advice = if self.has_quorum() {
            "The cluster still serves: a voter that runs and does not lead can be removed with \
             `member remove`."
        } else {
            "Start the voters that still have their data."
        };
        let text = format!(
            "No quorum of intact voters is known to work, so there is no plan. Positions: {}. \
             {advice} Only if no quorum can return, keep all data directories, also those of \
             learners, observers and arbiters. Pass them to `etcdutl recover`, which chooses among \
             them, but leave out any whose data is wrong: see \"Disaster recovery\" in the manual.",
            survivors.map(position).collect::<Vec<_>>().join("; ")
        );
        Step::new(Action::Decide, text, [])
    }
}
