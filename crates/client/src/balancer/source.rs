//! An endpoint as a source of connections.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::handshake;
use crate::addresses::{Addresses, Claim};
use crate::dial::Dialer;
use crate::error::Failure;
use crate::http2::{Connection, Pings};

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
}

/// A new connection, and the claim for its address.
pub(super) struct Connected {
    pub(super) connection: Arc<Connection>,
    _claim: Claim,
}

impl Source {
    pub(super) fn new(name: &str, dialer: Dialer, pings: Pings) -> Self {
        Source { name: name.to_owned(), addresses: Arc::default(), dialer, pings }
    }

    pub(super) async fn connect(&self) -> Result<Connected, Failure> {
        let claim = self.addresses.claim();
        let dialer = self.dialer.clone().with_claim(claim.clone());
        Ok(Connected { connection: handshake::connect(&dialer, self.pings).await?, _claim: claim })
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
