//! [`Recorder`]: explains each call of a node as steps of the model, by what the call has changed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::mpsc::{self, Receiver, Sender};

use prost::Message as _;
use retcd_api::raftpb::{
    self, ConfChange, ConfChangeType, ConfState, Entry, EntryType, MessageType,
};
use retcd_consensus::Role;
use retcd_consensus::journal::{Call, Record};
use retcd_state_machine::Applied;

use super::line::{Event, Kind, Line, Message, digests, role, state, value};
use super::transit::Transit;

pub(crate) struct Recorder {
    /// All nodes write to it, so it has their calls in the order in which they were made.
    journal: (Sender<Record>, Receiver<Record>),
    first_members: u64,
    members: BTreeMap<u64, Member>,
    lines: Vec<Line>,
    transit: Transit,
    /// The lines that have proposed changes of members, by term and index.
    changes: BTreeMap<(u64, u64), usize>,
}

struct Member {
    last: Record,
    /// Whether the next output has more than a commit index. The others are no steps of the model.
    has_to_write: bool,
    /// The numbers of such outputs that are not written.
    outputs: VecDeque<u64>,
}

impl Recorder {
    pub(super) fn new(first_members: u64) -> Self {
        Recorder {
            journal: mpsc::channel(),
            first_members,
            members: BTreeMap::new(),
            lines: Vec::new(),
            transit: Transit::default(),
            changes: BTreeMap::new(),
        }
    }

    /// For a node that starts.
    pub(crate) fn journal(&self) -> Sender<Record> {
        self.journal.0.clone()
    }

    /// Messages leave their member.
    pub(crate) fn sent(&mut self, messages: &[raftpb::Message]) {
        self.read_journal();
        for message in messages.iter().filter_map(Message::of) {
            self.transit.sent(message, self.lines.len());
            self.push(message.from, Event::Transmit { message, copies: 0 });
        }
    }

    /// Member `id` has turned a leader's `snapshot` into the message `sent`, with its database at `index`.
    pub(crate) fn attached(
        &mut self,
        id: u64,
        snapshot: &raftpb::Message,
        index: u64,
        sent: &raftpb::Message,
    ) {
        self.read_journal();
        let Some((message, sent)) = Message::of(snapshot).zip(Message::of(sent)) else { return };
        self.transit.received(message, &mut self.lines);
        self.transit.sent(sent, self.lines.len());
        self.push(id, Event::AttachDatabase { message, index, copies: 0 });
    }

    /// A state machine has applied entries. A change that it has rejected is an ordinary entry for Raft.
    pub(crate) fn applied(&mut self, id: u64, entries: &[Entry], results: &[Applied]) {
        self.read_journal();
        let Some(first) = entries.first() else { return };
        self.push(id, Event::Apply { after: first.index - 1, entries: digests(entries) });
        let is_rejected = |result: &&Applied| {
            result.conf_change.as_ref().is_some_and(|change| change.node_id == 0)
        };
        for result in results.iter().filter(is_rejected) {
            let entry = entries.iter().find(|entry| entry.index == result.index);
            if let Some(line) = entry.and_then(|entry| self.changes.get(&(entry.term, entry.index)))
            {
                self.lines[*line].event = Event::Propose { value: 0 };
            }
        }
    }

    pub(crate) fn unreadable(&mut self, id: u64) {
        self.read_journal();
        self.push(id, Event::Unreadable);
    }

    pub(super) fn finish(mut self) -> Vec<Line> {
        self.read_journal();
        let mut members: BTreeSet<u64> = self.lines.iter().map(|line| line.member).collect();
        members.extend(self.lines.iter().filter_map(|line| match line.event {
            Event::AddVoter { id } | Event::AddLearner { id } => Some(id),
            _ => None,
        }));
        let begin =
            Event::Begin { voters: self.first_members, members: members.into_iter().collect() };
        let lines = self.lines.into_iter().enumerate();
        let lines = lines.filter(|(number, _)| !self.transit.idle.contains(number));
        let frame = |event| [Line { member: 0, event, state: None }];
        frame(begin)
            .into_iter()
            .chain(lines.map(|(_, line)| line))
            .chain(frame(Event::End))
            .collect()
    }

    fn push(&mut self, member: u64, event: Event) {
        self.lines.push(Line { member, event, state: None });
    }

    fn read_journal(&mut self) {
        while let Ok(record) = self.journal.1.try_recv() {
            let id = record.status.id;
            let member = if let Call::Start { base_term } = record.call {
                self.start(record, base_term)
            } else {
                let member = self.members.remove(&id).expect("a journal begins with the start");
                self.explain(member, record)
            };
            self.members.insert(id, member);
        }
    }

    fn start(&mut self, record: Record, base_term: u64) -> Member {
        let status = &record.status;
        let ConfState { voters, learners, .. } = status.conf_state.clone();
        let event = Event::Start {
            after: status.first_index - 1,
            log_term: base_term,
            entries: digests(&record.entries),
            applied: status.applied,
            voters,
            learners,
        };
        self.lines.push(Line { member: status.id, event, state: Some(state(&record)) });
        self.transit.ended(status.id);
        Member { last: record, has_to_write: false, outputs: VecDeque::new() }
    }

