//! [`Writer`]: keeps a backup up to date.
//!
//! Every member that is configured for the backup runs one. The leader's writes; the others look now and then how far the backup is, and one of
//! them takes over when it stays behind: the leader may be unable to reach the store, lack the key, or be a member of etcd.
//!
//! The writer believes no answer of the store for long. Each turn it looks whether the directory is still the same one, and once a minute
//! whether the names in the store are those of what it has written (`Inspection`).

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use prost::Message;
use retcd_api::raftpb::Entry;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::catalog::{Batches, Catalog, LogObject};
use crate::inspection::{Finding, Inspection, inspect};
use crate::lineage::{self, Found};
use crate::names::{CopyName, History, LogName, Position};
use crate::place::{self, BackupLocation, Content, Known, Sight, Verdict};
use crate::retry::Retry;
use crate::section::{self, Head, SectionType};
use crate::tail::{Logged, Next, Tail, last_of};
use crate::upkeep::{self, Leftovers, Plan};
use crate::{Batch, Copy, Error, Keys, Store, copy};

pub use crate::copy::Snapshot;
pub use crate::upkeep::Retention;

/// Between two objects of the log. What is lost with all members at once is this, and the time that the store takes.
const PAUSE: Duration = Duration::from_millis(400);
/// After a failure, and after many.
const FAILURE_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];
/// Entries in one object.
const LOG_BYTES: usize = 4 << 20;
/// How often a member that does not write looks how far the backup is.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// How far the backup is behind when another member than the leader takes over. Each adds up to as much, so that they do not start
/// together.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often the writer compares what it has written with what the store has.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(60);
/// After a copy that has failed, and after many.
const COPY_PAUSES: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(300)];
/// After a second copy that the store has lost, and after many. A store that has lost nothing for the longer time begins again.
const LOSS_PAUSES: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(3600)];
/// After an upkeep that has failed, and after many.
const UPKEEP_PAUSES: [Duration; 2] = [Duration::from_secs(600), Duration::from_secs(6 * 3600)];
/// How often a member without the key looks whether it still needs one.
const KEY_INTERVAL: Duration = Duration::from_secs(60);
/// How long a member without a key waits for the others to say whether they have one, before it begins the first backup.
const ROLL_CALL: Duration = Duration::from_secs(10);
/// How long the cluster may take to remember something.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member that stops waits for the store.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a failure that lasts is logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// Copies that fail for so long are a problem.
const COPY_PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub struct Settings {
    pub cluster_id: u64,
    pub member_id: u64,
    pub keys: Option<Arc<Keys>>,
    /// Between two copies of the database.
    pub copy_interval: Duration,
    pub retention: Retention,
}

/// What a cluster remembers of its backup at this location.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[expect(clippy::struct_excessive_bools, reason = "any of them may be true")]
pub struct Memory {
    /// A member has a key for it.
    pub is_encrypted: bool,
    /// It had a complete copy of the database.
    pub has_copy: bool,
    /// For this member it was a file system of its own.
    pub was_mounted: bool,
    /// Members have not said yet whether they have a key.
    pub is_partial: bool,
}

/// What the writer needs of its member.
pub trait Member: Send + Sync + 'static {
    fn is_leader(&self) -> bool;

    /// Waits until this member has applied all that its cluster had committed before. Returns false if it can't now.
    fn catch_up(&self) -> impl Future<Output = bool> + Send;

    /// An entry of its log, if it is still in memory.
    fn entry(&self, index: u64) -> Option<Logged>;

    /// Begins to read the database.
    fn snapshot(&self) -> impl Future<Output = Result<Snapshot, Error>> + Send;

    /// As of what this member has applied.
    fn memory(&self) -> Memory;

    /// Lets the cluster remember that this member has seen a complete copy.
    fn remember_copy(&self, is_mounted: bool) -> impl Future<Output = ()> + Send;
}

