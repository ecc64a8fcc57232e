//! Why an endpoint could not be connected to, and whether waiting can help.
//!
//! [`Error`] carries the reason as a text, since programs match all its variants. The table here reads that text.

use crate::Error;
use crate::error::dial_reason;

/// The reason when a server with TLS was dialled without.
pub(crate) const SERVER_WANTS_TLS: &str = "the server wants TLS";
/// The reason when a server without TLS was dialled with it, and has closed the connection without a word.
pub(crate) const SERVER_HAS_NO_TLS: &str = "the server does not speak TLS";
/// The reason when a server has completed the TLS handshake, and then closed the connection without an alert.
pub(crate) const CLOSED_AFTER_HANDSHAKE: &str = "the server has closed after the TLS handshake";

/// An attempt to connect that has failed; see [`Error::connect_failure`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectFailure {
    /// `host:port`, or the path of a unix socket.
    pub address: String,
    /// What went wrong.
    pub kind: ConnectFailureKind,
    /// The same in the words of the system or of TLS.
    pub reason: String,
}

/// What keeps a client from connecting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ConnectFailureKind {
    /// Nothing listens at the address.
    NobodyListens,
    /// The server uses TLS, and the client does not.
    ServerWantsTls,
    /// The client uses TLS, and the server does not.
    ServerHasNoTls,
    /// The server's certificate is signed by an authority that the client does not trust.
    UnknownAuthority,
    /// The server's certificate is for other hosts.
    WrongName,
    /// The server's certificate has expired, or is unusable in another way.
    BadServerCertificate,
    /// The server wants a client certificate, and has got none.
    NoClientCertificate,
    /// The server does not accept the client's certificate. With TLS 1.2 it may have got none.
    BadClientCertificate,
    /// The server has no TLS version or cipher in common with the client or, with TLS 1.2, wants a client certificate.
    HandshakeRefused,
    /// The server closes the connection after the handshake: a member for a revoked certificate, a proxy if nothing is behind it.
    /// Only a client that [fails fast](crate::Builder::fail_fast) tells this from [`Self::Other`].
    ClosedAfterHandshake,
    /// Anything else, such as a timeout or an unknown host.
    Other,
}

/// Parts of reasons. The first row that matches counts. Alerts have Go's names during the handshake, and those of rustls after it.
const KINDS: [(&[&str], ConnectFailureKind); 11] = [
    (&["connection refused", "connect: no such file"], ConnectFailureKind::NobodyListens),
    (&[SERVER_WANTS_TLS], ConnectFailureKind::ServerWantsTls),
    (&[SERVER_HAS_NO_TLS, "not look like a TLS handshake"], ConnectFailureKind::ServerHasNoTls),
    (&["signed by unknown authority"], ConnectFailureKind::UnknownAuthority),
    (
        &["certificate is valid for", "not valid for any names", "any IP SANs"],
        ConnectFailureKind::WrongName,
    ),
    // A certificate that was just issued, by a machine whose clock is ahead, becomes valid by waiting.
    (&[" is before "], ConnectFailureKind::Other),
    (&["failed to verify certificate"], ConnectFailureKind::BadServerCertificate),
    (
        &["alert: CertificateRequired", "tls: certificate required"],
        ConnectFailureKind::NoClientCertificate,
    ),
    (
        &[
            "alert: BadCertificate",
            "alert: Certificate",
            "alert: UnknownCA",
            "alert: UnsupportedCertificate",
            "tls: bad certificate",
            "tls: expired certificate",
            "tls: revoked certificate",
            "tls: unknown certificate",
            "tls: unsupported certificate",
        ],
        ConnectFailureKind::BadClientCertificate,
    ),
    (&["tls: handshake failure", "tls: protocol version"], ConnectFailureKind::HandshakeRefused),
    (&[CLOSED_AFTER_HANDSHAKE], ConnectFailureKind::ClosedAfterHandshake),
];

impl ConnectFailureKind {
    /// Whether it stays until a setting or a certificate is changed. A server that does not listen may be starting.
    pub fn is_permanent(self) -> bool {
        !matches!(self, Self::NobodyListens | Self::ClosedAfterHandshake | Self::Other)
    }

    pub(crate) fn of(reason: &str) -> Self {
        let row = KINDS.iter().find(|(parts, _)| parts.iter().any(|part| reason.contains(part)));
        row.map_or(Self::Other, |(_, kind)| *kind)
    }
}

impl Error {
    /// Why the last attempt to connect has failed, for a call that has not reached a server.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) {
    /// if let Some(failure) = client.status().await.err().and_then(|error| error.connect_failure()) {
    ///     println!("{}: {:?}", failure.address, failure.kind);
    /// }
    /// # }
    /// ```
    pub fn connect_failure(&self) -> Option<ConnectFailure> {
        let (Error::DeadlineExceeded { last_attempt: Some(text) } | Error::ConnectionLost(text)) =
            self
        else {
            return None;
        };
        let text = dial_reason(text);
        let text = text.strip_prefix("dial tcp ").or_else(|| text.strip_prefix("dial unix "))?;
        let (address, reason) = text.split_once(": ")?;
        let kind = ConnectFailureKind::of(reason);
        Some(ConnectFailure { address: address.to_owned(), kind, reason: reason.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Failure;

    #[test]
    fn the_error_of_a_call_names_address_and_kind() {
        let refused = Failure::Unconnected("dial tcp [::1]:2: connect: connection refused".into());
        let failure = Error::from(refused).connect_failure().unwrap();
        assert_eq!(failure.address, "[::1]:2");
        assert_eq!(failure.kind, ConnectFailureKind::NobodyListens);
        assert_eq!(Error::from(Failure::Lost("EOF".into())).connect_failure(), None);
    }

    #[test]
    fn only_what_waiting_cannot_fix_is_permanent() {
        let is_permanent = |reason: &str| ConnectFailureKind::of(reason).is_permanent();
        let time = "tls: failed to verify certificate: x509: certificate has expired or is not yet valid: current time T";
        assert!(is_permanent(&format!("{time} is after U")));
        assert!(!is_permanent(&format!("{time} is before U")));
        // A port that is forwarded to a member that has not started closes connections.
        for passing in ["EOF", "tls handshake eof", "i/o timeout", "the server speaks HTTP/1"] {
            assert!(!is_permanent(passing), "{passing}");
        }
    }
}
