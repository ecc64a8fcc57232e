//! Schedules the copies of the database.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{Member, Memory, Writer};
use crate::Error;
use crate::copy::{self, CopyEnd, CopyTimes};
use crate::history_dir::HistoryDir;
use crate::names::{CopyName, HistoryName};
use crate::place::{self, Sight};
use crate::times::ConfirmedTime;

/// How long the cluster may take to remember something.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a copy waits for a time that confirms it.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

/// A copy that is being written.
pub(super) struct Copying {
    history: HistoryName,
    /// See [`copy::write`].
    logged_index: watch::Sender<u64>,
    task: JoinHandle<Result<CopyName, Error>>,
}

impl<M: Member> Writer<M> {
    /// Collects the result of the last copy of the database, and starts the next one in the background when it is due.
    pub(super) async fn copy_if_due(&mut self) {
        let stored = self.stored.unwrap_or_default();
        if let Some(copying) = &self.copying {
            copying.logged_index.send_replace(stored.index);
        }
        if let Some(copying) = self.copying.take_if(|copying| copying.task.is_finished()) {
            let result = copying.task.await;
            if self.history == Some(copying.history) {
                match result {
                    Ok(Ok(copy)) => self.note_copy(copy).await,
                    Ok(Err(error)) => self.note_copy_failure(&error),
                    Err(error) => self.note_copy_failure(&Error::Source(error.to_string())),
                }
            }
        }
        let now = Instant::now();
        let is_due = (now >= self.next_copy || self.needs_copy) && now >= self.copy_pause_end;
        let (Some(history), Some(store)) = (self.history, &self.store) else { return };
        if self.copying.is_some() || !is_due {
            return;
        }
        self.needs_copy = false;
        let (store, member, tail) = (store.clone(), self.member.clone(), self.tail.clone());
        let (keys, clock) = (self.settings.keys.clone(), self.clock.clone());
        let (logged_index, logged) = watch::channel(stored.index);
        let head = self.heads.first_attempt();
        let task = tokio::spawn(async move {
            let dir = HistoryDir { store: &store, keys: keys.as_deref(), history };
            copy::probe(dir, clock.now_ms()).await?;
            head.await;
            let mut snapshot = member.snapshot().await?;
            // The member may have gone on meanwhile. If these entries are stored already, that does not matter.
            if let Some(revision) = tail.revision_at(snapshot.index) {
                snapshot.revision = revision;
            }
            let confirmed = tokio::time::timeout(CONFIRMATION_TIMEOUT, clock.confirm()).await;
            let confirmed = confirmed.ok().flatten();
            let time_ms = confirmed.map_or_else(|| clock.now_ms(), ConfirmedTime::end_ms);
            let times = CopyTimes { confirmed, latest_ms: clock.latest_ms() };
            let end = CopyEnd { manifest: Some(member.manifest()), times: Some(times) };
            let source = (snapshot, tail.object_bytes());
            copy::write(dir, source, time_ms, &end, &logged).await
        });
        self.copying = Some(Copying { history, logged_index, task });
    }

    /// Cancels the running copy. Returns its task, which removes the parts.
    pub(super) fn give_up_copying(&mut self) -> Option<JoinHandle<Result<CopyName, Error>>> {
        self.copying.take().map(|copying| copying.task)
    }

    async fn note_copy(&mut self, copy: CopyName) {
        tracing::info!(revision = copy.revision, "the backup has a new copy of the database");
        self.status.copied_ms.store(copy.time_ms, Ordering::Relaxed);
        self.newest_copy = Some(copy.position());
        self.heads.note_copy();
        self.copy_failures.succeeded();
        self.copy_error = None;
        self.next_copy = Instant::now() + self.settings.copy_interval;
        let closes_gap = self.gap.is_some_and(|gap| copy.index >= gap);
        if let Some(stored) = self.stored.filter(|_| closes_gap) {
            self.gap = None;
            self.tail.note_stored(stored);
        }
        self.has_lost &= self.gap.is_some();
        if let Some(sight) = self.sight {
            self.note_seen(sight);
        }
        if let Some(store) = self.store.as_ref().filter(|_| self.is_invited) {
            place::remove_invitation(store).await;
            self.is_invited = false;
        }
        self.remember_copy(self.member.memory()).await;
    }

    fn note_copy_failure(&mut self, error: &Error) {
        self.note_failure(error);
        let since = self.copy_error.take().map_or_else(Instant::now, |(since, _)| since);
        self.copy_error = Some((since, error.to_string()));
        self.needs_copy = true;
        self.copy_pause_end = Instant::now() + self.copy_failures.failed();
    }

    /// There is a complete copy at the place.
    pub(super) async fn remember_copy(&self, memory: Memory) {
        let is_mounted = self.sight.is_some_and(Sight::is_mounted);
        if !memory.has_copy || memory.was_mounted != is_mounted {
            let remember = self.member.remember_copy(is_mounted);
            let _ = tokio::time::timeout(MEMORY_TIMEOUT, remember).await;
        }
    }
}
