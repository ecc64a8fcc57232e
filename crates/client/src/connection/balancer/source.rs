//! An endpoint as a source of connections.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::probe::identify;
use crate::connection::addresses::{Addresses, Claim};
use crate::connection::dial::Dialer;
use crate::connection::handshake;
use crate::connection::http2::{Connection, Pings};
use crate::error::Failure;

/// How long a dial of the client's only address may stay unanswered before another one races it.
const RACE_AFTER: Duration = Duration::from_millis(600);
const RACING_MAX: usize = 4;

#[derive(Debug)]
pub(super) struct Source {
    /// The endpoint as it was given.
    pub(super) name: String,
    pub(super) addresses: Arc<Addresses>,
    dialer: Dialer,
    pings: Pings,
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
        let (addresses, cluster) = Default::default();
        Source { name: name.to_owned(), addresses, dialer, pings, cluster }
    }

    pub(super) async fn connect(&self) -> Result<Connected, Failure> {
        let claim = self.addresses.claim();
        let dialer = self.dialer.clone().with_claim(claim.clone());
        let connection = handshake::connect(&dialer, self.pings).await?;
        let cluster = self.check_cluster(&connection).await.map_err(|it| dialer.failure(&it))?;
        Ok(Connected { connection, claim, _cluster: cluster })
    }

    /// Keeps calls from being spread over two clusters, by a stale record or a name that is moved.
    /// Another cluster is accepted once no connection to the old one is left, as after a restore.
    async fn check_cluster(
        &self,
        connection: &Arc<Connection>,
    ) -> Result<Option<Arc<u64>>, String> {
        if !self.addresses.has_had_several() {
            return Ok(None);
        }
        let header = timeout(self.dialer.timeout(), identify(connection)).await;
        let header = header.map_err(|_| "i/o timeout")?.map_err(|failure| failure.to_string())?;
        let Some(id) = header.map(|header| header.cluster_id) else { return Ok(None) };
        let mut known = self.cluster.lock().unwrap_or_else(PoisonError::into_inner);
        let cluster = known.upgrade().unwrap_or_else(|| Arc::new(id));
        if *cluster != id {
            return Err(format!(
                "an address belongs to cluster {id:x} instead of {cluster:x}",
                cluster = *cluster
            ));
        }
        *known = Arc::downgrade(&cluster);
        Ok(Some(cluster))
    }

    /// As [`Self::connect`], with further dials while `is_alone`: a load balancer may have passed
    /// the first one to a member that hangs. Fails when the first dial fails.
    pub(super) async fn connect_racing(
        self: &Arc<Self>,
        is_alone: impl Fn() -> bool,
    ) -> Result<Connected, Failure> {
        let (mut first, mut racing) = (Box::pin(self.connect()), JoinSet::new());
        loop {
            tokio::select! {
                biased;
                outcome = &mut first => return outcome,
                Some(ended) = racing.join_next() => {
                    if let Ok(Ok(connected)) = ended {
                        return Ok(connected);
                    }
                }
                () = sleep(RACE_AFTER), if racing.len() + 1 < RACING_MAX && is_alone() => {
                    let source = self.clone();
                    racing.spawn(async move { source.connect().await });
                }
            }
        }
    }
}
