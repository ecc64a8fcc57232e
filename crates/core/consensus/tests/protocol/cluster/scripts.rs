//! Runs the golden scripts `tests/scripts/<behaviour>`. `UPDATE_GOLDENFILES=1` rewrites the outputs.
//!
//! The runner owns the members and the network between them. Time passes only with `tick`, and messages wait until
//! `deliver`. Disks write at once, unless a script stops one with `stall`.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;

use bytes::Bytes;
use prost::Message as _;
use retcd_api::raftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType};
use retcd_consensus::{Audience, Config, FirstMember, InitialState, Node, Output, ReadState, Role};

use super::member::Member;

/// The commands of a script. Members are numbers.
#[derive(goldenscript::Command)]
enum Command {
    /// Makes a member an arbiter. Must precede its start.
    Arbiter(u64),
    /// Makes a learner an observer.
    Observer(u64),
    /// Sets a member's leadership priority. Must precede its start.
    Priority { id: u64, priority: u32 },
    /// Gives a member watchers.
    Watch(u64),
    /// Marks a member's files as damaged.
    Damage(u64),
    /// Starts a new cluster of these voters; their first entries are applied.
    Cluster(Vec<u64>),
    /// Starts a member with an empty disk, which a leader will add.
    Join(u64),
    /// Lets a member's clock tick.
    Tick { id: u64, times: Option<u64> },
    /// Starts an election on a member.
    Campaign(u64),
    /// Resets the leader, as after detecting the end of its process.
    ForgetLeader(u64),
    /// Proposes texts, as one batch.
    Propose { id: u64, texts: Vec<String> },
    /// Requests a read index, with a name as its context.
    Read { id: u64, name: String },
    /// Proposes a membership change: `change 1 add=4`, also `learner`, `remove`, `update`.
    Change {
        id: u64,
        #[arg(key)]
        add: Option<u64>,
        #[arg(key)]
        learner: Option<u64>,
        #[arg(key)]
        remove: Option<u64>,
        #[arg(key)]
        update: Option<u64>,
    },
    /// Transfers the leadership.
    Transfer { id: u64, to: u64 },
    /// Delivers all waiting messages, and those that follow from them.
    Deliver {
        #[arg(key)]
        from: Option<u64>,
        #[arg(key)]
        to: Option<u64>,
        /// Only messages that wait now, not the responses.
        #[arg(key, optional)]
        once: bool,
    },
    /// Drops waiting messages.
    Drop {
        #[arg(key)]
        from: Option<u64>,
        #[arg(key)]
        to: Option<u64>,
    },
    /// Holds back the waiting messages from a member, so that later ones overtake them.
    Delay(u64),
    /// Makes the delayed messages wait for delivery again.
    Release,
    /// Reports a broken connection to a leader.
    Unreachable { id: u64, to: u64 },
    /// Disconnects a member: all messages from and to it are lost.
    Isolate(u64),
    /// Ends all isolation.
    Heal,
    /// Stops a member's disk: its next output is taken but not written.
    Stall(u64),
    /// Takes another output while the disk is stalled, as the slow-disk thread does.
    Overlap(u64),
    /// Makes a leading arbiter send the entries that only its disk has.
    ReadLog(u64),
    /// Ends the stall of a disk.
    Resume(u64),
    /// Makes the state machine durable, and compacts the log up to `keep` entries before it.
    Compact {
        id: u64,
        #[arg(key)]
        keep: u64,
    },
    /// Ends a process; entries that were not written are lost.
    Crash(u64),
    /// Removes the entries after an index from the disk of a crashed member.
    Truncate { id: u64, after: u64 },
    /// Starts a crashed member.
    Restart(u64),
    /// Prints the status of members.
    Status(Vec<u64>),
    /// Prints the waiting messages with their encoding.
    Wire,
}

#[derive(Default)]
struct Cluster {
    members: BTreeMap<u64, Member>,
    arbiters: Vec<u64>,
    observers: Vec<u64>,
    priorities: BTreeMap<u64, u32>,
    waiting: Vec<Message>,
    delayed: Vec<Message>,
    isolated: BTreeSet<u64>,
    stalled: BTreeSet<u64>,
    log: String,
}

