//! [`Writer`]: keeps a backup up to date.
//!
//! Every member that is configured for the backup runs one. The leader's writes; the others look now and then how far the backup is, and one of
//! them takes over when it stays behind: the leader may be unable to reach the store, lack the key, or be a member of etcd.
//!
//! The writer believes no answer of the store for long. Each turn it looks whether the directory is still the same one, and once a minute
//! whether the names in the store are those of what it has written (`Inspection`).

mod clock;
mod copies;
mod entries;
mod heads;
mod inspection;
mod lineage;
mod location;
mod maintenance;
mod member;
mod neighbours;
mod problems;
mod tail;
mod takeover;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use retcd_mutants::{Mutant, is_on};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use self::clock::Clock;
use self::copies::Copying;
use self::heads::Heads;
use self::inspection::Inspection;
use self::neighbours::Neighbours;
use crate::names::{HistoryName, Position};
use crate::pace::Pace;
use crate::place::{BackupLocation, Sight};
use crate::retry::Retry;
use crate::upkeep::{Findings, Leftovers};
use crate::{Error, Store};

pub use self::member::{Clocks, Member, Memory, Settings, Status};
pub use self::tail::Tail;
pub use crate::copy::Snapshot;
pub use crate::upkeep::Retention;

/// A backup that is further behind, or has not been written or read for longer, has stopped.
pub const LAG_MAX: Duration = Duration::from_secs(60);
/// How long an upload waits for a time that confirms its entries.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(250);
/// How often the tail's size is checked between two uploads.
const TAIL_POLL: Duration = Duration::from_millis(100);
/// After a failure, and after many.
const FAILURE_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];
/// How often the writer compares what it has written with what the store has.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(60);
/// After a copy that has failed, and after many.
const COPY_PAUSES: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(300)];
/// After a second copy that the store has lost, and after many. A store that has lost nothing for the longer time begins again.
const LOSS_PAUSES: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(3600)];
/// After an upkeep that has failed, and after many.
const UPKEEP_PAUSES: [Duration; 2] = [Duration::from_mins(10), Duration::from_hours(6)];
/// How long a member that stops waits for the store.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Why this member writes nothing, and looks only how far others are.
struct Refusal {
    reason: String,
    /// Until then nothing changes.
    until: Instant,
}

