//! Corruption checks: compare the hashes of all members' data.
//!
//! Three checks, each disabled by default:
//! - a member that restarts compares its data with every voter's before it serves, and does not start when they
//!   differ;
//! - the leader periodically compares the hashes at its current revision, for which every member reads all its data;
//! - the leader periodically compares the hashes that each member has kept of its last compactions, which costs little.
//!
//! A voter that differs from a [majority](retcd_health::majority) gets the CORRUPT alarm, also if it
//! is the leader. Without a majority the alarm names member 0. A learner or an observer must not stop
//! the voters, so it gets none: it compares its own data with theirs, and exits if they differ. Members that do not answer are
//! ignored. Revisions without keys are not compared: at [feature level](retcd_state_machine::rules) 0 they have another hash
//! after a compaction than before it.

use std::collections::BTreeMap;
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_config::logging;
use retcd_health::majority::{HashComparison, MemberHash};
use retcd_peer::client;
use retcd_peer::requests::HashAnswer;
use retcd_state_machine::Reader;
use retcd_state_machine::backend::Failure;
use retcd_state_machine::cluster::Member;
use retcd_state_machine::mvcc::HashKv;
use retcd_storage_thread::damage;

use super::outliers;
use crate::node::{Database, Failures, LocalMember, Membership, Node, Proposer, Request};

/// Why the initial corruption check failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{member:x} failed to fetch hash ({reason})")]
    OwnHash { member: u64, reason: RpcError },
    #[error("{member:x} found data inconsistency with peers")]
    Inconsistent {
        member: u64,
        /// A majority of the voters agrees on a different hash.
        is_outvoted: bool,
    },
}

/// Another member's hash, or why there is none.
#[derive(Debug)]
struct PeerHash {
    id: u64,
    is_voter: bool,
    urls: Vec<String>,
    answer: Result<HashAnswer, client::Error>,
}

/// The initial corruption check: compares hashes with all other members before serving. `limit` is the timeout per peer URL.
pub(crate) async fn check_before_start(
    local: &LocalMember,
    database: &Database,
    membership: &Membership,
    reader: &Reader,
    limit: Duration,
) -> Result<(), Error> {
    let member = local.member_id();
    let local_member_id = format!("{member:x}");
    let timeout = logging::took(limit);
    tracing::info!(local_member_id, %timeout, "starting initial corruption check");
    let own = database.hash_kv(0).await.map_err(|reason| Error::OwnHash { member, reason })?;
    let peers = fetch_hashes(local, membership, reader, own.hash_revision, limit).await;
    let differing = peers.iter().filter(|peer| differs_at_start(member, &own, peer));
    if differing.filter(|peer| peer.is_voter).count() > 0 && own.has_keys {
        let is_voter = reader.member(member).is_none_or(|it| !it.is_learner);
        let is_outvoted = compare(member, is_voter, &own, &peers).names(member);
        return Err(Error::Inconsistent { member, is_outvoted });
    }
    tracing::info!(local_member_id, "initial corruption checking passed; no corruption");
    Ok(())
}

/// Applies the majority rule to the hash of member `id` and those that are comparable with it.
fn compare(id: u64, is_voter: bool, own: &HashKv, peers: &[PeerHash]) -> HashComparison {
    let mut hashes = vec![MemberHash { id, is_voter, hash: own.hash }];
    hashes.extend(peers.iter().filter_map(|peer| {
        let answer = peer.answer.as_ref().ok()?;
        let hash = MemberHash { id: peer.id, is_voter: peer.is_voter, hash: answer.hash };
        (answer.compact_revision == own.compact_revision).then_some(hash)
    }));
    HashComparison::of(
        peers.iter().filter(|it| it.is_voter).count() + usize::from(is_voter),
        &hashes,
    )
}