impl goldenscript::Runner for Cluster {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        self.log.clear();
        match command {
            Command::Arbiter(id) => self.arbiters.push(*id),
            Command::Observer(id) => self.observers.push(*id),
            Command::Priority { id, priority } => {
                self.priorities.insert(*id, *priority);
            }
            Command::Watch(id) => self.node(*id).set_has_watchers(true),
            Command::Damage(id) => self.node(*id).note_damage(),
            Command::Cluster(ids) => self.start(ids),
            Command::Join(id) => self.insert(*id, InitialState::default()),
            Command::Tick { id, times } => {
                for _ in 0..times.unwrap_or(1) {
                    self.node(*id).tick();
                    self.work(*id);
                }
            }
            Command::Campaign(id) => self.node(*id).campaign(),
            Command::ForgetLeader(id) => self.node(*id).forget_leader(),
            Command::Propose { id, texts } => {
                let payloads = texts.iter().map(|text| Bytes::from(text.clone())).collect();
                self.node(*id).propose(payloads)?;
            }
            Command::Read { id, name } => {
                if !self.node(*id).read_index(Bytes::from(name.clone())) {
                    return Err("no leader is known".into());
                }
            }
            Command::Change { id, add, learner, remove, update } => {
                let (r#type, node_id) = match (add, learner, remove, update) {
                    (Some(node), None, None, None) => (ConfChangeType::ConfChangeAddNode, node),
                    (None, Some(node), None, None) => {
                        (ConfChangeType::ConfChangeAddLearnerNode, node)
                    }
                    (None, None, Some(node), None) => (ConfChangeType::ConfChangeRemoveNode, node),
                    (None, None, None, Some(node)) => (ConfChangeType::ConfChangeUpdateNode, node),
                    _ => return Err("one change at a time".into()),
                };
                let change = ConfChange {
                    r#type: r#type as i32,
                    node_id: *node_id,
                    ..ConfChange::default()
                };
                self.node(*id).propose_conf_change(&change)?;
            }
            Command::Transfer { id, to } => self.node(*id).transfer_leader(*to),
            Command::Deliver { from, to, once } => self.deliver(*from, *to, *once)?,
            Command::Drop { from, to } => {
                self.waiting.retain(|message| !is_between(message, *from, *to));
            }
            Command::Delay(id) => {
                self.delayed.extend(self.waiting.extract_if(.., |message| message.from == *id));
            }
            Command::Release => self.waiting.append(&mut self.delayed),
            Command::Unreachable { id, to } => self.node(*id).report_unreachable(*to),
            Command::Isolate(id) => {
                self.isolated.insert(*id);
                self.waiting.retain(|message| message.from != *id && message.to != *id);
            }
            Command::Heal => self.isolated.clear(),
            Command::Stall(id) => {
                self.stalled.insert(*id);
            }
            Command::Overlap(id) if self.node(*id).has_output() => self.take_output(*id),
            Command::Overlap(_) => return Err("there is no output".into()),
            Command::ReadLog(id) => self.member(*id).read_log().ok_or("no entries are missing")?,
            Command::Resume(id) => {
                self.stalled.remove(id);
            }
            Command::Compact { id, keep } => self.member(*id).checkpoint(*keep),
            Command::Crash(id) => {
                self.member(*id).crash();
                self.waiting.retain(|message| message.from != *id);
            }
            Command::Truncate { id, after } => {
                let disk = &mut self.member(*id).disk;
                disk.entries.retain(|entry| entry.index <= *after);
                disk.hard_state.commit = disk.hard_state.commit.min(*after);
            }
            Command::Restart(id) => self.member(*id).restart(),
            Command::Status(ids) => ids.iter().for_each(|id| self.print_status(*id)),
            Command::Wire => self.print_wire(),
        }
        self.work_all();
        Ok(self.log.clone())
    }
}

impl Cluster {
    fn start(&mut self, ids: &[u64]) {
        let first = ids.iter().map(|&id| FirstMember { id, context: Bytes::new() }).collect();
        let initial = InitialState::bootstrap(first);
        for &id in ids {
            self.insert(id, initial.clone());
        }
    }

