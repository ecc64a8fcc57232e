//! The compaction hash check, gate `CompactHashCheck`: the hashes that each member has kept of its
//! last compactions.

use std::collections::BTreeMap;

use retcd_api::etcdserverpb::AlarmType;
use retcd_config::{Config, Gate, logging};
use retcd_health::hash_comparison::{HashComparison, Incomparable};
use retcd_state_machine::Reader;
use retcd_state_machine::mvcc::HashKv;

use super::alarm::{self, Confirmation};
use super::hashes::{self, PeerHash};
use crate::node::Node;

/// The compactions that need no further work, by their revisions.
#[derive(Default)]
struct Progress {
    /// Up to this compaction all members had equal hashes.
    checked: i64,
    /// The hashes of this compaction differ, but the voters' current data did not.
    unconfirmed: i64,
}

/// The result of comparing the hashes of one compaction.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Equal,
    /// Some member could not be compared, and no voters differ.
    Unknown,
    /// These members differ from the majority.
    Corrupt(Vec<u64>),
    /// All voters were compared, and no hash has a majority.
    NoMajority,
    /// Voters differ without a majority, and another voter has no comparable hash.
    Disputed,
}

/// Periodically, the leader checks all members' hashes.
pub(crate) async fn check(node: &Node, reader: &Reader, config: &Config) {
    let mut progress = Progress::default();
    while config.feature_gates.is_enabled(Gate::CompactHashCheck) {
        tokio::time::sleep(config.compact_hash_check_time).await;
        if node.status.is_leader() {
            check_as_leader(node, reader, &mut progress).await;
        }
    }
}

/// Compares the newest compaction that all members have a hash of.
async fn check_as_leader(node: &Node, reader: &Reader, progress: &mut Progress) {
    let local_member_id = format!("{:x}", node.local.member_id());
    let timeout = logging::took(node.local.request_timeout());
    tracing::info!(local_member_id, %timeout, "starting compact hash check");
    let mut unchecked = reader.compaction_hashes();
    unchecked.retain(|hash| hash.hash_revision > progress.checked);
    let mut number_of_hashes_checked = 0;
    for hash in &unchecked {
        let peers = hashes::fetch_all(node, reader, hash).await;
        number_of_hashes_checked += 1;
        match judge(node.local.member_id(), hash, &peers) {
            // Try an older compaction. A single-member cluster always gets this verdict.
            Verdict::Unknown => continue,
            Verdict::Equal => progress.checked = hash.hash_revision,
            Verdict::Corrupt(ids) => {
                for id in ids {
                    if peers.iter().any(|peer| peer.id == id && !peer.is_voter) {
                        alarm::report_non_voter(id);
                    } else {
                        alarm::raise(&node.proposer, id);
                    }
                }
            }
            Verdict::NoMajority => {
                log_no_majority(node, hash);
                alarm::raise(&node.proposer, 0);
            }
            Verdict::Disputed => settle_dispute(node, reader, hash, &peers, progress).await,
        }
        break;
    }
    tracing::info!(number_of_hashes_checked, "finished compaction hash check");
}

/// Lets the current data decide: a voter that is still compacting, or has restarted since, has no
/// hash of the compaction. Every voter reads all its data for that, so it is not repeated in vain.
async fn settle_dispute(
    node: &Node,
    reader: &Reader,
    own: &HashKv,
    peers: &[PeerHash],
    progress: &mut Progress,
) {
    if progress.unconfirmed == own.hash_revision || reader.has_alarm(AlarmType::Corrupt) {
        return;
    }
    match alarm::confirm_and_raise(node, reader, 0).await {
        Confirmation::Agreed(ids) => {
            let mut disputing =
                peers.iter().filter(|peer| peer.is_voter && peer.is_comparable(own));
            if disputing.all(|peer| ids.contains(&peer.id)) {
                progress.unconfirmed = own.hash_revision;
            }
        }
        Confirmation::NoMajority => log_no_majority(node, own),
        Confirmation::Outliers | Confirmation::Postponed => {}
    }
}

fn log_no_majority(node: &Node, own: &HashKv) {
    tracing::error!(
        leader_id = format!("{:x}", node.local.member_id()),
        leader_revision = own.hash_revision,
        leader_compact_revision = own.compact_revision,
        leader_hash = own.hash,
        "Detected compaction hash mismatch but cannot identify the corrupted members, so intentionally set the memberID as 0"
    );
}

