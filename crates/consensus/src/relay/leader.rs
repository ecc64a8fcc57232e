//! The leader's part in a relay: sends no entries to an observer that has a source.

use raft::ProgressState;
use raft::eraftpb::{self, MessageType};

use super::Relay;
use crate::node::Node;

/// The library sends nothing to a member while it waits for a snapshot of this index, which no log reaches.
const NEVER: u64 = u64::MAX / 2;

impl Relay {
    /// Whether a follower serves this observer, as far as this leader knows.
    pub(crate) fn serves(&self, observer: u64) -> bool {
        self.sources.contains_key(&observer)
    }

    /// The member to notify when a proposal of `proposer` commits: an observer's source, or else the proposer.
    pub(crate) fn informant(&self, proposer: u64) -> u64 {
        self.sources.get(&proposer).copied().unwrap_or(proposer)
    }

    pub(crate) fn leader_changed(&mut self) {
        self.sources.clear();
    }
}

impl Node {
    /// Records the source that an observer names in a heartbeat response of this term.
    pub(crate) fn note_source(&mut self, response: &eraftpb::Message) {
        let observer = response.from;
        if !self.observers.contains(&observer) {
            return;
        }
        let position =
            usize::try_from(response.index).ok().and_then(|number| number.checked_sub(1));
        let source = position.and_then(|position| self.conf_state().voters.get(position).copied());
        let last_index = self.last_index();
        let Some(progress) = self.raft.raft.mut_prs().get_mut(observer) else { return };
        if let Some(source) = source {
            // The end of a real snapshot has to be reported first.
            if progress.state != ProgressState::Snapshot || self.relay.serves(observer) {
                progress.become_snapshot(NEVER);
                self.relay.sources.insert(observer, source);
            }
        } else if self.relay.sources.remove(&observer).is_some() {
            progress.snapshot_failure();
            progress.become_probe();
            progress.next_idx = progress.next_idx.max(response.commit.min(last_index) + 1);
        }
    }

    /// Adds the commit index to heartbeats for observers. Observers cannot confirm reads, so they get at most one read
    /// heartbeat per tick.
    pub(crate) fn adapt_heartbeats(&mut self, messages: &mut Vec<eraftpb::Message>) {
        if self.observers.is_empty() {
            return;
        }
        let commit = self.commit_index();
        messages.retain_mut(|message| {
            if message.msg_type != MessageType::MsgHeartbeat
                || !self.observers.contains(&message.to)
            {
                return true;
            }
            message.index = commit;
            self.relay.beaten.insert(message.to) || message.context.is_empty()
        });
    }
}
