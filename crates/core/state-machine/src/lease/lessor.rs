//! Lessor: grants, renews and revokes leases, and finds those that have expired.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use retcd_api::{etcdserverpb::LeaseCheckpoint, leasepb};
use retcd_mutants::{Mutant, is_on};

use super::expiry::{Instant, Item, NEVER, Queue, instant, spread};
use crate::memory::deletion_bytes;

/// The longest time to live that a client may ask for.
pub const MAX_TTL_SECS: i64 = 9_000_000_000;

const NANOS_PER_SEC: u64 = 1_000_000_000;
/// The memory of a lease with its set of keys, and of an attached key without its name.
const LEASE_BYTES: u64 = 352;
const ATTACHED_KEY_BYTES: u64 = 88;
/// Leases are counted by the memory of their revocation, in steps of this size.
const SIZE_STEP_BYTES: u64 = 256 << 10;

#[derive(Debug, Clone)]
pub struct Config {
    /// A shorter time to live is raised to this.
    pub min_ttl_secs: i64,
    /// Time between two checkpoints of one lease; leases with a shorter time to live have none.
    pub checkpoint_interval: Duration,
    /// [`Lessor::take_expired`] returns an expired lease again when it was not revoked after this time.
    pub revoke_retry: Duration,
}

/// A granted lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    pub id: i64,
    /// As granted: raised to the minimum.
    pub ttl_secs: i64,
}

/// Why a lease is not granted. The result is the same on every member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    #[error("lease id {0:x} is in use")]
    Exists(i64),
    #[error("a time to live of {0} s is too large")]
    TtlTooLarge(i64),
    /// The server picks an id before it proposes, so this is a damaged request.
    #[error("a lease needs an id other than 0")]
    NoId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("lease {0:x} does not exist")]
