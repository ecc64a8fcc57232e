//! Keeps a copy or a hash for the backup from causing NOSPACE.
//!
//! Both pin a state of the database, whose pages are not reused meanwhile, so the file grows by all
//! that is rewritten. They may take half of the *headroom*: the quota less the data in use.

use std::io;
use std::time::Duration;

use retcd_config::Config;
use retcd_state_machine::Reader;

use crate::node::Node;

/// Well below the interval between two flushes.
const POLL: Duration = Duration::from_millis(10);

/// Call this before the state is pinned. The result completes when the state must be released.
pub(super) async fn watch(
    node: &Node,
    reader: &Reader,
    config: &Config,
) -> impl Future<Output = io::Error> + use<> {
    let (node, reader, quota) = (node.clone(), reader.clone(), config.quota_backend_bytes);
    let has_left = move |reader: &Reader, part: u64| {
        reader.fits_quota(quota.unwrap_or(0).saturating_sub(reader.size().in_use_bytes) / part)
    };
    // Growth shows only after a flush, so each attempt leaves the file a little larger.
    if !has_left(&reader, 4)
        && let Err(error) = node.database.defragment().await
    {
        tracing::warn!(%error, "could not reclaim the database's free space");
    }
    let mut file_bytes = reader.size().total_bytes;
    async move {
        loop {
            tokio::time::sleep(POLL).await;
            let before = std::mem::replace(&mut file_bytes, reader.size().total_bytes);
            let is_short = !has_left(&reader, 2) || node.database.disk_space().is_database_short();
            if file_bytes > before && is_short {
                return io::Error::other(
                    "the copy has given way to writes, since the database's file grows while it \
                     is read; it needs a faster store, a larger quota or more disk space",
                );
            }
        }
    }
}
