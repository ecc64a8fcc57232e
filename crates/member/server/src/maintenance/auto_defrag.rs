//! Automatic defragmentation: returns space that compaction has freed to the disk, and disarms
//! NOSPACE once the database fits its quota.

use std::time::{Duration, Instant};

use retcd_api::etcdserverpb as pb;
use retcd_config::{Config, logging};
use retcd_state_machine::Reader;
use retcd_state_machine::backend::Size;

use super::stale_alarms;
use crate::node::Node;

const PERIOD: Duration = Duration::from_secs(1);
/// The pause between automatic defragmentations, each of which rewrites all live data.
const DEFRAG_PAUSE: Duration = Duration::from_secs(600);
/// The pause while NOSPACE is raised.
const ALARM_DEFRAG_PAUSE: Duration = Duration::from_secs(60);
/// Less free space than this is not worth a defragmentation.
const FREE_BYTES_MIN: u64 = 64 << 20;

/// Whether a defragmentation is worthwhile: at least half of the file, and at least [`FREE_BYTES_MIN`], is free.
fn is_fragmented(size: Size) -> bool {
    let free = size.total_bytes.saturating_sub(size.in_use_bytes);
    free >= size.in_use_bytes.max(FREE_BYTES_MIN)
}

/// Detects free pages that writes cannot use, because large values need adjacent ones.
#[derive(Default)]
struct UnusedFreeSpace {
    /// The smallest size of the file since a quarter of it became free.
    file_bytes_min: Option<u64>,
}

impl UnusedFreeSpace {
    const GROWTH_BYTES_MIN: u64 = 4 << 20;

    /// Returns true if the file has grown by an eighth while a quarter of it was free.
    fn observe(&mut self, size: Size) -> bool {
        let total = size.total_bytes;
        let is_sparse = total.saturating_sub(size.in_use_bytes) >= total / 4;
        self.file_bytes_min = is_sparse.then(|| self.file_bytes_min.unwrap_or(total).min(total));
        self.file_bytes_min.is_some_and(|min| total - min >= (min / 8).max(Self::GROWTH_BYTES_MIN))
    }
}

/// `part` percent of `quota`.
fn percent(quota: u64, part: u64) -> u64 {
    quota / 100 * part
}

pub(crate) async fn run(node: &Node, reader: &Reader, config: &Config) {
    let quota = config.quota_backend_bytes.unwrap_or(u64::MAX);
    let mut shrunk: Option<Instant> = None;
    let mut below_quota_since: Option<Instant> = None;
    let mut is_warned = false;
    let mut free_space = UnusedFreeSpace::default();
    loop {
        tokio::time::sleep(PERIOD).await;
        let size = reader.size();
        if size.total_bytes > percent(quota, 80) && !is_warned {
            tracing::warn!(
                current_db_size = logging::size(size.total_bytes),
                current_db_size_in_use = logging::size(size.in_use_bytes),
                quota_size = logging::size(quota),
                "the database has reached 80% of its quota; delete keys, compact, or raise --quota-backend-bytes"
            );
        }
        is_warned = size.total_bytes > percent(quota, if is_warned { 75 } else { 80 });

        let mut alarms = stale_alarms::of_removed_members(&node.status, reader);
        alarms.extend(
            reader.alarms().into_iter().filter(|it| it.member_id == node.local.member_id()),
        );
        alarms.retain(|alarm| alarm.alarm() == pb::AlarmType::Nospace);
        let has_free_space = !alarms.is_empty() && size.in_use_bytes <= percent(quota, 80);
        below_quota_since =
            if has_free_space { below_quota_since.or_else(|| Some(Instant::now())) } else { None };
        let ends_alarm = below_quota_since
            .zip(config.auto_disarm_after)
            .is_some_and(|(since, disarm_after)| since.elapsed() >= disarm_after);
        let is_due = |pause| shrunk.is_none_or(|shrunk| shrunk.elapsed() >= pause);
        // A running compaction is about to free more space, so defragment after it.
        let is_compacting = reader.finished_compaction_revision() < reader.compacted_revision();
        let is_wasteful = free_space.observe(size) || is_fragmented(size);
        if ends_alarm && size.total_bytes <= percent(quota, 90) {
            if alarms.iter().all(|alarm| stale_alarms::disarm(&node.proposer, alarm)) {
                tracing::info!("the database has free space again; disarming the NOSPACE alarm");
            }
            below_quota_since = None;
        } else if ends_alarm && is_due(ALARM_DEFRAG_PAUSE)
            || is_wasteful && !is_compacting && is_due(DEFRAG_PAUSE)
        {
            shrunk = Some(Instant::now());
            if let Err(error) = node.database.defragment().await {
                tracing::warn!(%error, "could not reclaim the database's free space");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_rewritten_when_half_of_it_is_free() {
        let size =
            |total: u64, in_use: u64| Size { total_bytes: total << 20, in_use_bytes: in_use << 20 };
        assert!(is_fragmented(size(1000, 500)));
        assert!(!is_fragmented(size(1000, 501)));
        assert!(is_fragmented(size(65, 1)));
        assert!(!is_fragmented(size(60, 1)), "there is little to gain");
    }

    #[test]
    fn a_file_is_rewritten_when_it_grows_despite_free_pages() {
        let last = |sizes: &[(u64, u64)]| {
            let mut free_space = UnusedFreeSpace::default();
            sizes.iter().fold(false, |_, (total, in_use)| {
                free_space.observe(Size { total_bytes: total << 20, in_use_bytes: in_use << 20 })
            })
        };
        assert!(last(&[(120, 61), (135, 76)]));
        assert!(!last(&[(120, 61), (134, 75)]));
        assert!(!last(&[(120, 61), (120, 119), (180, 119)]), "the free pages were used first");
        assert!(!last(&[(120, 61), (180, 121), (121, 90)]), "it was defragmented");
    }
}