/// Compares the hashes of one compaction, with etcd's log messages.
fn judge(leader: u64, own: &HashKv, peers: &[PeerHash]) -> Verdict {
    let leader_id = format!("{leader:x}");
    let mut holders = BTreeMap::from([(own.hash, vec![leader])]);
    let mut number_of_peers_checked = 0;
    for peer in peers {
        let reason = match peer.compared(own) {
            Some((answer, Ok(_))) => {
                holders.entry(answer.hash).or_default().push(peer.id);
                number_of_peers_checked += 1;
                continue;
            }
            Some((answer, Err(Incomparable::Position))) => format!(
                "the peer's CompactRevision {} doesn't match leader's CompactRevision {}",
                answer.compact_revision, own.compact_revision
            ),
            Some((_, Err(Incomparable::NoKeys))) => "the revision has no keys".to_owned(),
            None => "no response".to_owned(),
        };
        tracing::warn!(
            number_of_peers = peers.len(),
            leader_id,
            peer_id = %format!("{:x}", peer.id),
            reason,
            "Skipped peer's hash"
        );
    }
    let (revision, compact_revision) = (own.hash_revision, own.compact_revision);
    if holders.len() == 1 {
        if peers.is_empty() {
            return Verdict::Unknown;
        }
        if number_of_peers_checked == peers.len() {
            tracing::info!(
                number_of_peers_checked,
                revision,
                compactRevision = compact_revision,
                "successfully checked hash on whole cluster"
            );
            return Verdict::Equal;
        }
        tracing::warn!(
            number_of_peers_checked,
            number_of_peers = peers.len(),
            revision,
            compactRevision = compact_revision,
            "skipped revision in compaction hash check; was not able to check all peers"
        );
        return Verdict::Unknown;
    }
    let verdict = match hashes::compare(leader, true, own, peers) {
        HashComparison::Outliers(ids) => {
            holders.retain(|_, members| ids.contains(&members[0]));
            Verdict::Corrupt(ids)
        }
        HashComparison::NoMajority { do_voters_differ: true }
            if peers.iter().all(|peer| !peer.is_voter || peer.is_comparable(own)) =>
        {
            Verdict::NoMajority
        }
        HashComparison::NoMajority { do_voters_differ: true }
        | HashComparison::AskAgain { do_voters_differ: true } => Verdict::Disputed,
        HashComparison::NoMajority { .. }
        | HashComparison::AskAgain { .. }
        | HashComparison::Equal => return Verdict::Unknown,
    };
    for (peer_hash, members) in &holders {
        let ids: Vec<String> = members.iter().map(|id| format!("{id:x}")).collect();
        tracing::error!(
            leader_id,
            leader_revision = revision,
            leader_compact_revision = compact_revision,
            leader_hash = own.hash,
            peer_hash,
            peer_ids = ids.join(","),
            quorum_exist = matches!(verdict, Verdict::Corrupt(_)),
            "Detected compaction hash mismatch"
        );
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::corruption::hashes::tests::{LEADER, answer, own, peers};

    #[test]
    fn observers_decide_nothing_about_voters() {
        let other = Some(answer(6, 9, 4));
        let judged = |voters: usize, answers: &[_]| {
            let mut peers = peers(answers);
            peers.iter_mut().skip(voters).for_each(|peer| peer.is_voter = false);
            judge(LEADER, &own(7, 8, 4), &peers)
        };
        assert_eq!(judged(1, &[other, other, other]), Verdict::NoMajority);
        assert_eq!(judged(0, &[other, other]), Verdict::Corrupt(vec![2, 3]));
        assert_eq!(judged(1, &[None, other]), Verdict::Unknown);
    }

    #[test]
    fn the_minority_of_a_compactions_hashes_is_corrupt() {
        let judged = |answers: &[_]| judge(LEADER, &own(7, 8, 4), &peers(answers));
        let [same, other, third] = [7, 6, 5].map(|hash| Some(answer(hash, 9, 4)));
        let compacting = Some(answer(6, 9, 8));
        assert_eq!(judged(&[]), Verdict::Unknown);
        assert_eq!(judged(&[same, same]), Verdict::Equal);
        assert_eq!(judged(&[same, None]), Verdict::Unknown);
        assert_eq!(judged(&[same, compacting]), Verdict::Unknown);
        assert_eq!(judged(&[same, other]), Verdict::Corrupt(vec![3]));
        assert_eq!(judged(&[other, other]), Verdict::Corrupt(vec![LEADER]));
        assert_eq!(judged(&[other]), Verdict::NoMajority, "one against one");
        assert_eq!(judged(&[other, third]), Verdict::NoMajority);
        assert_eq!(judged(&[other, None]), Verdict::Disputed);
        assert_eq!(judged(&[other, compacting]), Verdict::Disputed);
        assert_eq!(judged(&[same, same, other, third]), Verdict::Corrupt(vec![4, 5]));
    }
}
