//! Tests of a follower in a cluster of five: orders of messages that are rare in simulations.

use bytes::Bytes;
use prost::Message as _;
use retcd_api::raftpb::{
    ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState, Message, MessageType,
    Snapshot, SnapshotMetadata,
};
use retcd_consensus::{Config, Error, InitialState, Node, Role};

/// Member 2 of five with three old entries at term 1.
fn follower() -> Node {
    let entries = (1..=3).map(|index| entry(index, 1)).collect();
    let initial = InitialState {
        hard_state: HardState { term: 1, vote: 0, commit: 3 },
        conf_state: voters(&[1, 2, 3, 4, 5]),
        entries,
        applied: 3,
        ..InitialState::default()
    };
    Node::new(&Config::new(2, 1), initial).unwrap()
}

fn voters(ids: &[u64]) -> ConfState {
    ConfState { voters: ids.to_vec(), ..ConfState::default() }
}

fn entry(index: u64, term: u64) -> Entry {
    Entry { term, index, r#type: 0, data: Bytes::from(format!("{index}@{term}")) }
}

fn message(r#type: MessageType, from: u64, term: u64) -> Message {
    Message { r#type: r#type as i32, from, to: 2, term, ..Message::default() }
}

fn append(from: u64, term: u64, after: (u64, u64), entries: Vec<Entry>, commit: u64) -> Message {
    let (index, log_term) = after;
    Message { index, log_term, entries, commit, ..message(MessageType::MsgApp, from, term) }
}

fn snapshot(index: u64, term: u64, conf_state: ConfState) -> Message {
    let metadata = SnapshotMetadata { index, term, conf_state: Some(conf_state) };
    let snapshot = Snapshot { data: Bytes::from_static(b"state"), metadata: Some(metadata) };
    Message { snapshot: Some(snapshot), ..message(MessageType::MsgSnap, 1, term) }
}

fn types(messages: &[Message]) -> Vec<MessageType> {
    messages.iter().map(Message::r#type).collect()
}

#[test]
fn an_append_is_acknowledged_only_after_it_is_persisted() {
    let mut node = follower();
    node.step(append(1, 2, (3, 1), vec![entry(4, 2)], 3)).unwrap();
    assert!(node.take_messages().is_empty());
    let output = node.take_output();
    assert_eq!(output.persist.entries, [entry(4, 2)]);
    assert!(output.messages.is_empty());
    assert_eq!(types(&output.messages_after_persist), [MessageType::MsgAppResp]);
}

#[test]
fn a_vote_is_sent_only_after_it_is_persisted() {
    let mut node = follower();
    let request = Message { index: 3, log_term: 1, ..message(MessageType::MsgVote, 4, 2) };
    node.step(request).unwrap();
    assert!(node.take_messages().is_empty());
    let output = node.take_output();
    assert_eq!(output.persist.hard_state, Some(HardState { term: 2, vote: 4, commit: 3 }));
    assert!(output.persist.must_sync && output.messages.is_empty());
    assert_eq!(types(&output.messages_after_persist), [MessageType::MsgVoteResp]);
}

#[test]
fn responses_that_need_no_durable_state_do_not_wait_for_the_disk() {
    let mut node = follower();
    node.step(append(1, 2, (3, 1), vec![entry(4, 2)], 3)).unwrap();
    let slow = node.take_output();
    node.step(Message {
        context: Bytes::from_static(b"read"),
        ..message(MessageType::MsgHeartbeat, 1, 2)
    })
    .unwrap();
    node.step(append(1, 2, (9, 2), vec![entry(10, 2)], 3)).unwrap();
    node.propose(vec![Bytes::from_static(b"forwarded")]).unwrap();
    let now = node.take_messages();
    assert_eq!(
        types(&now),
        [MessageType::MsgHeartbeatResp, MessageType::MsgAppResp, MessageType::MsgProp]
    );
    assert_eq!(now[0].context, Bytes::from_static(b"read"));
    assert!(now[1].reject);
    node.persisted(slow.number);
}

#[test]
fn a_heartbeat_response_reports_only_durable_entries() {
    let mut node = follower();
    let reported = |node: &mut Node| {
        node.step(message(MessageType::MsgHeartbeat, 1, 2)).unwrap();
        node.take_messages().last().unwrap().commit
    };
    node.step(append(1, 2, (3, 1), vec![entry(4, 2)], 4)).unwrap();
    let slow = node.take_output();
    assert_eq!(reported(&mut node), 3);
    node.persisted(slow.number);
    assert_eq!(reported(&mut node), 4);
}

#[test]
fn entries_that_are_replaced_while_they_are_written_count_after_the_next_write() {
    let mut node = follower();
    let lost: Vec<_> = (4..=6).map(|index| entry(index, 2)).collect();
    // Leader 1 of term 2; then leader 3 of term 3, who has none of its entries; then 1 again, in term 4.
    node.step(append(1, 2, (3, 1), lost.clone(), 3)).unwrap();
    let first = node.take_output();
    node.step(append(3, 3, (3, 1), vec![entry(4, 3)], 3)).unwrap();
    let all = [lost, vec![entry(7, 4)]].concat();
    node.step(append(1, 4, (3, 1), all.clone(), 7)).unwrap();
    assert_eq!(node.commit_index(), 7);

    node.persisted(first.number);
    let second = node.take_output();
    assert_eq!((second.committed, second.persist.entries), (Vec::new(), all.clone()));
    node.persisted(second.number);
    assert_eq!(node.take_output().committed, all);
}

#[test]
fn an_older_change_does_not_modify_the_configuration_of_a_snapshot() {
    let mut node = follower();
    let change = ConfChange {
        r#type: ConfChangeType::ConfChangeRemoveNode as i32,
        node_id: 3,
        ..ConfChange::default()
    };
    let removal = Entry {
        r#type: EntryType::EntryConfChange as i32,
        data: change.encode_to_vec().into(),
        ..entry(4, 2)
    };
    node.step(append(1, 2, (3, 1), vec![removal.clone()], 4)).unwrap();
    let output = node.take_output();
    node.persisted(output.number);
    let output = node.take_output();
    assert_eq!(output.committed, [removal]);
    node.persisted(output.number);

    // Before the removal is applied here a snapshot comes in which 3 is a member again.
    node.step(snapshot(20, 2, voters(&[1, 2, 3, 4]))).unwrap();
    assert_eq!(node.apply_conf_change(&change).unwrap(), voters(&[1, 2, 4, 5]));
    node.applied(4);
    assert_eq!(node.snapshot_metadata().conf_state, Some(voters(&[1, 2, 4, 5])));

    let output = node.take_output();
    assert!(output.persist.snapshot.is_some());
    node.persisted(output.number);
    node.applied(20);
    assert_eq!(node.conf_state(), &voters(&[1, 2, 3, 4]));
    assert_eq!(node.snapshot_metadata().index, 20);

    node.forget_leader();
    node.campaign();
    let mut asked: Vec<_> = node.take_messages().iter().map(|message| message.to).collect();
    asked.sort_unstable();
    assert_eq!(asked, [1, 3, 4]);
}

#[test]
fn no_election_while_a_snapshot_is_installed() {
    let mut node = follower();
    node.step(snapshot(20, 2, voters(&[1, 2, 3]))).unwrap();
    let output = node.take_output();
    node.persisted(output.number);
    for _ in 0..50 {
        node.tick();
    }
    node.campaign();
    assert_eq!(node.role(), Role::Follower);

    node.applied(20);
    node.tick();
    assert_eq!(node.role(), Role::PreCandidate, "the election was only put off");
}

#[test]
fn a_snapshot_may_come_while_another_is_written() {
    let mut node = follower();
    node.step(snapshot(20, 2, voters(&[1, 2, 3]))).unwrap();
    let first = node.take_output();
    node.step(snapshot(30, 2, voters(&[1, 2]))).unwrap();
    node.persisted(first.number);
    node.applied(20);
    assert_eq!(node.conf_state(), &voters(&[1, 2, 3]));
    let second = node.take_output();
    node.persisted(second.number);
    node.applied(30);
    assert_eq!(node.conf_state(), &voters(&[1, 2]));
    assert_eq!((node.first_index(), node.snapshot_metadata().index), (31, 30));
}

#[test]
fn no_early_election_with_entries_in_flight() {
    let mut node = follower();
    node.step(append(1, 2, (3, 1), vec![entry(4, 2)], 3)).unwrap();
    let output = node.take_output();
    node.step(message(MessageType::MsgTimeoutNow, 1, 2)).unwrap();
    assert_eq!(node.role(), Role::Follower);
    node.persisted(output.number);
    node.step(message(MessageType::MsgTimeoutNow, 1, 2)).unwrap();
    assert_eq!(node.role(), Role::Candidate);
}

#[test]
fn messages_no_member_sends_are_refused() {
    let mut node = follower();
    let refused = [
        (message(MessageType::MsgHup, 1, 1), Error::LocalMessage(0)),
        (message(MessageType::MsgForgetLeader, 1, 1), Error::LocalMessage(23)),
        (message(MessageType::MsgHeartbeat, 0, 1), Error::Malformed("no sender")),
        (message(MessageType::MsgHeartbeat, 1, 0), Error::Malformed("no term")),
        (message(MessageType::MsgProp, 1, 0), Error::Malformed("no entries")),
        (message(MessageType::MsgReadIndex, 1, 0), Error::Malformed("no entries")),
        (message(MessageType::MsgAppResp, 9, 1), Error::UnknownPeer(9)),
        (message(MessageType::MsgApp, 2, 1), Error::Malformed("sent by this member")),
    ];
    for (message, error) in refused {
        assert_eq!(node.step(message), Err(error));
    }
    assert!(!node.has_output());
}

#[test]
fn contradictory_messages_are_refused() {
    let mut node = follower();
    node.step(message(MessageType::MsgHeartbeat, 1, 2)).unwrap();
    node.take_messages();
    let of_type = |r#type: EntryType, data: &'static [u8]| Entry {
        r#type: r#type as i32,
        data: Bytes::from_static(data),
        ..entry(4, 2)
    };
    let forwarded =
        |term, entry| Message { entries: vec![entry], ..message(MessageType::MsgProp, 3, term) };
    let two = voters(&[1, 2]);
    let refused = [
        forwarded(2, entry(0, 0)),
        forwarded(0, of_type(EntryType::EntryConfChange, b"")),
        forwarded(0, of_type(EntryType::EntryConfChange, b"\xff")),
        forwarded(0, of_type(EntryType::EntryConfChangeV2, b"")),
        append(1, 2, (3, 1), vec![entry(5, 2)], 3),
        append(1, 2, (3, 1), vec![entry(4, 2), entry(6, 2)], 3),
        append(1, 2, (9, 0), vec![entry(10, 2)], 3),
        append(1, 2, (3, 1), vec![entry(4, 3)], 3),
        append(1, 2, (3, 2), vec![entry(4, 1)], 3),
        append(1, 2, (3, 1), vec![of_type(EntryType::EntryConfChange, b"")], 3),
        append(1, 2, (u64::MAX, 1), vec![entry(0, 2)], 3),
        message(MessageType::MsgVote, 3, u64::MAX),
        message(MessageType::MsgSnap, 1, 2),
        Message { term: 2, ..snapshot(20, 3, two.clone()) },
        snapshot(20, 0, two.clone()),
        snapshot(u64::MAX, 2, two),
        snapshot(20, 2, voters(&[])),
        snapshot(20, 2, voters(&[1, 2, 2])),
        snapshot(20, 2, ConfState { learners: vec![2], ..voters(&[1, 2]) }),
    ];
    for message in refused {
        let text = format!("{message:?}");
        assert!(matches!(node.step(message), Err(Error::Malformed(_))), "{text}");
    }
    assert!(node.take_messages().is_empty());
    assert!(node.take_output().persist.entries.is_empty());
}

/// The disk has lost the end of the log. etcd ends the process.
#[test]
fn a_member_that_has_lost_entries_neither_votes_nor_campaigns() {
    let mut node = follower();
    node.step(Message { commit: 5, ..message(MessageType::MsgHeartbeat, 1, 2) }).unwrap();
    assert_eq!(node.commit_index(), 3);
    node.take_messages();

    for _ in 0..50 {
        node.tick();
    }
    node.campaign();
    assert_eq!(node.role(), Role::Follower);
    let vote = |term| Message { index: 3, log_term: 1, ..message(MessageType::MsgVote, 3, term) };
    node.step(vote(3)).unwrap();
    let output = node.take_output();
    assert!(output.messages_after_persist.is_empty());
    node.persisted(output.number);

    node.step(append(1, 3, (3, 1), vec![entry(4, 2), entry(5, 2)], 5)).unwrap();
    let output = node.take_output();
    node.persisted(output.number);
    node.forget_leader();
    node.step(Message { index: 5, log_term: 2, ..vote(4) }).unwrap();
    assert_eq!(types(&node.take_output().messages_after_persist), [MessageType::MsgVoteResp]);
}

#[test]
fn a_forwarded_transfer_is_not_forwarded_again() {
    let mut node = follower();
    node.step(message(MessageType::MsgHeartbeat, 1, 2)).unwrap();
    assert_eq!(types(&node.take_messages()), [MessageType::MsgHeartbeatResp]);
    node.step(message(MessageType::MsgTransferLeader, 4, 2)).unwrap();
    assert!(node.take_messages().is_empty());
}

#[test]
fn a_forwarded_read_that_comes_back_is_not_forwarded_again() {
    let mut node = follower();
    node.step(message(MessageType::MsgHeartbeat, 1, 2)).unwrap();
    node.take_messages();
    for r#type in [MessageType::MsgReadIndex, MessageType::MsgProp] {
        let back = Message { entries: vec![entry(0, 0)], ..message(r#type, 2, 0) };
        node.step(back).unwrap();
        assert!(node.take_messages().is_empty());
    }
}

#[test]
fn an_append_that_only_tells_the_commit_index_is_answered_once_in_a_tick() {
    let mut node = follower();
    let answers = |node: &mut Node| {
        let mut answers = Vec::new();
        while node.has_output() {
            let output = node.take_output();
            answers.extend(output.messages);
            answers.extend(output.messages_after_persist);
            node.persisted(output.number);
        }
        answers.len()
    };
    node.step(append(1, 2, (3, 1), vec![entry(4, 2), entry(5, 2), entry(6, 2)], 3)).unwrap();
    assert_eq!(answers(&mut node), 1);
    node.step(append(1, 2, (6, 2), Vec::new(), 4)).unwrap();
    assert_eq!((answers(&mut node), node.commit_index()), (0, 4));
    // The leader probes: its message tells nothing new.
    node.step(append(1, 2, (6, 2), Vec::new(), 4)).unwrap();
    assert_eq!(answers(&mut node), 1);
    // The answer may have been lost.
    node.tick();
    node.step(append(1, 2, (6, 2), Vec::new(), 5)).unwrap();
    assert_eq!((answers(&mut node), node.commit_index()), (1, 5));
    // Another leader has not heard it.
    node.step(append(3, 3, (6, 2), Vec::new(), 6)).unwrap();
    assert_eq!((answers(&mut node), node.commit_index()), (1, 6));
}

/// Members 4 and 5 are removed. Member 2 gets both changes in one append, and the power fails before its hard state is written.
/// With the old five, it and those two would be a majority, beside that of members 1 and 3.
#[test]
fn after_a_torn_write_a_member_does_not_count_on_the_voters_of_two_changes_ago() {
    let r#type = ConfChangeType::ConfChangeRemoveNode.into();
    let removal = |node_id| ConfChange { r#type, node_id, ..ConfChange::default() };
    let change = |index, id| Entry {
        r#type: EntryType::EntryConfChange.into(),
        data: removal(id).encode_to_vec().into(),
        ..entry(index, 1)
    };
    let initial = InitialState {
        hard_state: HardState { term: 1, vote: 0, commit: 1 },
        conf_state: voters(&[1, 2, 3, 4, 5]),
        entries: vec![entry(1, 1), change(2, 5), change(3, 4)],
        applied: 1,
        ..InitialState::default()
    };
    let mut node = Node::new(&Config::new(2, 1), initial).unwrap();
    node.campaign();
    assert_eq!((node.role(), node.commit_index()), (Role::Follower, 2));

    let output = node.take_output();
    assert_eq!(output.committed, [change(2, 5)]);
    node.persisted(output.number);
    node.apply_conf_change(&removal(5)).unwrap();
    node.applied(2);
    node.campaign();
    let mut asked: Vec<_> = node.take_messages().iter().map(|message| message.to).collect();
    asked.sort_unstable();
    assert_eq!(asked, [1, 3, 4]);
}

#[test]
fn an_observer_refuses_relayed_entries_that_do_not_continue_its_log() {
    let initial = InitialState {
        hard_state: HardState { term: 2, vote: 0, commit: 3 },
        conf_state: ConfState { learners: vec![2], ..voters(&[1]) },
        entries: vec![entry(1, 1), entry(2, 2), entry(3, 2)],
        applied: 3,
        ..InitialState::default()
    };
    let mut node = Node::new(&Config::new(2, 1), initial).unwrap();
    node.set_kinds(vec![2], Vec::new());
    node.tick();
    let relayed = |after, entries| Message { r#type: 7002, ..append(1, 3, after, entries, 4) };
    let diverged = |index| Err(Error::Diverged { source_id: 1, index });
    assert_eq!(node.step(relayed((3, 3), vec![entry(4, 3)])), diverged(3));
    assert_eq!(node.step(relayed((2, 2), vec![entry(3, 3), entry(4, 3)])), diverged(3));
    node.compact_log(3);
    assert_eq!(node.step(relayed((2, 3), Vec::new())), diverged(2));
    assert_eq!(node.commit_index(), 3);
    node.step(relayed((3, 2), vec![entry(4, 3)])).unwrap();
    assert_eq!(node.commit_index(), 4);
}
