//! Why an endpoint could not be connected to, and whether waiting can help.

use std::fmt;

/// An attempt to connect that has failed; see [`crate::Error::connect_failure`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectFailure {
    /// `host:port`, or the path of a unix socket.
    pub address: String,
    /// What went wrong.
    pub kind: ConnectFailureKind,
    /// The same in the words of the system or of TLS.
    pub reason: String,
    /// `tcp` or `unix`.
    pub(crate) network: &'static str,
}

impl fmt::Display for ConnectFailure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "dial {} {}: {}", self.network, self.address, self.reason)
    }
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
    ClosedAfterHandshake,
    /// Anything else, such as a timeout or an unknown host.
    Other,
}

impl ConnectFailureKind {
    /// Whether it stays until a setting or a certificate is changed. A server that does not listen may be starting.
    pub fn is_permanent(self) -> bool {
        !matches!(self, Self::NobodyListens | Self::ClosedAfterHandshake | Self::Other)
    }
}
