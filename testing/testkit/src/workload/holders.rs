//! Clients that take locks and stand for elections, and record what they hold.
//!
//! The lock service, the election service, `Mutex` and `Election` share their keys, so a client of each contends for every
//! name. A client that has waited too long gives its call up and repeats it at the next member, with the same lease.
//! Whoever holds a name writes to one key again and again, on the condition that the key in the queue is still there.
//!
//! One client of each name is loyal: it uses one member for everything, and waits there while that stands still. So its
//! lease expires, and it may learn late of a victory that is long over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use retcd_api::v3electionpb::LeaderKey;
use retcd_checkers::{
    Event, GuardedWrite, Hold, Rng, Violation, check_guarded_writes, check_holds,
};
use retcd_client::concurrency::{Election, Error, Leadership, Locked, Mutex as Lock, Session};
use retcd_client::{Client, Compare, Get, Put, Txn, key};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{current_revision, watchers};
use crate::wait::Deadline;
use crate::{CLUSTER_TIMEOUT, Cluster};

/// The number of names that are contended at the same time.
const NAMES: usize = 4;
/// The time limit of calls that do not wait for a holder.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Leases in seconds: of loyal clients, which lose theirs when their member stands still, and of the others.
const LOYAL_TTL: i64 = 1;
const TTL: i64 = 12;
/// How long a loyal client waits for its member.
const LOYAL_PATIENCE: Duration = Duration::from_secs(10);
/// The prefix of the keys that holders write to.
const WRITTEN: &str = "written/";
/// The time between two writes of a holder.
const PAUSE: Duration = Duration::from_millis(40);

/// Clients that contend for names.
#[derive(Debug)]
pub struct Holders {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
    /// The revision at the start. Makes the names unique.
    begun_at: i64,
}

/// What [`Holders`] have done.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HolderReport {
    pub holds: usize,
    /// How often a client has repeated a call at another member with the same lease.
    pub repeats: usize,
    pub guarded_writes: usize,
    pub violations: Vec<Violation>,
    /// Clients that got the answer that they hold a name, although their key was never the oldest of its queue.
    pub never_first: Vec<Hold>,
    /// What has happened to the keys in the queues.
    pub queues: Vec<Event>,
}

#[derive(Debug)]
struct Shared {
    begun: Instant,
    /// A client of each member.
    members: Vec<Client>,
    /// A client of all members.
    cluster: Client,
    holds: Mutex<Vec<Hold>>,
    repeats: AtomicUsize,
}

impl Holders {
    /// Starts the clients on all members.
    ///
    /// # Panics
    /// No member responds in time.
    pub async fn start(cluster: &Cluster) -> Self {
        let endpoints: Vec<String> =
            cluster.slots().into_iter().map(|slot| cluster.endpoint(slot)).collect();
        let client = |endpoints: &[String]| {
            let client = Client::builder(endpoints).timeout(CALL_TIMEOUT).build();
            client.expect("the endpoints are well formed")
        };
        let shared = Arc::new(Shared {
            begun: Instant::now(),
            members: endpoints.chunks(1).map(client).collect(),
            cluster: client(&endpoints),
            holds: Mutex::default(),
            repeats: AtomicUsize::new(0),
        });
        let begun_at = current_revision(cluster).await;
        let mut clients = JoinSet::new();
        for number in 0..NAMES * Way::ALL.len() {
            let (name, way) = (number % NAMES, number / NAMES);
            let contender = Contender {
                number,
                name: name_of(begun_at, name),
                way: Way::ALL[way],
                is_loyal: name == way,
                target: number,
                dice: Rng::random(),
                shared: shared.clone(),
            };
            clients.spawn(contender.run());
        }
        Holders { shared, clients, begun_at }
    }

    /// Waits until names have been taken this many times more.
    ///
    /// # Panics
    /// They are not in time.
    pub async fn wait_for_holds(&self, holds: usize) {
        let (before, deadline) = (self.shared.holds().len(), Deadline::after(CLUSTER_TIMEOUT));
        while self.shared.holds().len() < before + holds {
            let count = self.shared.holds().len() - before;
            deadline.retry(&format!("names were taken only {count} of {holds} times")).await;
        }
    }