/// Stops this member as damaged if it has the CORRUPT alarm and a majority of the voters agrees on other data. Otherwise it
/// would keep serving reads.
pub(super) async fn check_own_alarm(node: Node, reader: Reader, limit: Duration) {
    const PERIOD: Duration = Duration::from_secs(1);
    let alarm =
        pb::AlarmMember { member_id: node.local.member_id(), alarm: pb::AlarmType::Corrupt as i32 };
    loop {
        tokio::time::sleep(PERIOD).await;
        if !reader.has_alarm(pb::AlarmType::Corrupt) || !reader.alarms().contains(&alarm) {
            continue;
        }
        let Ok(own) = node.database.hash_kv(0).await else { continue };
        if !own.has_keys {
            continue;
        }
        let peers =
            fetch_hashes(&node.local, &node.membership, &reader, own.hash_revision, limit).await;
        if compare(alarm.member_id, !node.status.is_learner(), &own, &peers).names(alarm.member_id)
        {
            node.failures.fail(&Failure::new(damage::OTHER_DATA).with_damage(true));
            return;
        }
    }
}

/// Whether the peer has a different hash at the same compact revision. Hashes that cannot be compared are only logged.
fn differs_at_start(member: u64, own: &HashKv, peer: &PeerHash) -> bool {
    let is_comparable = |answer: &HashAnswer| answer.compact_revision == own.compact_revision;
    let (message, answer) = match &peer.answer {
        Ok(answer) if answer.hash == own.hash => return false,
        Ok(answer) if is_comparable(answer) => {
            ("found different hash values from remote peer", Some(answer))
        }
        Ok(answer) => ("found different compact revision values from remote peer", Some(answer)),
        Err(client::Error::Rpc(RpcError::FutureRev)) => {
            ("cannot fetch hash from slow remote peer", None)
        }
        Err(client::Error::Rpc(RpcError::Compacted)) => {
            ("cannot fetch hash from remote peer; local member is behind", None)
        }
        Err(client::Error::OtherCluster) => ("cluster ID mismatch", None),
        Err(_) => return false,
    };
    tracing::warn!(
        local_member_id = %format!("{member:x}"),
        local_member_revision = own.hash_revision,
        local_member_compact_revision = own.compact_revision,
        local_member_hash = own.hash,
        remote_peer_id = %format!("{:x}", peer.id),
        remote_peer_endpoints = %logging::strings(&peer.urls),
        remote_peer_revision = answer.map(|answer| answer.header.revision),
        remote_peer_compact_revision = answer.map(|answer| answer.compact_revision),
        remote_peer_hash = answer.map(|answer| answer.hash),
        "{message}"
    );
    answer.is_some_and(is_comparable)
}

/// Every `period`, the leader checks all members' hashes, and a learner checks its own against the voters'. Runs until it is dropped.
pub(super) async fn check_data(node: Node, reader: Reader, period: Duration, limit: Duration) {
    tracing::info!(
        local_member_id = %format!("{:x}", node.local.member_id()),
        interval = %logging::took(period),
        "enabled corruption checking"
    );
    loop {
        tokio::time::sleep(period).await;
        if node.status.is_learner() && node.local.profile().holds_keys {
            if let Ok(own) = node.database.hash_kv(0).await {
                compare_with_voters(
                    &node.local,
                    &node.failures,
                    &node.membership,
                    &reader,
                    &own,
                    limit,
                )
                .await;
            }
        } else if node.status.is_leader()
            && let Err(error) = compare_data(&node, &reader, limit).await
        {
            tracing::warn!(%error, "failed to check hash KV");
        }
    }
}

