//! Opens a connection, up to the server's SETTINGS frame, or finds out why that fails.

use std::io;
use std::sync::Arc;

use crate::connect_failure::{CLOSED_AFTER_HANDSHAKE, SERVER_HAS_NO_TLS, SERVER_WANTS_TLS};
use crate::connection::dial::Dialer;
use crate::connection::http2::{Connection, Pings};
use crate::error::{Failure, innermost};

pub(super) async fn connect(dialer: &Dialer, pings: Pings) -> Result<Arc<Connection>, Failure> {
    let reason = match handshake(dialer, pings).await {
        Ok(connection) => return Ok(connection),
        Err(reason) => reason,
    };
    // etcd closes a connection with the wrong encryption without a word. So does a forwarded port with no server behind it yet.
    if dialer.fails_fast
        && is_closed(&reason)
        && Box::pin(takes_other_encryption(dialer, pings)).await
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
    // The kernel accepts connections for a process that hangs, and a TLS 1.3 handshake completes
    // before the server has checked the client's certificate. Only SETTINGS show that it serves.
    let settled = tokio::time::timeout(dialer.timeout(), connection.settled()).await;
    if let Err(reason) = settled.unwrap_or_else(|_| Err("i/o timeout".to_owned())) {
        let is_dropped = dialer.fails_fast && dialer.is_encrypted() && is_closed(&reason);
        return Err(if is_dropped { CLOSED_AFTER_HANDSHAKE.to_owned() } else { reason });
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
