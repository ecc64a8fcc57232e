//! Why a dial has failed, or a connection has ended.

use std::io;

use super::tls;
use crate::connect_failure::ConnectFailureKind;
use crate::error::innermost;

#[derive(Debug, Clone)]
pub(crate) struct End {
    pub(crate) kind: ConnectFailureKind,
    pub(crate) reason: String,
    pub(crate) reply: Reply,
}

/// What the other side has shown of itself by the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reply {
    Nothing,
    /// It has closed the connection without a reason.
    Closed,
    /// It has sent a TLS alert.
    Alert,
    /// It does not speak HTTP/2, so it has certainly not executed a request.
    Foreign,
}

impl End {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
        Self::of_kind(ConnectFailureKind::Other, reason)
    }

    pub(crate) fn of_kind(kind: ConnectFailureKind, reason: impl Into<String>) -> Self {
        End { kind, reason: reason.into(), reply: Reply::Nothing }
    }

    pub(crate) fn timeout() -> Self {
        Self::new("i/o timeout")
    }

    /// A failed dial. The reason is in Go's words.
    pub(crate) fn of_dial(error: &io::Error) -> Self {
        let mut end = Self::of(error);
        if error.raw_os_error().is_some() {
            end.reason.insert_str(0, "connect: ");
        }
        let has_no_socket =
            error.kind() == io::ErrorKind::NotFound && error.raw_os_error().is_some();
        if error.kind() == io::ErrorKind::ConnectionRefused || has_no_socket {
            end.kind = ConnectFailureKind::NobodyListens;
        }
        end
    }

    pub(crate) fn of(error: &io::Error) -> Self {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        if let Some((kind, reason, is_alert)) = tls::verdict(error) {
            return End {
                kind,
                reason,
                reply: if is_alert { Reply::Alert } else { Reply::Nothing },
            };
        }
        let is_closed = matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe);
        let reply = if is_closed { Reply::Closed } else { Reply::Nothing };
        End { reply, ..Self::new(innermost(error)) }
    }
}
