//! Running exports: their limits, and the entries that the log must keep for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Exports to members at once; more wait. etcd has as many snapshot messages in flight.
const MEMBERS_MAX: usize = 16;
/// Exports to clients at once; more are refused. Each takes a thread and pins a state, and slow clients must not delay
/// members.
const CLIENTS_MAX: usize = 16;
/// How long the log keeps the entries that follow a sent database, as in etcd: the receiver needs them next. Far above any round trip.
const LINGER: Duration = Duration::from_secs(30);

/// The exports of a member. Clones share it.
#[derive(Debug, Clone)]
pub struct Exports {
    pub(crate) to_members: Arc<Semaphore>,
    pub(crate) to_clients: Arc<Semaphore>,
    /// The log index that each export to a member holds, by hold number.
    holds: Arc<Mutex<BTreeMap<u64, Held>>>,
}

#[derive(Debug, Clone, Copy)]
struct Held {
    index: u64,
    /// When the hold expires; `None` while the database is being sent.
    until: Option<Instant>,
}

impl Default for Exports {
    fn default() -> Self {
        Exports {
            to_members: Arc::new(Semaphore::new(MEMBERS_MAX)),
            to_clients: Arc::new(Semaphore::new(CLIENTS_MAX)),
            holds: Arc::default(),
        }
    }
}

impl Exports {
    /// The lowest index of a state that is being sent to a member, or was sent recently. The log must keep the entries
    /// after it. The commit loop calls this in every turn.
    #[inline]
    pub fn lowest_index(&self) -> Option<u64> {
        let mut holds = self.holds.lock();
        if holds.is_empty() { None } else { lowest(&mut holds, Instant::now()) }
    }

    /// Registers an export to a member.
    pub fn hold(&self, index: u64) -> Hold {
        let mut holds = self.holds.lock();
        let number = holds.last_key_value().map_or(0, |(number, _)| number + 1);
        holds.insert(number, Held { index, until: None });
        Hold { exports: self.clone(), number }
    }
}

/// Removes expired holds, and returns the lowest index of the others.
fn lowest(holds: &mut BTreeMap<u64, Held>, now: Instant) -> Option<u64> {
    holds.retain(|_, held| held.until.is_none_or(|until| now < until));
    holds.values().map(|held| held.index).min()
}

/// A registered export. Dropped before [`complete`](Self::complete), it is removed at once.
#[derive(Debug)]
pub struct Hold {
    exports: Exports,
    number: u64,
}

impl Hold {
    /// Marks the database as sent. The hold then lasts for another `LINGER`.
    pub fn complete(self) {
        self.complete_at(Instant::now());
    }

    fn complete_at(self, now: Instant) {
        if let Some(held) = self.exports.holds.lock().get_mut(&self.number) {
            held.until = Some(now + LINGER);
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut holds = self.exports.holds.lock();
        if holds.get(&self.number).is_some_and(|held| held.until.is_none()) {
            holds.remove(&self.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_index_is_kept_until_its_receiver_had_time() {
        let exports = Exports::default();
        assert_eq!(exports.lowest_index(), None);
        let (first, second) = (exports.hold(7), exports.hold(9));
        assert_eq!(exports.lowest_index(), Some(7));
        drop(first);
        assert_eq!(exports.lowest_index(), Some(9));
        let sent = Instant::now();
        second.complete_at(sent);
        let just_before = sent + Duration::from_secs(29);
        assert_eq!(lowest(&mut exports.holds.lock(), just_before), Some(9));
        assert_eq!(lowest(&mut exports.holds.lock(), sent + LINGER), None);
        assert_eq!(exports.lowest_index(), None);
    }
}
