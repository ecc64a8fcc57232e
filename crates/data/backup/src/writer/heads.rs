//! Keeps the [`Head`] up to date, and leaves a directory in which another cluster writes.
//!
//! Heads and hashes are made by tasks of their own, so the log never waits for them.

use std::time::Duration;

use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::history::Mark;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::lineage;
use super::{CONFIRMATION_TIMEOUT, Member, Writer};
use crate::head::{self, Head, Slot};
use crate::history_dir::HistoryDir;
use crate::pace::NUMBERED_HEAD_INTERVAL;
use crate::place::Sight;
use crate::{Error, Proof};

/// The average rate at which the database is read for hashes: every 17 minutes per GiB.
const HASHED_BYTES_PER_SEC: u64 = 1 << 20;
/// Two probes fit in the minute after which a backup counts as stopped.
const PROBE_INTERVAL: Duration = Duration::from_secs(25);

#[derive(Default)]
pub(super) struct Heads {
    writing: Option<AbortOnDropHandle<Result<Directory, Error>>>,
    /// When the last head was begun, and its newest mark. `None` makes the next head due.
    written: Option<(Instant, Option<Mark>)>,
    hashing: Option<AbortOnDropHandle<Result<Proof, Error>>>,
    /// When the last hash was begun, or this member began to write.
    hashed: Option<Instant>,
    needs_hash: bool,
    /// Cancelled when the first attempt to write a head has ended.
    first_attempt: CancellationToken,
    proof: Option<Proof>,
    /// The name of the last head, if the store has refused to overwrite `latest`.
    number: Option<String>,
    has_written: bool,
}

impl Heads {
    pub(super) fn are_numbered(&self) -> bool {
        self.number.is_some()
    }

    /// Copies wait for this, so that a copy without a head shows that the head was lost.
    pub(super) fn first_attempt(&self) -> impl Future<Output = ()> + use<> {
        self.first_attempt.clone().cancelled_owned()
    }