pub struct NotFound(pub i64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeepAliveError {
    #[error(transparent)]
    NotFound(#[from] NotFound),
    /// It has expired and will be revoked. Only another leader could still renew it.
    #[error("lease {0:x} has expired and will be revoked")]
    Expired(i64),
    #[error("not the primary lessor")]
    NotPrimary,
}

/// Result of a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Renewed {
    pub ttl_secs: i64,
    /// A checkpoint with a shorter remaining time is stored, or may have been proposed: propose a checkpoint with 0,
    /// and answer the client only when it was applied.
    pub needs_checkpoint_clear: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeToLive {
    pub granted_ttl_secs: i64,
    /// Whole seconds, rounded down. 0 while the revocation is pending: clients take -1 for a lease that is gone, but the next
    /// leader may still renew this one. `None` when this member is not the primary.
    pub remaining_secs: Option<i64>,
}

/// All leases of one member.
///
/// Invariants
/// - on a primary every lease has an expiry and one valid item in the queue of expiries, at its expiry or earlier;
///   later only after [`take_expired`](Self::take_expired) has returned it, when the item has the time of the next
///   attempt;
/// - on others no lease has an expiry, and the queues are empty.
#[derive(Debug)]
pub struct Lessor {
    config: Config,
    leases: BTreeMap<i64, Entry>,
    /// The memory of all attached keys.
    attached_bytes: u64,
    /// For each multiple of [`SIZE_STEP_BYTES`], in order: the number of leases that reach it.
    large_leases: Vec<usize>,
    is_primary: bool,
    /// The number of the next grant.
    next_grant: u64,
    expiries: Queue,
    checkpoints: Queue,
    /// The time from which leases were extended at the last promotion.
    promoted: Instant,
    /// For each lease, the checkpoints that this primary has returned and not applied. They may have
    /// been proposed.
    unapplied: BTreeMap<i64, u64>,
    /// All entries of earlier leaders are applied, so further checkpoints are this primary's.
    has_inherited: bool,
    /// Is added to every time that this lessor is given.
    clock_lead: Duration,
}

/// A lease. Small, since there may be a million.
#[derive(Debug)]
struct Entry {
    ttl_secs: i64,
    /// The remaining time of the last checkpoint; 0 for none.
    remaining_ttl_secs: i64,
    /// [`NEVER`] unless this lessor is the primary.
    expiry: Instant,
    /// The time of its valid item in the queue of expiries; items with another time are ignored.
    queued: Instant,
    grant: u64,
    keys: BTreeSet<Box<[u8]>>,
    /// The memory that the deletion of the keys takes.
    revocation_bytes: u64,
}

fn attached_bytes(key: &[u8]) -> u64 {
    ATTACHED_KEY_BYTES + key.len() as u64
}

impl Lessor {
    pub fn new(config: Config) -> Self {
        Lessor {
            config,
            leases: BTreeMap::new(),
            attached_bytes: 0,
            large_leases: Vec::new(),
            is_primary: false,
            next_grant: 0,
            expiries: Queue::default(),
            checkpoints: Queue::default(),
            promoted: 0,
            unapplied: BTreeMap::new(),
            has_inherited: false,
            clock_lead: Duration::ZERO,
        }
    }

    /// Replaces all leases by stored ones, without keys. The lessor is not primary afterwards.
    ///
    /// The minimum applies to them too: it may have been raised since they were granted.
    pub fn restore(&mut self, leases: impl IntoIterator<Item = leasepb::Lease>) {
        self.demote();
        self.leases.clear();
        self.attached_bytes = 0;
        self.large_leases.clear();
        for leasepb::Lease { id, ttl, remaining_ttl } in leases {
            let ttl_secs = ttl.max(self.config.min_ttl_secs);
            self.insert(id, ttl_secs, remaining_ttl.max(0));
        }
    }

    /// Adds a lease. On a primary its time starts at `now`.
    pub fn grant(&mut self, id: i64, ttl_secs: i64, now: Duration) -> Result<Lease, GrantError> {
        if id == 0 {
            return Err(GrantError::NoId);
        }
        if ttl_secs > MAX_TTL_SECS {
            return Err(GrantError::TtlTooLarge(ttl_secs));
        }
        if self.exists(id) {
            return Err(GrantError::Exists(id));
        }
        let ttl_secs = ttl_secs.max(self.config.min_ttl_secs);
        self.insert(id, ttl_secs, 0);
        if self.is_primary {
            let now = self.instant(now);
            self.set_expiry(id, after(now, ttl_secs), now);
        }
        Ok(Lease { id, ttl_secs })
    }

    /// Ends a lease. Returns its keys, ascending: the caller deletes them in one revision.
    pub fn revoke(&mut self, id: i64) -> Result<Vec<Box<[u8]>>, NotFound> {
        let entry = self.leases.remove(&id).ok_or(NotFound(id))?;
        self.unapplied.remove(&id);
        self.expiries.sweep(self.leases.len(), |item| is_queued(&self.leases, item));
        self.checkpoints.sweep(self.leases.len(), |item| of_lease(&self.leases, item).is_some());
        self.attached_bytes -= entry.keys.iter().map(|key| attached_bytes(key)).sum::<u64>();
        self.count_size(entry.revocation_bytes, 0);
        Ok(entry.keys.into_iter().collect())
    }

    /// Attaches a key to a lease. Returns false, and does nothing, when there is no such lease.
    ///
    /// A key has at most one lease: the caller detaches it from the previous one.
    pub fn attach(&mut self, id: i64, key: &[u8]) -> bool {
        let Some(entry) = self.leases.get_mut(&id) else { return false };
        if !entry.keys.contains(key) {
            entry.keys.insert(key.into());
            self.attached_bytes += attached_bytes(key);
            let before = entry.revocation_bytes;
            entry.revocation_bytes += deletion_bytes(key.len());
            self.count_size(before, before + deletion_bytes(key.len()));
        }
        true
    }

    /// Detaches a key from a lease; unknown ones are ignored. The lease exists on without keys.
    pub fn detach(&mut self, id: i64, key: &[u8]) {
        let Some(entry) = self.leases.get_mut(&id) else { return };
        if entry.keys.remove(key) {
            self.attached_bytes -= attached_bytes(key);
            let before = entry.revocation_bytes;
            entry.revocation_bytes -= deletion_bytes(key.len());
            self.count_size(before, before - deletion_bytes(key.len()));
        }
    }

    /// Records that the revocation of one lease has changed its size.
    fn count_size(&mut self, old_bytes: u64, new_bytes: u64) {
        let steps = |bytes| usize::try_from(bytes / SIZE_STEP_BYTES).expect("keys are in memory");
        let (old, new, counts) = (steps(old_bytes), steps(new_bytes), &mut self.large_leases);
        if new > old {
            counts.resize(new.max(counts.len()), 0);
            counts[old..new].iter_mut().for_each(|count| *count += 1);
        } else {
            counts[new..old].iter_mut().for_each(|count| *count -= 1);
            while counts.pop_if(|count| *count == 0).is_some() {}
        }
    }

    /// The memory that the deletion of the keys of a lease takes; 0 if there is no such lease.
    pub fn revocation_bytes(&self, id: i64) -> u64 {
        self.leases.get(&id).map_or(0, |entry| entry.revocation_bytes)
    }

    /// The highest [`revocation_bytes`](Self::revocation_bytes), rounded down.
    pub fn largest_revocation_bytes(&self) -> u64 {
        self.large_leases.len() as u64 * SIZE_STEP_BYTES
    }

    /// The approximate memory of all leases and their keys.
    pub fn memory_bytes(&self) -> u64 {
        self.leases.len() as u64 * LEASE_BYTES + self.attached_bytes
    }

    pub fn exists(&self, id: i64) -> bool {
        self.leases.contains_key(&id)
    }

    /// Gives a lease its full time again, whatever its last checkpoint says. Costs one look-up; only the first renewal
    /// after a promotion changes the queue.
    pub fn keep_alive(&mut self, id: i64, now: Duration) -> Result<Renewed, KeepAliveError> {
        if !self.is_primary {
            return Err(KeepAliveError::NotPrimary);
        }
        let now = self.instant(now);
        let entry = self.leases.get_mut(&id).ok_or(NotFound(id))?;
        if entry.expiry <= now {
            return Err(KeepAliveError::Expired(id));
        }
        entry.expiry = after(now, entry.ttl_secs);
        if entry.expiry < entry.queued {
            // Only after a promotion, which extends leases. All other renewals leave the queue unchanged.
            entry.queued = entry.expiry;
            self.expiries.push(Item { time: entry.expiry, grant: entry.grant, id });
        }
        Ok(Renewed {
            ttl_secs: entry.ttl_secs,
            needs_checkpoint_clear: (entry.remaining_ttl_secs > 0
                || self.unapplied.contains_key(&id))
                && !is_on(Mutant::CheckpointOutlivesRenewal),
        })
    }

    /// `None` when there is no such lease.
    pub fn time_to_live(&self, id: i64, now: Duration) -> Option<TimeToLive> {
        let entry = self.leases.get(&id)?;
        let remaining_secs =
            self.is_primary.then(|| seconds_until(entry.expiry, self.instant(now)));
        Some(TimeToLive { granted_ttl_secs: entry.ttl_secs, remaining_secs })
    }

    /// The number of attached keys; 0 when there is no such lease.
    pub fn key_count(&self, id: i64) -> usize {
        self.leases.get(&id).map_or(0, |entry| entry.keys.len())
    }

    /// The first attached key that is not below `from`.
    pub(crate) fn next_key(&self, id: i64, from: &[u8]) -> Option<&[u8]> {
        let keys = &self.leases.get(&id)?.keys;
        keys.range::<[u8], _>((Bound::Included(from), Bound::Unbounded)).next().map(|key| &**key)
    }

    /// The attached keys, ascending. `None` when there is no such lease.
    pub fn keys(&self, id: i64) -> Option<impl Iterator<Item = &[u8]> + '_> {
        Some(self.leases.get(&id)?.keys.iter().map(|key| &**key))
    }

    /// All ids: on a primary by expiry (equal ones in the order of their grants), else ascending.
    pub fn leases(&self) -> Vec<i64> {
        if self.is_primary {
            return self.by_expiry().into_iter().map(|item| item.id).collect();
        }
        self.leases.keys().copied().collect()
    }

    pub fn len(&self) -> usize {
        self.leases.len()
    }

    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    pub fn is_primary(&self) -> bool {
        self.is_primary
    }

    /// Makes this lessor the primary. Every lease gets its full or checkpointed time plus `extend` from `now` on; many
    /// equal expiries are spread over time.
    ///
    /// `extend` is for how long the old leader may still renew leases.
    pub fn promote(&mut self, now: Duration, extend: Duration) {
        self.demote();
        self.is_primary = true;
        let now = self.instant(now);
        let start = now.saturating_add(instant(extend));
        self.promoted = start;
        for entry in self.leases.values_mut() {
            let has_checkpoint = entry.remaining_ttl_secs > 0;
            let secs = if has_checkpoint { entry.remaining_ttl_secs } else { entry.ttl_secs };
            entry.expiry = after(start, secs);
        }
        let items = self.by_expiry();
        let mut expiries: Vec<Instant> = items.iter().map(|item| item.time).collect();
        spread(&mut expiries);
        for (item, expiry) in items.into_iter().zip(expiries) {
            self.set_expiry(item.id, expiry, now);
        }
    }

    /// Gives the extension of the promotion also to the leases that were granted by earlier leaders, but applied here after
    /// the promotion. To be called once all entries of earlier leaders are applied.
    pub fn extend_inherited(&mut self) {
        if !self.is_primary {
            return;
        }
        self.has_inherited = true;
        for entry in self.leases.values_mut().filter(|entry| entry.remaining_ttl_secs == 0) {
            // The revocation of a lease that was returned as expired may be in the log.
            if entry.queued <= entry.expiry {
                entry.expiry = entry.expiry.max(after(self.promoted, entry.ttl_secs));
            }
        }
    }

    /// Ends being the primary: no lease expires here until the next promotion.
    pub fn demote(&mut self) {
        if !self.is_primary {
            return;
        }
        self.is_primary = false;
        self.expiries.clear();
        self.checkpoints.clear();
        self.unapplied.clear();
        self.has_inherited = false;
        for entry in self.leases.values_mut() {
            (entry.expiry, entry.queued) = (NEVER, NEVER);
        }
    }

    /// At most `limit` expired leases, in the order of their expiry. The caller proposes to revoke them.
    ///
    /// Each is returned once, and again when it still exists after [`Config::revoke_retry`].
    pub fn take_expired(&mut self, now: Duration, limit: usize) -> Vec<i64> {
        let now = self.instant(now);
        let retry = now.saturating_add(instant(self.config.revoke_retry).max(1));
        let mut expired = Vec::new();
        while expired.len() < limit {
            let Some(item) = self.expiries.pop_due(now) else { break };
            if !is_queued(&self.leases, &item) {
                continue;
            }
            let entry = self.leases.get_mut(&item.id).expect("a valid item has a lease");
            if item.time >= entry.expiry {
                expired.push(item.id);
                entry.queued = retry;
            } else {
                entry.queued = entry.expiry;
            }
            self.expiries.push(Item { time: entry.queued, ..item });
        }
        expired
    }

    /// As [`take_expired`](Self::take_expired) for one lease, ahead of the others. Returns whether the caller proposes to revoke
    /// it.
    pub fn take_if_expired(&mut self, id: i64, now: Duration) -> bool {
        let now = self.instant(now);
        let Some(entry) = self.leases.get_mut(&id) else { return false };
        if entry.expiry > now || entry.queued > entry.expiry {
            return false;
        }
        entry.queued = now.saturating_add(instant(self.config.revoke_retry).max(1));
        self.expiries.push(Item { time: entry.queued, grant: entry.grant, id });
        true
    }

    /// Lets so much time pass for all leases at once.
    pub fn advance_clock(&mut self, by: Duration) {
        self.clock_lead = self.clock_lead.saturating_add(by);
    }

    /// Whether a lease has expired and is not revoked yet. Looks at all of them.
    pub fn has_expired(&self, now: Duration) -> bool {
        let now = self.instant(now);
        self.is_primary && self.leases.values().any(|entry| entry.expiry <= now)
    }

    /// At most `limit` checkpoints to be proposed now. Each lease has its next one after the interval, whether this one
    /// is applied or not.
    pub fn due_checkpoints(&mut self, now: Duration, limit: usize) -> Vec<LeaseCheckpoint> {
        let now = self.instant(now);
        let next = now.saturating_add(self.checkpoint_interval());
        let mut due = Vec::new();
        while due.len() < limit {
            let Some(item) = self.checkpoints.pop_due(now) else { break };
            let Some(entry) = of_lease(&self.leases, &item) else { continue };
            self.checkpoints.push(Item { time: next, ..item });
            let left = entry.expiry.saturating_sub(now);
            let remaining_ttl = i64::try_from(left.div_ceil(NANOS_PER_SEC)).unwrap_or(i64::MAX);
            // 0 would clear the checkpoint, and with the full time none is needed.
            if (1..entry.ttl_secs).contains(&remaining_ttl) {
                *self.unapplied.entry(item.id).or_default() += 1;
                due.push(LeaseCheckpoint { id: item.id, remaining_ttl });
            }
        }
        due
    }

    /// Applies a checkpoint from the log: the remaining time of a lease, or 0 to clear it. Unknown leases are ignored.
    ///
    /// If the checkpoint is cleared on a primary that used it at its promotion, the lease gets its full time after all:
    /// the old leader has renewed it, in an entry that was committed but not applied here before the promotion.
    pub fn checkpoint(&mut self, id: i64, remaining_ttl_secs: i64) {
        let Some(entry) = self.leases.get_mut(&id) else { return };
        entry.remaining_ttl_secs = remaining_ttl_secs.max(0);
        if self.is_primary && entry.remaining_ttl_secs == 0 {
            entry.expiry = entry.expiry.max(after(self.promoted, entry.ttl_secs));
        }
        self.settle_checkpoint(id, remaining_ttl_secs);
    }

    /// Notes that a checkpoint's entry has been applied, also if the checkpoint had no effect.
    pub fn settle_checkpoint(&mut self, id: i64, remaining_ttl_secs: i64) {
        if remaining_ttl_secs > 0
            && self.has_inherited
            && let Some(unapplied) = self.unapplied.get_mut(&id)
        {
            *unapplied -= 1;
            if *unapplied == 0 {
                self.unapplied.remove(&id);
            }
        }
    }

    /// The leases with a stored checkpoint. Looks at all leases.
    pub fn checkpointed(&self) -> impl Iterator<Item = i64> {
        self.leases.iter().filter(|(_, entry)| entry.remaining_ttl_secs > 0).map(|(id, _)| *id)
    }

    /// The lease as it is stored in the backend.
    pub fn to_stored(&self, id: i64) -> Option<leasepb::Lease> {
        let entry = self.leases.get(&id)?;
        Some(leasepb::Lease { id, ttl: entry.ttl_secs, remaining_ttl: entry.remaining_ttl_secs })
    }

    /// Adds a lease without an expiry.
    fn insert(&mut self, id: i64, ttl_secs: i64, remaining_ttl_secs: i64) {
        let grant = self.next_grant;
        self.next_grant += 1;
        let entry = Entry {
            ttl_secs,
            remaining_ttl_secs,
            expiry: NEVER,
            queued: NEVER,
            grant,
            keys: BTreeSet::new(),
            revocation_bytes: 0,
        };
        self.leases.insert(id, entry);
    }

    fn set_expiry(&mut self, id: i64, expiry: Instant, now: Instant) {
        let interval = self.checkpoint_interval();
        let entry = self.leases.get_mut(&id).expect("an expiry is set for an existing lease");
        (entry.expiry, entry.queued) = (expiry, expiry);
        let item = Item { time: expiry, grant: entry.grant, id };
        self.expiries.push(item);
        if after(0, entry.ttl_secs) > interval {
            self.checkpoints.push(Item { time: now.saturating_add(interval), ..item });
        }
    }

    fn by_expiry(&self) -> Vec<Item> {
        let item =
            |(id, entry): (&i64, &Entry)| Item { time: entry.expiry, grant: entry.grant, id: *id };
        let mut items: Vec<Item> = self.leases.iter().map(item).collect();
        items.sort_unstable();
        items
    }

    fn instant(&self, now: Duration) -> Instant {
        instant(now.saturating_add(self.clock_lead))
    }

    fn checkpoint_interval(&self) -> Instant {
        instant(self.config.checkpoint_interval).max(1)
    }
}

/// The lease of an item, unless it was revoked; a later lease with the same id is another one.
fn of_lease<'a>(leases: &'a BTreeMap<i64, Entry>, item: &Item) -> Option<&'a Entry> {
    leases.get(&item.id).filter(|entry| entry.grant == item.grant)
}

