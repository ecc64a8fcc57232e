//! Messages in transit: which line has sent the message that a later line receives.
//!
//! The model must know at once whether a message is lost or doubled, or its network would fill with messages that never
//! arrive. That is only known later, so earlier lines are completed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::line::{Event, Line, Message};

#[derive(Default)]
pub(super) struct Transit {
    /// Lines that have created a message which has not left yet.
    created: BTreeMap<Message, VecDeque<usize>>,
    /// The last line that has sent an equal message, and the one that had created it.
    sent: BTreeMap<Message, (usize, Option<usize>)>,
    /// Lines of empty messages that have had no effect so far. Most heartbeats never have one.
    pub(super) idle: BTreeSet<usize>,
}

impl Transit {
    pub(super) fn created(&mut self, message: Message, line: usize) {
        self.created.entry(message).or_default().push_back(line);
        if message.is_empty() {
            self.idle.insert(line);
        }
    }

    pub(super) fn sent(&mut self, message: Message, line: usize) {
        let created = self.created.get_mut(&message).and_then(VecDeque::pop_front);
        self.sent.insert(message, (line, created));
        if message.is_empty() {
            self.idle.insert(line);
        }
    }

    /// Counts a copy. A message that was never sent is left to the model, which refuses it.
    pub(super) fn received(&mut self, message: Message, lines: &mut [Line]) {
        let Some(&(sent, created)) = self.sent.get(&message) else { return };
        if let Event::Transmit { copies, .. } | Event::AttachDatabase { copies, .. } =
            &mut lines[sent].event
        {
            *copies += 1;
        }
        self.idle.remove(&sent);
        self.idle.remove(&created.unwrap_or(sent));
    }

    /// What a process has not sent is lost with it.
    pub(super) fn ended(&mut self, member: u64) {
        self.created.retain(|message, _| message.from != member);
    }
}