    /// The last hash expires with the copy before it.
    pub(super) fn note_copy(&mut self) {
        (self.needs_hash, self.written) = (true, None);
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Directory {
    Own { number: Option<String> },
    Shared,
}

impl<M: Member> Writer<M> {
    pub(super) async fn write_head_if_due(&mut self) {
        self.hash_if_due().await;
        let mark = self.member.manifest().history.last_mark();
        let interval =
            if self.heads.are_numbered() { NUMBERED_HEAD_INTERVAL } else { self.pace.head };
        let is_due = |(at, known): (Instant, _)| at.elapsed() >= interval || known != mark;
        if self.heads.writing.is_none() && self.heads.written.is_none_or(is_due) {
            self.heads.written = Some((Instant::now(), mark));
            self.heads.writing = self.spawn_head(self.pace.head);
        }
    }

    pub(super) async fn write_last_head(&mut self) {
        if let Some(writing) = self.heads.writing.take() {
            let _ = tokio::time::timeout(CONFIRMATION_TIMEOUT, writing).await;
        }
        // A member that stops has no connections left.
        if let Some(writing) = self.spawn_head(Duration::ZERO) {
            let _ = writing.await;
        }
    }

    pub(super) async fn collect_head(&mut self) {
        let Some(writing) = self.heads.writing.take_if(|task| task.is_finished()) else { return };
        match writing.await {
            Ok(Ok(Directory::Shared)) if self.stored.is_some() => {
                tracing::warn!(
                    "another cluster with the same ID writes to this backup, as after a disk was \
                     cloned; continuing in a new directory"
                );
                self.tidying = None;
                self.find_again();
            }
            Ok(Ok(Directory::Own { number })) => {
                (self.heads.number, self.heads.has_written) = (number, true);
                self.note_success();
            }
            // Without a quorum no head is written, but the last one was read.
            Ok(Err(Error::Behind)) => self.note_success(),
            Ok(Ok(Directory::Shared)) | Err(_) => {}
            Ok(Err(error)) => self.note_failure(&error),
        }
    }

    /// A member that does not write reads the head, so that it notices a failing store when idle.
    pub(super) async fn probe_if_due(&mut self) {
        let (Some(history), Some(store)) = (self.history, &self.store) else { return };
        if self.stored.is_none() && Instant::now() >= self.next_probe {
            self.next_probe = Instant::now() + PROBE_INTERVAL;
            match store.get(&Slot::Latest.name(history)).await {
                Ok(Some(_)) => self.note_success(),
                Ok(None) => {}
                Err(error) => self.note_failure(&error),
            }
        }
    }

    async fn hash_if_due(&mut self) {
        let heads = &mut self.heads;
        if let Some(hashing) = heads.hashing.take_if(|task| task.is_finished()) {
            match hashing.await {
                Ok(Ok(proof)) => (heads.proof, heads.written) = (Some(proof), None),
                Ok(Err(error)) => tracing::debug!(%error, "could not hash the database"),
                Err(error) => tracing::error!(%error, "the hash of the database was aborted"),
            }
        }
        let interval =
            Duration::from_secs(self.member.database_size().in_use_bytes / HASHED_BYTES_PER_SEC);
        let interval = if heads.proof.is_some() { interval.max(self.pace.head) } else { interval };
        let is_due = heads.hashed.get_or_insert_with(Instant::now).elapsed() >= interval;
        let has_changed = heads.proof.is_none_or(|proof| proof.position < self.tail.last());
        if heads.hashing.is_none() && has_changed && (is_due || heads.needs_hash) {
            (heads.hashed, heads.needs_hash) = (Some(Instant::now()), false);
            let member = self.member.clone();
            let task = tokio::spawn(async move { member.hash().await });
            heads.hashing = Some(AbortOnDropHandle::new(task));
        }
    }

    /// `timeout` limits each wait for the cluster.
    fn spawn_head(&self, timeout: Duration) -> Option<AbortOnDropHandle<Result<Directory, Error>>> {
        let (store, history, last) = (self.store.clone()?, self.history?, self.stored?);
        let (member, keys) = (self.member.clone(), self.settings.keys.clone());
        let (copy, proof) = (self.newest_copy, self.heads.proof.filter(|it| it.position <= last));
        let is_mounted = self.sight.is_some_and(Sight::is_mounted);
        let (clock, tail, number) =
            (self.clock.clone(), self.tail.clone(), self.heads.number.clone());
        let is_first = !self.heads.has_written;
        let is_copying = self.copying.is_some() && self.copy_error.is_none();
        let attempt = self.heads.first_attempt.clone().drop_guard();
        Some(AbortOnDropHandle::new(tokio::spawn(async move {
            let _attempt = attempt;
            let dir = HistoryDir { store: &store, keys: keys.as_deref(), history };
            if Head::read_if_usable(dir, Slot::Rival).await?.is_some() {
                return Ok(Directory::Shared);
            }
            let mut number = number;
            if is_first || number.is_some() {
                let own = number.as_deref().unwrap_or_default();
                number = head::numbers(&store, history, own).await?.pop().or(number);
            }
            let slot = number.as_deref().map_or(Slot::Latest, Slot::Numbered);
            let mut head = Head::read_if_usable(dir, slot).await?;
            if is_first && number.is_some() {
                // The store may have accepted `latest` again since.
                head = Head::read_newest_usable(dir).await?;
            }
            let mut head = head.unwrap_or_default();
            let is_foreign = tokio::time::timeout(timeout, lineage::is_foreign(&head, &*member));
            if is_foreign.await.map_err(|_| Error::Behind)?? {
                // An idle cluster's log is a prefix of its clone's. A new mark sets them apart.
                let _ = tokio::time::timeout(timeout, member.remember_copy(is_mounted)).await;
                let rival = Head { manifest: member.manifest(), last, ..Head::default() };
                rival.write(dir, Slot::Rival).await?;
                return Ok(Directory::Shared);
            }
            clock.raise_latest(head.latest_ms);
            let time_ms = clock.now_ms();
            let catch_up = async { clock.confirm().await.is_some() || member.catch_up().await };
            if tokio::time::timeout(timeout, catch_up).await == Ok(true) {
                (head.manifest, head.time_ms) = (member.manifest(), time_ms);
            } else if head.time_ms == 0 || head.last >= last {
                return Err(Error::Behind);
            }
            (head.last, head.copy) = (head.last.max(last), copy);
            head.proof = proof.or(head.proof);
            (head.latest_ms, head.is_copying) = (clock.latest_ms(), is_copying);
            head.confirmed = Some(tail.confirmed(head.last.index, head.last.index));
            match head.write(dir, Slot::Latest).await {
                Err(error) if error.is_refusal() && !is_on(Mutant::OverwriteHead) => {
                    let number = head.number();
                    head.write(dir, Slot::Numbered(&number)).await?;
                    Ok(Directory::Own { number: Some(number) })
                }
                written => written.map(|()| Directory::Own { number: None }),
            }
        })))
    }
}
