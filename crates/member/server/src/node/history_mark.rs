//! Records the history in the WAL directory, as soon as the member knows its ID.

use retcd_state_machine::Reader;
use retcd_storage::fs::RealFs;
use retcd_storage::wal::history_mark;

use super::Node;

pub(crate) async fn write(node: &Node, reader: &Reader) {
    loop {
        let changed = node.membership.network().history_changed();
        let record = reader.history_record();
        if record.id().is_some() {
            let dir =
                node.local.directories().through_handle(&node.local.profile().layout.wal_dir());
            let write = move || history_mark::write(&RealFs, &dir, &record);
            let Ok(Err(error)) = tokio::task::spawn_blocking(write).await else { return };
            tracing::warn!(%error, "cannot record the history in the WAL directory");
        }
        changed.await;
    }
}
