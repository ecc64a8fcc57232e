//! An arbiter's tasks: it reports where its log begins, and reads the log for a lagging member.

use std::time::Duration;

use retcd_storage::encryption::Keys;
use retcd_storage::fs::RealFs;
use retcd_storage::wal;

use super::Node;

/// The most bytes of entries that are read and sent at once.
const EXCERPT_BYTES: usize = 512 << 10;
/// How often a leading arbiter checks for lagging members, and a following arbiter for leadership. Both poll only local state.
const LEADING_POLL: Duration = Duration::from_millis(2);
const FOLLOWING_POLL: Duration = Duration::from_millis(20);

/// Reports the first index of the WAL to Raft, once segments have been purged.
///
/// The oldest tenth of the segments is excluded, since it may be purged before a member needs it.
pub(crate) async fn report_log_start(node: &Node) {
    loop {
        let dir = node.local.profile().layout.wal_dir();
        let listed = tokio::task::spawn_blocking(move || wal::list_segments(&RealFs, &dir)).await;
        if let Ok(Ok(segments)) = listed
            && segments[0].sequence > 0
        {
            // A segment's first entry cannot be sent: it only supplies the previous log term for the next entry.
            node.replica.raft().note_log_start(segments[segments.len() / 10].first_index + 1);
        }
        tokio::time::sleep(node.local.settings.heartbeat_interval).await;
    }
}

/// While this arbiter leads, sends lagging members the entries that remain only in the WAL.
pub(crate) async fn send_missing_entries(node: &Node, keys: &Keys) {
    let dir = node.local.profile().layout.wal_dir();
    let mut warned = None;
    let mut reader = None;
    loop {
        let leads = node.status.leader() == Some(node.local.member_id());
        if !leads {
            // An open reader would keep purged segments on the disk.
            reader = None;
        }
        tokio::time::sleep(if leads { LEADING_POLL } else { FOLLOWING_POLL }).await;
        let Some(missing) = node.replica.raft().missing_entries() else { continue };
        let mut moved = reader
            .take()
            .unwrap_or_else(|| wal::ExcerptReader::new(dir.clone(), keys.clone(), EXCERPT_BYTES));
        let mut read = tokio::task::spawn_blocking(move || {
            moved.read(&RealFs, missing.after, missing.until).map(|excerpt| (moved, excerpt))
        });
        let read = loop {
            match tokio::time::timeout(FOLLOWING_POLL, &mut read).await {
                Ok(read) => break read,
                Err(_) => node.replica.raft().note_log_read(),
            }
        };
        let excerpt = match read {
            Ok(Ok((returned, excerpt))) => {
                reader = Some(returned);
                excerpt
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot read old entries of the log, trying again");
                continue;
            }
            Err(_) => return,
        };
        let oldest = excerpt.as_ref().map_or(missing.until.0, |excerpt| excerpt.before.0);
        // Log only on the second attempt: the member's log may extend past its reported commit index.
        if oldest > missing.after && warned.replace(missing) == Some(missing) {
            tracing::error!(
                member_id = %format!("{:x}", missing.member),
                member_commit_index = missing.after,
                oldest_index = oldest,
                "a member lags by more than the arbiter's log reaches; there is no leader until the member with these entries is back"
            );
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        if let Some(excerpt) = excerpt {
            node.leadership.send_missing(missing, excerpt);
        }
    }
}