#[expect(clippy::struct_excessive_bools, reason = "any of them may be true")]
pub struct Writer<M> {
    place: BackupLocation,
    member: Arc<M>,
    tail: Arc<Tail>,
    status: Arc<Status>,
    settings: Settings,
    clock: Arc<Clock<M>>,
    pace: Pace,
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
    history: Option<HistoryName>,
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
    /// The newest complete copy that this member knows of.
    newest_copy: Option<Position>,
    copying: Option<Copying>,
    heads: Heads,
    neighbours: Neighbours,
    /// When the next copy is due,
    next_copy: Instant,
    /// but not before this.
    copy_pause_end: Instant,
    copy_error: Option<(Instant, String)>,
    /// After a failed upload.
    upload_pause_end: Instant,
    inspecting: Option<AbortOnDropHandle<Result<Inspection, Error>>>,
    next_inspection: Instant,
    /// The newest copy needs only the objects of the log that begin after this entry.
    needed_after: u64,
    tidying: Option<AbortOnDropHandle<(Findings, Result<(), Error>)>>,
    findings: Findings,
    next_tidying: Instant,
    leftovers: Leftovers,
    next_look: Instant,
    /// When the newest object was written that others have brought, by the store's clock, and when this member saw it first.
    last_change: (Option<i64>, Instant),
    /// The time in the other writer's head when this member last read it.
    last_head_ms: Option<i64>,
    next_head_check: Instant,
    next_report: Instant,
    next_probe: Instant,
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
        *status.last_success.lock() = Some(now);
        let retry =
            |[shortest, longest]: [Duration; 2]| Retry::new(shortest, longest, settings.member_id);
        Writer {
            clock: Arc::new(Clock::new(member.clone(), tail.clone())),
            pace: place.pace(),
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
            newest_copy: None,
            copying: None,
            heads: Heads::default(),
            neighbours: Neighbours::default(),
            next_copy: now,
            copy_pause_end: now,
            copy_error: None,
            upload_pause_end: now,
            inspecting: None,
            needed_after: 0,
            findings: Findings::default(),
            next_inspection: now + INSPECTION_INTERVAL,
            tidying: None,
            next_tidying: now,
            leftovers: Leftovers::default(),
            next_look: now,
            last_change: (None, now),
            last_head_ms: None,
            next_head_check: now + INSPECTION_INTERVAL,
            next_report: now,
            next_probe: now,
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
        let _clock = AbortOnDropHandle::new(tokio::spawn(self.clock.clone().run()));
        while !is_stopping {
            let mut next_turn = Instant::now() + self.pace.upload;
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
            let may_hurry = result.is_ok() && self.stored.is_some();
            match result {
                Ok(()) => {
                    if self.failures.is_failing() {
                        // The store may have come back without what it had.
                        self.next_inspection = Instant::now();
                    }
                    self.failures.succeeded();
                }
                Err(Error::Behind) => {}
                Err(error) => next_turn = Instant::now() + self.pause_after(&error),
            }
            if self.upload_pause_end > Instant::now() {
                next_turn = next_turn.min(self.upload_pause_end);
            }
            self.status.is_writing.store(self.stored.is_some(), Ordering::Relaxed);
            *self.status.problem.lock() = self.problem();
            if !is_stopping {
                tokio::select! {
                    biased;
                    () = &mut stop => is_stopping = true,
                    () = tokio::time::sleep_until(next_turn) => {}
                    () = filling_up(&self.tail), if may_hurry => {}
                }
            }
        }
        // What does not arrive is in the log, and the next writer goes on there.
        let _ = tokio::time::timeout(STOP_TIMEOUT, async {
            let copying = self.give_up_copying();
            if self.stored.is_some() {
                let _ = self.store_log().await;
                self.write_last_head().await;
            }
            if let Some(copying) = copying {
                let _ = copying.await;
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
        let looks = now >= self.next_look && self.has_reason_to_look();
        if is_refused {
            if looks {
                self.next_look = now + self.pace.look;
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
        self.collect_head().await;
        self.probe_if_due().await;
        if self.stored.is_none() && (self.resumes || self.member.is_leader()) {
            self.take_over().await?;
        } else if !self.member.is_leader() && (looks || self.refusal.is_some()) {
            self.next_look = now + self.pace.look;
            self.look().await?;
            self.take_over_if_late().await?;
        } else if self.stored.is_none() && now >= self.next_look {
            self.remember_mount().await;
            self.take_over_if_abandoned().await?;
        }
        self.refusal = None;
        // A full store accepts uploads again only after upkeep.
        let waits = is_on(Mutant::UpkeepWaitsForUpload) && self.failures.is_failing();
        if self.stored.is_some() && !waits {
            self.tidy_if_due().await;
            self.inspect_if_due().await;
        }
        if self.stored.is_some() {
            if Instant::now() < self.upload_pause_end {
                return Err(Error::Behind);
            }
            self.store_log().await?;
            self.copy_if_due().await;
            self.write_head_if_due().await;
            self.watch_neighbours().await;
        }
        Ok(())
    }
}

/// Milliseconds since 1970.
pub fn now_ms() -> i64 {
    epoch_ms(SystemTime::now())
}

/// Converts a time to milliseconds since 1970.
pub fn epoch_ms(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Waits until the tail holds so much that it should be stored before the next upload is due.
async fn filling_up(tail: &Tail) {
    loop {
        tokio::time::sleep(TAIL_POLL).await;
        if tail.is_filling_up() {
            return;
        }
    }
}