async fn compare_data(node: &Node, reader: &Reader, limit: Duration) -> Result<(), RpcError> {
    let before = node.database.hash_kv(0).await?;
    if !before.has_keys {
        return Ok(());
    }
    let peers =
        fetch_hashes(&node.local, &node.membership, reader, before.hash_revision, limit).await;
    // After this the leader has applied everything that a follower had applied when it answered.
    node.reads.read_barrier().await?;
    let after = node.database.hash_kv(0).await?;
    let [voters, others]: [Vec<_>; 2] = [true, false].map(|is_voter| {
        let some = peers.iter().filter(|peer| peer.is_voter == is_voter);
        some.filter_map(|peer| Some((peer.id, *peer.answer.as_ref().ok()?))).collect()
    });
    if let Some(id) = suspect(node.local.member_id(), &before, &after, &voters) {
        if id == node.local.member_id() {
            // The leader's own two hashes contradict each other.
            raise_alarm(&node.proposer, id);
        } else if let HashComparison::Outliers(mut ids) =
            compare(node.local.member_id(), true, &before, &peers)
            && ids.iter().any(|id| has_vote(&peers, *id))
        {
            ids.retain(|id| has_vote(&peers, *id));
            for id in ids {
                raise_alarm(&node.proposer, id);
            }
        } else {
            let newest = voters.iter().map(|(_, answer)| answer.header.revision).max();
            outliers::raise_alarms(node, reader, newest.unwrap_or(0), limit).await;
        }
    } else if let Some(id) = suspect(node.local.member_id(), &before, &after, &others) {
        report_non_voter(id);
    }
    let number_of_peers_checked = voters.len() + others.len();
    tracing::info!(number_of_peers_checked, "finished peer corruption check");
    Ok(())
}

pub(super) fn report_non_voter(id: u64) {
    tracing::error!(
        corrupt_member_id = %format!("{id:x}"),
        "a non-voting member has different data; no alarm is raised. Unless it runs this check itself, remove it and add it again"
    );
}

/// Stops this learner or observer as damaged if it differs from a majority of the voters.
async fn compare_with_voters(
    local: &LocalMember,
    failures: &Failures,
    membership: &Membership,
    reader: &Reader,
    own: &HashKv,
    limit: Duration,
) {
    if !own.has_keys {
        return;
    }
    let peers = fetch_hashes(local, membership, reader, own.hash_revision, limit).await;
    if compare(local.member_id(), false, own, &peers).names(local.member_id()) {
        failures.fail(&Failure::new(damage::OTHER_DATA).with_damage(true));
    }
}

/// Returns the first member that contradicts the leader; either may be corrupt. `before` and `after`
/// are the leader's hashes from before and after fetching those of `peers`.
fn suspect(
    leader: u64,
    before: &HashKv,
    after: &HashKv,
    peers: &[(u64, HashAnswer)],
) -> Option<u64> {
    let at = |hash: &HashKv| (hash.hash_revision, hash.compact_revision);
    if at(before) == at(after) && before.hash != after.hash {
        tracing::warn!(
            revision_1 = before.hash_revision,
            compact_revision_1 = before.compact_revision,
            hash_1 = before.hash,
            revision_2 = after.hash_revision,
            compact_revision_2 = after.compact_revision,
            hash_2 = after.hash,
            "found hash mismatch"
        );
        return Some(leader);
    }
    peers.iter().find_map(|(id, peer)| {
        let follower_peer_id = format!("{id:x}");
        if peer.header.revision > after.current_revision {
            tracing::warn!(
                leader_revision = after.current_revision,
                follower_revision = peer.header.revision,
                follower_peer_id,
                "revision from follower must be less than or equal to leader's"
            );
        } else if peer.compact_revision > after.compact_revision {
            tracing::warn!(
                leader_compact_revision = after.compact_revision,
                follower_compact_revision = peer.compact_revision,
                follower_peer_id,
                "compact revision from follower must be less than or equal to leader's"
            );
        } else if peer.compact_revision == before.compact_revision && peer.hash != before.hash {
            tracing::warn!(
                leader_compact_revision = after.compact_revision,
                leader_hash = before.hash,
                follower_compact_revision = peer.compact_revision,
                follower_hash = peer.hash,
                follower_peer_id,
                "same compact revision then hashes must match"
            );
        } else {
            return None;
        }
        Some(*id)
    })
}

