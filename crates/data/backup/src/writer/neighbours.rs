//! Notices other running clusters at the same location, by the changes of their heads.
//!
//! Unrelated clusters may share a location, so they are logged once. A clone, or a restored cluster
//! that runs beside its parent, is a problem in the member's status.

use std::collections::BTreeMap;
use std::time::Duration;

use retcd_state_machine::history::HistoryRecord;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::{INSPECTION_INTERVAL, Member, Writer};
use crate::Error;
use crate::catalog::Catalog;
use crate::head::{Head, Slot};
use crate::history_dir::HistoryDir;
use crate::names::HistoryName;

/// The second scan comes early, but after a running writer has replaced its head.
const FIRST_INTERVAL: Duration = Duration::from_secs(13);

type Scan = Result<Vec<(HistoryName, Head)>, Error>;

#[derive(Default)]
pub(super) struct Neighbours {
    scanning: Option<AbortOnDropHandle<Scan>>,
    next_scan: Option<Instant>,
    /// The times of the heads at the last scan.
    times: Option<BTreeMap<HistoryName, i64>>,
    unrelated: Vec<HistoryName>,
    related: Option<HistoryName>,
}

impl Neighbours {
    pub(super) fn problem(&self) -> Option<String> {
        self.related.map(|history| {
            format!(
                "another cluster with the same origin has recently written {history} at this \
                 location, so a restore needs --cluster; give each cluster its own --backup-url"
            )
        })
    }

    fn note(&mut self, heads: &[(HistoryName, Head)], cluster_id: u64, own: &HistoryRecord) {
        let times = heads.iter().map(|(history, head)| (*history, head.time_ms)).collect();
        let Some(before) = self.times.replace(times) else { return };
        let reported = self.related.take();
        for (history, head) in heads {
            let other = &head.manifest.history;
            let has_same_id = history.cluster_id == cluster_id;
            if before.get(history) == Some(&head.time_ms)
                || has_same_id && own.conflict(other).is_none()
            {
                continue;
            }
            if has_same_id || are_related(own, other) {
                self.related = Some(*history);
            } else {
                self.unrelated.push(*history);
            }
            if reported != Some(*history) {
                tracing::warn!(%history, "another cluster writes to the same backup location; a restore needs --cluster");
            }
        }
    }
}

/// Whether one history was restored from the other, or both from the same parent.
fn are_related(one: &HistoryRecord, other: &HistoryRecord) -> bool {
    let parents = [one, other].map(|record| record.fork().and_then(|fork| fork.parent));
    one.is_restored_from(other)
        || other.is_restored_from(one)
        || parents[0].is_some() && parents[0] == parents[1]
}

impl<M: Member> Writer<M> {
    pub(super) async fn watch_neighbours(&mut self) {
        let neighbours = &mut self.neighbours;
        // The writes of the log report a failing store.
        if let Some(scanning) = neighbours.scanning.take_if(|task| task.is_finished())
            && let Ok(Ok(heads)) = scanning.await
        {
            neighbours.note(
                &heads,
                self.settings.identity.cluster_id,
                &self.member.manifest().history,
            );
        }
        let now = Instant::now();
        let is_due =
            neighbours.scanning.is_none() && neighbours.next_scan.is_none_or(|it| now >= it);
        let Some(store) = self.store.as_ref().filter(|_| is_due).cloned() else { return };
        let interval = neighbours.next_scan.map_or(FIRST_INTERVAL, |_| INSPECTION_INTERVAL);
        neighbours.next_scan = Some(now + interval);
        let skipped: Vec<_> = neighbours.unrelated.iter().copied().chain(self.history).collect();
        let keys = self.settings.keys.clone();
        neighbours.scanning = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            let (mut histories, mut heads) = (Catalog::histories(&store).await?, Vec::new());
            histories.retain(|history| !skipped.contains(history));
            for history in histories {
                let dir = HistoryDir { store: &store, keys: keys.as_deref(), history };
                let head = Head::read_if_usable(dir, Slot::Latest).await;
                heads.extend(head?.map(|head| (history, head)));
            }
            Ok(heads)
        })));
    }
}