/// What operators see.
#[derive(Debug, Default)]
pub struct Status {
    /// Whether this member writes the backup.
    pub is_writing: AtomicBool,
    pub failures: AtomicU64,
    /// Compressed.
    pub written_bytes: AtomicU64,
    /// The last copy that this member knows of, in milliseconds since 1970; 0 for none.
    pub copied_ms: AtomicI64,
    /// What an operator has to solve.
    pub problem: Mutex<Option<String>>,
    /// The last error, until a turn without one.
    pub last_error: Mutex<Option<String>>,
}

/// Why this member writes nothing, and looks only how far others are.
struct Refusal {
    reason: String,
    /// Until then nothing changes.
    until: Instant,
}

/// A copy that is being written.
struct Copying {
    history: History,
    is_given_up: Arc<AtomicBool>,
    task: JoinHandle<Result<CopyName, Error>>,
}

#[expect(clippy::struct_excessive_bools, reason = "any of them may be true")]
pub struct Writer<M> {
    place: BackupLocation,
    member: Arc<M>,
    tail: Arc<Tail>,
    status: Arc<Status>,
    settings: Settings,
    /// What was at the place when it was last judged.
    sight: Option<Sight>,
    /// Open while the place is the one that it was. `None` if a directory has to be made.
    store: Option<Store>,
    /// This process has seen the cluster's backup at the place,
    has_seen: bool,
    /// and there it was a file system of its own.
    was_mounted: bool,
    is_invited: bool,
    refusal: Option<Refusal>,
    /// The one that this member's log belongs to, once it is known. A member that must not write looks at the newest one.
    history: Option<History>,
    /// Since when that is the same.
    history_since: Instant,
    /// The last entry in the store, if this member writes.
    stored: Option<Position>,
    /// It was writing, and has to find its place again.
    resumes: bool,
    /// The last entry that has come neither into the store's log nor into a copy. Until a copy has it, nothing after it can be restored.
    gap: Option<u64>,
    /// The log has a gap, or there is no copy yet.
    needs_copy: bool,
    /// The store has lost what it had, and a new copy is not there yet.
    has_lost: bool,
    copying: Option<Copying>,
    /// When the next copy is due,
    next_copy: Instant,
    /// but not before this.
    copy_pause_end: Instant,
    copy_error: Option<(Instant, String)>,
    inspecting: Option<JoinHandle<Result<Inspection, Error>>>,
    next_inspection: Instant,
    tidying: Option<JoinHandle<Result<(), Error>>>,
    next_tidying: Instant,
    leftovers: Leftovers,
    next_look: Instant,
    /// When the newest object was written that others have brought, by the store's clock, and when this member saw it first.
    last_change: (Option<i64>, Instant),
    next_report: Instant,
    begin: Instant,
    failures: Retry,
    copy_failures: Retry,
    losses: Retry,
    last_loss: Instant,
    upkeep_failures: Retry,
}

impl<M: Member> Writer<M> {
    pub fn new(
        place: BackupLocation,
        member: Arc<M>,
        tail: Arc<Tail>,
        status: Arc<Status>,
        settings: Settings,
    ) -> Self {
        let now = Instant::now();
        let retry =
            |[shortest, longest]: [Duration; 2]| Retry::new(shortest, longest, settings.member_id);
        Writer {
            place,
            member,
            tail,
            status,
            sight: None,
            store: None,
            has_seen: false,
            was_mounted: false,
            is_invited: false,
            refusal: None,
            history: None,
            history_since: now,
            stored: None,
            resumes: false,
            gap: None,
            needs_copy: false,
            has_lost: false,
            copying: None,
            next_copy: now,
            copy_pause_end: now,
            copy_error: None,
            inspecting: None,
            next_inspection: now + INSPECTION_INTERVAL,
            tidying: None,
            next_tidying: now,
            leftovers: Leftovers::default(),
            next_look: now,
            last_change: (None, now),
            next_report: now,
            begin: now,
            failures: retry(FAILURE_PAUSES),
            copy_failures: retry(COPY_PAUSES),
            losses: retry(LOSS_PAUSES),
            last_loss: now,
            upkeep_failures: retry(UPKEEP_PAUSES),
            settings,
        }
    }

