//! Names the corrupt members after a check has found a difference, by the
//! [majority rule](retcd_health::majority). This member's own hash is only one vote.

use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::AlarmType;
use retcd_health::majority::{HashComparison, MemberHash};
use retcd_peer::client;
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;

use super::corruption::{fetch_hash, raise_alarm};
use crate::node::Node;

/// A compaction may spoil an attempt.
const ATTEMPTS: usize = 3;

#[derive(Debug, PartialEq, Eq)]
struct Digest {
    /// False if the member lacks the revision. The hash is then that of its newest one.
    has_revision: bool,
    compact_revision: i64,
    hash: u32,
}

/// Raises the CORRUPT alarm for each voter that differs from a majority, or else for member 0.
/// Raises none if the voters that still answer agree.
/// `revision` is the highest that any voter has reported.
pub(super) async fn raise_alarms(node: &Node, reader: &Reader, revision: i64, limit: Duration) {
    for _ in 0..ATTEMPTS {
        let revision = revision.max(reader.revision());
        match compare(node, reader, revision, limit).await {
            Some(HashComparison::Outliers(ids)) => {
                return ids.into_iter().for_each(|id| raise_alarm(&node.proposer, id));
            }
            // The differing voter has stopped, as for a self-repair. An alarm for member 0 would
            // outlast that repair.
            Some(HashComparison::Equal) => {
                return tracing::warn!(
                    "a difference was not confirmed; the next check tries again"
                );
            }
            Some(HashComparison::NoMajority { .. }) | None => {}
        }
    }
    if reader.has_alarm(AlarmType::Corrupt) {
        return;
    }
    tracing::error!("voters have different data, and no majority shows which of them is corrupt");
    raise_alarm(&node.proposer, 0);
}

/// `None` if the hashes are not comparable.
async fn compare(
    node: &Node,
    reader: &Reader,
    revision: i64,
    limit: Duration,
) -> Option<HashComparison> {
    let mut voters = reader.members();
    voters.retain(Member::is_full_voter);
    let mut hashes = Vec::new();
    for voter in &voters {
        let digest = if voter.id == node.local.member_id() {
            let own = own_digest(node, reader, revision).await;
            // Without keys, healthy etcd members may have different hashes after a compaction.
            if own.as_ref().is_some_and(|(it, has_keys)| it.has_revision && !has_keys) {
                return Some(HashComparison::Equal);
            }
            own.map(|(digest, _)| digest)
        } else {
            peer_digest(node, voter, revision, limit).await
        };
        hashes.extend(digest.map(|hash| MemberHash { id: voter.id, is_voter: true, hash }));
    }
    let compacted = hashes.first()?.hash.compact_revision;
    let are_comparable = hashes.iter().all(|it| it.hash.compact_revision == compacted);
    are_comparable.then(|| HashComparison::of(voters.len(), &hashes))
}

/// Also returns whether any key exists at the hashed revision.
async fn own_digest(node: &Node, reader: &Reader, revision: i64) -> Option<(Digest, bool)> {
    node.reads.read_barrier().await.ok()?;
    let has_revision = revision <= reader.revision();
    let own = node.database.hash_kv(if has_revision { revision } else { 0 }).await.ok()?;
    let digest = Digest { has_revision, compact_revision: own.compact_revision, hash: own.hash };
    Some((digest, own.has_keys))
}

async fn peer_digest(
    node: &Node,
    voter: &Member,
    revision: i64,
    limit: Duration,
) -> Option<Digest> {
    // After this, lag cannot explain a missing revision.
    node.membership.client_of(voter).ask(limit, client::Client::read_barrier).await.ok()?;
    let fetch = |revision| fetch_hash(&node.membership, voter, revision, limit);
    let (has_revision, answer) = match fetch(revision).await {
        Err(client::Error::Rpc(RpcError::FutureRev)) => (false, fetch(0).await.ok()?),
        answer => (true, answer.ok()?),
    };
    Some(Digest { has_revision, compact_revision: answer.compact_revision, hash: answer.hash })
}
