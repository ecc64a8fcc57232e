//! Simulated member: a node with its disk and its state machine, driven as by the commit loop of a server.
//!
//! The disk keeps synced writes, and loses others in a crash. The state machine only records which entries it has
//! applied; its durable part (in a server the database) lags behind.

use std::collections::VecDeque;

use prost::Message as _;
use retcd_api::raftpb::{ConfChange, ConfState, Entry, EntryType, HardState, Message};
use retcd_consensus::{Config, InitialState, Node, Output, Persist};

#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    pub(crate) hard_state: HardState,
    pub(crate) snapshot_index: u64,
    pub(crate) snapshot_term: u64,
    pub(crate) entries: Vec<Entry>,
}

impl Disk {
    pub(crate) fn last_index(&self) -> u64 {
        self.snapshot_index + self.entries.len() as u64
    }

    pub(crate) fn entry(&self, index: u64) -> Option<&Entry> {
        let offset = index.checked_sub(self.snapshot_index + 1)?;
        self.entries.get(usize::try_from(offset).unwrap())
    }

    /// Whether the log or the snapshot has an entry.
    pub(crate) fn holds(&self, entry: &Entry) -> bool {
        entry.index <= self.snapshot_index || self.entry(entry.index) == Some(entry)
    }

    fn write(&mut self, persist: &Persist) {
        if let Some(metadata) =
            persist.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref())
        {
            self.snapshot_index = metadata.index;
            self.snapshot_term = metadata.term;
            self.entries.clear();
        }
        self.write_entries(&persist.entries);
        if let Some(hard_state) = persist.hard_state {
            self.hard_state = hard_state;
        }
    }

    fn write_entries(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(
            first.index > self.snapshot_index && first.index <= self.last_index() + 1,
            "a gap on disk"
        );
        self.entries.truncate(usize::try_from(first.index - self.snapshot_index - 1).unwrap());
        self.entries.extend_from_slice(entries);
    }

    /// Drops entries that the durable state machine covers.
    fn compact(&mut self, index: u64) {
        let Some(entry) = self.entry(index) else { return };
        self.snapshot_term = entry.term;
        self.entries.drain(..usize::try_from(index - self.snapshot_index).unwrap());
        self.snapshot_index = index;
    }
}

/// A state machine: the applied index and the configuration at it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Machine {
    pub(crate) applied: u64,
    pub(crate) conf_state: ConfState,
}

pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) node: Option<Node>,
    pub(crate) disk: Disk,
    pub(crate) machine: Machine,
    /// The part of `machine` that survives a crash.
    pub(crate) durable_machine: Machine,
    /// The outputs that were taken and are not written yet, oldest first.
    in_flight: VecDeque<Output>,
    /// A commit index that was reported as persisted without a sync.
    lazy_hard_state: Option<HardState>,
    config: Config,
}

impl Member {
    /// Starts a member from the state of a new cluster or, with the default, one that will join.
    pub(crate) fn new(config: Config, initial: InitialState) -> Self {
        let disk = Disk {
            hard_state: initial.hard_state,
            snapshot_index: initial.snapshot_index,
            snapshot_term: initial.snapshot_term,
            entries: initial.entries.clone(),
        };
        let node = Node::new(&config, initial).unwrap();
        Self {
            id: config.id,
            node: Some(node),
            disk,
            machine: Machine::default(),
            durable_machine: Machine::default(),
            in_flight: VecDeque::new(),
            lazy_hard_state: None,
            config,
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.node.is_some()
    }

    pub(crate) fn node(&mut self) -> &mut Node {
        self.node.as_mut().expect("the member is up")
    }

    /// Whether no output is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Whether there is an output to [take](Self::take_output).
    pub(crate) fn has_output(&mut self) -> bool {
        self.is_idle() && self.node().has_output()
    }

    /// Takes the next output, and applies what it commits. The rest is in flight.
    ///
    /// Only an output that overlaps a write may commit entries that are not on the disk.
    pub(crate) fn take_output(&mut self) -> Output {
        let output = self.node().take_output();
        for entry in &output.committed {
            assert!(
                self.disk.holds(entry) || !self.is_idle(),
                "member {} is given an entry that is not on its disk: {entry:?}",
                self.id
            );
            self.apply(entry);
        }
        self.in_flight.push_back(output.clone());
        output
    }

    fn apply(&mut self, entry: &Entry) {
        assert_eq!(
            entry.index,
            self.machine.applied + 1,
            "member {} applies out of order",
            self.id
        );
        self.machine.applied = entry.index;
        if entry.r#type == EntryType::EntryConfChange as i32 {
            let change = ConfChange::decode(entry.data.clone()).unwrap();
            self.machine.conf_state = self.node().apply_conf_change(&change).unwrap();
            self.node().applied(entry.index);
        }
    }