    /// Stops the clients and checks what they have held. All faults must have ended.
    ///
    /// # Panics
    /// No member returns its history in time.
    pub async fn finish(mut self, cluster: &Cluster) -> HolderReport {
        self.clients.shutdown().await;
        let last = current_revision(cluster).await;
        let channel = cluster.channel(cluster.slots()[0]);
        let events = watchers::history(channel, self.begun_at + 1, last, CLUSTER_TIMEOUT).await;
        let mut events = events.unwrap_or_else(|problem| panic!("no history: {problem}"));
        let holds = std::mem::take(&mut *self.shared.holds());
        let mut report = HolderReport {
            holds: holds.len(),
            repeats: self.shared.repeats.load(Ordering::Relaxed),
            violations: check_holds(&holds),
            ..HolderReport::default()
        };
        let mut first = BTreeSet::new();
        for name in (0..NAMES).map(|name| name_of(self.begun_at, name)) {
            let writes = guarded_writes(&events, &name);
            report.guarded_writes += writes.len();
            report.violations.extend(check_guarded_writes(&writes));
            first.extend(first_keys(&events, &name));
        }
        report.never_first =
            holds.into_iter().filter(|hold| !first.contains(&hold.token)).collect();
        events.retain(|event| !event.key.starts_with(WRITTEN));
        report.queues = events;
        report
    }
}

fn name_of(begun_at: i64, number: usize) -> String {
    format!("{begun_at}-{number}")
}

/// The key that the holders of a name write to. Its value is the holder's token.
fn guarded_key(name: &str) -> String {
    format!("{WRITTEN}{name}")
}

fn guarded_writes(events: &[Event], name: &str) -> Vec<GuardedWrite> {
    let key = guarded_key(name);
    let writes = events.iter().filter(|event| event.key == key).filter_map(|event| {
        let token = event.now.as_ref()?.value.parse().expect("holders write numbers");
        Some(GuardedWrite { token, revision: event.revision })
    });
    writes.collect()
}

/// The create revisions of all keys that were the oldest of the name's queue at some revision.
fn first_keys(events: &[Event], name: &str) -> BTreeSet<i64> {
    let (prefix, mut queue, mut first) = (format!("{name}/"), BTreeMap::new(), BTreeSet::new());
    for revision in events.chunk_by(|one, next| one.revision == next.revision) {
        for event in revision.iter().filter(|event| event.key.starts_with(&prefix)) {
            match &event.now {
                Some(version) => queue.insert(&event.key, version.create_revision),
                None => queue.remove(&event.key),
            };
        }
        first.extend(queue.values().min());
    }
    first
}

impl Shared {
    fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_nanos()).expect("tests end within 500 years")
    }

    fn holds(&self) -> std::sync::MutexGuard<'_, Vec<Hold>> {
        self.holds.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How a client contends.
#[derive(Debug, Clone, Copy)]
enum Way {
    LockService,
    ElectionService,
    Mutex,
    Election,
}

impl Way {
    const ALL: [Way; 4] = [Way::LockService, Way::ElectionService, Way::Mutex, Way::Election];
}

/// What a client holds.
enum Held {
    /// The key, and a revision at which it was the first.
    Key(bytes::Bytes, i64),
    Leader(LeaderKey),
    Locked(Locked),
    Leadership(Leadership),
}

struct Contender {
    number: usize,
    name: String,
    way: Way,
    is_loyal: bool,
    /// Selects the member for the next call.
    target: usize,
    dice: Rng,
    shared: Arc<Shared>,
}

impl Contender {
    async fn run(mut self) {
        loop {
            let (client, ttl) = if self.is_loyal {
                (self.member().clone(), LOYAL_TTL)
            } else {
                (self.shared.cluster.clone(), TTL)
            };
            match Session::with_ttl(&client, ttl).await {
                Ok(session) => {
                    self.contend(&session).await;
                    // The key must not block the others until the lease expires.
                    tokio::spawn(async move { session.close().await });
                }
                Err(_) => sleep(PAUSE).await,
            }
        }
    }

    fn member(&self) -> &Client {
        &self.shared.members[self.target % self.shared.members.len()]
    }