/// Whether an item of the queue of expiries is the valid one of its lease.
fn is_queued(leases: &BTreeMap<i64, Entry>, item: &Item) -> bool {
    of_lease(leases, item).is_some_and(|entry| entry.queued == item.time)
}

/// `secs` after a time, but not [`NEVER`].
fn after(time: Instant, secs: i64) -> Instant {
    let nanos = u64::try_from(secs).unwrap_or(0).saturating_mul(NANOS_PER_SEC);
    time.saturating_add(nanos).min(NEVER - 1)
}

/// Whole seconds from `now` to a time; 0 if the time has passed.
fn seconds_until(time: Instant, now: Instant) -> i64 {
    i64::try_from(time.saturating_sub(now) / NANOS_PER_SEC).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn lessor() -> Lessor {
        Lessor::new(Config {
            min_ttl_secs: 2,
            checkpoint_interval: 300 * SECOND,
            revoke_retry: 7 * SECOND,
        })
    }

    #[test]
    fn revoked_leases_leave_nothing_in_the_queue() {
        let mut lessor = lessor();
        lessor.promote(SECOND, SECOND);
        for id in 1..=100_000 {
            lessor.grant(id, 3600, SECOND).unwrap();
            lessor.revoke(id).unwrap();
        }
        assert!(lessor.is_empty());
        lessor.grant(7, 2, SECOND).unwrap();
        assert_eq!(lessor.take_expired(3 * SECOND, 10), [7]);
    }

    #[test]
    fn renewals_need_the_log_only_until_the_checkpoint_is_cleared() {
        let mut lessor = lessor();
        lessor.promote(Duration::ZERO, SECOND);
        lessor.extend_inherited();
        lessor.grant(1, 400, Duration::ZERO).unwrap();
        let now = 300 * SECOND;
        let due = LeaseCheckpoint { id: 1, remaining_ttl: 100 };
        assert_eq!(lessor.due_checkpoints(now, 10), [due]);
        for (applied, needs_clear) in [(0, true), (100, true), (0, false)] {
            lessor.checkpoint(1, applied);
            assert_eq!(lessor.keep_alive(1, now).unwrap().needs_checkpoint_clear, needs_clear);
        }
    }

    #[test]
    fn the_size_of_the_largest_lease_follows_its_keys() {
        let mut lessor = lessor();
        let long_key = vec![7; 200_000];
        lessor.grant(1, 60, SECOND).unwrap();
        lessor.grant(2, 60, SECOND).unwrap();
        (0..1000_u32).for_each(|key| assert!(lessor.attach(1, &key.to_be_bytes())));
        assert_eq!(lessor.largest_revocation_bytes(), SIZE_STEP_BYTES);
        lessor.attach(2, &long_key);
        assert_eq!(lessor.largest_revocation_bytes(), 2 * SIZE_STEP_BYTES);
        lessor.detach(2, &long_key);
        assert_eq!(lessor.largest_revocation_bytes(), SIZE_STEP_BYTES);
        lessor.revoke(1).unwrap();
        assert_eq!((lessor.largest_revocation_bytes(), lessor.memory_bytes()), (0, LEASE_BYTES));
    }

    #[test]
    fn an_id_that_is_granted_again_has_its_own_expiry() {
        let mut lessor = lessor();
        lessor.promote(Duration::ZERO, Duration::ZERO);
        lessor.grant(1, 5, Duration::ZERO).unwrap();
        lessor.revoke(1).unwrap();
        lessor.grant(1, 60, Duration::ZERO).unwrap();
        assert_eq!(lessor.take_expired(59 * SECOND, 10), [0; 0]);
        assert_eq!(lessor.take_expired(60 * SECOND, 10), [1]);
    }

    #[test]
    fn a_renewal_that_is_applied_after_the_promotion_counts() {
        let mut lessor = lessor();
        lessor.grant(1, 1000, Duration::ZERO).unwrap();
        lessor.checkpoint(1, 400);
        lessor.promote(10 * SECOND, SECOND);
        // The old leader had renewed the lease: the entry that clears the checkpoint is applied only now.
        lessor.checkpoint(1, 0);
        assert_eq!(lessor.take_expired(1010 * SECOND, 10), [0; 0]);
        assert_eq!(lessor.take_expired(1011 * SECOND, 10), [1]);
    }

    #[test]
    fn a_renewal_clears_a_checkpoint_that_may_have_been_proposed() {
        let mut lessor = lessor();
        lessor.promote(Duration::ZERO, Duration::ZERO);
        lessor.grant(1, 1000, Duration::ZERO).unwrap();
        let needs_clear = |lessor: &mut Lessor, at| {
            lessor.keep_alive(1, at * SECOND).unwrap().needs_checkpoint_clear
        };
        assert!(!needs_clear(&mut lessor, 1));
        assert_eq!(lessor.due_checkpoints(300 * SECOND, 10).len(), 1);
        assert!(needs_clear(&mut lessor, 301), "it is not applied yet, but may be later");
        lessor.checkpoint(1, 701);
        lessor.checkpoint(1, 0);
        lessor.demote();
        lessor.promote(400 * SECOND, SECOND);
        assert!(!needs_clear(&mut lessor, 401));
    }

    #[test]
    fn a_grant_of_an_earlier_leader_is_extended_like_the_other_leases() {
        let mut lessor = lessor();
        lessor.promote(10 * SECOND, 2 * SECOND);
        lessor.grant(1, 5, 10 * SECOND).unwrap();
        lessor.extend_inherited();
        assert_eq!(lessor.take_expired(16 * SECOND, 10), [0; 0]);
        assert_eq!(lessor.take_expired(17 * SECOND, 10), [1]);
    }

    #[test]
    fn an_expired_lease_is_not_reported_as_gone_before_its_revocation() {
        let mut lessor = lessor();
        lessor.promote(Duration::ZERO, Duration::ZERO);
        lessor.grant(1, 5, Duration::ZERO).unwrap();
        assert_eq!(lessor.time_to_live(1, 60 * SECOND).unwrap().remaining_secs, Some(0));
    }

    #[test]
    fn an_expired_lease_can_be_taken_ahead_of_the_others_once() {
        let mut lessor = lessor();
        lessor.promote(Duration::ZERO, Duration::ZERO);
        for id in [1, 2] {
            lessor.grant(id, 5, Duration::ZERO).unwrap();
        }
        assert!(!lessor.take_if_expired(2, 4 * SECOND));
        assert!(lessor.take_if_expired(2, 5 * SECOND));
        assert!(!lessor.take_if_expired(2, 6 * SECOND));
        assert_eq!(lessor.take_expired(6 * SECOND, 10), [1]);
        assert_eq!(lessor.take_expired(12 * SECOND, 10), [2], "its revocation was lost");
    }

    #[test]
    fn the_longest_lease_fits_on_the_clock() {
        let mut lessor = lessor();
        let uptime = 1_000_000 * SECOND;
        lessor.promote(uptime, SECOND);
        lessor.grant(i64::MIN, MAX_TTL_SECS, uptime).unwrap();
        let remaining = lessor.time_to_live(i64::MIN, uptime).unwrap().remaining_secs;
        assert_eq!(remaining, Some(MAX_TTL_SECS));
        assert_eq!(
            lessor.grant(1, MAX_TTL_SECS + 1, uptime),
            Err(GrantError::TtlTooLarge(MAX_TTL_SECS + 1))
        );
        assert_eq!(lessor.grant(0, 1, uptime), Err(GrantError::NoId));
    }

    #[test]
    fn a_promotion_spreads_a_thousand_leases_over_time() {
        let mut lessor = lessor();
        for id in 1..=2000 {
            lessor.grant(id, 10, Duration::ZERO).unwrap();
        }
        lessor.promote(Duration::ZERO, SECOND);
        assert_eq!(lessor.take_expired(11 * SECOND, 5000).len(), 750);
        assert_eq!(lessor.take_expired(12 * SECOND, 5000).len(), 750);
        assert_eq!(lessor.take_expired(13 * SECOND, 5000), (1501..=2000).collect::<Vec<_>>());
    }
}
