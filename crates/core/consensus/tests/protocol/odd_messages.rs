//! Random messages of other members, contradictory ones among them: whatever they say, the member goes on.

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use prost::Message as _;
use retcd_api::raftpb::{
    ConfChange, ConfState, Entry, EntryType, HardState, Message, Snapshot, SnapshotMetadata,
};
use retcd_consensus::{Config, InitialState, Node};

/// The members are 1 to 3; the messages go to this one.
const ID: u64 = 2;

#[derive(Debug, Clone)]
enum Step {
    Receive(Box<Message>),
    /// So many ticks of the clock.
    Wait(usize),
    Propose,
    /// Writes and applies everything that is due.
    Work,
}

/// Small numbers, which fit together now and then, and the largest ones.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![
        20 => 0..8u64,
        1 => prop::sample::select(vec![1 << 31, (1 << 32) - 1, (1 << 63) - 1, 1 << 63, u64::MAX - 1, u64::MAX]),
    ]
}

fn data() -> impl Strategy<Value = Bytes> {
    let change = (0..5i32, 0..5u64).prop_map(|(r#type, node_id)| {
        ConfChange { r#type, node_id, ..ConfChange::default() }.encode_to_vec().into()
    });
    prop_oneof![Just(Bytes::new()), Just(Bytes::from_static(b"\xff")), change]
}

/// Entries that mostly follow each other.
fn entries() -> impl Strategy<Value = Vec<Entry>> {
    let entry = (number(), 0..4i32, data());
    (number(), number(), prop::collection::vec(entry, 0..4)).prop_map(|(index, term, entries)| {
        let follow = |(at, (other, r#type, data)): (u64, (u64, i32, Bytes))| {
            let index = if other == 7 { other } else { index.wrapping_add(at) };
            Entry { index, term, r#type, data }
        };
        (0..).zip(entries).map(follow).collect()
    })
}

fn snapshot() -> impl Strategy<Value = Snapshot> {
    let ids = || prop::collection::vec(0..5u64, 0..4);
    (number(), number(), ids(), ids()).prop_map(|(index, term, voters, learners)| {
        let conf_state = Some(ConfState { voters, learners, ..ConfState::default() });
        Snapshot {
            data: Bytes::new(),
            metadata: Some(SnapshotMetadata { conf_state, index, term }),
        }
    })
}

fn message() -> impl Strategy<Value = Message> {
    let numbers = (number(), number(), number(), number(), number());
    let rest = (entries(), prop::option::of(snapshot()), any::<bool>(), data());
    (0..25i32, 0..5u64, numbers, rest).prop_map(
        |(r#type, from, (term, log_term, index, commit, reject_hint), rest)| {
            let (entries, snapshot, reject, context) = rest;
            Message {
                r#type,
                to: ID,
                from,
                term,
                log_term,
                index,
                entries,
                commit,
                snapshot,
                reject,
                reject_hint,
                context,
                ..Message::default()
            }
        },
    )
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => message().prop_map(|message| Step::Receive(Box::new(message))),
        2 => (1..30usize).prop_map(Step::Wait),
        1 => Just(Step::Propose),
        4 => Just(Step::Work),
    ]
}

fn node() -> Node {
    let entry =
        |index| Entry { term: 1, index, data: Bytes::from_static(b"old"), ..Entry::default() };
    let initial = InitialState {
        hard_state: HardState { term: 1, vote: 0, commit: 2 },
        conf_state: ConfState { voters: vec![1, 2, 3], ..ConfState::default() },
        entries: (1..=3).map(entry).collect(),
        applied: 2,
        ..InitialState::default()
    };
    Node::new(&Config::new(ID, 1), initial).unwrap()
}

fn work(node: &mut Node) {
    while node.has_output() {
        let output = node.take_output();
        node.persisted(output.number);
        if let Some(metadata) = output.persist.snapshot.and_then(|snapshot| snapshot.metadata) {
            node.applied(metadata.index);
        }
        for entry in output.committed {
            if entry.r#type() == EntryType::EntryConfChange {
                let mut change = ConfChange::decode(entry.data).unwrap();
                // The state machine refuses the removal of the last voter.
                if node.apply_conf_change(&change).is_err() {
                    change.node_id = 0;
                    node.apply_conf_change(&change).unwrap();
                }
            }
            node.applied(entry.index);
        }
    }
}

fn run(steps: Vec<Step>) {
    let mut node = node();
    for step in steps {
        match step {
            Step::Receive(message) => {
                let _ = node.step(*message);
            }
            Step::Wait(ticks) => (0..ticks).for_each(|_| node.tick()),
            Step::Propose => {
                let _ = node.propose(vec![Bytes::from_static(b"new")]);
            }
            Step::Work => work(&mut node),
        }
    }
    work(&mut node);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1_000,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_message_ends_a_member(steps in prop::collection::vec(step(), 1..40)) {
        run(steps);
    }
}
