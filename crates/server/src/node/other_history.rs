//! Stops a member whose history is not its cluster's. Its files stay as they are, since only an
//! operator can tell which history to keep.

use retcd_startup::fence::{self, Fenced};
use retcd_state_machine::cluster::Member;
use retcd_state_machine::history::{Conflict, HistoryRecord};

use super::handle::Node;

const ADVICE: &str = "Its files were kept. If the other members have the right data, move this \
                      member's data directory aside and replace the member; otherwise restore all \
                      members from the same source";

impl Node {
    /// The other members that refuse this one for its history, with their records.
    fn foreign_members(&self) -> Vec<(Member, HistoryRecord)> {
        let foreign = self.membership.network().foreign_peers().into_iter();
        foreign.filter_map(|(id, record)| Some((self.reader.member(id)?, record))).collect()
    }

    /// A condition for the member's status.
    pub(crate) fn history_problem(&self) -> Option<String> {
        let foreign = self.foreign_members();
        (!foreign.is_empty())
            .then(|| format!("members of another history are refused: {}", self.describe(&foreign)))
    }

    /// Stops this member if a majority of the voters refuses it, so that it cannot have a quorum.
    pub(super) fn stop_if_outnumbered(&self) {
        let voters = self.reader.members().iter().filter(|it| !it.is_learner).count();
        let mut foreign = self.foreign_members();
        foreign.retain(|(member, _)| !member.is_learner);
        if foreign.len() > voters / 2 {
            self.stop_for_history(&self.describe(&foreign));
        }
    }

    pub(super) fn stop_for_history(&self, evidence: &str) {
        self.failures.stop(format!(
            "this member belongs to another history than its cluster: {evidence}. {ADVICE}"
        ));
    }

    pub(super) fn stop_as_fenced(&self, by: &str) {
        let path = fence::path(&self.local.profile().layout);
        // This blocks the background runtime, which also ends the member's part in Raft.
        if let Err(error) = fence::write(&self.local.directories().through_handle(&path), by) {
            tracing::error!(%error, "cannot record the fence; keep this member stopped");
        }
        self.failures.stop(Fenced(path).to_string());
    }

    fn describe(&self, foreign: &[(Member, HistoryRecord)]) -> String {
        let own = self.reader.history_record();
        let others = foreign.iter().map(|(Member { id, .. }, record)| match own.conflict(record) {
            Some(Conflict::Log { index }) => format!(
                "the log of {id:x} differs at entry {index}, as after a disk was rolled back or cloned"
            ),
            Some(Conflict::Origin) | None => format!("{id:x} has {record}"),
        });
        format!("this member has {own}; {}", others.collect::<Vec<_>>().join("; "))
    }
}