    fn insert(&mut self, id: u64, initial: InitialState) {
        let config = Config {
            is_arbiter: self.arbiters.contains(&id),
            priority: self.priorities.get(&id).copied().unwrap_or_default(),
            ..Config::new(id, id)
        };
        self.members.insert(id, Member::new(config, initial));
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).expect("the member exists")
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.member(id).node()
    }

    fn work_all(&mut self) {
        let up: Vec<_> =
            self.members.values().filter(|member| member.is_up()).map(|member| member.id).collect();
        for id in up {
            self.work(id);
        }
    }

    /// Handles a member's outputs until it has none, or waits for its disk.
    fn work(&mut self, id: u64) {
        let (observers, arbiters) = (self.observers.clone(), self.arbiters.clone());
        self.node(id).set_kinds(observers, arbiters);
        let is_stalled = self.stalled.contains(&id);
        loop {
            if self.member(id).can_write(is_stalled) {
                let messages = self.member(id).write();
                self.send(messages);
            } else if self.member(id).is_idle() && self.node(id).forwarded_count() > 0 {
                // What is refused is lost.
                let _ = self.node(id).propose(Vec::new());
            } else if self.member(id).has_output() {
                self.take_output(id);
            } else {
                break;
            }
        }
        self.node(id).send_commit_index(Audience::Waiting);
        // A server does not wait for the disk with these.
        let messages = self.node(id).take_messages();
        self.send(messages);
        let reads = self.node(id).take_read_states();
        self.print_reads(id, &reads);
    }

    fn take_output(&mut self, id: u64) {
        let output = self.member(id).take_output();
        self.print_output(id, &output);
        self.send(output.messages);
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            if !self.isolated.contains(&message.from) && !self.isolated.contains(&message.to) {
                self.waiting.push(message);
            }
        }
    }

    fn deliver(
        &mut self,
        from: Option<u64>,
        to: Option<u64>,
        once: bool,
    ) -> Result<(), Box<dyn Error>> {
        loop {
            let (now, later): (Vec<_>, Vec<_>) = std::mem::take(&mut self.waiting)
                .into_iter()
                .partition(|message| is_between(message, from, to));
            self.waiting = later;
            if now.is_empty() {
                self.send_notices();
                if self.waiting.iter().any(|message| is_between(message, from, to)) {
                    continue;
                }
                return Ok(());
            }
            for message in now {
                self.deliver_one(message)?;
            }
            if once {
                return Ok(());
            }
        }
    }

    /// A moment has passed without messages: leaders tell all followers what is committed.
    fn send_notices(&mut self) {
        let up: Vec<_> =
            self.members.values().filter(|member| member.is_up()).map(|member| member.id).collect();
        for id in up {
            self.node(id).send_commit_index(Audience::All);
            let messages = self.node(id).take_messages();
            self.send(messages);
        }
    }

    fn deliver_one(&mut self, message: Message) -> Result<(), Box<dyn Error>> {
        writeln!(self.log, "{}", describe(&message))?;
        let (from, to) = (message.from, message.to);
        let is_snapshot = message.r#type == MessageType::MsgSnap as i32;
        let is_delivered = self.members.get(&to).is_some_and(Member::is_up);
        if is_delivered {
            if let Err(error) = self.node(to).step(message) {
                writeln!(self.log, "    {to} refuses: {error}")?;
            }
            self.work(to);
        }
        if is_snapshot {
            self.node(from).report_snapshot(to, is_delivered);
            self.work(from);
        }
        Ok(())
    }

    fn print_output(&mut self, id: u64, output: &Output) {
        let mut lines = Vec::new();
        if let Some(state) = output.soft_state {
            lines.push(match (state.role, state.leader) {
                (Role::Follower, 0) => "follows nobody".to_owned(),
                (Role::Follower, leader) => format!("follows {leader}"),
                (Role::PreCandidate, _) => "asks for votes in advance".to_owned(),
                (Role::Candidate, _) => "stands for election".to_owned(),
                (Role::Leader, _) => "leads".to_owned(),
            });
        }
        if let Some(metadata) =
            output.persist.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref())
        {
            lines.push(format!("stores a snapshot at {}@{}", metadata.index, metadata.term));
        }
        if !output.persist.entries.is_empty() {
            lines.push(format!("stores {}", describe_entries(&output.persist.entries)));
        }
        if let Some(state) = output.persist.hard_state.filter(|_| output.persist.must_sync) {
            lines.push(format!(
                "stores term {} vote {} commit {}",
                state.term, state.vote, state.commit
            ));
        }
        if !output.committed.is_empty() {
            lines.push(format!("commits {}", describe_entries(&output.committed)));
        }
        for line in lines {
            writeln!(self.log, "    {id} {line}").unwrap();
        }
        self.print_reads(id, &output.read_states);
    }

    fn print_reads(&mut self, id: u64, reads: &[ReadState]) {
        for state in reads {
            let context = text(&state.context);
            writeln!(self.log, "    {id} reads {context} at {}", state.index).unwrap();
        }
    }

    fn print_status(&mut self, id: u64) {
        let Some(node) = self.member(id).node.as_ref() else {
            writeln!(self.log, "{id} is down").unwrap();
            return;
        };
        let status = node.status();
        let conf = &status.conf_state;
        writeln!(
            self.log,
            "{id} {:?} term {} leader {} log {}..{} commit {} applied {} voters {:?} learners {:?}",
            status.role,
            status.term,
            status.leader,
            status.first_index,
            status.last_index,
            status.commit,
            status.applied,
            conf.voters,
            conf.learners,
        )
        .unwrap();
        for peer in status.progress.iter().filter(|peer| peer.id != id) {
            write!(self.log, "    {} has {} ({:?})", peer.id, peer.matched, peer.state).unwrap();
            if peer.priority > 0 {
                write!(self.log, " priority {}", peer.priority).unwrap();
            }
            self.log.push('\n');
        }
    }

    fn print_wire(&mut self) {
        let mut messages: Vec<_> = self.waiting.iter().collect();
        messages.sort_by_key(|message| (message.from, message.to));
        for message in messages {
            let bytes = message.encode_to_vec();
            let hex: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            writeln!(self.log, "{}\n    {}", describe(message), hex.join(" ")).unwrap();
        }
    }
}

