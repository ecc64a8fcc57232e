//! The connection to one endpoint: made by the first request, shared by all, replaced by the first one after it closed.
//!
//! ```text
//!   request ──▶ is there an open connection? ──yes──▶ HTTP/2
//!                          │ no                          ▲
//!                          └──▶ one attempt to connect ──┘
//!                               for all requests that come meanwhile
//! ```

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::sync::watch;

use crate::connect_failure::{CLOSED_AFTER_HANDSHAKE, SERVER_HAS_NO_TLS, SERVER_WANTS_TLS};
use crate::dial::Dialer;
use crate::error::{Failure, innermost};
use crate::http2::{Call, Connection, Pings, Request};

/// The connection of calls. Clones share it. It closes after the last clone is dropped and the last request has ended.
#[derive(Debug, Clone)]
pub(crate) struct Channel {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    dialer: Dialer,
    pings: Pings,
    /// Never locked across a call.
    state: Mutex<State>,
}

#[derive(Debug)]
enum State {
    Unconnected,
    Connecting(watch::Receiver<Option<Attempt>>),
    /// Possibly closed by now.
    Connected(Arc<Connection>),
}

/// How an attempt to connect has ended.
type Attempt = Result<Arc<Connection>, Failure>;

impl Channel {
    /// Prepares to connect.
    pub(crate) fn new(dialer: Dialer, pings: Pings) -> Self {
        let shared = Shared { dialer, pings, state: Mutex::new(State::Unconnected) };
        Channel { shared: Arc::new(shared) }
    }

    /// Begins a call, and connects before if need be.
    pub(crate) async fn open(&self, request: Request<'_>) -> Result<Call, Failure> {
        let connection = match self.shared.connection() {
            Ok(connection) => connection,
            Err(attempt) => outcome(attempt).await?,
        };
        connection.open(request).await
    }
}

impl Shared {
    /// The open connection, or the attempt to make one.
    fn connection(self: &Arc<Self>) -> Result<Arc<Connection>, watch::Receiver<Option<Attempt>>> {
        let mut state = self.lock();
        match &*state {
            State::Connected(connection) if connection.is_open() => Ok(connection.clone()),
            // The sender of an attempt is gone when its runtime has ended.
            State::Connecting(attempt) if attempt.has_changed().is_ok() => Err(attempt.clone()),
            State::Unconnected | State::Connecting(_) | State::Connected(_) => {
                let attempt = self.connect();
                *state = State::Connecting(attempt.clone());
                Err(attempt)
            }
        }
    }

    /// Begins to connect, in a task of its own: the caller's time limit must not end an attempt that others wait for.
    fn connect(self: &Arc<Self>) -> watch::Receiver<Option<Attempt>> {
        let (sender, receiver) = watch::channel(None);
        let (dialer, pings) = (self.dialer.clone(), self.pings);
        let shared = Arc::downgrade(self);
        tokio::spawn(async move {
            let attempt = tokio::select! {
                attempt = connect(dialer, pings) => attempt,
                // The channel is gone, and no request waits.
                () = sender.closed() => return,
            };
            if let Some(shared) = Weak::upgrade(&shared) {
                *shared.lock() = match &attempt {
                    Ok(connection) => State::Connected(connection.clone()),
                    Err(_) => State::Unconnected,
                };
            }
            sender.send_replace(Some(attempt));
        });
        receiver
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn connect(dialer: Dialer, pings: Pings) -> Attempt {
    let reason = match handshake(&dialer, pings).await {
        Ok(connection) => return Ok(connection),
        Err(reason) => reason,
    };
    // etcd closes a connection with the wrong encryption without a word. So does a forwarded port with no server behind it yet.
    if dialer.fails_fast
        && is_closed(&reason)
        && Box::pin(takes_other_encryption(&dialer, pings)).await
    {
        let reason = if dialer.is_encrypted() { SERVER_HAS_NO_TLS } else { SERVER_WANTS_TLS };
        return Err(dialer.failure(reason));
    }
    Err(dialer.failure(&reason))
}

/// The error is the reason.
async fn handshake(dialer: &Dialer, pings: Pings) -> Result<Arc<Connection>, String> {
    let io = dialer.dial().await.map_err(|error| connect_reason(&error))?;
    let connection = Connection::start(io, dialer.is_encrypted(), dialer.authority(), pings);
    if dialer.is_encrypted() || dialer.fails_fast {
        // In TLS 1.3 our side of the handshake is complete before the server has checked our certificate. Its first bytes
        // show that it has accepted it; otherwise it closes the connection. Without TLS they show that it wants none.
        let settled = tokio::time::timeout(dialer.timeout(), connection.settled()).await;
        if let Err(reason) = settled.unwrap_or_else(|_| Err("i/o timeout".to_owned())) {
            let is_dropped = dialer.fails_fast && dialer.is_encrypted() && is_closed(&reason);
            return Err(if is_dropped { CLOSED_AFTER_HANDSHAKE.to_owned() } else { reason });
        }
    }
    Ok(connection)
}

/// Whether the server has ended a connection without saying why.
fn is_closed(reason: &str) -> bool {
    ["EOF", "eof", "connection reset", "broken pipe"].iter().any(|part| reason.contains(part))
}

/// Whether the server speaks TLS where the dialer does not, or HTTP/2 without it where the dialer does. No request is sent.
async fn takes_other_encryption(dialer: &Dialer, pings: Pings) -> bool {
    let Some(other) = dialer.with_other_encryption() else { return false };
    if !other.is_encrypted() {
        return handshake(&other, pings).await.is_ok();
    }
    // An alert, about a missing client certificate for instance, is TLS as well.
    other.dial().await.err().is_none_or(|error| error.to_string().starts_with("remote error: tls"))
}

/// What the system says, as Go says it.
fn connect_reason(error: &io::Error) -> String {
    let reason = innermost(error);
    if error.raw_os_error().is_some() { format!("connect: {reason}") } else { reason }
}

async fn outcome(mut attempt: watch::Receiver<Option<Attempt>>) -> Attempt {
    match attempt.wait_for(Option::is_some).await {
        Ok(outcome) => outcome.clone().expect("it was waited for"),
        Err(_) => Err(Failure::Unconnected("the runtime of the connection has ended".to_owned())),
    }
}