/// Like [`check_data`], but compares the hashes stored at compactions. Runs until it is dropped.
pub(super) async fn check_compactions(
    node: Node,
    reader: Reader,
    period: Duration,
    limit: Duration,
) {
    // Up to this revision all members had equal hashes.
    let mut checked = 0;
    loop {
        tokio::time::sleep(period).await;
        if node.status.is_leader() {
            compare_compactions(
                &node.local,
                &node.membership,
                &node.proposer,
                &reader,
                limit,
                &mut checked,
            )
            .await;
        } else if node.status.is_learner()
            && node.local.profile().holds_keys
            && let Some(newest) = reader.compaction_hashes().first()
        {
            compare_with_voters(
                &node.local,
                &node.failures,
                &node.membership,
                &reader,
                newest,
                limit,
            )
            .await;
        }
    }
}

/// Compares the newest compaction that all members have a hash of.
async fn compare_compactions(
    local: &LocalMember,
    membership: &Membership,
    proposer: &Proposer,
    reader: &Reader,
    limit: Duration,
    checked: &mut i64,
) {
    let local_member_id = format!("{:x}", local.member_id());
    let timeout = logging::took(limit);
    tracing::info!(local_member_id, %timeout, "starting compact hash check");
    let hashes = reader.compaction_hashes();
    let mut number_of_hashes_checked = 0;
    let unchecked = hashes.iter().take_while(|hash| hash.hash_revision > *checked);
    for hash in unchecked.filter(|hash| hash.has_keys) {
        let peers = fetch_hashes(local, membership, reader, hash.hash_revision, limit).await;
        number_of_hashes_checked += 1;
        let verdict = judge(local.member_id(), hash, &peers);
        match &verdict {
            // Try an older compaction. A single-member cluster always gets this verdict.
            Verdict::Unknown => continue,
            Verdict::Equal => *checked = (*checked).max(hash.hash_revision),
            Verdict::Corrupt(members) => {
                for &id in members {
                    if has_vote(&peers, id) {
                        raise_alarm(proposer, id);
                    } else {
                        report_non_voter(id);
                    }
                }
            }
        }
        break;
    }
    tracing::info!(number_of_hashes_checked, "finished compaction hash check");
}

/// The result of comparing the hashes of one compaction.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Equal,
    /// Some member could not be compared, and the others are equal.
    Unknown,
    /// These members differ from the majority; 0 when there is no majority.
    Corrupt(Vec<u64>),
}

