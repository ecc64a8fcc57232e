//! The process's resolver: the addresses of hosts, for every connection that retcd opens.
//!
//! Name servers can be slow or silent for much longer than a dial may take. So:
//! - A name has at most one lookup in flight, which all callers share.
//! - A lookup outlives its callers, and does not run on their runtime. It delays neither their
//!   other work nor the exit of the process.
//! - Each use of a name starts a lookup, because the address may have changed. The last good answer
//!   is used only if that lookup fails or exceeds the caller's [`Patience`], and only up to a
//!   maximum age. The answer "no such host" discards it, even if the lookup goes on with other names
//!   of the search list.
//!
//! This module is shared by retcd's crates, and is not part of the public API.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

/// A lookup that takes longer is slow. This leaves half of the default dial timeout to connect.
const SLOW: Duration = Duration::from_secs(1);
/// A lookup that takes longer counts as an outage. One dead name server delays libc by 5 s.
const OUTAGE: Duration = Duration::from_secs(6);
/// Beyond this number of names, the one that was looked up least recently is forgotten.
const NAMES_MAX: usize = 1024;

static HOSTS: Lookups<SocketAddr> =
    Lookups::new(|lookup| SOURCE.get().map_or(ask_libc as Source<_>, |source| *source)(lookup));
static SOURCE: OnceLock<Source<SocketAddr>> = OnceLock::new();

/// Starts a lookup in the background. Must not block.
pub type Source<T> = fn(Lookup<T>);
/// At least one record, or the reason why there is none.
pub type Outcome<T> = Result<Vec<T>, Failure>;

/// How long a caller waits for a lookup before it uses the last good answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Patience {
    /// For a caller that checks who answers at an address.
    Short,
    /// For any other caller: the old address may belong to another cluster by now.
    Long,
}

impl Patience {
    /// The age at which the last good answer expires.
    fn answer_age_max(self) -> Duration {
        match self {
            Patience::Short => Duration::from_hours(24),
            Patience::Long => Duration::from_mins(5),
        }
    }
}

/// Why a lookup has no records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// The name does not exist.
    Missing(String),
    /// The lookup got no answer.
    Unanswered(String),
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Failure::Missing(text) | Failure::Unanswered(text)) = self;
        f.write_str(text)
    }
}

impl std::error::Error for Failure {}

/// Replaces libc as the source of addresses. Only the first call has an effect.
pub fn set_source(source: Source<SocketAddr>) {
    SOURCE.get_or_init(|| source);
}

/// The addresses of a host. They may be those of the last good answer.
///
/// # Errors
/// The name does not exist, or there is no answer at all.
pub async fn addresses(host: &str, port: u16, patience: Patience) -> io::Result<Vec<SocketAddr>> {
    with_port(host, port, HOSTS.best(host, patience)).await
}

/// Like [`addresses`], but waits for the current answer however long that takes.
///
/// # Errors
/// The lookup fails.
pub async fn current_addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    with_port(host, port, HOSTS.current(host)).await
}

pub(crate) fn is_in_flight(host: &str) -> bool {
    HOSTS.lock().get(host).is_some_and(|entry| entry.in_flight.is_some())
}

async fn with_port(
    host: &str,
    port: u16,
    lookup: impl Future<Output = Outcome<SocketAddr>>,
) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let mut found = lookup.await.map_err(io::Error::other)?;
    for address in &mut found {
        address.set_port(port);
    }
    Ok(found)
}

/// Calls `getaddrinfo` on a new thread.
pub fn ask_libc(lookup: Lookup<SocketAddr>) {
    let ask = move || {
        let name = lookup.name();
        let found = (name, 0).to_socket_addrs().map(Vec::from_iter).map_err(|error| {
            let text = error.to_string();
            // The standard library has only the text of `EAI_AGAIN`, which differs in musl.
            let is_temporary = text.contains("Temporary failure") || text.contains("Try again");
            if is_temporary || error.raw_os_error().is_some() {
                Failure::Unanswered(format!("lookup {name}: {text}"))
            } else {
                Failure::Missing(format!("lookup {name}: no such host"))
            }
        });
        lookup.finish(found);
    };
    // If no thread can be started, the lookup is dropped, which fails it.
    let _ = std::thread::Builder::new().name("resolver".to_owned()).spawn(ask);
}

/// The lookups of one kind of record, by name.
#[derive(Debug)]
pub struct Lookups<T: Clone + 'static> {
    source: Source<T>,
    entries: Mutex<BTreeMap<String, Entry<T>>>,
}

#[derive(Debug)]
struct Entry<T> {
    /// The start of the latest lookup.
    began: Instant,
    in_flight: Option<watch::Receiver<Option<Outcome<T>>>>,
    last_good: Option<Answer<T>>,
    previous: Previous,
}

#[derive(Debug)]
struct Answer<T> {
    records: Vec<T>,
    received: Instant,
    /// The [queries](Lookup::note_query) that have returned records.
    queries: Vec<String>,
}

