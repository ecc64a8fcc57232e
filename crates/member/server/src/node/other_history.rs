//! Stops a member whose history is not its cluster's. Its files stay as they are, since only an
//! operator can tell which history to keep.

use std::time::Duration;

use retcd_startup::fence::{self, Cause, Fenced};
use retcd_state_machine::cluster::Member;
use retcd_state_machine::history::{Conflict, HistoryRecord};

use super::handle::Node;

const ADVICE: &str = "Its files were kept. If the other members have the right data, replace this \
                      member, with --initial-cluster-state=existing or --join set before its data \
                      directory is moved aside; otherwise restore all members from the same source";

/// How long after its bootstrap a member with writes yields to callers of another history. Later, a
/// forgotten member of an abandoned cluster must not stop it.
const RECENT_BOOTSTRAP: Duration = Duration::from_hours(1);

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

    /// Whether a caller with this cluster's ID shows that the cluster existed before this member's
    /// recent bootstrap. The same flags give the same IDs, so a first member that has lost its disk
    /// cannot tell otherwise.
    pub(super) fn has_bootstrapped_beside(&self, id: u64, caller: Option<&HistoryRecord>) -> bool {
        let Some(bootstrapped) = self.local.settings.bootstrapped else { return false };
        let own = self.reader.history_record();
        let is_recent = self.reader.revision() == 1
            || bootstrapped.elapsed().unwrap_or_else(|ahead| ahead.duration()) < RECENT_BOOTSTRAP;
        let is_copy = caller.is_some_and(|it| it.is_restored_from(&own) || it.shares_mark(&own));
        // etcd's restore records no fork, and its files may have been moved into this directory.
        let is_restored = own.fork().is_some() || own.start_revision() != Some(1);
        // An arbiter bootstraps beside restored members too, and serves no keys.
        if !is_recent || is_copy || is_restored || !self.local.profile().holds_keys {
            return false;
        }
        // In this order, the list is at least as new as the index.
        let (applied, members) = (self.reader.applied_index(), self.reader.members());
        let is_listed = members.iter().any(|member| member.id == id);
        // Read after the list: the transport learns of a removal later than the state machine.
        if self.reader.removed_members().contains(&id) {
            return false;
        }
        // An unknown origin proves nothing: the caller may have joined as an etcd member.
        match caller.filter(|caller| caller.contradiction(&own) == Some(Conflict::Origin)) {
            // A listed member that was restored alone has no quorum, and so a shorter log.
            Some(caller) => {
                !is_listed || caller.start_revision() == Some(1) || caller.applied() > applied
            }
            // Nobody can join the only member without an entry in that member's log.
            None => !is_listed && members.len() == 1 && applied == self.replica.raft().last_index(),
        }
    }

    pub(super) fn stop_as_fenced(&self, cause: Cause, by: &str) {
        let path = cause.path(&self.local.profile().layout);
        tracing::error!(by, "another cluster has fenced this member");
        // This blocks the background runtime, which also ends the member's part in Raft.
        if let Err(error) = fence::write(&self.local.directories().through_handle(&path), by) {
            tracing::error!(%error, "cannot record the fence; keep this member stopped");
        }
        self.failures.stop(Fenced(cause, path).to_string());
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
