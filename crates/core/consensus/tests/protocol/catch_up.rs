//! How long a leader keeps the log for member 3, and what a lagging follower reports.

use bytes::Bytes;
use retcd_api::raftpb::{Entry, Message, MessageType};
use retcd_consensus::Node;

use crate::leader::{answer, deliver, follower, leader, work};

const KEPT_ENTRIES: u64 = 10;
const INSTALLING: u64 = 2 << 32;

/// Commits entries with member 2, and evicts them.
fn write(node: &mut Node, count: usize) {
    node.propose(vec![Bytes::from_static(b"x"); count]).unwrap();
    work(node);
    acknowledge(node, 2, node.last_index());
    node.evict_entries(node.last_index());
    node.keep_entries(KEPT_ENTRIES);
}

fn acknowledge(node: &mut Node, from: u64, index: u64) {
    node.step(Message { index, ..answer(MessageType::MsgAppResp, from, 1) }).unwrap();
    work(node);
}

/// Ticks, while member 3 responds with this hint or is silent. Returns the snapshots that are sent.
fn pass(node: &mut Node, ticks: usize, hint: Option<u64>) -> usize {
    let mut snapshots = 0;
    for _ in 0..ticks {
        node.tick();
        node.step(answer(MessageType::MsgHeartbeatResp, 2, 1)).unwrap();
        if let Some(reject_hint) = hint {
            node.step(Message { reject_hint, ..answer(MessageType::MsgHeartbeatResp, 3, 1) })
                .unwrap();
        }
        snapshots += work(node).iter().filter(|it| it.r#type() == MessageType::MsgSnap).count();
    }
    snapshots
}

/// A leader that has begun to send member 3 a snapshot at index 101.
fn sending_leader() -> Node {
    let mut node = leader();
    node.report_unreachable(3);
    write(&mut node, 100);
    assert_eq!(node.needed_index(), None);
    assert_eq!(pass(&mut node, 1, Some(0)), 1);
    node
}

#[test]
fn one_snapshot_is_enough_however_long_it_and_its_installation_take() {
    let mut node = sending_leader();
    for hint in [0, INSTALLING] {
        for _ in 0..100 {
            write(&mut node, 20);
            assert_eq!((pass(&mut node, 100, Some(hint)), node.needed_index()), (0, Some(101)));
        }
        node.report_snapshot(3, true);
    }
    acknowledge(&mut node, 3, 2000);
    assert_eq!((node.needed_index(), node.evicted_entries()[0].first), (Some(2000), 2001));
    let last = node.last_index();
    acknowledge(&mut node, 3, last);
    assert_eq!((node.needed_index(), node.catch_up_of(3)), (None, None));
}

#[test]
fn the_log_is_released_when_the_receiver_stalls_or_disappears() {
    for hint in [None, Some(0)] {
        let mut node = sending_leader();
        node.report_snapshot(3, true);
        write(&mut node, 100);
        assert_eq!((pass(&mut node, 290, hint), node.needed_index()), (0, Some(101)));
        pass(&mut node, 20, None);
        assert_eq!(node.needed_index(), None);
        assert_eq!(pass(&mut node, 1, Some(0)), 1);
    }
}

#[test]
fn a_slow_follower_gets_no_snapshot_while_it_acknowledges_entries() {
    let mut node = leader();
    write(&mut node, 8);
    for index in 2..200 {
        acknowledge(&mut node, 3, index);
        write(&mut node, 8);
        assert_eq!((pass(&mut node, 5, Some(0)), node.needed_index()), (0, Some(index)));
    }
}

#[test]
fn a_lagging_follower_measures_its_own_rate_and_that_of_the_leader() {
    let mut node = follower();
    for index in 2..150 {
        let entries = vec![Entry { term: 1, index, ..Entry::default() }];
        let header = |r#type| Message { to: 2, ..answer(r#type, 1, 1) };
        let append = header(MessageType::MsgApp);
        node.step(Message { entries, index: index - 1, log_term: 1, commit: index, ..append })
            .unwrap();
        node.step(Message { log_term: 1000 + 3 * index, ..header(MessageType::MsgHeartbeat) })
            .unwrap();
        work(&mut node);
        node.tick();
        assert_eq!(node.pace().is_some(), index > 101, "at {index}");
    }
    let pace = node.pace().unwrap();
    assert_eq!((pace.ticks, pace.applied, pace.committed), (100, 100, 300));
}

#[test]
fn the_acknowledgement_of_a_snapshot_says_that_it_is_not_installed_yet() {
    let mut node = leader();
    node.report_unreachable(2);
    node.propose(vec![Bytes::from_static(b"x")]).unwrap();
    work(&mut node);
    acknowledge(&mut node, 3, 2);
    node.compact_log(2);
    node.step(answer(MessageType::MsgHeartbeatResp, 2, 1)).unwrap();
    let snapshot = work(&mut node).into_iter().find(|it| it.r#type() == MessageType::MsgSnap);
    let mut receiver = follower();
    receiver.step(snapshot.clone().unwrap()).unwrap();
    assert_eq!(work(&mut receiver), [], "the leader may be etcd");

    let mut receiver = follower();
    node.tick();
    deliver(&mut node, &mut receiver);
    receiver.step(snapshot.unwrap()).unwrap();
    deliver(&mut receiver, &mut node);
    let peer = node.status().progress.remove(1);
    assert_eq!((peer.matched, peer.report.is_installing, node.needed_index()), (2, true, Some(2)));

    receiver.applied(2);
    node.tick();
    let heartbeat = work(&mut node).into_iter().rfind(|it| it.to == 2);
    receiver.step(heartbeat.unwrap()).unwrap();
    deliver(&mut receiver, &mut node);
    assert!(!node.status().progress[1].report.is_installing);
}
