//! Parsing an endpoint and connecting to it: TCP or a unix socket, with TLS or without.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http::uri::Authority;
use tokio::net::UnixStream;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::io::InspectReader;

use super::http2::Pings;
use super::io::Io;
use super::proxy;
use crate::connect_failure::ConnectFailure;
use crate::connection::addresses::Claim;
use crate::connection::end::End;
use crate::connection::tls::Tls;
use crate::error::Error;

/// Where an endpoint listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Address {
    socket: Socket,
    encryption: Encryption,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Socket {
    Tcp(Authority),
    Unix(PathBuf),
}

/// What the scheme of an endpoint says about TLS; the same as in etcd's client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encryption {
    /// `http:`
    Never,
    /// No scheme, or `unix:`: when the client has a TLS configuration.
    IfConfigured,
    /// `https:`, `unixs:`
    Always,
}

/// The function of [`Builder::dial_with`](crate::Builder::dial_with).
#[derive(Clone)]
pub(crate) struct OwnDial(pub(crate) Arc<DialFn>);
type DialFn = dyn Fn(&str) -> Option<Dialing> + Send + Sync;
type Dialing = Pin<Box<dyn Future<Output = std::io::Result<Io>> + Send>>;

impl std::fmt::Debug for OwnDial {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("OwnDial")
    }
}

/// The [builder's](crate::Builder) settings for connections.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) dial_timeout: Duration,
    pub(crate) pings: Pings,
    pub(crate) dial: Option<OwnDial>,
    pub(crate) fails_fast: bool,
}

impl Settings {
    /// Checks an endpoint and the TLS files.
    pub(super) fn dialer(&self, endpoint: &str, tls: Option<&Arc<Tls>>) -> Result<Dialer, Error> {
        let dialer = Dialer::new(Address::parse(endpoint)?, tls, self.dial_timeout)?;
        dialer.tls.as_ref().map_or(Ok(()), |tls| tls.check(dialer.address.host()))?;
        let own = self.dial.clone().map(|own| (own, endpoint.to_owned()));
        Ok(Dialer { own, fails_fast: self.fails_fast, ..dialer })
    }
}

/// Connects to one address, as often as needed.
#[derive(Debug, Clone)]
pub(crate) struct Dialer {
    address: Address,
    tls: Option<Arc<Tls>>,
    timeout: Duration,
    /// Is asked first, with the endpoint as it was given.
    own: Option<(OwnDial, String)>,
    /// Chooses among the host's addresses. Without it, the first one that accepts is used.
    claim: Option<Claim>,
    /// See [`Self::tentative`].
    pub(super) patience: Option<Duration>,
    /// See [`Builder::fail_fast`](crate::Builder::fail_fast).
    pub(crate) fails_fast: bool,
}

impl Address {
    /// Reads `host:port`, `http://host:port`, `https://host:port`, `unix:path` or `unixs:path`.
    /// As in etcd's client, a missing host means this host, and a path after the host is ignored.
    ///
    /// # Errors
    /// [`Error::BadEndpoint`] for anything else.
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let bad = || {
            // A login may contain a password.
            let shown =
                text.rsplit_once('@').map_or_else(|| text.to_owned(), |it| format!("…@{}", it.1));
            Error::BadEndpoint(format!("endpoint {shown:?} is not an address"))
        };
        let (scheme, rest) = text.trim().split_once(':').unwrap_or_default();
        let is_scheme = ["http", "https", "unix", "unixs"].contains(&&*scheme.to_ascii_lowercase());
        let lowered = format!("{}:{rest}", scheme.to_ascii_lowercase());
        let trimmed = if is_scheme { &lowered } else { text.trim() };
        let unix = |path: &str, encryption| {
            let path = path.strip_prefix("//").unwrap_or(path);
            let socket = Socket::Unix(PathBuf::from(path));
            if path.is_empty() { Err(bad()) } else { Ok(Address { socket, encryption }) }
        };
        if let Some(path) = trimmed.strip_prefix("unix:") {
            return unix(path, Encryption::IfConfigured);
        }
        if let Some(path) = trimmed.strip_prefix("unixs:") {
            return unix(path, Encryption::Always);
        }
        let (encryption, rest) = if let Some(rest) = trimmed.strip_prefix("http://") {
            (Encryption::Never, rest)
        } else if let Some(rest) = trimmed.strip_prefix("https://") {
            (Encryption::Always, rest)
        } else {
            (Encryption::IfConfigured, trimmed)
        };
        if rest.contains("://") {
            return Err(bad());
        }
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let is_port = authority.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok());
        let host = if is_port { "localhost" } else { "" };
        let authority: Authority = format!("{host}{authority}").parse().map_err(|_| bad())?;
        if authority.host().is_empty() || authority.as_str().contains('@') {
            return Err(bad());
        }
        Ok(Address { socket: Socket::Tcp(authority), encryption })
    }

    fn is_encrypted(&self, tls: Option<&Arc<Tls>>) -> bool {
        match self.encryption {
            Encryption::Never => false,
            Encryption::IfConfigured => tls.is_some(),
            Encryption::Always => true,
        }
    }

    /// The host that a certificate has to name.
    fn host(&self) -> &str {
        match &self.socket {
            Socket::Tcp(authority) => authority.host(),
            Socket::Unix(_) => "localhost",
        }
    }
}