    /// Runs until `stop` is ready; then the last entries are stored.
    pub async fn run(mut self, stop: impl Future<Output = ()>) {
        let mut stop = pin!(stop);
        let mut is_stopping = false;
        while !is_stopping {
            let result = {
                let mut turn = pin!(self.turn());
                tokio::select! {
                    result = &mut turn => result,
                    () = &mut stop => {
                        is_stopping = true;
                        // A directory of another machine may never answer.
                        let last = tokio::time::timeout(STOP_TIMEOUT, turn).await;
                        last.unwrap_or(Err(Error::Behind))
                    }
                }
            };
            let pause = match result {
                Ok(()) => {
                    if self.failures.is_failing() {
                        // The store may have come back without what it had.
                        self.next_inspection = Instant::now();
                    }
                    self.failures.succeeded();
                    *self.status.last_error.lock() = None;
                    PAUSE
                }
                Err(Error::Behind) => PAUSE,
                Err(error) => self.pause_after(&error),
            };
            self.status.is_writing.store(self.stored.is_some(), Ordering::Relaxed);
            *self.status.problem.lock() = self.problem();
            if !is_stopping {
                is_stopping = tokio::time::timeout(pause, &mut stop).await.is_ok();
            }
        }
        // What does not arrive is in the log, and the next writer goes on there.
        let _ = tokio::time::timeout(STOP_TIMEOUT, async {
            let copying = self.give_up_copying();
            if self.stored.is_some() {
                let _ = self.store_log().await;
            }
            if let Some(copying) = copying {
                let _ = copying.task.await;
            }
        })
        .await;
    }

    async fn turn(&mut self) -> Result<(), Error> {
        let now = Instant::now();
        let is_refused = self.refusal.as_ref().is_some_and(|refusal| now < refusal.until);
        let sight = self.place.look().await?;
        if self.sight != Some(sight) || self.refusal.is_some() && !is_refused {
            self.enter(sight).await?;
        }
        let looks = now >= self.next_look;
        if is_refused {
            if looks {
                self.next_look = now + LOOK_INTERVAL;
                match self.history {
                    Some(_) => self.look().await?,
                    None => self.read_newest().await?,
                }
            }
            return Ok(());
        }
        if self.refusal.is_some() {
            // Its names were enough to look how far others are.
            self.history = None;
        }
        if self.settings.keys.is_none() && self.member.memory().is_encrypted {
            return Err(Error::Encrypted);
        }
        if self.stored.is_none() && (self.resumes || self.member.is_leader()) {
            self.take_over().await?;
        } else if !self.member.is_leader() && (looks || self.refusal.is_some()) {
            self.next_look = now + LOOK_INTERVAL;
            self.look().await?;
            self.take_over_if_late().await?;
        }
        self.refusal = None;
        if self.stored.is_some() {
            self.store_log().await?;
            self.copy_if_due().await;
            self.inspect_if_due().await;
            self.tidy_if_due().await;
        }
        Ok(())
    }

    /// Decides whether the backup may go on at what is at the place now.
    async fn enter(&mut self, sight: Sight) -> Result<(), Error> {
        // Then this member knows what the cluster remembers.
        if !self.member.catch_up().await {
            return Err(Error::Behind);
        }
        let (store, content) = if sight.is_missing() {
            (None, Content::Nothing)
        } else {
            let store = self.place.open(false)?;
            let content = place::content(&store, self.settings.cluster_id).await?;
            (Some(store), content)
        };
        let memory = self.member.memory();
        let known = Known {
            had_copy: memory.has_copy,
            is_running: self.has_seen,
            was_mounted: self.was_mounted || memory.was_mounted,
        };
        if self.sight != Some(sight) {
            self.leave();
        }
        let location = self.place.location().to_owned();
        match place::judge(sight, content, known) {
            Verdict::Expected => {}
            Verdict::Emptied => {
                if !self.has_lost {
                    tracing::warn!(
                        location,
                        "the backup is gone; a new copy of the database follows"
                    );
                }
                self.has_lost = true;
                // A member that does not write learns from the others how far they are.
                if self.resumes {
                    self.tail.note_stored(Position::default());
                }
            }
            Verdict::NotMounted => {
                self.leave();
                return Err(Error::NotMounted { location });
            }
            Verdict::Unknown => {
                self.leave();
                return Err(Error::Gone { location });
            }
        }
        if content == Content::Backup {
            self.note_seen(sight);
        }
        self.is_invited = content == Content::Invitation;
        (self.sight, self.store) = (Some(sight), store);
        Ok(())
    }

