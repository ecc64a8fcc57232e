//! Gets comparable hashes from the members while clients write and compact.
//!
//! A difference counts only if two attempts show it. Members hash one at a time, since etcd applies
//! no write meanwhile.

use std::time::Duration;

use futures_util::future::join_all;
use retcd_api::etcdserverpb::RangeRequest;
use retcd_client::{Client, Consistency, Error, RpcError};
use retcd_command_line::progress::{Progress, Unit};
use retcd_health::facts::{Facts, Kind, MemberFacts, Missing, Scope};
use retcd_health::hash_comparison::{Content, Digest, Incomparable};

use crate::connector::Connector;
use crate::survey::endpoint::{client, missing};

/// Each attempt may make every member read its whole database.
const ATTEMPTS: usize = 4;
/// The time for the hash of an empty database, without `--command-timeout`.
const HASH_TIMEOUT_MIN: Duration = Duration::from_secs(120);
/// Members do not report the progress of a hash, so the time grows with the database. This rate
/// allows for a slow disk, compressed values and throttling.
const HASHED_BYTES_PER_SECOND: u64 = 5_000_000;

struct Participant<'a> {
    member: &'a mut MemberFacts,
    client: Client,
}

/// Sets the digest of each member. Without a `limit`, the time for a hash depends on its size.
pub(crate) async fn add_hashes(connector: &Connector, facts: &mut Facts, limit: Option<Duration>) {
    facts.request.scope = Scope::Data;
    if facts.hash_cost().is_some() {
        let reason = Missing::because("large etcd members hash only with --hash-large");
        return facts.members.iter_mut().for_each(|member| member.digest = Err(reason.clone()));
    }
    let has_quorum = facts.has_quorum();
    let mut all = Vec::new();
    for member in &mut facts.members {
        let client = match (&member.seen.serves_reads, member.kind) {
            (Err(reason), _) => Err(reason.clone()),
            (_, Kind::Arbiter | Kind::Shadow) => {
                Err(Missing::because("arbiters and shadows are not compared"))
            }
            (Ok(false), _) if has_quorum => Err(Missing::because("it is not caught up")),
            (Ok(_), _) => client(connector, &member.seen.endpoint, connector.command_timeout)
                .map_err(|error| missing(&member.seen.endpoint, &error)),
        };
        match client {
            Ok(client) => all.push(Participant { member, client }),
            Err(reason) => member.digest = Err(reason),
        }
    }
    let (mut has_differed, mut previous_revision, mut was_comparable) = (false, None, true);
    for _ in 0..ATTEMPTS {
        let revisions = ask_each(&mut all, current_revision).await.into_iter();
        let revision = if has_quorum { revisions.max() } else { revisions.min() };
        let Some(revision) = revision.filter(|_| all.len() > 1) else { break };
        // An idle cluster may be compacted at its current revision. Releases then differ in how they answer a request for that
        // revision, but not for revision 0, the current one.
        let is_idle = previous_revision.replace(revision) == Some(revision);
        let revision = if is_idle && !was_comparable { 0 } else { revision };
        if has_quorum {
            // After this, each member has applied the entry that created the revision.
            ask_each(&mut all, async |it| it.client.members(Consistency::Linearizable).await).await;
        }
        let mut results = Vec::new();
        let mut progress = Progress::on_terminal("hash", Unit::Of("members"), all.len() as u64);
        for participant in &all {
            let database_bytes = participant.member.status().map_or(0, |status| status.db_size);
            let limit = limit.unwrap_or_else(|| hash_timeout(database_bytes));
            let result = digest(&participant.client, revision, has_quorum, limit).await;
            // That member may still be hashing, so no other one must begin.
            if matches!(result, Err(Error::DeadlineExceeded { .. })) {
                let name = &participant.member.name;
                let reason = format!("the hash of {name} needs a longer --command-timeout");
                return give_up(all, &reason);
            }
            results.push(result);
            progress.add(1);
        }
        let digests = keep_answering(&mut all, results);
        let digests = match digests.into_iter().collect::<Option<Vec<_>>>() {
            Some(digests) if do_all_match(&digests) == Err(Incomparable::NoKeys) => {
                count_keys(&all, digests).await
            }
            digests => digests,
        };
        let Some((Ok(is_equal), digests)) = digests.map(|it| (do_all_match(&it), it)) else {
            was_comparable = false;
            continue;
        };
        if is_equal || std::mem::replace(&mut has_differed, true) {
            for (participant, digest) in all.iter_mut().zip(digests) {
                participant.member.digest = Ok(digest);
            }
            return;
        }
    }
    let reason = if all.len() > 1 {
        "no common revision and compact revision was found"
    } else {
        "no other member's hash is available"
    };
    give_up(all, reason);
}

