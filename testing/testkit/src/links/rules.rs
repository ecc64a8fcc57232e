//! The current fault of each direction, and the names that members use in their requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::sockets::{Connection, connections_of};
use retcd_checkers::Rng;

/// The process of each member, and the member of each connection as of the last scan.
#[derive(Debug, Default)]
struct Processes {
    ids: BTreeMap<usize, u32>,
    members: BTreeMap<Connection, usize>,
    scanned: Option<Instant>,
}

/// A fault of one direction between two members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Packets are dropped. Neither side sees an error. What was sent arrives after the fault ends, since TCP sends it
    /// again. New connections hang, because a handshake needs both directions.
    Silent,
    /// Connections are closed, new ones as soon as the sender is known. A fault in one direction refuses connections in
    /// both.
    Refused,
    /// Every chunk is delayed by a time between `mean - spread` and `mean + spread`. Chunks stay in order.
    Delayed { mean: Duration, spread: Duration },
    /// Chunks are lost with this probability. As with TCP, a lost chunk is sent again after 200 ms, then 400 ms, then
    /// 800 ms, and delays all later ones. A fourth loss closes the connection. Each packet of the handshake counts as a
    /// chunk.
    Lossy { percent: u8 },
    /// Each connection carries at most so many bytes per second.
    Throttled { bytes_per_second: u32 },
}

/// The delay of the first retransmission: the smallest that Linux uses.
const RETRANSMIT: Duration = Duration::from_millis(200);
/// The number of losses of one chunk that closes its connection.
const LOSSES_MAX: u32 = 4;

impl Fault {
    /// The delay of one chunk. `None` if it is lost for good, which closes the connection.
    pub(super) fn delay(self, dice: &mut Rng) -> Option<Duration> {
        match self {
            Fault::Silent | Fault::Refused | Fault::Throttled { .. } => Some(Duration::ZERO),
            Fault::Delayed { mean, spread } => {
                let width = u64::try_from(2 * spread.as_micros()).expect("a short time");
                let offset = Duration::from_micros(dice.below(width + 1));
                Some((mean + offset).saturating_sub(spread))
            }
            Fault::Lossy { percent } => {
                let mut delay = Duration::ZERO;
                for losses in 0..LOSSES_MAX {
                    if !dice.chance(percent) {
                        return Some(delay);
                    }
                    delay += RETRANSMIT * 2_u32.pow(losses);
                }
                None
            }
        }
    }

    /// How long a chunk of this length occupies the link.
    pub(super) fn transfer_time(self, len: usize) -> Duration {
        let Fault::Throttled { bytes_per_second } = self else { return Duration::ZERO };
        Duration::from_secs(len as u64) / bytes_per_second
    }

    fn is_cut(self) -> bool {
        matches!(self, Fault::Silent | Fault::Refused)
    }
}

/// Faults by (from, to). Directions that are not in the map have no fault.
pub(super) type Faults = BTreeMap<(usize, usize), Fault>;

/// Stands for a sender that is not known. The fault from it to itself holds for all directions that have no other.
pub(super) const ANYONE: usize = usize::MAX;

/// The faults and names, shared by [`super::Links`] and all proxies.
#[derive(Debug, Clone)]
pub(super) struct Rules {
    faults: watch::Sender<Faults>,
    /// Members whose proxies do not listen any more.
    closed: watch::Sender<BTreeSet<usize>>,
    /// Members by id in hex and by advertised URL.
    names: Arc<Mutex<BTreeMap<String, usize>>>,
    /// Process ids by member.
    processes: Arc<Mutex<Processes>>,
}

impl Default for Rules {
    fn default() -> Self {
        Rules {
            faults: watch::Sender::new(Faults::new()),
            closed: watch::Sender::default(),
            names: Arc::default(),
            processes: Arc::default(),
        }
    }
}

impl Rules {
    pub(super) fn change(&self, change: impl FnOnce(&mut Faults)) {
        self.faults.send_modify(change);
    }

    pub(super) fn close(&self, member: usize) {
        self.closed.send_if_modified(|closed| closed.insert(member));
    }

    pub(super) async fn wait_until_closed(&self, member: usize) {
        // `self` has the sender.
        let _ = self.closed.subscribe().wait_for(|closed| closed.contains(&member)).await;
    }

