//! Schedules inspections and upkeep, and reacts to their results.

use std::sync::atomic::Ordering;

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::inspection::{Finding, Inspection, inspect};
use super::{INSPECTION_INTERVAL, LOSS_PAUSES, Member, Writer};
use crate::Error;
use crate::upkeep::{Garbage, Policy, Upkeep};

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
        // Only upkeep needs all names. Where it cannot remove objects, there are more every day.
        let after = if Instant::now() < self.next_tidying { self.needed_after } else { 0 };
        self.inspecting = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            inspect(&store, keys.as_deref(), &*member, history, believed, copy, after).await
        })));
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
                let route = found.catalog.newest_copy().map(|copy| found.catalog.route(copy));
                if let Some(first) = route.unwrap_or_default().first() {
                    self.needed_after = first.before.index;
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
        let Inspection { earlier, catalog, listed_after, .. } = found;
        let unfinished = [&catalog.incomplete[..], &catalog.probes].concat();
        let leftovers = self.leftovers.note(&unfinished, Instant::now());
        let Some(store) = self.store.clone() else { return };
        if self.tidying.is_some() || Instant::now() < self.next_tidying || listed_after > 0 {
            return;
        }
        let policy = Policy {
            retention: self.settings.retention,
            copy_interval: self.settings.copy_interval,
            watched: self.history_since.elapsed(),
            now_ms: self.clock.now_ms(),
        };
        let has_numbered_heads = self.heads.are_numbered();
        let is_failing = self.failures.is_failing() || self.copy_error.is_some();
        let garbage = Garbage { earlier, leftovers, has_numbered_heads, is_failing };
        let (keys, record) = (self.settings.keys.clone(), self.member.manifest().history);
        let mut findings = std::mem::take(&mut self.findings);
        self.tidying = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            let (store, keys, record) = (&store, keys.as_deref(), Some(&record));
            let upkeep = Upkeep { store, keys, record, catalog, policy, findings: &mut findings };
            let result = upkeep.run(garbage).await;
            (findings, result)
        })));
    }

    pub(super) async fn tidy_if_due(&mut self) {
        let Some(tidying) = self.tidying.take_if(|tidying| tidying.is_finished()) else { return };
        let result;
        (self.findings, result) = match tidying.await {
            Ok(ended) => ended,
            Err(error) => return tracing::error!(%error, "backup maintenance was aborted"),
        };
        if let Some(error) = self.findings.damage.take() {
            self.note_failure(&error);
            (self.has_lost, self.needs_copy) = (true, true);
        }
        // There may be free space now.
        self.upload_pause_end = Instant::now();
        match result {
            Err(error) => {
                // The credentials may allow to write, and not to delete. That is no failure of the backup.
                let pause = self.upkeep_failures.failed();
                self.next_tidying = Instant::now() + pause;
                tracing::warn!(
                    %error,
                    pause_secs = pause.as_secs(),
                    "cannot prune the backup; expired data is kept for now"
                );
            }
            Ok(()) => self.upkeep_failures.succeeded(),
        }
    }
}