fn hash_timeout(database_bytes: i64) -> Duration {
    let bytes = u64::try_from(database_bytes).unwrap_or(0);
    HASH_TIMEOUT_MIN + Duration::from_secs(bytes / HASHED_BYTES_PER_SECOND)
}

fn give_up(all: Vec<Participant<'_>>, reason: &str) {
    for participant in all {
        participant.member.digest = Err(Missing::because(reason));
    }
}

/// Calls all participants, and drops those for which the call fails.
async fn ask_each<T>(
    all: &mut Vec<Participant<'_>>,
    call: impl AsyncFn(&Participant<'_>) -> Result<T, Error>,
) -> Vec<T> {
    let results = join_all(all.iter().map(|it| call(it))).await;
    keep_answering(all, results)
}

fn keep_answering<T>(all: &mut Vec<Participant<'_>>, results: Vec<Result<T, Error>>) -> Vec<T> {
    let mut answers = Vec::new();
    for (participant, result) in std::mem::take(all).into_iter().zip(results) {
        match result {
            Ok(answer) => {
                answers.push(answer);
                all.push(participant);
            }
            Err(error) => {
                participant.member.digest = Err(missing(&participant.member.seen.endpoint, &error));
            }
        }
    }
    answers
}

async fn current_revision(participant: &Participant<'_>) -> Result<i64, Error> {
    let header = participant.client.status().await?.header.unwrap_or_default();
    // A load balancer may choose another member for each connection.
    if header.member_id != participant.member.id() {
        return Err(Error::BadEndpoint("it leads to several members".to_owned()));
    }
    Ok(header.revision)
}

/// `None` if the revision is compacted.
async fn digest(
    client: &Client,
    revision: i64,
    has_quorum: bool,
    limit: Duration,
) -> Result<Option<Digest>, Error> {
    let patient = client.with_timeout(limit);
    let mut reply = patient.hash_kv(revision).await;
    // In a cluster of several releases, etcd 3.5.1 may refuse another member's token, with an error that causes no new login.
    if reply.as_ref().is_err_and(|error| missing("", error) == Missing::Login)
        && client.log_in_now().await.is_ok()
    {
        reply = patient.hash_kv(revision).await;
    }
    match reply {
        Ok(reply) => {
            // Early releases of etcd 3.5 do not name the revision of the hash.
            let named = [revision, reply.hash_revision].into_iter().find(|it| *it > 0);
            Ok(Some(Digest {
                revision: named.unwrap_or_else(|| reply.header.unwrap_or_default().revision),
                content: Content::Hash {
                    compact_revision: reply.compact_revision,
                    hash: reply.hash,
                    has_keys: None,
                },
            }))
        }
        Err(Error::Rpc(RpcError::FutureRev)) if has_quorum => {
            let newest_hash = patient.hash_kv(0).await?.hash;
            Ok(Some(Digest { revision, content: Content::NoRevision { newest_hash } }))
        }
        Err(Error::Rpc(RpcError::Compacted)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Adds whether each member has keys. `None` if the revision has been compacted meanwhile.
async fn count_keys(all: &[Participant<'_>], digests: Vec<Digest>) -> Option<Vec<Digest>> {
    let counted = all.iter().zip(digests).map(|(participant, mut digest)| async move {
        let count = RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            revision: digest.revision,
            count_only: true,
            serializable: true,
            ..RangeRequest::default()
        };
        if let Content::Hash { has_keys, .. } = &mut digest.content {
            match participant.client.range(count).await {
                Err(Error::Rpc(RpcError::Compacted)) => return None,
                // Without a count, the difference of the hashes stands.
                reply => *has_keys = Some(!reply.is_ok_and(|reply| reply.count == 0)),
            }
        }
        Some(digest)
    });
    join_all(counted).await.into_iter().collect()
}

/// Fails unless all digests are comparable with each other.
fn do_all_match(digests: &[Digest]) -> Result<bool, Incomparable> {
    let mut results = digests.iter().flat_map(|a| digests.iter().map(move |b| a.matches(b)));
    results.try_fold(true, |do_match, result| Ok(result? && do_match))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_for_a_hash_grows_with_the_database() {
        let seconds = [-1, 0, 20_000_000_000].map(|bytes| hash_timeout(bytes).as_secs());
        assert_eq!(seconds, [120, 120, 4_120]);
    }
}