/// The least time for a handshake, as in gRPC. A member with a crowd of clients needs seconds.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);

impl Dialer {
    /// Prepares to dial `address`, encrypted by `tls` if the address wants or allows it.
    ///
    /// # Errors
    /// [`Error::BadTls`] if the address needs TLS and the library is built without it.
    pub(crate) fn new(
        address: Address,
        tls: Option<&Arc<Tls>>,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let tls = if address.is_encrypted(tls) {
            Some(tls.map_or_else(Tls::of_system, |tls| Ok(tls.clone()))?)
        } else {
            None
        };
        let timeout = if timeout.is_zero() { HANDSHAKE_TIMEOUT } else { timeout };
        Ok(Dialer {
            address,
            tls,
            timeout,
            own: None,
            claim: None,
            patience: None,
            fails_fast: false,
        })
    }

    pub(crate) fn with_claim(self, claim: Claim) -> Self {
        Dialer { claim: Some(claim), ..self }
    }

    /// The same for a dial that gives up on a server that is silent for `patience`. Once a TLS server
    /// has [replied](Tls::tentative), its signature gets the usual time.
    pub(crate) fn tentative(self, patience: Duration) -> Self {
        let tls = self.tls.map(|tls| Arc::new(tls.tentative()));
        Dialer { tls, patience: Some(patience), ..self }
    }

    /// The same without TLS if this one has it, and the other way round.
    pub(crate) fn with_other_encryption(&self) -> Option<Self> {
        let tls = if self.is_encrypted() { None } else { Some(Tls::for_probe()?) };
        Some(Dialer { tls, ..self.clone() })
    }

    /// Whether the other one connects to the same address with the same TLS configuration.
    #[cfg(feature = "naming")]
    pub(crate) fn is_same(&self, other: &Dialer) -> bool {
        let is_same_tls = match (&self.tls, &other.tls) {
            (Some(tls), Some(other)) => Arc::ptr_eq(tls, other),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        };
        self.address == other.address && is_same_tls
    }

    /// Whom requests over this connection are addressed to, as HTTP sees it.
    pub(crate) fn authority(&self) -> &str {
        match &self.address.socket {
            Socket::Tcp(authority) => authority.as_str(),
            Socket::Unix(_) => "localhost",
        }
    }

    /// As [`Self::authority`], with the scheme.
    #[cfg(feature = "naming")]
    pub(crate) fn origin(&self) -> http::Uri {
        let scheme = if self.is_encrypted() { "https" } else { "http" };
        format!("{scheme}://{}/", self.authority()).parse().expect("an authority makes a URI")
    }

    /// The failure to connect, with the endpoint and the reason as in etcd's client.
    pub(crate) fn failure(&self, End { kind, reason, .. }: End) -> ConnectFailure {
        let (network, address) = match &self.address.socket {
            Socket::Tcp(authority) => ("tcp", authority.to_string()),
            Socket::Unix(path) => ("unix", path.display().to_string()),
        };
        ConnectFailure { address, kind, reason, network }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// How long the address may take to accept a connection.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Applies the time limit of a handshake to `work`.
    pub(crate) async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, End>>,
    ) -> Result<T, End> {
        let limit = self.timeout.max(HANDSHAKE_TIMEOUT);
        timeout(limit, work).await.unwrap_or_else(|_| Err(End::timeout()))
    }

