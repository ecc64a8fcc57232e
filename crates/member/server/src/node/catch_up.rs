//! Sends lagging followers the entries that the leader has evicted from memory, and keeps the WAL
//! for them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use retcd_consensus::{CatchUp, EvictedEntries};
use retcd_state_machine::Reader;
use retcd_storage::encryption::Keys;
use retcd_storage::fs::RealFs;
use retcd_storage::wal::ExcerptReader;

use super::Node;

/// The most bytes of entries that are read and sent at once. With the limit of in-flight appends,
/// a follower takes about 32 MiB of the leader's memory.
const EXCERPT_BYTES: usize = 256 << 10;
/// How often a follower that is catching up is checked for free slots. This polls only local state.
const BUSY_POLL: Duration = Duration::from_millis(5);

/// A member for which `may_exceed_quota` holds gets a snapshot instead, whose size is checked.
/// The function is also told whether the entries that the member lacks may include a compaction.
pub(crate) async fn send_evicted_entries<F: Future<Output = bool>>(
    node: &Node,
    reader: &Reader,
    keys: &Keys,
    may_exceed_quota: impl Fn(u64, bool) -> F,
) {
    // When each member last got entries. Its quota is checked once per catch-up.
    let mut checked: BTreeMap<u64, Instant> = BTreeMap::new();
    let idle_poll = 2 * node.local.settings.heartbeat_interval;
    let new_reader =
        || ExcerptReader::new(node.local.profile().layout.wal_dir(), keys.clone(), EXCERPT_BYTES);
    let mut readers: BTreeMap<u64, (ExcerptReader, Instant)> = BTreeMap::new();
    // The compacted revision, and an index at or after the entry that has set it.
    let (mut compacted, mut compaction_index) = (0, 0);
    loop {
        if reader.compacted_revision() > compacted {
            (compacted, compaction_index) = (reader.compacted_revision(), reader.applied_index());
        }
        // An open reader would keep purged segments on the disk.
        readers.retain(|_, (_, used)| used.elapsed() < node.local.election_timeout());
        checked.retain(|_, at| at.elapsed() < node.local.request_timeout());
        keep_wal(node);
        let all = node.replica.raft().evicted_entries();
        if all.is_empty() {
            tokio::time::sleep(if readers.is_empty() { idle_poll } else { BUSY_POLL }).await;
        }
        for wanted @ EvictedEntries { member, first, last, term, .. } in all {
            if !checked.contains_key(&member)
                && may_exceed_quota(member, first <= compaction_index).await
            {
                node.replica.raft().compact_log(first);
                continue;
            }
            checked.insert(member, Instant::now());
            let mut reader = readers.remove(&member).map_or_else(new_reader, |(reader, _)| reader);
            let read = move || (reader.read_term(&RealFs, first..=last, term), reader);
            let Ok((result, reader)) = tokio::task::spawn_blocking(read).await else { return };
            let reason = match result {
                Ok(Some(entries)) => {
                    node.leadership.send_evicted(wanted, entries);
                    readers.insert(member, (reader, Instant::now()));
                    continue;
                }
                Ok(None) => "the segment was purged; see --max-wals".to_owned(),
                Err(error) => error.to_string(),
            };
            tracing::warn!(
                member_id = %format!("{member:x}"),
                index = first,
                reason,
                "cannot read entries for a lagging member from the WAL; it will get a snapshot"
            );
            node.replica.raft().compact_log(first);
        }
    }
}

/// Tells the storage thread which entries the members need, and learns for which it lacked space.
fn keep_wal(node: &Node) {
    let (storage, raft) = (node.database.storage(), node.replica.raft());
    let abandoned = storage.keep_log_for(raft.needed_indexes().collect());
    let mut problems = node.status.outrun.lock();
    problems.retain(|member, _| raft.catch_up_of(*member).is_some());
    for member in abandoned {
        problems.extend(raft.catch_up_of(member).map(|it| (member, outrun(node, member, it))));
    }
}

/// The status of a leader that could not keep the log for a member.
fn outrun(node: &Node, member: u64, catch_up: CatchUp) -> String {
    let committed = node.replica.committed().saturating_sub(catch_up.first_commit);
    let per_second = |entries| per_second(node, entries, catch_up.ticks);
    format!(
        "member {member:x} cannot catch up, and will need a new snapshot: it has received {} \
         entries/s while the cluster has committed {} entries/s, and the leader's disk cannot keep \
         more of the WAL; add disk space or reduce the writes",
        per_second(catch_up.received_entries),
        per_second(committed),
    )
}

/// The status of a follower that lags, if its pace is known.
pub(crate) fn describe_pace(node: &Node) -> Option<String> {
    let pace = node.replica.raft().pace()?;
    let per_second = |entries| per_second(node, entries, pace.ticks as u64);
    let rates = format!(
        "it applies {} entries/s while the cluster commits {} entries/s",
        per_second(pace.applied),
        per_second(pace.committed)
    );
    let behind = pace.behind;
    Some(match pace.applied.checked_sub(pace.committed).filter(|gain| *gain > 0) {
        Some(gain) => {
            let seconds = behind.div_ceil(per_second(gain).max(1));
            format!("{rates}, and will make up {behind} entries in about {seconds} s")
        }
        None => {
            format!("it is {behind} entries behind, and cannot catch up at these rates: {rates}")
        }
    })
}

fn per_second(node: &Node, count: u64, ticks: u64) -> u64 {
    let millis = node.local.settings.heartbeat_interval.as_millis() * u128::from(ticks);
    u64::try_from(u128::from(count) * 1000 / millis.max(1)).unwrap_or(u64::MAX)
}
