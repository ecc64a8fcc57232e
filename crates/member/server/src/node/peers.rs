//! [`NodeInbox`]: passes the messages of other members to Raft.
//!
//! Everything here runs on the background runtime, takes the Raft lock for microseconds, and sends
//! messages that need no sync at once. So heartbeats, elections and answers to reads go on while
//! the log syncs.

use retcd_api::raftpb::Message;
use retcd_peer::Inbox;
use retcd_startup::fence::Cause;
use retcd_startup::peer_release;
use retcd_state_machine::EtcdRelease;
use retcd_state_machine::history::HistoryRecord;

use super::environment::ServerEnvironment;
use super::handle::Node;

/// Raft messages and connection events from the network.
pub(crate) struct NodeInbox {
    pub(crate) node: Node,
}

impl Inbox for NodeInbox {
    fn step(&self, message: Message) {
        let accepts_entries = || self.node.database.accepts_entries();
        match self.node.replica.step(message, accepts_entries) {
            Ok(()) => {}
            Err(error @ retcd_consensus::Error::Diverged { .. }) => {
                self.node.stop_for_history(&error.to_string());
            }
            Err(error) => tracing::debug!(%error, "dropped a Raft message"),
        }
    }

    fn stepped(&self) {
        self.node.leadership.react(self.node.replica.raft());
    }

    fn report_etcd_release(&self, release: EtcdRelease) {
        if !self.node.reader.note_etcd_release(release) {
            return;
        }
        // This rare write blocks the runtime, so that no entry of the peer reaches the log first.
        let settings = &self.node.local.settings;
        let dir = settings.directories.through_handle(&settings.profile.layout.member_dir());
        if let Err(error) = peer_release::save(&dir, release) {
            tracing::warn!(%error, %release, "cannot save the etcd release of the peers");
        }
    }

    fn report_unreachable(&self, id: u64) {
        let mut raft = self.node.replica.raft();
        raft.report_unreachable(id);
        self.node.leadership.react(raft);
    }

    fn report_snapshot(&self, id: u64, delivered: bool) {
        let mut raft = self.node.replica.raft();
        raft.report_snapshot(id, delivered);
        self.node.leadership.react(raft);
    }

    fn is_removed(&self, id: u64) -> bool {
        self.node.membership.removed.read().contains(&id)
    }

    fn peer_died(&self, id: u64) {
        let replica = &self.node.replica;
        let Some(election) =
            replica.forget_leader(id, &mut ServerEnvironment::new(&*self.node.channels))
        else {
            return;
        };
        tracing::info!(leader = %format!("{id:x}"), "the leader's process has exited, campaigning early");
        tokio::spawn(self.node.leadership.clone().campaign_early(election));
    }

    fn local_removed(&self) {
        self.node.membership.note_removal();
    }

    fn history(&self) -> HistoryRecord {
        self.node.reader.history_record()
    }

    fn history_refused(&self) {
        self.node.stop_if_outnumbered();
    }

    fn stranger_called(&self, id: u64, urls: &[String], history: Option<&HistoryRecord>) {
        if self.node.has_bootstrapped_beside(id, history) {
            let caller = format!("{} (member {id:x})", urls.join(","));
            self.node.stop_as_fenced(Cause::SecondBootstrap, &caller);
        }
    }

    fn lists_as_unstarted(&self, id: u64) -> bool {
        let reader = &self.node.reader;
        // In this order, the list is at least as new as the index.
        let applied = reader.applied_index();
        reader.member(id).is_some_and(|member| !member.is_published())
            && applied >= self.node.replica.raft().commit_index()
    }

    fn local_fenced(&self, by: &str) {
        self.node.stop_as_fenced(Cause::Recovery, by);
    }
}
