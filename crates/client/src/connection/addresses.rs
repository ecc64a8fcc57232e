//! The addresses of one endpoint's host name, and which of them have a connection.
//!
//! A name with several addresses, such as a headless Service, stands for several members. Each
//! connection then claims one address. A name with one address per IP version is one host.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use retcd_api::resolver::{self, Patience};
use retcd_api::tcp;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::locking::lock;

/// More connections than this add no redundancy: clusters have at most seven voters.
const CONNECTIONS_MAX: usize = 8;
/// The interval of lookups for a name that has had several addresses, to find members that return.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Addresses {
    state: Mutex<State>,
    /// How many connections the name needs, by the latest lookup; 0 before the first one.
    wanted: watch::Sender<usize>,
}

#[derive(Debug, Default)]
struct State {
    /// The claims for the current addresses, oldest first. Of ended claims only the newest stays.
    claims: Vec<(SocketAddr, Weak<()>)>,
    /// The host and the time of its next lookup, once it has had several addresses.
    refresh: Option<(String, Instant)>,
}

/// The claim of one connection. It ends with its last clone.
#[derive(Debug, Clone)]
pub(crate) struct Claim {
    addresses: Arc<Addresses>,
    lifetime: Arc<()>,
}

impl Addresses {
    pub(crate) fn claim(self: &Arc<Self>) -> Claim {
        Claim { addresses: self.clone(), lifetime: Arc::new(()) }
    }

    pub(crate) fn wanted(&self) -> watch::Receiver<usize> {
        self.wanted.subscribe()
    }

    pub(crate) fn has_had_several(&self) -> bool {
        self.lock().refresh.is_some()
    }

    /// Repeats the lookup of a name that has had several addresses. Callers share the lookups.
    pub(crate) async fn refresh_forever(&self) {
        let mut wanted = self.wanted();
        loop {
            let Some((host, due)) = self.lock().refresh.clone() else {
                let _ = wanted.changed().await;
                continue;
            };
            if Instant::now() < due {
                sleep_until(due).await;
                continue;
            }
            self.lock().refresh = Some((host.clone(), Instant::now() + LOOKUP_INTERVAL));
            if let Ok(found) = resolver::current_addresses(&host, 0).await {
                self.record(&host, &found);
            }
        }
    }

    /// Records the result of a lookup, and returns whether it names several hosts.
    fn record(&self, host: &str, found: &[SocketAddr]) -> bool {
        let ipv4 = found.iter().filter(|address| address.is_ipv4()).count();
        let has_several = ipv4 > 1 || found.len() - ipv4 > 1;
        if has_several {
            self.lock().refresh = Some((host.to_owned(), Instant::now() + LOOKUP_INTERVAL));
        }
        self.lock().claims.retain(|(address, _)| found.iter().any(|it| it.ip() == address.ip()));
        self.wanted.send_replace(if has_several { found.len().min(CONNECTIONS_MAX) } else { 1 });
        has_several
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl Claim {
    pub(crate) async fn connect(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        let mut found = Vec::new();
        // A hosts file may list an address twice.
        for address in resolver::addresses(host, port, Patience::Long).await? {
            if !found.contains(&address) {
                found.push(address);
            }
        }
        let (has_several, chosen) = (self.addresses.record(host, &found), self.choose(&found));
        match chosen.filter(|_| has_several) {
            Some(address) => TcpStream::connect(address).await,
            None => tcp::connect_found(host, port, None, found).await,
        }
    }

    /// Whether the name has several addresses, and the claimed one was not among them at the last
    /// lookup.
    pub(crate) fn is_outdated(&self) -> bool {
        let (own, state) = (Arc::downgrade(&self.lifetime), self.addresses.lock());
        state.refresh.is_some() && !state.claims.iter().any(|(_, claim)| claim.ptr_eq(&own))
    }

    /// Claims the address with the fewest connections, and among those the least recently tried.
    fn choose(&self, found: &[SocketAddr]) -> Option<SocketAddr> {
        let claims = &mut self.addresses.lock().claims;
        let own = Arc::downgrade(&self.lifetime);
        claims.retain(|(_, claim)| !claim.ptr_eq(&own));
        let usage = |address: &SocketAddr| {
            let live =
                claims.iter().filter(|(of, claim)| of == address && claim.strong_count() > 0);
            (live.count(), claims.iter().rposition(|(of, _)| of == address))
        };
        let chosen = found.iter().copied().min_by_key(usage)?;
        claims.retain(|(address, claim)| *address != chosen || claim.strong_count() > 0);
        claims.push((chosen, own));
        Some(chosen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse<const N: usize>(texts: [&str; N]) -> [SocketAddr; N] {
        texts.map(|text| text.parse().unwrap())
    }

    #[test]
    fn each_connection_claims_another_address_and_a_failed_one_is_tried_last() {
        let (addresses, found) =
            (Arc::<Addresses>::default(), parse(["1.0.0.1:1", "1.0.0.2:1", "1.0.0.3:1"]));
        let connected = addresses.claim();
        assert_eq!(connected.choose(&found), Some(found[0]));
        for expected in [1, 2, 1, 2] {
            assert_eq!(addresses.claim().choose(&found), Some(found[expected]));
        }
        assert_eq!(addresses.lock().claims.len(), 3);
    }

    #[test]
    fn one_address_of_each_ip_version_is_one_host() {
        let addresses = Addresses::default();
        assert!(!addresses.record("host", &parse(["[::1]:1", "127.0.0.1:1"])));
        assert_eq!((*addresses.wanted().borrow(), addresses.lock().refresh.is_some()), (1, false));
        assert!(addresses.record("host", &parse(["1.0.0.1:1", "1.0.0.2:1"])));
        assert_eq!((*addresses.wanted().borrow(), addresses.lock().refresh.is_some()), (2, true));
    }
}
