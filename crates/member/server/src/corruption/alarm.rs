//! Raises the CORRUPT alarm, and finds the corrupt voters after a check has only seen a difference.
//!
//! An alarm for member 0 refuses writes until an operator disarms it, also after a self-repair. So
//! it is never raised while a connected voter could still show which member is corrupt.

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_health::hash_comparison::{Content, Digest, HashComparison, HashReply, MemberHash};
use retcd_peer::client::{self, Client};
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;

use super::hashes::{self, own_digest, peer_digest, revision_to_request};
use crate::node::{Node, Proposer, Request};

/// A compaction or a restart may spoil an attempt. The pause between two is an election timeout.
const ATTEMPTS: usize = 3;

pub(super) const NO_MAJORITY: &str =
    "voters have different data, and no majority shows which of them is corrupt";

/// What the voters' current data says about a difference.
pub(super) enum Confirmation {
    /// These voters have the same data, and the others are missing.
    Agreed(Vec<u64>),
    /// The voters that differ from a majority get the alarm.
    Outliers,
    /// Member 0 gets the alarm.
    NoMajority,
    /// No alarm is raised; the next check tries again.
    Postponed,
}

/// Compares the current data of all full voters, and raises the alarm for those that differ from a
/// majority, or else for member 0. `revision` is the highest that any voter has reported.
pub(super) async fn confirm_and_raise(node: &Node, reader: &Reader, revision: i64) -> Confirmation {
    let (mut revision, mut retries) = (revision, 1..ATTEMPTS);
    loop {
        let voters = fetch_from_voters(node, reader, &mut revision).await;
        match HashComparison::of(&voters) {
            HashComparison::Outliers(ids) => {
                for id in ids {
                    raise(&node.proposer, id);
                }
                return Confirmation::Outliers;
            }
            HashComparison::NoMajority { .. } | HashComparison::AskAgain { .. }
                if retries.next().is_some() =>
            {
                tokio::time::sleep(node.local.election_timeout()).await;
            }
            HashComparison::NoMajority { .. } => {
                if reader.has_alarm(pb::AlarmType::Corrupt) {
                    return Confirmation::Postponed;
                }
                tracing::error!("{NO_MAJORITY}");
                raise(&node.proposer, 0);
                return Confirmation::NoMajority;
            }
            // The differing voter may have stopped, as for a self-repair.
            result @ (HashComparison::Equal | HashComparison::AskAgain { .. }) => {
                tracing::warn!("a difference was not confirmed; the next check tries again");
                if result != HashComparison::Equal {
                    return Confirmation::Postponed;
                }
                let present = voters.iter().filter(|voter| voter.reply != HashReply::Missing);
                return Confirmation::Agreed(present.map(|voter| voter.id).collect());
            }
        }
    }
}

pub(super) fn activation(member_id: u64) -> pb::AlarmRequest {
    pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate as i32,
        member_id,
        alarm: pb::AlarmType::Corrupt as i32,
    }
}

pub(super) fn raise(proposer: &Proposer, member_id: u64) {
    if let Err(error) = proposer.propose_detached(Request::Alarm, &activation(member_id), None) {
        tracing::warn!(
            %error,
            corrupt_member_id = %format!("{member_id:x}"),
            "could not raise the CORRUPT alarm; the next check tries again"
        );
    }
}

pub(super) fn report_non_voter(id: u64) {
    tracing::error!(
        corrupt_member_id = %format!("{id:x}"),
        "a non-voting member has different data; no alarm is raised. Unless it stops by itself, replace it"
    );
}

/// The digests of all full voters at `revision`, which is raised to the highest that is seen.
///
/// Each voter passes a read barrier before it hashes, so lag cannot explain a missing revision. Nor
/// can it explain another compact revision, unless the cluster has compacted meanwhile.
async fn fetch_from_voters(node: &Node, reader: &Reader, revision: &mut i64) -> Vec<MemberHash> {
    let own_id = node.local.member_id();
    let vote = |id, reply| MemberHash { id, is_voter: true, reply };
    let undecided = vec![vote(own_id, HashReply::Pending)];
    if node.reads.read_barrier().await.is_err() {
        return undecided;
    }
    let compacted = reader.compacted_revision();
    let wanted = reader.revision().max(*revision);
    let requested = revision_to_request(wanted, compacted);
    let own = match node.database.hash_kv(requested).await {
        Err(RpcError::FutureRev) => node.database.hash_kv(0).await,
        own => own,
    };
    let Ok(own) = own else { return undecided };
    let mut votes = Vec::new();
    for voter in reader.members().iter().filter(|member| member.is_full_voter()) {
        let digest = if voter.id == own_id {
            Ok(own_digest(&own))
        } else {
            fetch_caught_up(node, voter, requested, own.has_keys).await
        };
        let reply = match digest {
            Ok(Digest { revision, content: Content::Hash { hash, .. } }) if revision < wanted => {
                let content = Content::NoRevision { newest_hash: hash };
                HashReply::Digest(Digest { revision: wanted, content })
            }
            Ok(digest) => {
                *revision = digest.revision.max(*revision);
                HashReply::Digest(digest)
            }
            Err(_) if node.membership.network().active_since(voter.id).is_some() => {
                HashReply::Pending
            }
            Err(_) => HashReply::Missing,
        };
        votes.push(vote(voter.id, reply));
    }
    // The answer to a request for the current hash may be outdated; see `may_be_outdated`.
    if requested > 0
        && node.reads.read_barrier().await.is_ok()
        && reader.compacted_revision() == compacted
    {
        for vote in &mut votes {
            if let HashReply::Digest(Digest { content, .. }) = &mut vote.reply
                && let Content::Hash { compact_revision, hash, .. } = *content
                && compact_revision.max(0) != compacted.max(0)
            {
                *content = Content::OtherCompaction { compact_revision, hash };
            }
        }
    }
    votes
}

/// The voter's digest at the `requested` revision, or at its current one if it lacks that.
async fn fetch_caught_up(
    node: &Node,
    voter: &Member,
    requested: i64,
    has_own_keys: bool,
) -> Result<Digest, client::Error> {
    let limit = node.local.request_timeout();
    node.membership.client_of(voter).ask(limit, Client::read_barrier).await?;
    match hashes::fetch(node, voter, requested).await {
        Err(client::Error::Rpc(RpcError::FutureRev)) => {
            Ok(peer_digest(&hashes::fetch(node, voter, 0).await?, 0, has_own_keys))
        }
        answer => Ok(peer_digest(&answer?, requested, has_own_keys)),
    }
}