/// How the last finished lookup went.
#[derive(Debug, Clone, Copy, Default)]
struct Previous {
    was_slow: bool,
    was_unanswered: bool,
    /// When its answer came, if all callers had given up by then.
    unclaimed_since: Option<Instant>,
}

impl<T> Entry<T> {
    /// How much longer a caller waits for a lookup before it uses the last good answer.
    fn remaining(&mut self, patience: Patience) -> Duration {
        let Previous { was_slow, was_unanswered, unclaimed_since } = self.previous;
        self.previous.unclaimed_since = None;
        let limit = match patience {
            _ if unclaimed_since.is_some_and(|it| it.elapsed() < OUTAGE) && was_slow => {
                Duration::ZERO
            }
            Patience::Short if was_slow => Duration::ZERO,
            Patience::Long if !was_unanswered => OUTAGE,
            Patience::Short | Patience::Long => SLOW,
        };
        limit.saturating_sub(
            self.in_flight.as_ref().map_or(Duration::ZERO, |_| self.began.elapsed()),
        )
    }
}

impl<T: Clone + 'static> Lookups<T> {
    /// Creates an empty table.
    pub const fn new(source: Source<T>) -> Self {
        Lookups { source, entries: Mutex::new(BTreeMap::new()) }
    }

    /// The current answer, or the last good one if the lookup is slow or gets no answer.
    ///
    /// # Errors
    /// The name does not exist, or there is no answer at all.
    pub async fn best(&'static self, name: &str, patience: Patience) -> Outcome<T> {
        let last_good = || {
            let entries = self.lock();
            let answer = entries.get(name)?.last_good.as_ref()?;
            (answer.received.elapsed() < patience.answer_age_max()).then(|| answer.records.clone())
        };
        let remaining = |entry: &mut Entry<T>| entry.remaining(patience);
        let limit = self.lock().get_mut(name).filter(|it| it.last_good.is_some()).map(remaining);
        let mut current = std::pin::pin!(self.current(name));
        let outcome = match limit {
            None => current.await,
            Some(limit) => match tokio::time::timeout(limit, &mut current).await {
                Ok(outcome) => outcome,
                Err(_) => match last_good() {
                    Some(records) => Ok(records),
                    None => current.await,
                },
            },
        };
        outcome.or_else(|failure| last_good().ok_or(failure))
    }

    /// The outcome of the lookup in flight, or else of a new one.
    ///
    /// # Errors
    /// That lookup fails.
    pub async fn current(&'static self, name: &str) -> Outcome<T> {
        let mut receiver = self.join_or_start(name);
        let outcome = receiver.wait_for(Option::is_some).await;
        outcome
            .ok()
            .and_then(|it| it.clone())
            .expect("a lookup sends an outcome when it is dropped")
    }

    fn join_or_start(&'static self, name: &str) -> watch::Receiver<Option<Outcome<T>>> {
        let mut entries = self.lock();
        if let Some(receiver) = entries.get(name).and_then(|entry| entry.in_flight.clone()) {
            return receiver;
        }
        let earlier = entries.remove(name);
        if entries.len() >= NAMES_MAX {
            let idle = entries.iter().filter(|(_, entry)| entry.in_flight.is_none());
            let oldest = idle.min_by_key(|(_, entry)| entry.began).map(|(name, _)| name.clone());
            oldest.and_then(|name| entries.remove(&name));
        }
        let (sender, receiver) = watch::channel(None);
        let (last_good, previous) = earlier.map_or_default(|it| (it.last_good, it.previous));
        let in_flight = Some(receiver.clone());
        entries.insert(
            name.to_owned(),
            Entry { began: Instant::now(), in_flight, last_good, previous },
        );
        drop(entries);
        let (name, queries) = (name.to_owned(), Mutex::default());
        (self.source)(Lookup { table: self, name, sender, queries, outcome: None });
        receiver
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Entry<T>>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A lookup in flight. It fails if it is dropped without an outcome.
#[derive(Debug)]
pub struct Lookup<T: Clone + 'static> {
    table: &'static Lookups<T>,
    name: String,
    sender: watch::Sender<Option<Outcome<T>>>,
    queries: Mutex<Vec<String>>,
    outcome: Option<Outcome<T>>,
}

impl<T: Clone + 'static> Lookup<T> {
    /// The name to look up.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Records a name server's answer to one query of this lookup. If the last good answer came
    /// from that query and its records are gone, the answer is discarded at once.
    pub fn note_query(&self, query: String, has_records: bool) {
        if has_records {
            self.queries.lock().unwrap_or_else(PoisonError::into_inner).push(query);
        } else if let Some(entry) = self.table.lock().get_mut(&self.name) {
            entry.last_good.take_if(|answer| answer.queries.contains(&query));
        }
    }

    /// Passes the outcome to all callers that wait for it.
    pub fn finish(mut self, outcome: Outcome<T>) {
        self.outcome = Some(outcome);
    }
}

