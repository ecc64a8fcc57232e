//! The choices of the policy.

use std::time::Duration;

use crate::policy::Situation;
use crate::{Client, Mode, Policy};

const CLIENT: Client = Client { waiting_calls: 4, has_leases: false };

fn cluster(sync_micros: u64) -> Situation {
    let last_sync = Some(Duration::from_micros(sync_micros));
    Situation { last_sync, has_background: true, ..Situation::default() }
}

fn sole_voter(sync_micros: u64) -> Situation {
    Situation { is_sole_voter: true, ..cluster(sync_micros) }
}

#[test]
fn the_mode_follows_from_disk_load_and_voters() {
    let busy = Client { waiting_calls: 5, ..CLIENT };
    let with_leases = Client { has_leases: true, ..CLIENT };
    for (situation, client, expected) in [
        (sole_voter(999), Some(CLIENT), Mode::Inline),
        (sole_voter(1000), Some(CLIENT), Mode::CommitThread),
        (sole_voter(1), Some(busy), Mode::CommitThread),
        (sole_voter(1), Some(with_leases), Mode::CommitThread),
        (sole_voter(1), None, Mode::CommitThread),
        (cluster(999), Some(with_leases), Mode::InlineProposal),
        (cluster(1000), Some(CLIENT), Mode::Background),
        (cluster(1), Some(busy), Mode::Background),
        (cluster(1999), None, Mode::Background),
        (cluster(2000), Some(CLIENT), Mode::CommitThread),
        (Situation { offloads: true, ..cluster(5000) }, Some(busy), Mode::InlineProposal),
        (Situation { offloads: true, ..sole_voter(5000) }, Some(with_leases), Mode::InlineProposal),
        (Situation { offloads: true, ..sole_voter(5000) }, None, Mode::Background),
        (Situation { is_late: true, ..cluster(1) }, Some(CLIENT), Mode::Background),
        (Situation { has_background: false, ..cluster(1) }, None, Mode::CommitThread),
        (Situation { last_sync: None, ..cluster(1) }, Some(CLIENT), Mode::CommitThread),
    ] {
        assert_eq!(Policy::DEFAULT.choose(situation, client), expected, "{situation:?} {client:?}");
    }
}

#[test]
fn only_a_cluster_needs_the_slow_disk_thread() {
    let is_late =
        |situation, millis| Policy::DEFAULT.is_late(situation, Duration::from_millis(millis));
    assert!(is_late(cluster(1), 10));
    assert!(!is_late(cluster(1), 9) && !is_late(sole_voter(1), 1000));
}
