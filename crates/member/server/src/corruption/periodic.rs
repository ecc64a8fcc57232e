//! The periodic corruption check, `--corrupt-check-time`: the hashes of all members' current data.

use retcd_api::error::RpcError;
use retcd_config::{Config, logging};
use retcd_health::hash_comparison::HashComparison;
use retcd_state_machine::Reader;
use retcd_state_machine::mvcc::HashKv;

use super::alarm;
use super::hashes::{self, PeerHash, own_digest};
use crate::node::Node;

/// Periodically, the leader checks all members' hashes.
pub(crate) async fn check(node: &Node, reader: &Reader, config: &Config) {
    let Some(period) = config.corrupt_check_time else { return };
    tracing::info!(
        local_member_id = %format!("{:x}", node.local.member_id()),
        interval = %logging::took(period),
        "enabled corruption checking"
    );
    loop {
        tokio::time::sleep(period).await;
        if node.status.is_leader()
            && let Err(error) = check_as_leader(node, reader).await
        {
            tracing::warn!(%error, "failed to check hash KV");
        }
    }
}

async fn check_as_leader(node: &Node, reader: &Reader) -> Result<(), RpcError> {
    let leader = node.local.member_id();
    let before = node.database.hash_kv(0).await?;
    let peers = hashes::fetch_all(node, reader, &before).await;
    // After this the leader has applied everything that a follower had applied when it answered.
    node.reads.read_barrier().await?;
    let after = node.database.hash_kv(0).await?;
    let (voters, others): (Vec<_>, Vec<_>) = peers.iter().partition(|peer| peer.is_voter);
    if let Some(id) = suspect(leader, &before, &after, voters.iter().copied()) {
        let mut ids = match hashes::compare(leader, true, &before, &peers) {
            // The leader's own two hashes contradict each other.
            _ if id == leader => vec![leader],
            HashComparison::Outliers(ids) => ids,
            HashComparison::Equal
            | HashComparison::NoMajority { .. }
            | HashComparison::AskAgain { .. } => Vec::new(),
        };
        ids.retain(|id| others.iter().all(|peer| peer.id != *id));
        if ids.is_empty() {
            let revisions = voters.iter().flat_map(|it| &it.answer).map(|it| it.header.revision);
            let newest = revisions.max().unwrap_or(0);
            alarm::confirm_and_raise(node, reader, newest).await;
        }
        for id in ids {
            alarm::raise(&node.proposer, id);
        }
    } else if let Some(id) = suspect(leader, &before, &after, others) {
        alarm::report_non_voter(id);
    }
    let number_of_peers_checked = peers.iter().filter(|peer| peer.answer.is_ok()).count();
    tracing::info!(number_of_peers_checked, "finished peer corruption check");
    Ok(())
}

/// Returns the first member that contradicts the leader; either may be corrupt. `before` and `after`
/// are the leader's hashes from before and after fetching those of `peers`.
fn suspect<'a>(
    leader: u64,
    before: &HashKv,
    after: &HashKv,
    peers: impl IntoIterator<Item = &'a PeerHash>,
) -> Option<u64> {
    if own_digest(before).matches(&own_digest(after)) == Ok(false) {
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
    peers.into_iter().find_map(|member| {
        let (id, (peer, matches)) = (member.id, member.compared(before)?);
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
        } else if matches == Ok(false) {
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
        Some(id)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::corruption::hashes::tests::{LEADER, answer, own, peers};

    #[test]
    fn the_member_whose_data_contradict_the_leaders_is_suspected() {
        let (before, after) = (own(7, 9, 4), own(7, 9, 4));
        let suspected = |answers: &[_]| suspect(LEADER, &before, &after, &peers(answers));
        assert_eq!(suspected(&[Some(answer(7, 9, 4)), Some(answer(7, 8, 4))]), None);
        assert_eq!(suspected(&[Some(answer(7, 9, 4)), Some(answer(8, 9, 4))]), Some(3));
        assert_eq!(suspected(&[Some(answer(7, 10, 4))]), Some(2), "ahead of the leader");
        assert_eq!(suspected(&[Some(answer(8, 9, 5))]), Some(2), "compacted before the leader");
        assert_eq!(suspected(&[Some(answer(8, 9, 3))]), None, "not comparable");
        assert_eq!(suspect(LEADER, &own(7, 9, 4), &own(8, 9, 4), &[]), Some(LEADER));
        assert_eq!(suspect(LEADER, &own(7, 9, 4), &own(8, 9, 5), &[]), None, "it has compacted");
    }
}