    /// The backup is at the place.
    fn note_seen(&mut self, sight: Sight) {
        self.has_seen = true;
        self.was_mounted = sight.is_mounted();
    }

    /// Forgets the place. Nothing more is written there.
    fn leave(&mut self) {
        self.resumes |= self.stored.is_some();
        self.give_up_copying();
        if let Some(tidying) = self.tidying.take() {
            tidying.abort();
        }
        if let Some(inspecting) = self.inspecting.take() {
            inspecting.abort();
        }
        (self.sight, self.store, self.stored, self.history) = (None, None, None, None);
    }

    /// Its parts are removed by the task itself.
    fn give_up_copying(&mut self) -> Option<Copying> {
        let copying = self.copying.take()?;
        copying.is_given_up.store(true, Ordering::Relaxed);
        Some(copying)
    }

    /// Looks how far others have come.
    async fn look(&mut self) -> Result<(), Error> {
        let Some(history) = self.history else { return self.find().await.map(drop) };
        let Some(store) = &self.store else { return Ok(()) };
        let known = self.stored.unwrap_or_else(|| self.tail.stored());
        let after = format!("{:020}", known.index + 1);
        let later = store.list_after(&format!("{history}/log"), &after).await?;
        let object = |object: &crate::store::Object| {
            let name = object.name.parse::<LogName>().ok()?;
            // Not every store begins its list where it was asked to.
            (name.last.index > known.index).then_some(LogObject { name, bytes: object.bytes })
        };
        let log: Vec<LogObject> = later.iter().filter_map(object).collect();
        self.note_change(later.iter().map(|object| object.changed_ms).max());
        if !log.is_empty() {
            // Another member continues the backup.
            self.stored = None;
            let known = self.tail.stored();
            let end = Catalog { log, ..Catalog::default() }.reach(known);
            if end > known {
                self.tail.note_stored(end);
            } else {
                // Something is missing before these, or they were joined.
                self.read_newest().await?;
            }
        }
        let memory = self.member.memory();
        if memory.has_copy && self.refusal.is_none() {
            self.remember_copy(memory).await;
        }
        Ok(())
    }

    /// Reads the names of the newest history, and how far a restore would come.
    async fn read_newest(&mut self) -> Result<(), Error> {
        if let Some(catalog) = self.newest().await? {
            self.tail.note_stored(catalog.restorable_end());
            self.set_history(Some(catalog.history));
        }
        Ok(())
    }

    async fn newest(&mut self) -> Result<Option<Catalog>, Error> {
        let Some(store) = &self.store else { return Ok(None) };
        let newest = lineage::histories(store, self.settings.cluster_id).await?.pop();
        let Some(history) = newest else { return Ok(None) };
        let catalog = Catalog::read(store, history).await?;
        self.note_change(catalog.written_ms.map(|(_, last_ms)| last_ms));
        Ok(Some(catalog))
    }

    /// The newest object that this member knows of was written at this time, by the clock of the store.
    fn note_change(&mut self, changed_ms: Option<i64>) {
        if changed_ms > self.last_change.0 {
            self.last_change = (changed_ms, Instant::now());
        }
    }

    fn set_history(&mut self, history: Option<History>) {
        if self.history != history {
            self.history_since = Instant::now();
        }
        self.history = history;
    }

