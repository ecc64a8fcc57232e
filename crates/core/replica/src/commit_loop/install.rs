//! Installation of a received database, in place of the apply of a slice of entries.
//!
//! The log confirms the snapshot first, so after a crash the next start completes the installation.
//! The member therefore acknowledges the snapshot at once, and appends while it builds the index.
//! Raft withholds these acknowledgements from a leader that cannot tell that the member installs.

use retcd_api::walpb;
use retcd_failpoints::hit;
use retcd_mutants::{Mutant, is_on};

use super::CommitLoop;
use crate::environment::{CommitEnvironment, Install};

impl<R: Copy + Ord> CommitLoop<R> {
    /// Schedules the installation as the next apply.
    pub(super) fn snapshot_written(
        &mut self,
        snapshot: walpb::Snapshot,
        environment: &mut impl CommitEnvironment<ReplyTo = R>,
    ) {
        let is_applied = self.committed.is_empty() && !self.is_applying();
        assert!(is_applied && self.received.is_none(), "all that precedes a snapshot is applied");
        environment.set_logged_index(snapshot.index);
        self.writer.release(snapshot.index);
        hit("raftAfterWALRelease");
        self.received = Some(snapshot);
    }

    /// `None` unless the next apply is an installation.
    pub(super) fn begin_install(
        &self,
        environment: &mut impl CommitEnvironment<ReplyTo = R>,
    ) -> Option<Install> {
        let snapshot = self.received.as_ref()?;
        hit("raftBeforeApplySnap");
        Some(environment.begin_install(snapshot))
    }

    /// The state machine must be back.
    pub(super) fn end_install(&mut self, environment: &mut impl CommitEnvironment<ReplyTo = R>) {
        let snapshot = self.received.take().expect("an installation has its snapshot");
        let applied =
            std::mem::replace(&mut self.applied_index, self.replica.reader.applied_index());
        self.replica.apply_ended(self.committed.is_empty());
        hit("raftAfterApplySnap");
        if !is_on(Mutant::RepeatInstalled) {
            // The received database may already contain the pending proposals, so they must not be retried.
            self.waiters.values_mut().for_each(|proposed| proposed.data = None);
        }
        // Now, not in the next turn: the entries that follow may change the members again.
        self.replica.raft().applied(self.applied_index);
        let conf_state = snapshot.conf_state.clone().unwrap_or_default();
        self.replica.members_changed(&conf_state);
        environment.members_changed(&conf_state);
        debug_assert!(!self.replica.raft().is_leader(), "the new lessor is not promoted");
        self.replica.answer_applied_reads(environment);
        environment.post(true);
        environment.installed(applied, &snapshot);
    }
}
