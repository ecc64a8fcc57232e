//! Tests of a leader in a cluster of three: what it sends to whom, and when.

use bytes::Bytes;
use prost::Message as _;
use retcd_api::raftpb::{ConfChange, ConfState, Entry, EntryType, Message, MessageType};
use retcd_consensus::{Audience, Config, InitialState, Memory, Node, Refusal};

/// Member 1, which leads in term 1 and has committed its first entry.
pub(crate) fn leader() -> Node {
    let conf_state = ConfState { voters: vec![1, 2, 3], ..ConfState::default() };
    let initial = InitialState { conf_state, ..InitialState::default() };
    let mut node = Node::new(&Config::new(1, 1), initial).unwrap();
    node.campaign();
    work(&mut node);
    node.step(answer(MessageType::MsgPreVoteResp, 2, 1)).unwrap();
    work(&mut node);
    node.step(answer(MessageType::MsgVoteResp, 2, 1)).unwrap();
    work(&mut node);
    confirm(&mut node, 1);
    node.send_commit_index(Audience::All);
    work(&mut node);
    assert_eq!((node.is_leader(), node.commit_index()), (true, 1));
    node
}

/// Member 2, which has the first entry of that leader.
pub(crate) fn follower() -> Node {
    let conf_state = ConfState { voters: vec![1, 2, 3], ..ConfState::default() };
    let initial = InitialState { conf_state, ..InitialState::default() };
    let mut node = Node::new(&Config::new(2, 1), initial).unwrap();
    let entries = vec![Entry { term: 1, index: 1, ..Entry::default() }];
    let message = Message { from: 1, to: 2, entries, ..answer(MessageType::MsgApp, 1, 1) };
    node.step(message).unwrap();
    work(&mut node);
    node
}