    /// Connects and encrypts. The caller [limits the time](Self::in_time) of the handshake.
    pub(crate) async fn dial(&self) -> Result<Io, End> {
        let stream = self.dial_plain().await?;
        let Some(tls) = &self.tls else { return Ok(stream) };
        let host = self.address.host();
        let Some(patience) = self.patience else {
            return tls.connect(host, stream).await.map_err(|error| End::of_dial(&error));
        };
        let on_reply = Arc::new(Notify::new());
        let reply = on_reply.clone().notified_owned();
        let stream = InspectReader::new(stream, move |_| on_reply.notify_one());
        tokio::select! {
            biased;
            encrypted = tls.connect(host, stream) => encrypted.map_err(|error| End::of_dial(&error)),
            Err(_) = timeout(patience, reply) => Err(End::timeout()),
        }
    }

    /// Connects, and leaves the encryption to the caller.
    pub(crate) async fn dial_plain(&self) -> Result<Io, End> {
        let limit = self.patience.map_or(self.timeout, |patience| patience.min(self.timeout));
        let stream = timeout(limit, self.connect()).await.map_err(|_| End::timeout())?;
        stream.map_err(|error| End::of_dial(&error))
    }

    async fn connect(&self) -> std::io::Result<Io> {
        if let Some(dialing) = self.own.as_ref().and_then(|(dial, endpoint)| dial.0(endpoint)) {
            return dialing.await;
        }
        match &self.address.socket {
            Socket::Tcp(authority) => {
                let host = authority.host().trim_start_matches('[').trim_end_matches(']');
                let standard = if self.tls.is_some() { 443 } else { 80 };
                let port = authority.port_u16().unwrap_or(standard);
                let stream = match (proxy::of_environment(host, port)?, &self.claim) {
                    (Some(proxy), _) => proxy.connect(host, port).await?,
                    (None, Some(claim)) => claim.connect(host, port).await?,
                    (None, None) => retcd_api::tcp::connect(host, port, None).await?,
                };
                stream.set_nodelay(true)?;
                Ok(Box::new(stream))
            }
            Socket::Unix(path) => Ok(Box::new(UnixStream::connect(path).await?)),
        }
    }
}

#[cfg(all(test, feature = "tls", feature = "naming"))]
mod tests {
    use super::*;

    #[test]
    fn endpoints_need_an_address() {
        for bad in
            ["", ":", "ftp://127.0.0.1:1", "http://[::1", "unix:", "http://", "a b:1", "u@h:1"]
        {
            assert!(Address::parse(bad).is_err(), "{bad:?} must be refused");
        }
        for good in [
            "127.0.0.1:2379",
            "localhost:2379",
            ":2379",
            "https://:2379",
            "http://[::1]:2379",
            "https://127.0.0.1:1/",
            "http://127.0.0.1:1/v3?x",
            "HTTP://127.0.0.1:1",
            " 127.0.0.1:2379",
            "unix:///run/etcd.sock",
            "unixs:relative.sock",
        ] {
            assert!(Address::parse(good).is_ok(), "{good:?} must be accepted");
        }
    }

    #[test]
    fn no_limit_is_that_of_grpc() {
        for (given, used) in [(0, 20), (3, 3)] {
            let address = Address::parse("h:1").unwrap();
            let dialer = Dialer::new(address, None, Duration::from_secs(given)).unwrap();
            assert_eq!(dialer.timeout(), Duration::from_secs(used));
        }
    }

    #[test]
    fn the_scheme_decides_on_encryption() {
        let tls = Arc::new(Tls::new().insecure_skip_verify());
        let origin = |text: &str, tls| {
            let address = Address::parse(text).unwrap();
            Dialer::new(address, tls, Duration::from_secs(1)).unwrap().origin().to_string()
        };
        assert_eq!(origin("h:1", None), "http://h:1/");
        assert_eq!(origin("h:1", Some(&tls)), "https://h:1/");
        assert_eq!(origin("http://h:1", Some(&tls)), "http://h:1/");
        assert_eq!(origin("unix:/s", None), "http://localhost/");
        assert_eq!(origin("unixs:/s", Some(&tls)), "https://localhost/");
    }
}
