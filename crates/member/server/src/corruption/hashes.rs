//! Requests for members' hashes, and their conversion into the input of a comparison.

use retcd_api::error::RpcError;
use retcd_health::hash_comparison::{
    Content, Digest, HashComparison, HashReply, Incomparable, MemberHash,
};
use retcd_peer::client;
use retcd_peer::requests::{HashAnswer, HashRequest};
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;
use retcd_state_machine::mvcc::HashKv;

use crate::node::{Database, Node};

/// Another member's answer to [`fetch_all`].
#[derive(Debug)]
pub(super) struct PeerHash {
    pub(super) id: u64,
    pub(super) is_voter: bool,
    pub(super) urls: Vec<String>,
    pub(super) answer: Result<HashAnswer, client::Error>,
}

impl PeerHash {
    pub(super) fn is_comparable(&self, own: &HashKv) -> bool {
        matches!(self.compared(own), Some((_, Ok(_))))
    }

    /// The answer, and whether it matches `own`.
    pub(super) fn compared(
        &self,
        own: &HashKv,
    ) -> Option<(&HashAnswer, Result<bool, Incomparable>)> {
        let answer = self.answer.as_ref().ok()?;
        Some((answer, own_digest(own).matches(&counterpart_digest(own, answer))))
    }
}

/// Compares `own`, the hash of member `id`, with the answers to [`fetch_all`].
pub(super) fn compare(id: u64, is_voter: bool, own: &HashKv, peers: &[PeerHash]) -> HashComparison {
    let mut members = vec![MemberHash { id, is_voter, reply: HashReply::Digest(own_digest(own)) }];
    members.extend(peers.iter().map(|peer| {
        let reply = match &peer.answer {
            Ok(answer) => HashReply::Digest(counterpart_digest(own, answer)),
            Err(error) if error.is_refusal() => HashReply::Pending,
            Err(_) => HashReply::Missing,
        };
        MemberHash { id: peer.id, is_voter: peer.is_voter, reply }
    }));
    HashComparison::of(&members)
}

/// Hashes this member's data where another member has hashed its own, and compares the two.
/// `requested` is the revision of the request that led to `answer`.
pub(crate) async fn matches_own_data(
    database: &Database,
    answer: &HashAnswer,
    requested: i64,
) -> Result<Result<bool, Incomparable>, RpcError> {
    let revision = hashed_revision(answer, requested);
    match database.hash_kv(revision_to_request(revision, answer.compact_revision)).await {
        Ok(own) => Ok(own_digest(&own).matches(&peer_digest(answer, requested, own.has_keys))),
        Err(RpcError::Compacted) => Ok(Err(Incomparable::Position)),
        Err(error) => Err(error),
    }
}

/// Requests the counterpart of `own` from all other members with keys. They hash one at a time,
/// since etcd applies no write meanwhile.
pub(super) async fn fetch_all(node: &Node, reader: &Reader, own: &HashKv) -> Vec<PeerHash> {
    let mut hashes = Vec::new();
    for member in reader.members() {
        if member.id == node.local.member_id() || !member.holds_keys() {
            continue;
        }
        let answer = fetch_counterpart(node, &member, own).await;
        if let Err(error) = &answer {
            tracing::warn!(
                requested_revision = own.hash_revision,
                remote_peer_id = %format!("{:x}", member.id),
                %error,
                "failed hash kv request"
            );
        }
        let Member { id, is_learner, peer_urls: urls, .. } = member;
        hashes.push(PeerHash { id, is_voter: !is_learner, urls, answer });
    }
    hashes
}

/// Requests a member's hash at the revision of `own`. If that is the compact revision and the
/// answer is not comparable, falls back to the current hash of a member that is at that revision.
async fn fetch_counterpart(
    node: &Node,
    member: &Member,
    own: &HashKv,
) -> Result<HashAnswer, client::Error> {
    let revision = own.hash_revision;
    let answer = fetch(node, member, revision).await;
    let may_be_at_revision = match &answer {
        Ok(it) => it.header.revision == revision && it.compact_revision < revision,
        // Early releases of etcd 3.5 refuse the compact revision.
        Err(error) => matches!(error, client::Error::Rpc(RpcError::Compacted)),
    };
    if may_be_at_revision
        && revision == own.compact_revision
        && let Ok(current) = fetch(node, member, 0).await
        && hashed_revision(&current, 0) == revision
    {
        return Ok(current);
    }
    answer
}

