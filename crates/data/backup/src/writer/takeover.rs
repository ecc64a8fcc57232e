//! Follows the other members' progress, and finds where this member continues the backup.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::heads::Heads;
use super::lineage::{self, Found};
use super::neighbours::Neighbours;
use super::{INSPECTION_INTERVAL, Member, Writer};
use crate::catalog::{Catalog, LogObject};
use crate::head::{Head, Slot};
use crate::history_dir::HistoryDir;
use crate::names::{HistoryName, LogName};
use crate::upkeep::Findings;
use crate::{Copy, Error, Store, bootstrap, encryption};

/// How far the backup is behind when another member than the leader takes over. Each adds up to as much, so that they do not start
/// together.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a member without a key waits for the others to say whether they have one, before it begins the first backup.
const ROLL_CALL: Duration = Duration::from_secs(10);

impl<M: Member> Writer<M> {
    /// Whether this member has entries that another one may have stored by now.
    pub(super) fn has_reason_to_look(&self) -> bool {
        let grace = if self.stored.is_some() { Duration::ZERO } else { self.pace.upload * 2 };
        self.history.is_none() || self.tail.lag() > grace
    }

    /// Looks how far others have come.
    pub(super) async fn look(&mut self) -> Result<(), Error> {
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
        self.remember_mount().await;
        Ok(())
    }

    /// Lets the cluster remember whether this member has the backup on a file system of its own.
    pub(super) async fn remember_mount(&self) {
        let memory = self.member.memory();
        if memory.has_copy && self.history.is_some() && self.refusal.is_none() {
            self.remember_copy(memory).await;
        }
    }

    /// Reads the names of the newest history, and how far a restore would come.
    pub(super) async fn read_newest(&mut self) -> Result<(), Error> {
        if let (Some(catalog), _) = self.newest().await? {
            self.tail.note_stored(catalog.restorable_end());
            self.set_history(Some(catalog.history));
        }
        Ok(())
    }

    /// The newest history that may be this member's, and the last one with its cluster ID.
    async fn newest(&mut self) -> Result<(Option<Catalog>, Option<HistoryName>), Error> {
        let Some(store) = &self.store else { return Ok((None, None)) };
        let histories = lineage::histories(store, self.settings.identity.cluster_id).await?;
        let (keys, last) = (self.settings.keys.as_deref(), histories.last().copied());
        let newest = lineage::newest_possible(store, keys, &*self.member, &histories).await?;
        let Some(history) = newest else { return Ok((None, last)) };
        let catalog = Catalog::read(store, history).await?;
        self.note_change(catalog.changed_ms);
        Ok((Some(catalog), last))
    }

    /// The newest object that this member knows of was written at this time, by the clock of the store.
    fn note_change(&mut self, changed_ms: Option<i64>) {
        if changed_ms > self.last_change.0 {
            self.last_change = (changed_ms, Instant::now());
        }
    }

    /// Stops writing, and looks for this member's history in the next turn.
    pub(super) fn find_again(&mut self) {
        self.give_up_copying();
        self.stored = None;
        self.resumes = true;
        self.set_history(None);
    }

    pub(super) fn set_history(&mut self, history: Option<HistoryName>) {
        if self.history != history {
            self.history_since = Instant::now();
        }
        self.history = history;
    }