fn is_between(message: &Message, from: Option<u64>, to: Option<u64>) -> bool {
    from.is_none_or(|from| message.from == from) && to.is_none_or(|to| message.to == to)
}

/// A message as one line: what matters for its type.
fn describe(message: &Message) -> String {
    let name = match message.r#type {
        7001 => "subscription",
        7002 => "relay",
        _ => message.r#type().as_str_name(),
    };
    let mut line = format!("{}→{} {name} term {}", message.from, message.to, message.term);
    match message.r#type() {
        MessageType::MsgApp => {
            write!(line, " after {}@{} commit {}", message.index, message.log_term, message.commit)
                .unwrap();
        }
        MessageType::MsgVote | MessageType::MsgPreVote => {
            write!(line, " log {}@{}", message.index, message.log_term).unwrap();
        }
        MessageType::MsgAppResp | MessageType::MsgReadIndexResp => {
            write!(line, " index {}", message.index).unwrap();
        }
        MessageType::MsgHeartbeat => write!(line, " commit {}", message.commit).unwrap(),
        MessageType::MsgSnap => {
            let metadata =
                message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref()).unwrap();
            write!(line, " at {}@{}", metadata.index, metadata.term).unwrap();
        }
        _ => {}
    }
    if message.reject {
        write!(line, " refused, hint {}", message.reject_hint).unwrap();
    }
    // Each append says that its leader keeps to terms.
    if !message.context.is_empty() && message.r#type() != MessageType::MsgApp {
        write!(line, " for {}", text(&message.context)).unwrap();
    }
    if !message.entries.is_empty() {
        write!(line, " {}", describe_entries(&message.entries)).unwrap();
    }
    line
}

fn describe_entries(entries: &[Entry]) -> String {
    let entries: Vec<_> = entries
        .iter()
        .map(|entry| format!("{}@{}={}", entry.index, entry.term, content(entry)))
        .collect();
    entries.join(" ")
}

fn content(entry: &Entry) -> String {
    if entry.r#type != EntryType::EntryConfChange as i32 {
        return text(&entry.data);
    }
    let change = ConfChange::decode(entry.data.clone()).unwrap();
    let what = match change.r#type() {
        ConfChangeType::ConfChangeAddNode => "add",
        ConfChangeType::ConfChangeRemoveNode => "remove",
        ConfChangeType::ConfChangeUpdateNode => "update",
        ConfChangeType::ConfChangeAddLearnerNode => "learner",
    };
    format!("{what}:{}", change.node_id)
}

fn text(bytes: &Bytes) -> String {
    if bytes.is_empty() { "∅".to_owned() } else { String::from_utf8_lossy(bytes).into_owned() }
}

fn check(behaviour: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts").join(behaviour);
    goldenscript::run(&mut Cluster::default(), path).unwrap();
}

macro_rules! scripts {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                check(stringify!($name));
            }
        )*

        /// Finds scripts that are missing in the list.
        #[test]
        fn every_script_is_run() {
            let known = BTreeSet::from([$(stringify!($name).to_owned()),*]);
            let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
            let found = folder.read_dir().unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
            assert_eq!(found.collect::<BTreeSet<_>>(), known);
        }
    };
}

scripts! {
    arbiter
    conf_changes
    disk_stalls
    early_apply
    election_single_voter
    election_three_voters
    joining_by_snapshot
    late_rejection
    leader_process_end_detected
    leader_removes_itself
    leader_transfer
    learners
    lost_messages
    message_extensions
    observer
    overwritten_entries
    priority
    proposals
    read_index
    restart
}
