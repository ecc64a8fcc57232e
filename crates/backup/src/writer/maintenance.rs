//! Schedules inspections and upkeep, and reacts to their results.

use std::sync::atomic::Ordering;

use tokio::time::Instant;

use super::{INSPECTION_INTERVAL, LOSS_PAUSES, Member, Writer};
use crate::Error;
use crate::inspection::{Finding, Inspection, inspect};
use crate::upkeep::{self, Policy};

impl<M: Member> Writer<M> {
    /// Compares what should be in the store with what is there.
    pub(super) async fn inspect_if_due(&mut self) {
        if let Some(inspecting) = self.inspecting.take_if(|task| task.is_finished()) {
            match inspecting.await {
                Ok(Ok(found)) => self.note_inspection(found).await,
                Ok(Err(Error::Behind)) => {}
                Ok(Err(error)) => self.note_failure(&error),
                Err(error) => tracing::error!(%error, "the backup could not be inspected"),
            }
        }
        let (Some(history), Some(store)) = (self.history, &self.store) else { return };
        if self.inspecting.is_some() || Instant::now() < self.next_inspection {
            return;
        }
        self.next_inspection = Instant::now() + INSPECTION_INTERVAL;
        let (store, believed) = (store.clone(), self.tail.stored());
        let (keys, member, copy) =
            (self.settings.keys.clone(), self.member.clone(), self.newest_copy);
        self.inspecting = Some(tokio::spawn(async move {
            inspect(&store, keys.as_deref(), &*member, history, believed, copy).await
        }));
    }

    async fn note_inspection(&mut self, found: Inspection) {
        if self.history != Some(found.catalog.history) {
            return;
        }
        match found.finding {
            Finding::Expected => {
                if self.last_loss.elapsed() >= LOSS_PAUSES[1] {
                    self.losses.succeeded();
                }
                if !found.catalog.copies.is_empty() {
                    self.remember_copy(self.member.memory()).await;
                }
                self.start_tidying(found);
            }
            Finding::Newer => {
                // It is looked at before anything else is written.
                self.give_up_copying();
                self.stored = None;
                self.set_history(None);
            }
            Finding::Lost(end) => {
                tracing::warn!(
                    stored = found.believed.index,
                    found = end.index,
                    "the backup has lost what was stored; a new copy of the database follows"
                );
                self.status.failures.fetch_add(1, Ordering::Relaxed);
                self.has_lost = true;
                self.tail.note_stored(end);
                self.last_loss = Instant::now();
                // A store that loses each copy does not get one every minute.
                let is_again = self.losses.is_failing();
                let pause = self.losses.failed();
                if is_again {
                    self.copy_pause_end = Instant::now() + pause;
                }
                self.find_again();
            }
        }
    }

    fn start_tidying(&mut self, found: Inspection) {
        let leftovers = self.leftovers.note(&found.catalog.incomplete, Instant::now());
        let Some(store) = self.store.clone() else { return };
        if self.tidying.is_some() || Instant::now() < self.next_tidying {
            return;
        }
        let Inspection { earlier, catalog, .. } = found;
        let policy = Policy {
            retention: self.settings.retention,
            copy_interval: self.settings.copy_interval,
            watched: self.history_since.elapsed(),
        };
        let keys = self.settings.keys.clone();
        self.tidying = Some(tokio::spawn(async move {
            upkeep::tidy(&store, keys.as_deref(), catalog, &earlier, &leftovers, policy).await
        }));
    }

    pub(super) async fn tidy_if_due(&mut self) {
        let Some(tidying) = self.tidying.take_if(|tidying| tidying.is_finished()) else { return };
        match tidying.await {
            Ok(Err(error)) => {
                // The credentials may allow to write, and not to delete. That is no failure of the backup.
                let pause = self.upkeep_failures.failed();
                self.next_tidying = Instant::now() + pause;
                tracing::warn!(
                    %error,
                    pause_secs = pause.as_secs(),
                    "cannot prune the backup; expired data is kept for now"
                );
            }
            Ok(Ok(())) => self.upkeep_failures.succeeded(),
            Err(error) => tracing::error!(%error, "backup maintenance was aborted"),
        }
    }
}
