//! The divergence check of a cluster with etcd members.
//!
//! Releases of etcd differ from each other, and from retcd, in how they apply some odd requests. While the cluster is mixed, each
//! retcd voter therefore asks the others for the hash of their newest revision, and compares it with its own of that revision. A
//! member that has only skipped a write looks like a lagging member, and is detected after the next write.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use retcd_api::etcdserverpb::AlarmType;
use retcd_health::hash_comparison::Incomparable;
use retcd_peer::requests::HashAnswer;
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;

use super::{alarm, hashes};
use crate::node::Node;

const PERIOD_MIN: Duration = Duration::from_secs(2);
/// etcd reads its whole database for a hash. The pause is this many times as long as the last comparison.
const PAUSE_FACTOR: u32 = 30;

/// The result of one round, by member ids.
#[derive(Debug, Default)]
struct DivergenceRound {
    equal: BTreeSet<u64>,
    different: BTreeSet<u64>,
    /// The highest revision that a voter has reported.
    revision: i64,
}

/// Raises the CORRUPT alarm if a voter differs in two consecutive rounds.
pub(crate) async fn check(node: &Node, reader: &Reader) {
    let (mut pause, mut suspects) = (PERIOD_MIN, BTreeSet::new());
    // The applied index at which all members were last found equal. The revision would not do: an entry may have changed only
    // another member's keys.
    let mut checked = None;
    loop {
        tokio::time::sleep(std::mem::replace(&mut pause, PERIOD_MIN)).await;
        let is_due = reader.may_have_etcd_members()
            && node.status.serving_leader().is_some()
            && !node.status.is_learner()
            && !reader.has_alarm(AlarmType::Corrupt);
        let applied = Some(reader.applied_index());
        if !is_due || applied == checked {
            suspects.clear();
            continue;
        }
        let members = reader.members();
        let (mut found, slowest) = compare(node, reader).await;
        // Learners need not answer: a shadow never does.
        let is_complete = found.different.is_empty()
            && members.iter().all(|it| {
                it.is_learner || it.id == node.local.member_id() || found.equal.contains(&it.id)
            });
        checked = applied.filter(|_| is_complete);
        let earlier = std::mem::replace(&mut suspects, found.different.clone());
        // A first mismatch is confirmed without the long pause.
        if suspects.is_empty() || !earlier.is_empty() {
            pause = PERIOD_MIN.max(slowest * PAUSE_FACTOR);
        }
        found.different.retain(|id| earlier.contains(id));
        let voters = members.iter().filter(|it| !it.is_learner).map(|it| it.id).collect();
        found.different.difference(&voters).for_each(|id| alarm::report_non_voter(*id));
        if !found.different.is_disjoint(&voters) {
            alarm::confirm_and_raise(node, reader, found.revision).await;
        }
    }
}

/// Compares each other member's hash with the local one. Also returns how long the slowest request took.
async fn compare(node: &Node, reader: &Reader) -> (DivergenceRound, Duration) {
    let (mut comparison, mut answers) = (DivergenceRound::default(), Vec::new());
    // One at a time, since etcd applies no write while it hashes.
    for member in reader.members().into_iter().filter(|it| it.id != node.local.member_id()) {
        let began = Instant::now();
        let answer = fetch_current(node, reader, &member).await;
        if let Some(answer) = answer.filter(|_| !member.is_learner) {
            comparison.revision = comparison.revision.max(answer.header.revision);
        }
        answers.push((member.id, answer, began.elapsed()));
    }
    // Timeouts count too: that member may still be reading its database.
    let slowest = answers.iter().map(|(_, _, took)| *took).max().unwrap_or_default();
    // After this, this member has applied every entry that another one had applied when it answered.
    if node.reads.read_barrier().await.is_err() {
        return (comparison, slowest);
    }
    for (id, answer, _) in answers {
        let Some(answer) = answer else { continue };
        match is_equal(node, reader, &answer).await {
            Some(true) => drop(comparison.equal.insert(id)),
            Some(false) => {
                tracing::error!(
                    remote_peer_id = %format!("{id:x}"),
                    remote_peer_revision = answer.header.revision,
                    local_member_revision = reader.revision(),
                    "a member of this mixed cluster has different data than this one"
                );
                comparison.different.insert(id);
            }
            None => {}
        }
    }
    (comparison, slowest)
}

async fn fetch_current(node: &Node, reader: &Reader, member: &Member) -> Option<HashAnswer> {
    let answer = hashes::fetch(node, member, 0).await.ok()?;
    if !hashes::may_be_outdated(&answer, reader) {
        return Some(answer);
    }
    let hash_revision = answer.header.revision;
    Some(HashAnswer { hash_revision, ..hashes::fetch(node, member, hash_revision).await.ok()? })
}

/// `None` if the hashes cannot be compared.
async fn is_equal(node: &Node, reader: &Reader, other: &HashAnswer) -> Option<bool> {
    if hashes::hashed_revision(other, 0) > reader.revision() {
        return Some(false);
    }
    match hashes::matches_own_data(&node.database, other, 0).await.ok()? {
        Ok(is_equal) => Some(is_equal),
        // Another hash would show no more, so the check rests until the next write.
        Err(Incomparable::NoKeys) => Some(true),
        Err(Incomparable::Position) => None,
    }
}
