//! Journal: a record of each call to a node, for an external checker.
//!
//! The simulation turns the journals of a cluster into a trace for etcd's TLA+ model of Raft. Only its tests have the feature
//! `journal`. Without the feature the journal is optimized away.

use std::sync::mpsc::Sender;

use raft::eraftpb;
use retcd_api::raftpb::{Entry, Message};

use crate::node::Node;
use crate::{Status, convert};

/// One call of a node, and the state after it.
#[derive(Debug, Clone)]
pub struct Record {
    pub call: Call,
    /// Its `conf_state` is the library's, which switches to a received snapshot's configuration before the snapshot is applied.
    pub status: Status,
    pub last_term: u64,
    /// The entries that the call appended to a leader's log. At the start, the whole log in memory.
    pub entries: Vec<Entry>,
    /// The messages that the call has created. They may still have to wait for the disk.
    pub messages: Vec<Message>,
}

#[derive(Debug, Clone)]
pub enum Call {
    /// The node has started. `base_term` is the term of the entry before the first entry in memory.
    Start { base_term: u64 },
    /// [`Node::step`].
    Step(Box<Message>),
    /// [`Node::take_output`], with the number of the output.
    TakeOutput(u64),
    /// [`Node::persisted`].
    Persisted(u64),
    /// A tick, a proposal, or any other call.
    Other,
}

pub(crate) struct Journal {
    records: Sender<Record>,
    /// The call that is running.
    call: Call,
    /// The last log index and the length of the library's outbox, as of the previous record.
    last_index: u64,
    message_count: usize,
}

impl Node {
    /// Sends a record for the start, and from now on one for every call that may change something.
    ///
    /// # Panics
    /// The crate was built without the feature `journal`.
    pub fn keep_journal(&mut self, records: Sender<Record>) {
        let last_index = self.first_index() - 1;
        let call = Call::Start { base_term: self.term_of(last_index).unwrap_or(0) };
        self.journal = Some(Box::new(Journal { records, call, last_index, message_count: 0 }));
        assert!(self.journal().is_some(), "a journal needs the feature of that name");
        self.write_journal();
    }

    /// Sets the call for the next record.
    #[inline]
    pub(crate) fn journal_call(&mut self, call: Call) {
        if let Some(journal) = self.journal() {
            journal.call = call;
        }
    }

    /// Sets [`Call::Step`] as the call of the next record. The message is copied only if there is a journal.
    #[inline]
    pub(crate) fn journal_step(&mut self, message: &eraftpb::Message) {
        if let Some(journal) = self.journal() {
            journal.call = Call::Step(Box::new(convert::message_from_raft(message.clone())));
        }
    }

    /// To be called at the end of a call, and whenever messages were taken from the library.
    #[inline]
    pub(crate) fn write_journal(&mut self) {
        if self.journal().is_some()
            && let Some(mut journal) = self.journal.take()
        {
            let record = self.record(&mut journal);
            // The receiver may have been dropped.
            let _ = journal.records.send(record);
            self.journal = Some(journal);
        }
    }

    #[inline]
    fn journal(&mut self) -> Option<&mut Journal> {
        if cfg!(feature = "journal") { self.journal.as_deref_mut() } else { None }
    }

    fn record(&mut self, journal: &mut Journal) -> Record {
        let call = std::mem::replace(&mut journal.call, Call::Other);
        let last = self.last_index();
        let after = std::mem::replace(&mut journal.last_index, last);
        let mut entries = Vec::new();
        if after < last && (self.is_leader() || matches!(call, Call::Start { .. })) {
            entries = self.library.entries(after, last, u64::MAX).expect("the entries are new");
        }
        let outbox = self.library.outbox();
        let known = std::mem::replace(&mut journal.message_count, outbox.len());
        let messages = outbox.iter().skip(known).cloned().map(convert::message_from_raft).collect();
        let members = self.library.members().conf().to_conf_state();
        Record {
            call,
            status: Status { conf_state: convert::conf_state_from_raft(members), ..self.status() },
            last_term: self.term_of(last).unwrap_or(0),
            entries,
            messages,
        }
    }
}
