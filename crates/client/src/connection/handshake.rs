//! Opens a connection, up to the server's SETTINGS frame, or finds out why that fails.

use std::sync::Arc;

use tokio::time::{Instant, timeout};

use super::dial::Dialer;
use super::end::{End, Reply};
use super::http2::{Connection, Pings};
use crate::connect_failure::ConnectFailureKind;
use crate::timer::within;

/// After a tentative dial, a reply may take this many times as long as the steps before it.
pub(super) const REPLY_FACTOR: u32 = 4;

pub(super) async fn connect(dialer: &Dialer, pings: Pings) -> Result<Arc<Connection>, End> {
    let end = match dialer.in_time(handshake(dialer, pings)).await {
        Ok(connection) => return Ok(connection),
        Err(end) => end,
    };
    // etcd closes a connection with the wrong encryption without a word. So does a forwarded port with no server behind it yet.
    if dialer.fails_fast && end.reply == Reply::Closed {
        let check = Box::pin(takes_other_encryption(dialer, pings));
        if timeout(dialer.timeout(), check).await == Ok(true) {
            return Err(if dialer.is_encrypted() {
                End::of_kind(ConnectFailureKind::ServerHasNoTls, "the server does not speak TLS")
            } else {
                End::of_kind(ConnectFailureKind::ServerWantsTls, "the server wants TLS")
            });
        }
    }
    Err(end)
}

async fn handshake(dialer: &Dialer, pings: Pings) -> Result<Arc<Connection>, End> {
    let started = Instant::now();
    let io = dialer.dial().await?;
    let connection = Connection::start(io, dialer.is_encrypted(), dialer.authority(), pings);
    // The kernel accepts connections for a process that hangs, and a TLS 1.3 handshake completes
    // before the server has checked the client's certificate. Only SETTINGS show that it serves.
    let patience = dialer.patience.map(|patience| patience + REPLY_FACTOR * started.elapsed());
    let settled = within(patience, connection.settled()).await;
    match settled.unwrap_or_else(|| Err(End::timeout())) {
        Ok(()) => Ok(connection),
        Err(end) if dialer.is_encrypted() && end.reply == Reply::Closed => Err(End::of_kind(
            ConnectFailureKind::ClosedAfterHandshake,
            "the server has closed after the TLS handshake",
        )),
        Err(end) => Err(end),
    }
}

/// Whether the server speaks TLS where the dialer does not, or HTTP/2 without it where the dialer does. No request is sent.
async fn takes_other_encryption(dialer: &Dialer, pings: Pings) -> bool {
    let Some(other) = dialer.with_other_encryption() else { return false };
    if !other.is_encrypted() {
        return handshake(&other, pings).await.is_ok();
    }
    // An alert, about a missing client certificate for instance, is TLS as well.
    other.dial().await.err().is_none_or(|end| end.reply == Reply::Alert)
}