    /// The steps of one call, in the order in which the library takes them.
    fn explain(&mut self, mut member: Member, new: Record) -> Member {
        let (id, first_line) = (new.status.id, self.lines.len());
        self.use_disk(&mut member, &new);
        let old = &member.last;
        self.change_term(old, &new);
        let has_responded = self.receive(old, &new);
        self.change_members(old, &new);
        if role(&new) == Role::Leader {
            self.lead(old, &new);
        }
        if self.lines.len() == first_line && state(old) != state(&new) {
            self.push(id, Event::Unexplained);
        }
        if let Some(line) = self.lines[first_line..].last_mut() {
            line.state = Some(state(&new));
        }
        self.create_requests(&new);
        let written = |record: &Record| {
            (record.status.term, record.status.vote, record.status.last_index, record.last_term)
        };
        member.has_to_write |= has_responded || written(old) != written(&new);
        Member { last: new, ..member }
    }

    fn use_disk(&mut self, member: &mut Member, new: &Record) {
        match new.call {
            Call::TakeOutput(number) if std::mem::take(&mut member.has_to_write) => {
                member.outputs.push_back(number);
                self.push(new.status.id, Event::Take);
            }
            Call::Persisted(number) => {
                while member.outputs.front().is_some_and(|output| *output <= number) {
                    member.outputs.pop_front();
                    self.push(new.status.id, Event::Written);
                }
            }
            Call::Start { .. } | Call::Step(_) | Call::TakeOutput(_) | Call::Other => {}
        }
    }

    fn change_term(&mut self, old: &Record, new: &Record) {
        let (id, term) = (new.status.id, new.status.term);
        if term == old.status.term {
            if role(old) != Role::Follower && role(new) == Role::Follower {
                self.push(id, Event::StepDown);
            }
        } else if new.status.vote == id {
            if term > old.status.term + 1 {
                self.push(id, Event::AdoptTerm { term: term - 1 });
            }
            self.push(id, Event::Campaign);
            self.push(id, Event::VoteForSelf);
        } else {
            self.push(id, Event::AdoptTerm { term });
        }
    }

    /// A message that has changed nothing and got no promise counts as lost. Returns whether it got one.
    fn receive(&mut self, old: &Record, new: &Record) -> bool {
        let Call::Step(message) = &new.call else { return false };
        let Some(mut message) = Message::of(message) else { return false };
        let id = new.status.id;
        let mut responses = new.messages.iter().filter_map(Message::of);
        let response = responses.find(|message| message.is_response());
        let has_effect = match message.kind {
            Kind::Candidacy => false,
            Kind::Vote => role(old) == Role::Candidate && message.term == old.status.term,
            Kind::Append | Kind::Heartbeat | Kind::Snapshot => {
                old.status.commit != new.status.commit
            }
            Kind::Confirmation => matched(new, message.from) > matched(old, message.from),
        };
        if !has_effect && response.is_none() {
            return false;
        }
        self.transit.received(message, &mut self.lines);
        if message.kind == Kind::Snapshot && (1..message.last).contains(&old.status.commit) {
            self.push(id, Event::SkipStart { message });
            message.after = old.status.commit;
        }
        self.push(id, Event::Receive { message, response });
        response.is_some()
    }

    fn change_members(&mut self, old: &Record, new: &Record) {
        let ConfState { voters, learners, .. } = new.status.conf_state.clone();
        let log_end = |record: &Record| (record.status.last_index, record.last_term);
        if matches!(&new.call, Call::Step(message) if message.r#type() == MessageType::MsgSnap) {
            if log_end(old) != log_end(new) {
                self.push(new.status.id, Event::Install { voters, learners });
            }
        } else if old.status.conf_state != new.status.conf_state {
            self.push(new.status.id, Event::ApplyChange { voters, learners });
        }
    }

    fn lead(&mut self, old: &Record, new: &Record) {
        let id = new.status.id;
        if role(old) != Role::Leader {
            self.push(id, Event::BecomeLeader);
        } else if matched(new, id) > matched(old, id) {
            self.push(id, Event::ConfirmOwnLog { index: matched(new, id) });
        }
        for entry in &new.entries {
            let change = change(entry, &new.status.conf_state);
            if change.is_some() {
                self.changes.insert((entry.term, entry.index), self.lines.len());
            }
            self.push(id, change.unwrap_or_else(|| Event::Propose { value: value(entry) }));
        }
        if new.status.commit != old.status.commit {
            self.push(id, Event::Commit);
        }
    }

    fn create_requests(&mut self, record: &Record) {
        for request in &record.messages {
            let Some(message) = Message::of(request).filter(|message| !message.is_response())
            else {
                continue;
            };
            let is_read = request.r#type() == MessageType::MsgReadIndexResp;
            let entries = if is_read { Vec::new() } else { digests(&request.entries) };
            self.transit.created(message, self.lines.len());
            self.push(message.from, Event::Create { message, entries, is_read });
        }
    }
}

/// The last entry that a leader knows to be on the disk of member `id`.
fn matched(record: &Record, id: u64) -> u64 {
    record.status.progress.iter().find(|peer| peer.id == id).map_or(0, |peer| peer.matched)
}

/// The step that proposes this entry, if it changes these members.
fn change(entry: &Entry, members: &ConfState) -> Option<Event> {
    if entry.r#type() != EntryType::EntryConfChange {
        return None;
    }
    let change = ConfChange::decode(entry.data.clone()).ok()?;
    let id = change.node_id;
    let is_voter = members.voters.contains(&id);
    let is_member = is_voter || members.learners.contains(&id);
    match change.r#type() {
        ConfChangeType::ConfChangeAddNode => (!is_voter).then_some(Event::AddVoter { id }),
        ConfChangeType::ConfChangeAddLearnerNode => {
            (!is_member).then_some(Event::AddLearner { id })
        }
        ConfChangeType::ConfChangeRemoveNode => is_member.then_some(Event::Remove { id }),
        ConfChangeType::ConfChangeUpdateNode => None,
    }
}
