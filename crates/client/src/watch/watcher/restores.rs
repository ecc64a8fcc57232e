//! Ends the watches whose history the cluster has lost in a restore.

use std::pin::Pin;
use std::task::{Context, Poll};

use retcd_api::RESTORED_REASON;
use retcd_api::etcdserverpb::{ResponseHeader, WatchResponse};

use super::{Report, Start, Watcher};
use crate::task::Task;

impl Watcher {
    /// Finds out whether the members of doubtful watches only lag, or the cluster was restored.
    pub(super) fn poll_doubts(&mut self, context: &mut Context<'_>) {
        while !self.doubts.is_empty() {
            let Some((count, read)) = &mut self.verifying else {
                self.doubts.retain(|(id, _)| self.watches.contains_key(id));
                self.verifying = self.doubts.first().map(|(id, _)| {
                    let (client, key) = (self.client.clone(), self.watches[id].request.key.clone());
                    (
                        self.doubts.len(),
                        Task::spawn(async move { client.current_header(key).await }),
                    )
                });
                continue;
            };
            let Poll::Ready(header) = Pin::new(read).poll(context) else { return };
            let Some(Ok(header)) = header else {
                // A token or permission has just been lost. The next stream shows which.
                self.verifying = None;
                self.doubts.clear();
                self.watches.values_mut().for_each(|watch| watch.doubts = 0);
                return self.reopen_later();
            };
            let decided: Vec<_> = self.doubts.drain(..*count).collect();
            self.verifying = None;
            for (id, seen) in decided {
                if seen.is_missing_from(&header) {
                    let report = self.end_as_restored(id, header);
                    self.reports.extend(report);
                } else if let Some(watch) = self.watches.get_mut(&id) {
                    watch.doubts -= 1;
                    let reply = WatchResponse { watch_id: id, ..WatchResponse::default() };
                    self.reports.push_back(Report::Created(reply));
                }
            }
        }
    }

    pub(super) fn end_as_restored(
        &mut self,
        watch_id: i64,
        header: ResponseHeader,
    ) -> Option<Report> {
        let Start { request, .. } = self.end(watch_id)?;
        tracing::warn!(key = ?request.key, revision = header.revision, "watch ended: {RESTORED_REASON}");
        Some(Report::Answer(WatchResponse {
            header: Some(header),
            watch_id,
            canceled: true,
            compact_revision: header.revision.max(1),
            cancel_reason: RESTORED_REASON.to_owned(),
            ..WatchResponse::default()
        }))
    }
}