impl<T: Clone + 'static> Drop for Lookup<T> {
    fn drop(&mut self) {
        let outcome = self.outcome.take().unwrap_or_else(|| {
            Err(Failure::Unanswered(format!("lookup {}: cannot start the resolver", self.name)))
        });
        if let Some(entry) = self.table.lock().get_mut(&self.name) {
            entry.in_flight = None;
            entry.previous = Previous {
                was_slow: entry.began.elapsed() >= SLOW,
                was_unanswered: matches!(outcome, Err(Failure::Unanswered(_))),
                unclaimed_since: (outcome.is_ok() && self.sender.is_closed()).then(Instant::now),
            };
            match &outcome {
                Ok(records) => {
                    let queries = self.queries.get_mut().map_or_default(std::mem::take);
                    let (records, received) = (records.clone(), Instant::now());
                    entry.last_good = Some(Answer { records, received, queries });
                }
                Err(Failure::Missing(_)) => entry.last_good = None,
                Err(Failure::Unanswered(_)) => {}
            }
        }
        self.sender.send_replace(Some(outcome));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    thread_local! {
        /// The lookups that the test has not finished yet.
        static STARTED: RefCell<Vec<Lookup<u8>>> = const { RefCell::new(Vec::new()) };
    }

    static TABLE: Lookups<u8> = Lookups::new(|it| STARTED.with_borrow_mut(|all| all.push(it)));

    /// The only lookup in flight.
    fn started() -> Lookup<u8> {
        let [lookup] = STARTED.take().try_into().unwrap();
        lookup
    }

    async fn best_with(name: &str, outcome: Outcome<u8>) -> Outcome<u8> {
        tokio::join!(biased; TABLE.best(name, Patience::Long), async { started().finish(outcome) })
            .0
    }

    #[tokio::test]
    async fn callers_share_a_lookup_that_outlives_them() {
        for _ in 0..3 {
            tokio::time::timeout(Duration::ZERO, TABLE.best("shared", Patience::Short))
                .await
                .unwrap_err();
        }
        started().finish(Ok(vec![1]));
        // The next lookup never ends, so only the kept answer can be the result.
        assert_eq!(TABLE.best("shared", Patience::Short).await, Ok(vec![1]));
        started().finish(Ok(vec![2]));
        let after_a_slow_lookup =
            tokio::time::timeout(SLOW / 2, TABLE.best("shared", Patience::Short)).await;
        assert_eq!(after_a_slow_lookup, Ok(Ok(vec![2])));
        let patient =
            tokio::time::timeout(SLOW * 3 / 2, TABLE.best("shared", Patience::Long)).await;
        assert!(patient.is_err(), "the answer has been used, and a slow lookup is no outage");
        drop(started());
    }

    #[tokio::test]
    async fn only_an_answer_replaces_the_last_good_one() {
        let silence = || Err(Failure::Unanswered(String::new()));
        let missing = || Err(Failure::Missing(String::new()));
        for (outcome, expected) in [
            (silence(), silence()),
            (Ok(vec![1]), Ok(vec![1])),
            (Ok(vec![2]), Ok(vec![2])),
            (silence(), Ok(vec![2])),
            (missing(), missing()),
            (silence(), silence()),
        ] {
            assert_eq!(best_with("kept", outcome).await, expected);
        }
    }

    #[tokio::test]
    async fn a_missing_name_ends_the_answer_although_the_search_fails() {
        let silence = || Err(Failure::Unanswered(String::new()));
        for (query, has_records, outcome, expected) in [
            ("own", true, Ok(vec![1]), Ok(vec![1])),
            ("other", false, silence(), Ok(vec![1])),
            ("own", false, silence(), silence()),
        ] {
            let answer = async {
                let lookup = started();
                lookup.note_query(query.to_owned(), has_records);
                lookup.finish(outcome);
            };
            let (found, ()) = tokio::join!(biased; TABLE.best("searched", Patience::Long), answer);
            assert_eq!(found, expected, "{query}");
        }
    }

    #[tokio::test]
    async fn the_last_good_answer_expires() {
        let silence = || Err(Failure::Unanswered(String::new()));
        for patience in [Patience::Long, Patience::Short] {
            best_with("old", Ok(vec![1])).await.unwrap();
            TABLE.lock().get_mut("old").unwrap().last_good.as_mut().unwrap().received -=
                patience.answer_age_max();
            let fail = async { started().finish(silence()) };
            assert_eq!(tokio::join!(biased; TABLE.best("old", patience), fail).0, silence());
        }
    }

    #[tokio::test]
    async fn a_lookup_that_cannot_start_fails_and_is_repeated() {
        let (outcome, ()) =
            tokio::join!(biased; TABLE.best("dropped", Patience::Long), async { drop(started()) });
        assert!(matches!(outcome, Err(Failure::Unanswered(_))));
        assert_eq!(best_with("dropped", Ok(vec![1])).await, Ok(vec![1]));
    }
}
