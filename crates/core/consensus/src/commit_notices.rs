//! Commit notices: when a leader tells its followers that entries are committed.
//!
//! Followers need the commit index to apply entries. The library would broadcast it at once in empty appends, which doubles the
//! messages of a single put. Here it is piggybacked on the next append or heartbeat. Only followers with waiting clients are
//! notified at once: those that forwarded a proposal, and those that report watchers ([`Node::set_has_watchers`]). The caller
//! decides how long the others may wait ([`Node::send_commit_index`]).

use std::collections::{BTreeMap, BTreeSet};

use raft::ProgressState;
use raft::eraftpb::{self, MessageType};

use crate::extensions;
use crate::node::Node;

/// Which followers learn the commit index now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// Followers with watchers, or with a forwarded proposal that is now committed.
    Waiting,
    /// All followers that have not been sent the current commit index.
    All,
}

/// The leader's record of which followers know or await the commit index.
#[derive(Debug, Default)]
pub(crate) struct CommitNotices {
    /// The highest commit index that was sent to each follower.
    sent: BTreeMap<u64, u64>,
    /// Uncommitted forwarded proposals, by ascending index: the sender, and the index of the proposal's last entry.
    awaited: Vec<(u64, u64)>,
    /// Followers that have watchers.
    watched: BTreeSet<u64>,
}

impl CommitNotices {
    /// Records a forwarded proposal, whose last entry is at `index`.
    pub(crate) fn forwarded(&mut self, from: u64, index: u64) {
        self.awaited.push((from, index));
    }

    /// Records from an append response whether the follower has watchers.
    pub(crate) fn responded(&mut self, response: &eraftpb::Message) {
        if extensions::has_watchers(response) {
            self.watched.insert(response.from);
        } else if !self.watched.is_empty() {
            self.watched.remove(&response.from);
        }
    }

    /// Records the commit index of outgoing messages, and marks appends (see `forwarding`).
    fn note(&mut self, messages: &mut [eraftpb::Message]) {
        for message in messages {
            if message.msg_type == MessageType::MsgAppend {
                extensions::set_checks_terms(message);
            }
            if let MessageType::MsgAppend | MessageType::MsgHeartbeat = message.msg_type {
                let sent = self.sent.entry(message.to).or_default();
                *sent = message.commit.max(*sent);
            }
        }
    }

    fn knows(&self, follower: u64, committed: u64) -> bool {
        self.sent.get(&follower).is_some_and(|sent| *sent >= committed)
    }
}

impl Node {
    /// Sends the commit index to `audience`. Returns true if other followers still lack it; the caller must then call this
    /// again soon.
    ///
    /// Call this after proposing, because the appends of new proposals carry the commit index.
    pub fn send_commit_index(&mut self, audience: Audience) -> bool {
        if !self.is_leader() {
            return false;
        }
        self.note_messages();
        let committed = self.commit_index();
        let due = self.notices.awaited.partition_point(|(_, index)| *index <= committed);
        let waiting = self.notices.awaited.drain(..due);
        let waiting: Vec<_> =
            waiting.map(|(sender, _)| self.relay.notice_recipient(sender)).collect();
        let mut uninformed = self.uninformed(committed);
        if uninformed.is_empty() {
            return false;
        }
        let count = uninformed.len();
        if audience == Audience::Waiting {
            let watched = &self.notices.watched;
            uninformed.retain(|follower| waiting.contains(follower) || watched.contains(follower));
        }
        for follower in &uninformed {
            self.library.send_append(*follower);
        }
        self.note_messages();
        self.write_journal();
        uninformed.len() < count
    }

    /// The followers that lack the commit index, except those that are being probed, receive a snapshot, or have a full
    /// in-flight window.
    fn uninformed(&self, committed: u64) -> Vec<u64> {
        let followers = self.library.members().iter().filter(|(id, progress)| {
            **id != self.id()
                && progress.state == ProgressState::Replicate
                && !progress.is_paused()
                && !self.notices.knows(**id, committed)
        });
        let mut uninformed: Vec<_> = followers.map(|(id, _)| *id).collect();
        uninformed.sort_unstable();
        uninformed
    }

    /// Must be called before messages are taken from the library.
    pub(crate) fn note_messages(&mut self) {
        if self.is_leader() {
            self.notices.note(self.library.outbox());
            self.count_appends();
        }
    }
}

/// The last log position that a follower acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Confirmed {
    term: u64,
    leader: u64,
    index: u64,
}

impl Node {
    /// Sets whether this member has watchers. If so, it asks its leader for immediate commit notices.
    pub fn set_has_watchers(&mut self, has_watchers: bool) {
        self.has_watchers = has_watchers;
    }

    /// Steps an append. An append that only carries the commit index gets no response, since the leader would learn nothing
    /// from it.
    ///
    /// A response may have been lost, and the leader may wait for it. So after each tick the first append is always
    /// answered.
    pub(crate) fn step_append(&mut self, message: eraftpb::Message) -> raft::Result<()> {
        self.reports.note_leaders_commit(message.commit);
        self.note_leader(&message);
        let position = Confirmed { term: message.term, leader: message.from, index: message.index };
        let is_notice = message.entries.is_empty()
            && message.commit > self.commit_index()
            && self.confirmed == Some(position);
        let [response] = self.library.step(message)? else { return Ok(()) };
        if response.msg_type != MessageType::MsgAppendResponse || response.reject {
            self.confirmed = None;
        } else if is_notice && response.index == position.index {
            self.library.outbox().pop();
        } else {
            if self.has_watchers {
                extensions::set_has_watchers(response);
            }
            self.confirmed = Some(Confirmed { index: response.index, ..position });
        }
        Ok(())
    }
}