    /// Reads the newest history of this cluster, if it is that of this member's log.
    async fn find(&mut self) -> Result<Found, Error> {
        let newest = self.newest().await?;
        let end = newest.as_ref().map(Catalog::restorable_end);
        let Some(store) = &self.store else { return Ok(Found::Nothing { earlier: 0 }) };
        let own = lineage::Own {
            member: &*self.member,
            tail: &self.tail,
            keys: self.settings.keys.as_deref(),
        };
        let found = match own.find(store, newest).await {
            // The user wants a new backup beside one whose key is lost.
            Err(Error::OtherKey { .. }) if self.is_invited => {
                let histories = lineage::histories(store, self.settings.cluster_id).await?;
                Ok(Found::Nothing { earlier: histories.last().map_or(0, |last| last.earlier + 1) })
            }
            found => found,
        };
        match &found {
            Ok(Found::Own(catalog)) => {
                self.tail.note_stored(catalog.restorable_end());
                self.set_history(Some(catalog.history));
            }
            found => {
                if found.as_ref().is_err_and(Error::is_about_keys) {
                    self.tail.note_stored(end.unwrap_or_default());
                }
                self.set_history(None);
            }
        }
        found
    }

    async fn take_over(&mut self) -> Result<(), Error> {
        let memory = self.member.memory();
        let is_first = !memory.has_copy && !self.has_seen;
        if self.settings.keys.is_none()
            && is_first
            && memory.is_partial
            && self.begin.elapsed() < ROLL_CALL
        {
            return Err(Error::Behind);
        }
        if !self.has_seen {
            // Meanwhile others may have begun the backup at the real place.
            self.enter(self.place.look().await?).await?;
        }
        let believed = self.tail.stored();
        let found = self.find().await?;
        self.has_lost |= self.tail.stored() < believed;
        self.write_from(found).await
    }

    /// Goes on in the place of a leader that does not write.
    async fn take_over_if_late(&mut self) -> Result<(), Error> {
        let [part, ..] = self.settings.member_id.to_le_bytes();
        let patience = PATIENCE + PATIENCE * u32::from(part) / 256;
        if self.stored.is_some() {
            return Ok(());
        }
        // Others may be writing a copy that closes a gap.
        let waited = self.tail.lag().min(self.last_change.1.elapsed());
        if let Some(rest) = patience.checked_sub(waited) {
            // Members that were started together have their regular looks together, too.
            self.next_look = self.next_look.min(Instant::now() + rest);
            return Ok(());
        }
        if !self.has_seen {
            self.enter(self.place.look().await?).await?;
        }
        let known = self.history;
        let found = self.find().await?;
        let is_written = self.last_change.1.elapsed() <= patience;
        // Otherwise another member has begun a new history, and may continue it.
        if self.history == known && !is_written && self.tail.lag() > PATIENCE {
            tracing::info!("the backup stays behind, and this member goes on with it");
            self.write_from(found).await?;
        }
        Ok(())
    }

    /// Begins to write, in the history that was found or in a new one.
    async fn write_from(&mut self, found: Found) -> Result<(), Error> {
        let cluster_id = self.settings.cluster_id;
        let catalog = match found {
            Found::Own(catalog) => {
                self.fill_gap(catalog.end().unwrap_or_default());
                catalog
            }
            Found::Nothing { earlier } => {
                Catalog { history: History { cluster_id, earlier }, ..Catalog::default() }
            }
        };
        if self.store.is_none() {
            self.store = Some(self.place.open(true)?);
            self.sight = Some(self.place.look().await?);
        }
        let end = catalog.end().unwrap_or_default();
        let end = catalog.copies.iter().map(Copy::position).fold(end, Position::max);
        let (stored, is_whole) = match self.tail.after(end, 0) {
            Next::Batches(_) => (end, true),
            Next::Lost(first) => (first, false),
        };
        let reaches_end = |copy: &Copy| catalog.reach(copy.position()) >= end;
        let has_copy = catalog.copies.iter().any(reaches_end);
        let has_gap = !is_whole || catalog.restorable_end() < end;
        self.gap = has_gap.then_some(stored.index);
        self.needs_copy = !is_whole || !has_copy;
        self.has_lost &= self.needs_copy || has_gap;
        let newest_ms = catalog.copies.last().map_or(0, Copy::time_ms);
        self.status.copied_ms.store(newest_ms, Ordering::Relaxed);
        let age = Duration::from_millis(u64::try_from(now_ms() - newest_ms).unwrap_or_default());
        self.next_copy = Instant::now() + self.settings.copy_interval.saturating_sub(age);
        self.set_history(Some(catalog.history));
        self.stored = Some(stored);
        self.resumes = false;
        tracing::info!(
            location = self.place.location(),
            history = %catalog.history,
            index = stored.index,
            needs_copy = self.needs_copy,
            "this member writes the backup"
        );
        Ok(())
    }