    /// Takes the name and gives it back, until the session is over or unusable.
    async fn contend(&mut self, session: &Session) {
        while !session.is_done() {
            let patience = if self.is_loyal {
                LOYAL_PATIENCE
            } else {
                Duration::from_millis(500 + self.dice.below(1000))
            };
            let called = self.shared.now();
            let Ok(Ok(held)) = timeout(patience, self.ask(session)).await else {
                if !self.is_loyal {
                    self.target += 1;
                    self.shared.repeats.fetch_add(1, Ordering::Relaxed);
                }
                sleep(PAUSE).await;
                continue;
            };
            let since = self.shared.now();
            let Some(token) = self.token(&held).await else { return };
            let hold = Hold {
                client: self.number,
                name: self.name.clone(),
                lease: session.lease(),
                token,
                called,
                since,
                until: 0,
            };
            self.hold(session, &held, hold).await;
            if !self.release(held).await {
                return;
            }
        }
    }

    async fn ask(&self, session: &Session) -> Result<Held, Error> {
        let (name, lease) = (self.name.as_str(), session.lease());
        let member = self.member().without_timeout();
        Ok(match self.way {
            Way::LockService => {
                let answer = member.lock(name, lease).await?;
                Held::Key(answer.key, answer.header.map_or(0, |header| header.revision))
            }
            Way::ElectionService => {
                let answer = member.campaign(name, lease, "").await?;
                Held::Leader(answer.leader.expect("a winner has a key"))
            }
            Way::Mutex => Held::Locked(Lock::new(session, name).lock().await?),
            Way::Election => Held::Leadership(Election::new(session, name).campaign("").await?),
        })
    }

    /// The create revision of the key. The lock service does not tell it.
    async fn token(&self, held: &Held) -> Option<i64> {
        Some(match held {
            Held::Key(name, revision) => {
                let key = Get::key(name.clone()).at(*revision);
                loop {
                    if let Ok(found) = self.shared.cluster.range(key.clone()).await {
                        return Some(found.kvs.first().map_or(0, |kv| kv.create_revision));
                    }
                    sleep(PAUSE).await;
                }
            }
            Held::Leader(leader) => leader.rev,
            Held::Locked(locked) => locked.fencing_token(),
            Held::Leadership(leadership) => leadership.create_revision(),
        })
    }

    /// Writes for a while as the holder, and records how long the lease exists for certain.
    async fn hold(&mut self, session: &Session, held: &Held, hold: Hold) {
        let guard = held.guard(hold.token);
        let write = Put::new(guarded_key(&self.name), hold.token.to_string());
        let number = {
            let mut holds = self.shared.holds();
            holds.push(hold);
            holds.len() - 1
        };
        // Long enough to outlast a fault, or short enough to let others have a turn meanwhile.
        let time = if self.dice.chance(50) { 20 } else { 1000 } + self.dice.below(500);
        let end = Instant::now() + Duration::from_millis(time);
        loop {
            let now = self.shared.now();
            if session.is_certain() {
                self.shared.holds()[number].until = now;
            }
            if Instant::now() >= end {
                return;
            }
            // Not awaited: the condition must also refuse a write that is late.
            let (client, txn) = (self.shared.cluster.clone(), Txn::new().when(guard.clone()));
            let txn = txn.put(write.clone());
            tokio::spawn(async move { client.txn(txn).await });
            sleep(PAUSE).await;
        }
    }

    /// Returns false if the session cannot be used again, because the release may still happen later.
    async fn release(&self, held: Held) -> bool {
        match held {
            Held::Key(key, _) => self.member().unlock(key).await.is_ok(),
            Held::Leader(leader) => self.member().resign(leader).await.is_ok(),
            // Both go on in the background after an error, and the session waits for that.
            Held::Locked(locked) => {
                let _ = locked.unlock().await;
                true
            }
            Held::Leadership(leadership) => {
                let _ = leadership.resign().await;
                true
            }
        }
    }
}

impl Held {
    /// The condition for writes of the holder.
    fn guard(&self, token: i64) -> Compare {
        match self {
            Held::Key(name, _) => key(name.clone()).create_revision_is(token),
            Held::Leader(leader) => key(leader.key.clone()).create_revision_is(token),
            Held::Locked(locked) => locked.is_owner(),
            Held::Leadership(leadership) => leadership.is_leader(),
        }
    }
}