/// Requests a member's hash at `revision`, or at its current revision for 0.
pub(super) async fn fetch(
    node: &Node,
    member: &Member,
    revision: i64,
) -> Result<HashAnswer, client::Error> {
    request(node, member, HashRequest { revision, ..HashRequest::default() }).await
}

pub(super) async fn request(
    node: &Node,
    member: &Member,
    request: HashRequest,
) -> Result<HashAnswer, client::Error> {
    // A hash is expensive, so the next URL is tried only after a whole timeout.
    let urls = u32::try_from(member.peer_urls.len()).unwrap_or(u32::MAX);
    let limit = node.database.hash_timeout().saturating_mul(urls);
    node.membership.client_of(member).ask(limit, |client| client.hash(request)).await
}

/// The argument of a hash request for `revision`, in a store that is at this compact revision.
///
/// A request for the compact revision itself returns the hash from before that compaction, but only
/// at members that have finished it since their start. The current revision has no such hash.
pub(super) fn revision_to_request(revision: i64, compact_revision: i64) -> i64 {
    if revision == compact_revision { 0 } else { revision }
}

/// Whether a request for the current hash must be repeated with the revision of the answer's
/// header. After a compaction at revision 0, etcd answers with the stored hash of that compaction.
pub(crate) fn may_be_outdated(answer: &HashAnswer, reader: &Reader) -> bool {
    answer.compact_revision < 0 && reader.compacted_revision() >= 0
}

pub(super) fn own_digest(own: &HashKv) -> Digest {
    let HashKv { hash, compact_revision, hash_revision: revision, has_keys, .. } = *own;
    Digest { revision, content: Content::Hash { compact_revision, hash, has_keys: Some(has_keys) } }
}

/// Unless an answer says whether the member has keys, it must have some if this member has.
pub(super) fn peer_digest(answer: &HashAnswer, requested: i64, has_own_keys: bool) -> Digest {
    let HashAnswer { hash, compact_revision, .. } = *answer;
    let has_keys = answer.has_keys.or_else(|| has_own_keys.then_some(true));
    let content = Content::Hash { compact_revision, hash, has_keys };
    Digest { revision: hashed_revision(answer, requested), content }
}

fn counterpart_digest(own: &HashKv, answer: &HashAnswer) -> Digest {
    peer_digest(answer, own.hash_revision, own.has_keys)
}

/// Releases of etcd before 3.6 do not name the revision of the hash.
fn hashed_revision(answer: &HashAnswer, requested: i64) -> i64 {
    let named = [requested, answer.hash_revision].into_iter().find(|it| *it > 0);
    named.unwrap_or(answer.header.revision)
}

#[cfg(test)]
pub(super) mod tests {
    use retcd_peer::requests::HashHeader;

    use super::*;

    pub(crate) const LEADER: u64 = 1;

    /// The leader's hash, at current revision 9.
    pub(crate) fn own(hash: u32, hash_revision: i64, compact_revision: i64) -> HashKv {
        HashKv { hash, compact_revision, hash_revision, current_revision: 9, has_keys: true }
    }

    /// The answer of a member at current `revision`.
    pub(crate) fn answer(hash: u32, revision: i64, compact_revision: i64) -> HashAnswer {
        HashAnswer {
            header: HashHeader { revision },
            hash,
            compact_revision,
            ..HashAnswer::default()
        }
    }

    /// Voters with the IDs from 2 on. One without an answer lags.
    pub(crate) fn peers(answers: &[Option<HashAnswer>]) -> Vec<PeerHash> {
        let peer = |(id, answer): (u64, &Option<HashAnswer>)| {
            let answer = answer.ok_or(client::Error::Rpc(RpcError::FutureRev));
            PeerHash { id, is_voter: true, urls: Vec::new(), answer }
        };
        (2..).zip(answers).map(peer).collect()
    }

    #[test]
    fn a_majority_outvotes_a_member() {
        let outvoted = |answers: &[Option<HashAnswer>]| {
            compare(LEADER, true, &own(7, 9, 4), &peers(answers)).names(LEADER)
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
}