    /// After a restart the last entries before it may be missing in the store, and still be in Raft's log.
    fn fill_gap(&self, end: Position) {
        if let Next::Lost(first) = self.tail.after(end, 0) {
            let missing = end.index + 1..=first.index;
            let missing: Option<Vec<Entry>> =
                missing.map(|index| self.member.entry(index)?.1).collect();
            self.tail.prepend(end, missing.unwrap_or_default());
        }
    }

    /// Stores all entries that are new now. What is applied meanwhile waits for the next time, when there is more of it.
    async fn store_log(&mut self) -> Result<(), Error> {
        let newest = self.tail.last();
        while let Some((history, before)) = self.history.zip(self.stored) {
            let Some(store) = &self.store else { break };
            let batches = match self.tail.after(before, LOG_BYTES) {
                Next::Batches(batches) => batches,
                Next::Lost(first) => {
                    if self.gap.is_none() {
                        tracing::warn!(
                            from = before.index + 1,
                            to = first.index,
                            "entries are missing from the backup; a new copy of the database follows"
                        );
                    }
                    self.gap = Some(first.index);
                    self.needs_copy = true;
                    self.stored = Some(first);
                    continue;
                }
            };
            let Some(last) = batches.last().map(last_of) else { break };
            let sealed = self.seal(before, batches)?;
            let bytes = sealed.len() as u64;
            let name = LogName { before, last };
            store.put(&format!("{history}/log/{name}"), sealed).await?;
            if let Some(sight) = self.sight {
                self.note_seen(sight);
            }
            self.status.written_bytes.fetch_add(bytes, Ordering::Relaxed);
            self.stored = Some(last);
            if self.gap.is_none() {
                self.tail.note_stored(last);
            }
            if last.index >= newest.index {
                break;
            }
        }
        Ok(())
    }

    fn seal(&self, before: Position, batches: Vec<Batch>) -> Result<Vec<u8>, Error> {
        let Settings { cluster_id, keys, .. } = &self.settings;
        let head =
            Head { kind: SectionType::Log, cluster_id: *cluster_id, index: before.index, part: 0 };
        let content = Batches { batches }.encode_to_vec();
        let mut sealed = Vec::new();
        section::seal(head, &content, keys.as_deref(), &mut sealed)?;
        Ok(sealed)
    }

    /// Collects the result of the last copy of the database, and starts the next one in the background when it is due.
    async fn copy_if_due(&mut self) {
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
        let keys = self.settings.keys.clone();
        let is_given_up = Arc::new(AtomicBool::new(false));
        let given_up = is_given_up.clone();
        let task = tokio::spawn(async move {
            copy::probe(&store, keys.as_deref(), history).await?;
            let mut snapshot = member.snapshot().await?;
            // The member may have gone on meanwhile. If these entries are stored already, that does not matter.
            if let Some(revision) = tail.revision_at(snapshot.index) {
                snapshot.revision = revision;
            }
            copy::write(&store, keys.as_deref(), history, snapshot, &given_up).await
        });
        self.copying = Some(Copying { history, is_given_up, task });
    }

