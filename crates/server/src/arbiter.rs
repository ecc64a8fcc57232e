//! An arbiter's files: their location, the retention of its log, and reading the log for a lagging member.

use std::path::{Path, PathBuf};
use std::time::Duration;

use retcd_config::Config;
use retcd_state_machine::cluster::Kind;
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::Keys;
use retcd_storage::fs::RealFs;
use retcd_storage::wal;

use crate::node::NodeHandle;

const SEGMENT_BYTES_MIN: u64 = 4_000_000;
/// A longer log gets larger segments, since a reader keeps all of them open.
const SEGMENTS_MAX: u64 = 150;
/// The most bytes of entries that are read and sent at once.
const EXCERPT_BYTES: usize = 512 << 10;
/// How often a leading arbiter checks for lagging members, and a following arbiter for leadership. Both poll only local state.
const LEADING_POLL: Duration = Duration::from_millis(2);
const FOLLOWING_POLL: Duration = Duration::from_millis(20);

/// The kind that the flags ask for.
pub(crate) fn kind(config: &Config) -> Kind {
    match (config.is_arbiter, config.joining.is_observer) {
        (true, _) => Kind::Arbiter,
        (false, true) => Kind::Observer,
        (false, false) => Kind::Full,
    }
}

/// The data directory has files of an arbiter, and the flags ask for another member, or the reverse.
#[derive(Debug, thiserror::Error)]
pub enum OtherKind {
    #[error("{} has the files of an arbiter, which holds no keys: start it with --arbiter", .0.display())]
    Arbiter(PathBuf),
    #[error("{} has the files of a member with keys: an arbiter needs an empty data directory", .0.display())]
    Member(PathBuf),
}

/// The paths of the member's files.
pub(crate) fn layout(config: &Config) -> Result<Layout, OtherKind> {
    let dir = &config.data_dir;
    let (member, arbiter) = (Layout::new(dir, config.wal_dir.clone()), Layout::of_arbiter(dir));
    let is_used = |layout: &Layout| wal::exists(&RealFs, &layout.wal_dir());
    match config.is_arbiter {
        true if is_used(&member) => Err(OtherKind::Member(dir.clone())),
        true => Ok(arbiter),
        false if is_used(&arbiter) => Err(OtherKind::Arbiter(dir.clone())),
        false => Ok(member),
    }
}

pub(crate) fn segment_bytes(config: &Config) -> u64 {
    if config.is_arbiter {
        (config.arbiter_log_bytes / SEGMENTS_MAX).clamp(SEGMENT_BYTES_MIN, wal::SEGMENT_BYTES)
    } else {
        wal::SEGMENT_BYTES
    }
}

/// How many segments of the log in `dir` hold its newest `log_bytes`: counted by their sizes, since a large write makes one longer.
/// 0 for all.
pub(crate) fn segments_kept(dir: &Path, log_bytes: u64) -> usize {
    let Ok(files) = std::fs::read_dir(dir) else { return 0 };
    let mut segments: Vec<PathBuf> = files.flatten().map(|file| file.path()).collect();
    segments.retain(|path| path.extension().is_some_and(|ending| ending == "wal"));
    segments.sort();
    let mut bytes = 0;
    let is_needed = |path: &&PathBuf| {
        let newer = bytes;
        bytes += path.metadata().map_or(0, |file| file.len());
        newer < log_bytes
    };
    // The newest segment may be empty despite its size.
    1 + segments.iter().rev().skip(1).take_while(is_needed).count()
}

/// Reports where the log in `dir` begins once segments are deleted. Runs until it is dropped.
///
/// The oldest tenth does not count, since it may be deleted before a member needs it.
pub(crate) async fn report_log_start(node: NodeHandle, dir: PathBuf, period: Duration) {
    loop {
        let dir = dir.clone();
        let listed = tokio::task::spawn_blocking(move || wal::list_segments(&RealFs, &dir)).await;
        if let Ok(Ok(segments)) = listed
            && segments[0].sequence > 0
        {
            // The first entry of a segment only tells the term that the next one follows.
            node.note_log_start(segments[segments.len() / 10].first_index + 1);
        }
        tokio::time::sleep(period).await;
    }
}

/// Gives members the entries that only the log in `dir` still has, while this arbiter leads. Runs until it is dropped.
pub(crate) async fn give_entries(node: NodeHandle, dir: PathBuf, keys: Keys) {
    let mut warned = None;
    let mut reader = None;
    loop {
        let leads = node.leader() == Some(node.member_id());
        if !leads {
            // An open reader would keep purged segments on the disk.
            reader = None;
        }
        tokio::time::sleep(if leads { LEADING_POLL } else { FOLLOWING_POLL }).await;
        let Some(missing) = node.missing_entries() else { continue };
        let mut moved = reader
            .take()
            .unwrap_or_else(|| wal::ExcerptReader::new(dir.clone(), keys.clone(), EXCERPT_BYTES));
        let mut read = tokio::task::spawn_blocking(move || {
            moved.read(&RealFs, missing.after, missing.until).map(|excerpt| (moved, excerpt))
        });
        let read = loop {
            match tokio::time::timeout(FOLLOWING_POLL, &mut read).await {
                Ok(read) => break read,
                Err(_) => node.note_log_read(),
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
            node.send_missing(missing, excerpt);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fewer_segments_stay_if_they_are_long() {
        for (bytes, kept) in [(SEGMENT_BYTES_MIN, 15), (20_000_000, 4)] {
            let dir = tempfile::tempdir().unwrap();
            for name in (10..40).map(|number| format!("{number}.wal")).chain(["9.tmp".to_owned()]) {
                std::fs::File::create(dir.path().join(name)).unwrap().set_len(bytes).unwrap();
            }
            assert_eq!(segments_kept(dir.path(), 56_000_000), kept);
        }
    }
}
