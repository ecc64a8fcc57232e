//! The initial corruption check: a member that restarts does not serve if its data differs from a
//! voter's, unless a majority agrees with it.

use retcd_api::error::RpcError;
use retcd_config::logging;
use retcd_health::hash_comparison::HashComparison;
use retcd_peer::client;
use retcd_state_machine::Reader;
use retcd_state_machine::mvcc::HashKv;

use super::hashes::{self, PeerHash};
use crate::node::Node;

/// Why the initial corruption check failed.
#[derive(Debug, thiserror::Error)]
pub enum InitialCheckError {
    #[error("{member:x} failed to fetch hash ({reason})")]
    OwnHash { member: u64, reason: RpcError },
    #[error("{member:x} found data inconsistency with peers")]
    Inconsistent {
        member: u64,
        /// A majority of the voters agrees on a different hash.
        is_outvoted: bool,
        revision: i64,
    },
}

/// Compares hashes with all other members. Those that do not answer are ignored.
pub(crate) async fn check(node: &Node, reader: &Reader) -> Result<(), InitialCheckError> {
    let member = node.local.member_id();
    let local_member_id = format!("{member:x}");
    let timeout = logging::took(node.local.request_timeout());
    tracing::info!(local_member_id, %timeout, "starting initial corruption check");
    let own = node.database.hash_kv(0).await;
    let own = own.map_err(|reason| InitialCheckError::OwnHash { member, reason })?;
    let peers = hashes::fetch_all(node, reader, &own).await;
    let differing = peers.iter().filter(|peer| differs(member, &own, peer));
    if differing.filter(|peer| peer.is_voter).count() > 0 {
        let is_voter = reader.member(member).is_none_or(|it| !it.is_learner);
        let comparison = hashes::compare(member, is_voter, &own, &peers);
        let is_outvoted = comparison.names(member);
        if is_outvoted || !matches!(comparison, HashComparison::Outliers(_)) {
            return Err(InitialCheckError::Inconsistent {
                member,
                is_outvoted,
                revision: own.hash_revision,
            });
        }
    }
    tracing::info!(local_member_id, "initial corruption checking passed; no corruption");
    Ok(())
}

/// Whether the peer has different data. Hashes that cannot be compared are only logged.
fn differs(member: u64, own: &HashKv, peer: &PeerHash) -> bool {
    let is_different = matches!(peer.compared(own), Some((_, Ok(false))));
    let message = match &peer.answer {
        Ok(_) if is_different => "found different hash values from remote peer",
        Ok(answer)
            if answer.hash != own.hash && answer.compact_revision != own.compact_revision =>
        {
            "found different compact revision values from remote peer"
        }
        Err(client::Error::Rpc(RpcError::FutureRev)) => "cannot fetch hash from slow remote peer",
        Err(client::Error::Rpc(RpcError::Compacted)) => {
            "cannot fetch hash from remote peer; local member is behind"
        }
        Err(client::Error::OtherCluster) => "cluster ID mismatch",
        Ok(_) | Err(_) => return false,
    };
    let answer = peer.answer.as_ref().ok();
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
    is_different
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::corruption::hashes::tests::{LEADER, answer, own, peers};

    #[test]
    fn a_start_fails_only_for_other_data_with_the_same_compaction() {
        let own = own(7, 9, 4);
        let differs = |answer| differs(LEADER, &own, &peers(&[answer])[0]);
        assert!(differs(Some(answer(8, 9, 4))));
        assert!(!differs(Some(answer(7, 9, 4))));
        assert!(!differs(Some(answer(8, 9, 5))), "it has compacted more");
        assert!(!differs(None), "it lags behind");
    }
}
