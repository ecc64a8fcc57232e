//! The leader's part in a relay: sends no entries to an observer that has a source.

use raft::eraftpb::{self, MessageType};

use super::Relay;
use crate::extensions;
use crate::node::Node;

impl Relay {
    /// Whether a follower serves this observer, as far as this leader knows.
    pub(crate) fn serves(&self, observer: u64) -> bool {
        self.sources.contains_key(&observer)
    }

    /// The member to notify when a proposal of `proposer` commits: an observer's source, or else the proposer.
    pub(crate) fn notice_recipient(&self, proposer: u64) -> u64 {
        self.sources.get(&proposer).copied().unwrap_or(proposer)
    }

    pub(crate) fn leader_changed(&mut self) {
        self.sources.clear();
    }
}

impl Node {
    /// Records the source that an observer reports in a heartbeat response of this term, and pauses or resumes appends to the observer.
    pub(crate) fn note_source(&mut self, observer: u64, position: Option<usize>, commit: u64) {
        if !self.observers.contains(&observer) {
            return;
        }
        if let Some(&source) = position.and_then(|position| self.conf_state.voters.get(position)) {
            if self.library.pause_appends(observer) {
                self.relay.sources.insert(observer, source);
            }
        } else if self.relay.sources.remove(&observer).is_some() {
            self.library.resume_appends(observer, commit.min(self.last_index()));
        }
    }

    /// Adds the commit index to heartbeats. Observers cannot confirm reads, so they get at most one read heartbeat per tick.
    pub(crate) fn adapt_heartbeats(&mut self, messages: &mut Vec<eraftpb::Message>) {
        messages.retain_mut(|message| {
            if message.msg_type != MessageType::MsgHeartbeat {
                return true;
            }
            let is_observer = self.observers.contains(&message.to);
            extensions::set_leaders_commit(message, self.commit_index(), is_observer);
            extensions::set_reads_installing(message);
            !is_observer
                || self.relay.got_heartbeat.insert(message.to)
                || message.context.is_empty()
        });
    }
}