fn judge(leader: u64, own: &HashKv, peers: &[PeerHash]) -> Verdict {
    let leader_id = format!("{leader:x}");
    let mut holders = BTreeMap::from([(own.hash, vec![leader])]);
    let mut number_of_peers_checked = 0;
    for peer in peers {
        let reason = match &peer.answer {
            Ok(answer) if answer.compact_revision == own.compact_revision => {
                holders.entry(answer.hash).or_default().push(peer.id);
                number_of_peers_checked += 1;
                continue;
            }
            Ok(answer) => format!(
                "the peer's CompactRevision {} doesn't match leader's CompactRevision {}",
                answer.compact_revision, own.compact_revision
            ),
            Err(_) => "no response".to_owned(),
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
    let outliers = match compare(leader, true, own, peers) {
        HashComparison::Outliers(ids) => Some(ids),
        HashComparison::NoMajority { do_voters_differ: true } => None,
        HashComparison::NoMajority { do_voters_differ: false } | HashComparison::Equal => {
            return Verdict::Unknown;
        }
    };
    if let Some(ids) = &outliers {
        holders.retain(|_, members| ids.contains(&members[0]));
    } else {
        tracing::error!(
            leader_id,
            leader_revision = revision,
            leader_compact_revision = compact_revision,
            leader_hash = own.hash,
            "Detected compaction hash mismatch but cannot identify the corrupted members, so intentionally set the memberID as 0"
        );
    }
    for (peer_hash, members) in &holders {
        let ids: Vec<String> = members.iter().map(|id| format!("{id:x}")).collect();
        tracing::error!(
            leader_id,
            leader_revision = revision,
            leader_compact_revision = compact_revision,
            leader_hash = own.hash,
            peer_hash,
            peer_ids = ids.join(","),
            quorum_exist = outliers.is_some(),
            "Detected compaction hash mismatch"
        );
    }
    Verdict::Corrupt(outliers.unwrap_or_else(|| vec![0]))
}

/// False only for a learner or an observer among the `peers`. The leader and the ID 0 (no particular member) count as voters.
fn has_vote(peers: &[PeerHash], id: u64) -> bool {
    peers.iter().all(|peer| peer.id != id || peer.is_voter)
}

pub(super) fn raise_alarm(proposer: &Proposer, member_id: u64) {
    let request = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate as i32,
        member_id,
        alarm: pb::AlarmType::Corrupt as i32,
    };
    if let Err(error) = proposer.propose_detached(Request::Alarm, &request, None) {
        tracing::warn!(
            %error,
            corrupt_member_id = %format!("{member_id:x}"),
            "could not raise the CORRUPT alarm; the next check tries again"
        );
    }
}

/// Requests all other members' hashes at a revision, one at a time: etcd applies no write
/// while it hashes.
async fn fetch_hashes(
    local: &LocalMember,
    membership: &Membership,
    reader: &Reader,
    revision: i64,
    limit: Duration,
) -> Vec<PeerHash> {
    let mut hashes = Vec::new();
    for member in reader.members() {
        if member.id == local.member_id() || member.peer_urls.is_empty() || !member.holds_keys() {
            continue;
        }
        let answer = fetch_hash(membership, &member, revision, limit).await;
        if let Err(error) = &answer {
            tracing::warn!(
                requested_revision = revision,
                remote_peer_id = %format!("{:x}", member.id),
                %error,
                "failed hash kv request"
            );
        }
        hashes.push(PeerHash {
            id: member.id,
            is_voter: !member.is_learner,
            urls: member.peer_urls,
            answer,
        });
    }
    hashes
}

/// Requests a member's hash. `limit` is the timeout per peer URL, so that a member does not hash
/// twice at once only because it is slow.
pub(super) async fn fetch_hash(
    membership: &Membership,
    member: &Member,
    revision: i64,
    limit: Duration,
) -> Result<HashAnswer, client::Error> {
    let urls = u32::try_from(member.peer_urls.len()).unwrap_or(u32::MAX);
    let other = membership.client_of(member);
    other.ask(limit.saturating_mul(urls), |client| client.hash_kv(revision)).await
}

#[cfg(test)]
mod tests {
    use retcd_peer::requests::HashHeader;

    use super::*;

    const LEADER: u64 = 1;

    /// The leader's hash, at current revision 9.
    fn own(hash: u32, hash_revision: i64, compact_revision: i64) -> HashKv {
        HashKv { hash, compact_revision, hash_revision, current_revision: 9, has_keys: true }
    }

    fn answer(hash: u32, revision: i64, compact_revision: i64) -> HashAnswer {
        HashAnswer {
            header: HashHeader { revision },
            hash,
            compact_revision,
            hash_revision: revision.min(9),
        }
    }

    fn peer(id: u64, answer: Option<HashAnswer>) -> PeerHash {
        let answer = answer.ok_or(client::Error::Rpc(RpcError::FutureRev));
        PeerHash { id, is_voter: true, urls: Vec::new(), answer }
    }

    #[test]
    fn a_start_fails_only_for_other_data_with_the_same_compaction() {
        let own = own(7, 9, 4);
        let differs = |answer| differs_at_start(LEADER, &own, &peer(2, answer));
        assert!(differs(Some(answer(8, 9, 4))));
        assert!(!differs(Some(answer(7, 9, 4))));
        assert!(!differs(Some(answer(8, 9, 5))), "it has compacted more");
        assert!(!differs(None), "it lags behind");
    }

    #[test]
    fn a_majority_outvotes_a_member() {
        let outvoted = |answers: &[Option<HashAnswer>]| {
            let peers: Vec<_> = answers.iter().map(|answer| peer(2, *answer)).collect();
            compare(LEADER, true, &own(7, 9, 4), &peers).names(LEADER)
        };
        let (same, other, third) =
            (Some(answer(7, 9, 4)), Some(answer(8, 9, 4)), Some(answer(9, 9, 4)));
        assert!(outvoted(&[other, other]));
        assert!(!outvoted(&[other]), "one against one");
        assert!(
            !outvoted(&[other, third]) && !outvoted(&[other, same]) && !outvoted(&[other, None])
        );
        assert!(outvoted(&[other, other, other, same]));
        assert!(!outvoted(&[other, other, third, same]));
    }

    #[test]
    fn observers_decide_nothing_about_voters() {
        let other = Some(answer(6, 9, 8));
        let observer = |id| PeerHash { is_voter: false, ..peer(id, other) };
        let judged = |peers: &[PeerHash]| judge(LEADER, &own(7, 8, 8), peers);
        let tie = [peer(2, other), observer(3), observer(4)];
        assert_eq!(judged(&tie), Verdict::Corrupt(vec![0]));
        assert_eq!(judged(&[observer(3), observer(4)]), Verdict::Corrupt(vec![3, 4]));
        assert_eq!(judged(&[peer(2, None), observer(3)]), Verdict::Unknown);
    }

    #[test]
    fn the_member_whose_data_contradict_the_leaders_is_suspected() {
        let (before, after) = (own(7, 9, 4), own(7, 9, 4));
        let suspected = |peers: &[(u64, HashAnswer)]| suspect(LEADER, &before, &after, peers);
        assert_eq!(suspected(&[(2, answer(7, 9, 4)), (3, answer(7, 8, 4))]), None);
        assert_eq!(suspected(&[(2, answer(7, 9, 4)), (3, answer(8, 9, 4))]), Some(3));
        assert_eq!(suspected(&[(2, answer(7, 10, 4))]), Some(2), "ahead of the leader");
        assert_eq!(suspected(&[(2, answer(8, 9, 5))]), Some(2), "compacted before the leader");
        assert_eq!(suspected(&[(2, answer(8, 9, 3))]), None, "not comparable");
        assert_eq!(suspect(LEADER, &own(7, 9, 4), &own(8, 9, 4), &[]), Some(LEADER));
        assert_eq!(suspect(LEADER, &own(7, 9, 4), &own(8, 9, 5), &[]), None, "it has compacted");
    }

    #[test]
    fn the_minority_of_a_compactions_hashes_is_corrupt() {
        let judged = |peers: &[(u64, Option<HashAnswer>)]| {
            let peers: Vec<_> = peers.iter().map(|(id, answer)| peer(*id, *answer)).collect();
            judge(LEADER, &own(7, 8, 8), &peers)
        };
        let same = Some(answer(7, 9, 8));
        let other = Some(answer(6, 9, 8));
        let third = Some(answer(5, 9, 8));
        let elsewhere = Some(answer(6, 9, 4));
        assert_eq!(judged(&[]), Verdict::Unknown);
        assert_eq!(judged(&[(2, same), (3, same)]), Verdict::Equal);
        assert_eq!(judged(&[(2, same), (3, None)]), Verdict::Unknown);
        assert_eq!(judged(&[(2, same), (3, elsewhere)]), Verdict::Unknown);
        assert_eq!(judged(&[(2, same), (3, other)]), Verdict::Corrupt(vec![3]));
        assert_eq!(judged(&[(2, other), (3, other)]), Verdict::Corrupt(vec![LEADER]));
        assert_eq!(judged(&[(2, other)]), Verdict::Corrupt(vec![0]), "one against one");
        assert_eq!(judged(&[(2, other), (3, third)]), Verdict::Corrupt(vec![0]));
        assert_eq!(judged(&[(2, other), (3, None)]), Verdict::Corrupt(vec![0]));
        let five = [(2, same), (3, same), (4, other), (5, third)];
        assert_eq!(judged(&five), Verdict::Corrupt(vec![4, 5]));
    }
}