    /// Whether there is an output to [write](Self::write). A stalled disk still takes what needs no sync.
    pub(crate) fn can_write(&self, is_stalled: bool) -> bool {
        self.in_flight.front().is_some_and(|output| !(is_stalled && output.persist.must_sync))
    }

    /// Writes the oldest output in flight; returns the messages that had to wait for it.
    pub(crate) fn write(&mut self) -> Vec<Message> {
        let output = self.in_flight.pop_front().expect("an output is in flight");
        self.save(&output.persist);
        if let Some(metadata) = output.persist.snapshot.and_then(|snapshot| snapshot.metadata) {
            self.machine =
                Machine { applied: metadata.index, conf_state: metadata.conf_state.unwrap() };
            self.durable_machine = self.machine.clone();
        }
        let applied = self.machine.applied;
        self.node().persisted(output.number);
        self.node().applied(applied);
        output.messages_after_persist
    }

    fn save(&mut self, persist: &Persist) {
        if persist.must_sync {
            // A file is synced as a whole, so what was lazy becomes durable too.
            if let Some(lazy) = self.lazy_hard_state.take() {
                self.disk.hard_state = lazy;
            }
            self.disk.write(persist);
        } else {
            assert!(
                persist.entries.is_empty() && persist.snapshot.is_none(),
                "entries need a sync"
            );
            self.lazy_hard_state = persist.hard_state.or(self.lazy_hard_state);
        }
    }

    /// Makes the current state machine durable, and drops the log entries up to it except the last `keep`.
    /// An arbiter drops them only from memory.
    pub(crate) fn checkpoint(&mut self, keep: u64) {
        self.durable_machine = self.machine.clone();
        let to_index = self.machine.applied.saturating_sub(keep);
        self.node().compact_log(to_index);
        if !self.config.is_arbiter {
            self.disk.compact(to_index);
        }
    }

    /// Sends the entries that a follower needs from this arbiter's disk. Returns `None` if none are needed.
    pub(crate) fn read_log(&mut self) -> Option<()> {
        let missing = self.node().missing_entries()?;
        let entry = |index| self.disk.entry(index).unwrap();
        let before = (missing.after, entry(missing.after).term);
        let entries = (missing.after + 1..=missing.until.0).map(entry).cloned().collect();
        self.node().send_missing(missing, before, entries);
        Some(())
    }

    /// Ends the process. What was not written is lost.
    pub(crate) fn crash(&mut self) {
        self.node = None;
        self.lazy_hard_state = None;
        self.in_flight.clear();
        self.machine = self.durable_machine.clone();
    }

    /// Starts again from the disk.
    pub(crate) fn restart(&mut self) {
        self.config.seed = self.config.seed.wrapping_add(1);
        let initial = InitialState {
            hard_state: self.disk.hard_state,
            conf_state: self.durable_machine.conf_state.clone(),
            snapshot_index: self.disk.snapshot_index,
            snapshot_term: self.disk.snapshot_term,
            entries: self.disk.entries.clone(),
            applied: self.durable_machine.applied,
        };
        self.node = Some(Node::new(&self.config, initial).unwrap());
    }
}