    pub(super) fn register_name(&self, name: &str, member: usize) {
        self.names().insert(name.to_owned(), member);
    }

    pub(super) fn member(&self, name: &str) -> Option<usize> {
        self.names().get(name).copied()
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<String, usize>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn register_process(&self, process_id: u32, member: usize) {
        self.processes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .ids
            .insert(member, process_id);
    }

    /// The member whose registered process has opened a connection.
    ///
    /// One scan serves all connections that were accepted before it. With a scan for each, a busy machine never catches up with
    /// members that time out and connect again.
    pub(super) fn member_that_opened(
        &self,
        connection: Connection,
        accepted: Instant,
    ) -> Option<usize> {
        let mut processes = self.processes.lock().unwrap_or_else(PoisonError::into_inner);
        let Processes { ids, members, scanned } = &mut *processes;
        if *scanned <= Some(accepted) {
            *scanned = Some(Instant::now());
            members.clear();
            for (member, id) in ids {
                members.extend(connections_of(*id).into_iter().map(|found| (found, *member)));
            }
        }
        members.get(&connection).copied()
    }

    /// Subscribes to the fault of one direction.
    pub(super) fn direction(&self, from: usize, to: usize) -> Direction {
        Direction { from, to, faults: self.faults.subscribe() }
    }

    /// Waits until a direction from or to `member` is cut.
    pub(super) async fn wait_until_cut(&self, member: usize) {
        let is_cut = |faults: &Faults| {
            faults
                .iter()
                .any(|(&(from, to), fault)| (from == member || to == member) && fault.is_cut())
        };
        wait_until(&mut self.faults.subscribe(), is_cut).await;
    }
}

/// Follows the fault of one direction.
#[derive(Debug, Clone)]
pub(super) struct Direction {
    from: usize,
    to: usize,
    faults: watch::Receiver<Faults>,
}

impl Direction {
    pub(super) fn fault(&self) -> Option<Fault> {
        let faults = self.faults.borrow();
        faults.get(&(self.from, self.to)).or_else(|| faults.get(&(ANYONE, ANYONE))).copied()
    }

    /// Waits until the direction is not silent.
    pub(super) async fn wait_until_passable(&mut self) {
        self.wait_for(|fault| fault != Some(Fault::Silent)).await;
    }

    /// Waits until the direction refuses connections.
    pub(super) async fn wait_until_refused(&mut self) {
        self.wait_for(|fault| fault == Some(Fault::Refused)).await;
    }

    async fn wait_for(&mut self, holds: impl Fn(Option<Fault>) -> bool) {
        let direction = (self.from, self.to);
        wait_until(&mut self.faults, |faults| holds(faults.get(&direction).copied())).await;
    }
}

/// Waits until the faults match a condition. Waits forever once [`super::Links`] is dropped, whose runtime then ends.
async fn wait_until(faults: &mut watch::Receiver<Faults>, holds: impl Fn(&Faults) -> bool) {
    if faults.wait_for(|faults| holds(faults)).await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_stay_within_their_spread() {
        let mut dice = Rng::from_seed(3);
        let delays: Vec<Duration> =
            (0..1000).filter_map(|_| crate::links::SLOW.delay(&mut dice)).collect();
        assert_eq!(delays.len(), 1000);
        let (least, most) = (delays.iter().min().unwrap(), delays.iter().max().unwrap());
        assert!(*least >= Duration::from_millis(25) && *least < Duration::from_millis(35));
        assert!(*most <= Duration::from_millis(125) && *most > Duration::from_millis(115));
    }

    #[test]
    fn lost_chunks_are_delayed_or_close_the_connection() {
        let mut dice = Rng::from_seed(3);
        let half = Fault::Lossy { percent: 50 };
        let delays: Vec<Option<Duration>> = (0..1000).map(|_| half.delay(&mut dice)).collect();
        let count = |wanted| delays.iter().filter(|delay| **delay == wanted).count();
        assert!((430..570).contains(&count(Some(Duration::ZERO))));
        assert!((190..310).contains(&count(Some(Duration::from_millis(200)))));
        assert!((30..100).contains(&count(None)), "one in sixteen");
        assert_eq!(Fault::Lossy { percent: 100 }.delay(&mut dice), None);
    }
}