    /// Reads the newest history of this cluster, if it is that of this member's log.
    async fn find(&mut self) -> Result<Found, Error> {
        let (newest, last) = self.newest().await?;
        let has_foreign = newest.as_ref().map(|catalog| catalog.history) != last;
        let new = Found::Nothing { earlier: last.map_or(0, |last| last.earlier + 1) };
        let end = newest.as_ref().map(Catalog::restorable_end);
        let Some(store) = &self.store else { return Ok(Found::Nothing { earlier: 0 }) };
        let own = lineage::Own {
            member: &*self.member,
            tail: &self.tail,
            keys: self.settings.keys.as_deref(),
        };
        let found = match own.find(store, newest).await {
            // The user wants a new backup beside one whose key is lost.
            Err(Error::OtherKey { .. }) if self.is_invited => Ok(new),
            Ok(Found::Nothing { .. }) | Err(Error::OtherKey { .. }) if has_foreign => Ok(new),
            found => found,
        };
        let found = match found {
            Ok(new @ Found::Nothing { .. }) => self.check_new_history(store).await.map(|()| new),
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

    async fn check_new_history(&self, store: &Store) -> Result<(), Error> {
        let (keys, record) = (self.settings.keys.as_deref(), self.member.manifest().history);
        if keys.is_none() {
            encryption::check_all_plain(store, self.is_invited).await?;
        }
        // The store may have been unreachable or unmounted at the bootstrap.
        if record.is_bootstrapped() {
            bootstrap::check(store, keys, &self.settings.identity, Some(&record)).await?;
        }
        Ok(())
    }

    pub(super) async fn take_over(&mut self) -> Result<(), Error> {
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
    pub(super) async fn take_over_if_late(&mut self) -> Result<(), Error> {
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
        let history = match &found {
            Found::Own(catalog) => catalog.history,
            Found::Nothing { earlier } => {
                HistoryName { cluster_id: self.settings.identity.cluster_id, earlier: *earlier }
            }
        };
        if self.read_changed_head(history).await?.is_some_and(|head| head.is_copying) {
            self.last_change.1 = Instant::now();
        }
        let is_written = self.last_change.1.elapsed() <= patience;
        // Otherwise another member has begun a new history, and may continue it.
        if self.history == known && !is_written && self.tail.lag() > PATIENCE {
            tracing::info!("the backup stays behind, and this member goes on with it");
            self.write_from(found).await?;
        }
        Ok(())
    }

    /// In an idle cluster whose leader does not write, only the head shows that the writer is gone.
    pub(super) async fn take_over_if_abandoned(&mut self) -> Result<(), Error> {
        let Some(history) = self.history.filter(|_| Instant::now() >= self.next_head_check) else {
            return Ok(());
        };
        let [part, ..] = self.settings.member_id.to_le_bytes();
        self.next_head_check = Instant::now() + INSPECTION_INTERVAL * (256 + u32::from(part)) / 256;
        let is_unchanged = self.read_changed_head(history).await?.is_none();
        if is_unchanged && self.last_head_ms.is_some() && self.member.catch_up().await {
            tracing::info!("no member writes the backup, and this member goes on with it");
            self.resumes = true;
        }
        Ok(())
    }

    /// The other writer's head, unless it is missing or the same as last time.
    async fn read_changed_head(&mut self, history: HistoryName) -> Result<Option<Head>, Error> {
        let Some(store) = &self.store else { return Ok(None) };
        let dir = HistoryDir { store, keys: self.settings.keys.as_deref(), history };
        // Only numbered heads need a listing, which costs more.
        let mut head = Head::read_if_usable(dir, Slot::Latest).await?;
        if head.as_ref().map(|head| head.time_ms) <= self.last_head_ms {
            head = Head::read_newest_usable(dir).await?;
        }
        let before = std::mem::replace(&mut self.last_head_ms, head.as_ref().map(|it| it.time_ms));
        Ok(head.filter(|head| Some(head.time_ms) != before))
    }

    /// Begins to write, in the history that was found or in a new one.
    async fn write_from(&mut self, found: Found) -> Result<(), Error> {
        let cluster_id = self.settings.identity.cluster_id;
        let (stored, catalog) = match found {
            Found::Own(catalog) => (catalog.end().unwrap_or_default(), catalog),
            Found::Nothing { earlier } => {
                let history = HistoryName { cluster_id, earlier };
                (self.tail.before(), Catalog { history, ..Catalog::default() })
            }
        };
        if self.store.is_none() {
            self.store = Some(self.place.open(true)?);
            self.sight = Some(self.place.look().await?);
        }
        let has_copy = catalog.copies.iter().any(|copy| catalog.reach(copy.position()) >= stored);
        let has_gap = catalog.restorable_end() < stored;
        self.gap = has_gap.then_some(stored.index);
        self.needs_copy = !has_copy || catalog.newest_copy() < self.newest_copy;
        self.newest_copy = catalog.newest_copy();
        (self.heads, self.neighbours) = (Heads::default(), Neighbours::default());
        (self.tidying, self.findings, self.needed_after) = (None, Findings::default(), 0);
        self.has_lost &= self.needs_copy || has_gap;
        let newest_ms = catalog.copies.last().map_or(0, Copy::time_ms);
        self.status.copied_ms.store(newest_ms, Ordering::Relaxed);
        let age = Duration::from_millis(
            u64::try_from(self.clock.now_ms() - newest_ms).unwrap_or_default(),
        );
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
}