pub(crate) fn answer(r#type: MessageType, from: u64, term: u64) -> Message {
    Message { r#type: r#type as i32, from, to: 1, term, ..Message::default() }
}

/// Both followers have stored the entries up to `index`.
fn confirm(node: &mut Node, index: u64) {
    for from in [2, 3] {
        node.step(Message { index, ..answer(MessageType::MsgAppResp, from, 1) }).unwrap();
    }
}

/// Writes and applies everything. Returns the messages.
pub(crate) fn work(node: &mut Node) -> Vec<Message> {
    let mut messages = Vec::new();
    while node.has_output() {
        let output = node.take_output();
        messages.extend(output.messages);
        node.persisted(output.number);
        messages.extend(output.messages_after_persist);
        if let Some(last) = output.committed.last() {
            node.applied(last.index);
        }
    }
    messages
}

fn forward(node: &mut Node, from: u64, text: &'static str) {
    let entries = vec![Entry { data: Bytes::from_static(text.as_bytes()), ..Entry::default() }];
    node.step(Message { entries, ..answer(MessageType::MsgProp, from, 0) }).unwrap();
}

/// Receiver, texts of the entries, and commit index of each message.
fn described(messages: &[Message]) -> Vec<(u64, String, u64)> {
    let texts = |message: &Message| {
        let texts = message.entries.iter().map(|entry| String::from_utf8_lossy(&entry.data));
        texts.collect::<Vec<_>>().join(" ")
    };
    let mut all: Vec<_> =
        messages.iter().map(|message| (message.to, texts(message), message.commit)).collect();
    all.sort_unstable();
    all
}

#[test]
fn proposals_of_followers_leave_with_the_leaders_own() {
    let mut node = leader();
    forward(&mut node, 2, "a");
    forward(&mut node, 3, "b");
    assert_eq!((node.forwarded_count(), node.has_output()), (2, false));
    node.propose(vec![Bytes::from_static(b"c")]).unwrap();
    let sent = described(&work(&mut node));
    assert_eq!(sent, [(2, "a b c".to_owned(), 1), (3, "a b c".to_owned(), 1)]);
    assert!(node.is_replicating());
}

const MIB: u64 = 1 << 20;

fn memory(limit: u64, window_bytes: u64) -> Memory {
    let capacity_bytes = 3 * window_bytes;
    Memory { limit_bytes: limit * MIB, capacity_bytes, credit_bytes: capacity_bytes, window_bytes }
}

/// Passes the leader's messages for member 2 on, and the responses back. Returns the entry count.
fn exchange(leader: &mut Node, follower: &mut Node) -> usize {
    let sent: Vec<_> = work(leader).into_iter().filter(|it| it.to == 2).collect();
    let entries = sent.iter().map(|message| message.entries.len()).sum();
    for message in sent {
        follower.step(message).unwrap();
    }
    for response in work(follower) {
        leader.step(response).unwrap();
    }
    entries
}

#[test]
fn a_follower_gets_no_more_than_its_credit() {
    let (mut leader, mut follower) = (leader(), follower());
    follower.set_memory(memory(128, 4 * MIB));
    let mut heartbeat = |leader: &mut Node, unwritten_bytes| {
        follower.set_unwritten_bytes(unwritten_bytes);
        leader.tick();
        exchange(leader, &mut follower)
    };
    heartbeat(&mut leader, 12 << 20);
    for _ in 0..20 {
        leader.propose(vec![vec![7; 1 << 20].into()]).unwrap();
    }
    assert_eq!(heartbeat(&mut leader, 12 << 20), 0, "its database lags");
    assert_eq!(heartbeat(&mut leader, 0), 0, "the response has the new credit");
    let counts = [(); 5].map(|()| heartbeat(&mut leader, 0));
    assert!(counts.iter().all(|count| *count <= 4) && counts[0] == 4, "{counts:?}");
}

#[test]
fn a_follower_forwards_little_until_its_new_leader_grants_credit() {
    let (mut leader, mut follower) = (leader(), follower());
    follower.set_memory(memory(1024, 32 * MIB));
    let append = Message { term: follower.term() + 1, ..answer(MessageType::MsgApp, 3, 0) };
    let mut deposed = self::follower();
    deposed.set_memory(memory(1024, 32 * MIB));
    deposed.step(Message { to: deposed.id(), ..append }).unwrap();
    assert_eq!(deposed.proposal_window_bytes(), 1 << 20);

    leader.set_memory(memory(128, 8 * MIB));
    leader.tick();
    exchange(&mut leader, &mut follower);
    assert_eq!(follower.proposal_window_bytes(), 4 << 20);
}

#[test]
fn a_leader_that_is_short_of_memory_accepts_what_was_sent_on_credit() {
    let (mut leader, mut follower) = (leader(), follower());
    follower.set_memory(memory(1024, 32 * MIB));
    leader.set_memory(Memory { credit_bytes: MIB, ..memory(128, MIB) });
    leader.set_unwritten_bytes(8 << 20);
    leader.tick();
    exchange(&mut leader, &mut follower);
    assert_eq!(follower.proposal_window_bytes(), 0);
    assert!(!leader.is_overloaded(2));
    assert!(leader.is_overloaded(3), "it has never reported a credit");
    leader.set_unwritten_bytes(16 << 20);
    assert!(leader.is_overloaded(2));

    leader.set_unwritten_bytes(2 << 20);
    leader.tick();
    exchange(&mut leader, &mut follower);
    assert_eq!(follower.proposal_window_bytes(), 0, "the capacity is not full, but the credit is");
}

#[test]
fn a_silent_follower_gets_one_window() {
    let mut node = leader();
    node.set_memory(memory(128, 4 * MIB));
    let mut sent = 0;
    for _ in 0..20 {
        node.propose(vec![vec![7; 1 << 20].into()]).unwrap();
        node.tick();
        sent += work(&mut node).iter().filter(|it| it.to == 3).flat_map(|it| &it.entries).count();
        let index = node.last_index();
        node.step(Message { index, ..answer(MessageType::MsgAppResp, 2, 1) }).unwrap();
    }
    assert_eq!((sent, node.commit_index()), (4, 21));
}

#[test]
fn all_members_learn_the_lowest_memory_limit() {
    for limits in [[128, 256], [256, 128]] {
        let (mut leader, mut follower) = (leader(), follower());
        leader.set_memory(memory(limits[0], MIB));
        follower.set_memory(memory(limits[1], MIB));
        leader.tick();
        exchange(&mut leader, &mut follower);
        assert_eq!([leader.memory_limit(), follower.memory_limit()], [Some(128 * MIB); 2]);
    }
}

#[test]
fn appends_to_an_arbiter_are_limited_by_their_size() {
    let mut node = leader();
    node.set_kinds(Vec::new(), vec![3]);
    for (bytes, expected) in [(100, 20), (1 << 20, 2), (300_000, 7), (100, 20)] {
        let mut sent = 0;
        for _ in 0..20 {
            node.propose(vec![vec![7; bytes].into()]).unwrap();
            sent +=
                work(&mut node).iter().filter(|it| it.to == 3 && !it.entries.is_empty()).count();
        }
        assert_eq!(sent, expected, "entries of {bytes} bytes");
        let last = node.last_index();
        confirm(&mut node, last);
        work(&mut node);
    }
}

#[test]
fn a_proposal_of_a_follower_does_not_wait_while_the_log_is_written() {
    let mut node = leader();
    node.propose(vec![Bytes::from_static(b"a")]).unwrap();
    let writing = node.take_output();
    forward(&mut node, 2, "b");
    let sent = described(&node.take_messages());
    assert_eq!(sent, [(2, "b".to_owned(), 1), (3, "b".to_owned(), 1)]);
    node.persisted(writing.number);
}

#[test]
fn only_a_follower_that_has_forwarded_a_proposal_learns_at_once_that_it_is_committed() {
    let mut node = leader();
    forward(&mut node, 3, "a");
    node.propose(Vec::new()).unwrap();
    work(&mut node);
    confirm(&mut node, 2);
    assert!(node.send_commit_index(Audience::Waiting), "the other has to learn it later");
    assert_eq!(described(&work(&mut node)), [(3, String::new(), 2)]);
    // The next entries tell the other.
    node.propose(vec![Bytes::from_static(b"b")]).unwrap();
    assert!(!node.send_commit_index(Audience::Waiting));
    work(&mut node);
    confirm(&mut node, 3);
    assert!(node.send_commit_index(Audience::Waiting));
    assert_eq!(described(&work(&mut node)), []);
    assert!(!node.send_commit_index(Audience::All));
    assert_eq!(described(&work(&mut node)), [(2, String::new(), 3), (3, String::new(), 3)]);
    assert!(!node.send_commit_index(Audience::All));
    assert_eq!(described(&work(&mut node)), []);
}

#[test]
fn a_follower_with_watchers_learns_at_once_what_is_committed() {
    let mut follower = follower();
    follower.set_has_watchers(true);
    let mut node = leader();
    node.propose(vec![Bytes::from_static(b"a")]).unwrap();
    let sent = work(&mut node);
    for message in sent.into_iter().filter(|message| message.to == 2) {
        follower.step(message).unwrap();
    }
    // Both have the entry, and only member 2 has watchers.
    for response in work(&mut follower) {
        node.step(response).unwrap();
    }
    node.step(Message { index: 2, ..answer(MessageType::MsgAppResp, 3, 1) }).unwrap();
    assert!(node.send_commit_index(Audience::Waiting));
    assert_eq!(described(&work(&mut node)), [(2, String::new(), 2)]);
}

/// The messages of `node` for the other one are stepped there.
pub(crate) fn deliver(node: &mut Node, to: &mut Node) {
    let id = to.id();
    for message in work(node).into_iter().filter(|message| message.to == id) {
        to.step(message).unwrap();
    }
    work(to);
}

#[test]
fn a_forwarded_proposal_names_its_term_and_is_dropped_in_any_other() {
    let (mut node, mut follower) = (leader(), follower());
    assert!(!follower.proposes_for_term(), "etcd's leaders accept what is late");
    node.propose(vec![Bytes::from_static(b"a")]).unwrap();
    deliver(&mut node, &mut follower);
    assert!(node.proposes_for_term() && follower.proposes_for_term());
    follower.propose(vec![Bytes::from_static(b"b")]).unwrap();
    let forwarded = work(&mut follower).pop().unwrap();
    assert_eq!((forwarded.r#type(), forwarded.to), (MessageType::MsgProp, 1));

    let late = Message { to: 2, from: 3, ..forwarded.clone() };
    follower.step(late).unwrap();
    assert!(work(&mut follower).is_empty(), "it is not sent on to the leader");
    node.step(Message { log_term: 7, ..forwarded.clone() }).unwrap();
    assert_eq!(node.forwarded_count(), 0);
    node.step(forwarded).unwrap();
    assert_eq!(node.forwarded_count(), 1);
}

#[test]
fn forwarded_proposals_wait_for_the_end_of_a_transfer() {
    let mut node = leader();
    node.transfer_leader(2);
    work(&mut node);
    forward(&mut node, 3, "a");
    assert_eq!(node.propose(Vec::new()), Err(Refusal::LeaderTransfer));
    assert_eq!(node.forwarded_count(), 1);
    // The other one does not stand for election.
    while node.propose(Vec::new()).is_err() {
        node.tick();
        confirm(&mut node, 1);
    }
    let sent = described(&work(&mut node));
    assert!(sent.contains(&(2, "a".to_owned(), 1)), "{sent:?}");
}

/// Takes a read from member 2. Returns the messages that follow.
fn read(node: &mut Node, term: u64) -> Vec<MessageType> {
    let entries = vec![Entry { data: Bytes::from_static(b"read"), ..Entry::default() }];
    let request = Message { entries, log_term: term, ..answer(MessageType::MsgReadIndex, 2, 0) };
    node.step(request).unwrap();
    work(node).iter().map(Message::r#type).collect()
}

#[test]
fn a_follower_that_is_a_quorum_with_the_leader_reads_without_a_round() {
    assert_eq!(read(&mut leader(), 1), [MessageType::MsgReadIndexResp]);
    // Members of etcd name no term. A later one says that there may be another leader.
    for term in [0, 2] {
        assert_eq!(read(&mut leader(), term), [MessageType::MsgHeartbeat; 2]);
    }
    let mut node = leader();
    let change = ConfChange { node_id: 4, ..ConfChange::default() };
    assert_eq!(node.apply_conf_change(&change).unwrap().voters.len(), 4);
    work(&mut node);
    let messages = read(&mut node, 1);
    assert!(!messages.contains(&MessageType::MsgReadIndexResp), "{messages:?}");
}

fn indexes(entries: &[Entry]) -> Vec<u64> {
    entries.iter().map(|entry| entry.index).collect()
}

#[test]
fn what_the_followers_have_synced_is_committed_while_the_leader_still_writes() {
    let mut node = leader();
    node.propose(vec![Bytes::from_static(b"a")]).unwrap();
    node.take_output();
    node.step(Message { index: 2, ..answer(MessageType::MsgAppResp, 2, 1) }).unwrap();
    assert_eq!(node.commit_index(), 1, "one follower is no quorum");
    assert!(node.is_on_quorum_of_followers(1) && !node.is_on_quorum_of_followers(2));
    confirm(&mut node, 2);
    let early = node.take_output();
    assert_eq!(indexes(&early.committed), [2]);
    node.applied(2);
    assert_eq!((node.logged_index(), node.applied_index()), (1, 1));

    node.persisted(early.number);
    assert_eq!(node.logged_index(), 2);
    let later = node.take_output();
    assert!(later.committed.is_empty(), "each entry is output once");
    node.applied(2);
    assert_eq!(node.applied_index(), 2);
}

#[test]
fn a_change_of_members_waits_for_the_own_disk_and_so_does_what_follows_it() {
    let mut node = leader();
    node.propose_conf_change(&ConfChange { node_id: 4, ..ConfChange::default() }).unwrap();
    node.propose(vec![Bytes::from_static(b"a")]).unwrap();
    node.take_output();
    confirm(&mut node, 3);
    let early = node.take_output();
    assert_eq!((node.commit_index(), indexes(&early.committed)), (3, vec![]));
    assert!(!node.has_output());
    node.persisted(early.number);
    assert_eq!(indexes(&node.take_output().committed), [2, 3]);
}

#[test]
fn a_change_from_a_follower_that_is_ahead_waits_until_the_leader_has_applied_the_one_before() {
    let add = |node_id| ConfChange { node_id, ..ConfChange::default() };
    let mut node = leader();
    node.propose_conf_change(&add(4)).unwrap();
    let writing = node.take_output();
    confirm(&mut node, 2);

    let r#type = EntryType::EntryConfChange.into();
    let entries = vec![Entry { r#type, data: add(5).encode_to_vec().into(), ..Entry::default() }];
    node.step(Message { entries, ..answer(MessageType::MsgProp, 2, 0) }).unwrap();
    node.persisted(writing.number);
    let output = node.take_output();
    assert_eq!((indexes(&output.committed), node.last_index()), (vec![2], 2));
    node.persisted(output.number);
    node.apply_conf_change(&add(4)).unwrap();
    node.applied(2);

    let proposed = node.take_output().persist.entries;
    assert_eq!(indexes(&proposed), [3]);
    assert_eq!(ConfChange::decode(proposed[0].data.clone()).unwrap(), add(5));
}

#[test]
fn a_follower_applies_what_is_committed_before_it_confirms_it() {
    let mut node = follower();
    let append = |term, index, commit| {
        let entries = vec![Entry { term, index, ..Entry::default() }];
        let message = answer(MessageType::MsgApp, 1, term);
        Message { to: 2, index: index - 1, log_term: 1, entries, commit, ..message }
    };
    node.step(append(1, 2, 1)).unwrap();
    assert_eq!(indexes(&node.take_output().committed), [1]);
    node.step(append(1, 3, 2)).unwrap();
    let early = node.take_output();
    assert_eq!(indexes(&early.committed), [2]);
    assert!(early.messages.is_empty() && early.messages_after_persist.len() == 1);

    node.step(append(2, 3, 3)).unwrap();
    assert!(!node.has_output(), "entries of another leader wait until these are written");
    node.persisted(early.number);
    assert!(node.logged_index() < 3, "the entry on the disk is not the committed one");
    assert!(node.take_output().committed.is_empty());
}

#[test]
fn a_late_response_to_an_earlier_round_confirms_no_read() {
    let mut node = leader();
    // An etcd member names no term, and repeats its request with the same context.
    let entries = vec![Entry { data: Bytes::from_static(b"repeated"), ..Entry::default() }];
    let request = Message { entries, ..answer(MessageType::MsgReadIndex, 2, 0) };
    let response = |from, heartbeat: &Message| Message {
        context: heartbeat.context.clone(),
        ..answer(MessageType::MsgHeartbeatResp, from, 1)
    };
    let is_answered = |messages: Vec<Message>| {
        messages.iter().any(|message| message.r#type() == MessageType::MsgReadIndexResp)
    };
    node.step(request.clone()).unwrap();
    let first = work(&mut node).remove(0);
    node.step(response(2, &first)).unwrap();
    assert!(is_answered(work(&mut node)));

    node.step(request).unwrap();
    let second = work(&mut node).remove(0);
    node.step(response(3, &first)).unwrap();
    assert!(!is_answered(work(&mut node)));
    node.step(response(3, &second)).unwrap();
    assert!(is_answered(work(&mut node)));
}

#[test]
fn an_overlapping_round_confirms_the_reads_before_it_and_no_later_ones() {
    let mut node = leader();
    node.set_overlaps_reads(true);
    let heartbeats = ["a", "b", "c"].map(|name| {
        assert!(node.read_index(name.into()));
        node.take_messages().remove(0)
    });
    for (round, expected) in [(1, &["a", "b"][..]), (0, &[]), (2, &["c"])] {
        let context = heartbeats[round].context.clone();
        node.step(Message { context, ..answer(MessageType::MsgHeartbeatResp, 2, 1) }).unwrap();
        let reads: Vec<_> = node.take_read_states().into_iter().map(|it| it.context).collect();
        assert_eq!(reads, expected);
    }
}