    async fn note_copy(&mut self, copy: CopyName) {
        tracing::info!(revision = copy.revision, "the backup has a new copy of the database");
        self.status.copied_ms.store(copy.time_ms, Ordering::Relaxed);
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
    async fn remember_copy(&self, memory: Memory) {
        let is_mounted = self.sight.is_some_and(Sight::is_mounted);
        if !memory.has_copy || memory.was_mounted != is_mounted {
            let remember = self.member.remember_copy(is_mounted);
            let _ = tokio::time::timeout(MEMORY_TIMEOUT, remember).await;
        }
    }

    /// Compares what should be in the store with what is there.
    async fn inspect_if_due(&mut self) {
        if let Some(inspecting) = self.inspecting.take_if(|task| task.is_finished()) {
            match inspecting.await {
                Ok(Ok(found)) => self.note_inspection(found).await,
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
        self.inspecting =
            Some(tokio::spawn(async move { inspect(&store, history, believed).await }));
    }

    async fn note_inspection(&mut self, found: Inspection) {
        if self.history != Some(found.catalog.history) {
            return;
        }
        match found.compare() {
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
                self.give_up_copying();
                self.stored = None;
                self.resumes = true;
                self.set_history(None);
            }
        }
    }

    fn start_tidying(&mut self, found: Inspection) {
        let leftovers = self.leftovers.note(&found.catalog.incomplete, Instant::now());
        let Some(store) = self.store.clone() else { return };
        if self.tidying.is_some() || Instant::now() < self.next_tidying {
            return;
        }
        let Inspection { mut histories, catalog, .. } = found;
        histories.retain(|history| *history < catalog.history);
        let plan = Plan {
            retention: self.settings.retention,
            copy_interval: self.settings.copy_interval,
            watched: self.history_since.elapsed(),
        };
        let keys = self.settings.keys.clone();
        self.tidying = Some(tokio::spawn(async move {
            upkeep::tidy(&store, keys.as_deref(), catalog, &histories, &leftovers, plan).await
        }));
    }

    async fn tidy_if_due(&mut self) {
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

    /// Returns how long to wait.
    fn pause_after(&mut self, error: &Error) -> Duration {
        self.note_failure(error);
        let reason = error.to_string();
        let now = Instant::now();
        match error {
            Error::Encrypted | Error::OtherKey { .. } => {
                self.give_up_copying();
                self.stored = None;
                self.refusal = Some(Refusal { reason, until: now + KEY_INTERVAL });
                PAUSE
            }
            Error::NotMounted { .. } | Error::Gone { .. } => {
                self.refusal = Some(Refusal { reason, until: now });
                LOOK_INTERVAL
            }
            _ => self.failures.failed(),
        }
    }

    fn note_failure(&mut self, error: &Error) {
        self.status.failures.fetch_add(1, Ordering::Relaxed);
        *self.status.last_error.lock() = Some(error.to_string());
        if Instant::now() >= self.next_report {
            self.next_report = Instant::now() + REPORT_INTERVAL;
            let behind = self.tail.lag();
            tracing::warn!(%error, behind_secs = behind.as_secs(), "cannot write the backup, trying again");
        }
    }

    /// What an operator has to solve.
    fn problem(&self) -> Option<String> {
        if let Some(refusal) = &self.refusal {
            return Some(refusal.reason.clone());
        }
        let copy_error =
            self.copy_error.as_ref().filter(|(since, _)| since.elapsed() >= COPY_PATIENCE);
        if self.stored.is_none() {
            None
        } else if self.has_lost {
            let reason = "what was stored is gone, and a new copy of the database is not there yet";
            Some(match &self.copy_error {
                Some((_, error)) => format!("{reason}: {error}"),
                None => reason.to_owned(),
            })
        } else {
            copy_error.map(|(_, error)| format!("the database cannot be copied: {error}"))
        }
    }
}

/// Milliseconds since 1970.
pub fn now_ms() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_millis()).unwrap_or(i64::MAX)
}
