//! An endpoint as a source of connections.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::time::Instant;

use super::probe::identify;
use crate::connect_failure::ConnectFailure;
use crate::connection::addresses::{Addresses, Claim};
use crate::connection::dial::Dialer;
use crate::connection::end::End;
use crate::connection::handshake;
use crate::connection::http2::{Connection, Pings};
use crate::locking::lock;

/// A member is probably overloaded if a handshake, or a call that needs no quorum, takes longer.
pub(super) const SLOW: Duration = Duration::from_secs(1);
/// How long such a member gets no dials for a replacement, unless it passes a probe quickly.
const REST: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Source {
    /// The endpoint as it was given.
    pub(super) name: String,
    pub(super) addresses: Arc<Addresses>,
    pub(super) dialer: Dialer,
    pings: Pings,
    has_connected: AtomicBool,
    /// The end of the [`REST`].
    rested: Mutex<Option<Instant>>,
    /// The ID of the cluster that the open connections reach, if the name has several addresses.
    cluster: Mutex<Weak<u64>>,
}

/// A new connection, and the claim for its address.
pub(super) struct Connected {
    pub(super) connection: Arc<Connection>,
    pub(super) claim: Claim,
    _cluster: Option<Arc<u64>>,
}

impl Source {
    pub(super) fn new(name: &str, dialer: Dialer, pings: Pings) -> Self {
        let (addresses, has_connected, rested, cluster) = Default::default();
        Source { name: name.to_owned(), addresses, dialer, pings, has_connected, rested, cluster }
    }

    /// With a `patience`, the dial is [tentative](Dialer::tentative).
    pub(super) async fn connect(
        &self,
        patience: Option<Duration>,
    ) -> Result<Connected, ConnectFailure> {
        let claim = self.addresses.claim();
        let mut dialer = self.dialer.clone().with_claim(claim.clone());
        dialer.fails_fast &= !self.has_connected.load(Ordering::Relaxed);
        if let Some(patience) = patience {
            dialer = dialer.tentative(patience);
        }
        let (started, failure) = (Instant::now(), |end| dialer.failure(end));
        let connection = handshake::connect(&dialer, self.pings).await.map_err(failure)?;
        self.has_connected.store(true, Ordering::Relaxed);
        if started.elapsed() > SLOW {
            self.set_slow(true);
        }
        let cluster = dialer.in_time(self.check_cluster(&connection)).await.map_err(failure)?;
        Ok(Connected { connection, claim, _cluster: cluster })
    }

    pub(super) fn set_slow(&self, is_slow: bool) {
        *lock(&self.rested) = is_slow.then(|| Instant::now() + REST);
    }

    /// What is left of the [`REST`].
    pub(super) fn rest(&self) -> Duration {
        lock(&self.rested).map_or_default(|end| end.duration_since(Instant::now()))
    }

    /// Keeps calls from being spread over two clusters, by a stale record or a name that is moved.
    /// Another cluster is accepted once no connection to the old one is left, as after a restore.
    async fn check_cluster(&self, connection: &Arc<Connection>) -> Result<Option<Arc<u64>>, End> {
        if !self.addresses.has_had_several() {
            return Ok(None);
        }
        let header = identify(connection).await.map_err(|failure| End::new(failure.to_string()))?;
        let Some(id) = header.map(|header| header.cluster_id) else { return Ok(None) };
        let mut known = lock(&self.cluster);
        let cluster = known.upgrade().unwrap_or_else(|| Arc::new(id));
        if *cluster != id {
            let reason = format!("an address belongs to cluster {id:x} instead of {:x}", *cluster);
            return Err(End::new(reason));
        }
        *known = Arc::downgrade(&cluster);
        Ok(Some(cluster))
    }
}
