//! The client and its configuration.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::connection::balancer::Balancer;
use crate::connection::dial::{OwnDial, Settings};
use crate::connection::http2::{CustomMetadata, Pings};
use crate::connection::io::Io;
use crate::connection::tls::Tls;
use crate::identity::{Credentials, Identity};
use crate::lease::stream_queues::Renewals;
use crate::watch::hub::slot::Hubs;
use crate::{Error, RpcError};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// gRPC servers close connections that ping more often ("too many pings").
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(6);
const REQUEST_BYTES_MAX: usize = 2 * 1024 * 1024;
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;

/// A client of a cluster. Clones share its connections.
///
/// ```no_run
/// # async fn example() -> Result<(), retcd_client::Error> {
/// use retcd_client::{Client, Get, Put};
///
/// let client = Client::builder(["10.0.0.1:2379", "10.0.0.2:2379"]).build()?;
/// client.put(Put::new("k", "v")).await?;
/// assert_eq!(client.range(Get::key("k")).await?.kvs[0].value, "v");
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) balancer: Arc<Balancer>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) timeout: Option<Duration>,
    /// How long a call looks for an endpoint that can be reached; see [`Client::with_reach_timeout`].
    pub(crate) reach_timeout: Option<Duration>,
    /// How long calls without a time limit wait for the first connection.
    pub(crate) connect_timeout: Duration,
    pub(crate) needs_leader: bool,
    pub(crate) custom_metadata: CustomMetadata,
    pub(crate) request_bytes_max: usize,
    pub(crate) response_bytes_max: usize,
    /// The prefix of all keys; see [`Client::namespaced`].
    pub(crate) namespace: Bytes,
    /// The newest revision that any response has carried, if the client is [`Client::ordered`].
    pub(crate) order: Option<Arc<AtomicI64>>,
    /// The streams that watches share. A client with another token or user has its own.
    pub(crate) hubs: Arc<Hubs>,
    /// The streams that renewals of leases share.
    pub(crate) renewals: Arc<Renewals>,
    #[cfg(feature = "concurrency")]
    pub(crate) holdings: Arc<crate::lease::holdings::Holdings>,
}

/// A client under construction.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), retcd_client::Error> {
/// use std::time::Duration;
/// use retcd_client::{Client, Tls};
///
/// let client = Client::builder(["https://10.0.0.1:2379"])
///     .tls(Tls::new().insecure_skip_verify())
///     .credentials("root", "secret")
///     .timeout(Duration::from_secs(5))
///     .build()?;
/// # let _ = client;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until it builds"]
pub struct Builder {
    endpoints: Vec<String>,
    connections: Settings,
    tls: Option<Tls>,
    credentials: Option<Credentials>,
    token: Option<Token>,
    timeout: Option<Duration>,
    connect_timeout: Duration,
    needs_leader: bool,
    request_bytes_max: usize,
    response_bytes_max: usize,
}

/// As secret as a password, so `Debug` does not show it.
#[derive(Clone)]
struct Token(String);

impl std::fmt::Debug for Token {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Token(..)")
    }
}

impl Builder {
    /// Encrypts connections. Endpoints that begin with `http://` stay without encryption; those with `https://` are
    /// encrypted even without this, and then trust the system's authorities.
    #[cfg(feature = "tls")]
    pub fn tls(self, tls: Tls) -> Self {
        Builder { tls: Some(tls), ..self }
    }

    /// Logs in as a user before the first call, and again whenever the cluster wants a new token. Also works with
    /// clusters without authentication.
    pub fn credentials(self, name: impl Into<String>, password: impl Into<String>) -> Self {
        let credentials = Credentials { name: name.into(), password: password.into() };
        Builder { credentials: Some(credentials), ..self }
    }

    /// Sends this token with each request, instead of logging in.
    pub fn token(self, token: impl Into<String>) -> Self {
        Builder { token: Some(Token(token.into())), ..self }
    }

    /// How long each call may take. Without one, calls try forever, once there has been a [connection](Self::connect_timeout).
    pub fn timeout(self, timeout: Duration) -> Self {
        Builder { timeout: Some(timeout), ..self }
    }

    /// How long calls without a [timeout](Self::timeout) wait for the first connection of the client; 10 s by default. So
    /// a wrong address is an error. `Duration::MAX` for programs that may start before the cluster does.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), retcd_client::Error> {
    /// use retcd_client::{Client, Get};
    ///
    /// let client = Client::builder(["127.0.0.1:1"]).build()?;
    /// let error = client.range(Get::key("k")).await.unwrap_err();
    /// // context deadline exceeded: dial tcp 127.0.0.1:1: connect: connection refused
    /// println!("{error}");
    /// # Ok(())
    /// # }
    /// ```
    pub fn connect_timeout(self, timeout: Duration) -> Self {
        Builder { connect_timeout: timeout, ..self }
    }

    /// Calls end at once if every endpoint fails for a [permanent](crate::ConnectFailureKind::is_permanent) reason, such as an
    /// unknown authority. They get the error that they would have got at their deadline. Once the client has had a connection, they
    /// wait as usual: a certificate may be about to be replaced.
    ///
    /// ```no_run
    /// let client = retcd_client::Client::builder(["https://10.0.0.1:2379"]).fail_fast().build();
    /// ```
    pub fn fail_fast(mut self) -> Self {
        self.connections.fails_fast = true;
        self
    }

    /// How long an address may take to accept a connection; 2 s by default. Zero stands for 20 s, as
    /// in gRPC. The handshake then gets at least 20 s, since another one would only add to the load
    /// of a slow member.
    pub fn dial_timeout(mut self, timeout: Duration) -> Self {
        self.connections.dial_timeout = timeout;
        self
    }

    /// After this much time without data on a busy connection the server is pinged (at least 10 s, as in gRPC), and it
    /// has `timeout` to answer before the connection is given up.
    pub fn keep_alive(mut self, time: Duration, timeout: Duration) -> Self {
        self.connections.pings.interval = time.max(KEEPALIVE_TIME_MIN);
        self.connections.pings.timeout = timeout;
        self
    }

    /// Pings the server also while no call is under way, so that a connection that is lost is noticed before the next one.
    pub fn keep_alive_without_calls(mut self) -> Self {
        self.connections.pings.without_calls = true;
        self
    }

    /// Larger requests and answers are refused here, in bytes; 0 means 2 MiB and 2 GiB - 1.
    pub fn size_limits(self, request_bytes_max: usize, response_bytes_max: usize) -> Self {
        Builder { request_bytes_max, response_bytes_max, ..self }
    }

    /// Requests are refused by members that know no leader, and streams end when the leader is lost.
    pub fn require_leader(self) -> Self {
        Builder { needs_leader: true, ..self }
    }

    /// Makes connections by this function, such as through a tunnel or to a server in the same process. It gets an endpoint as it
    /// was given, and returns `None` for one that is to be dialled as usual. TLS is added to the stream where the endpoint asks for it.
    ///
    /// ```no_run
    /// use tokio::net::TcpStream;
    ///
    /// let client = retcd_client::Client::builder(["etcd.internal:2379"])
    ///     .dial_with(|_| Some(TcpStream::connect("127.0.0.1:12379")))
    ///     .build();
    /// ```
    pub fn dial_with<D, S>(
        mut self,
        dial: impl Fn(&str) -> Option<D> + Send + Sync + 'static,
    ) -> Self
    where
        D: Future<Output = std::io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let dial = OwnDial(Arc::new(move |endpoint| {
            let dialing = dial(endpoint)?;
            Some(Box::pin(async { Ok(Box::new(dialing.await?) as Io) }))
        }));
        self.connections.dial = Some(dial);
        self
    }

    /// Makes the client. Connections are made by the first calls, which must run inside a tokio runtime.
    ///
    /// # Errors
    /// [`Error::NoEndpoints`], [`Error::BadEndpoint`], [`Error::BadTls`], or `InvalidAuthToken` for a token that no
    /// header can carry.
    pub fn build(self) -> Result<Client, Error> {
        let tls = self.tls.map(Arc::new);
        let identity = match (self.credentials, &self.token) {
            (Some(credentials), _) => Identity::with_credentials(credentials),
            (None, Some(Token(token))) => Identity::with_token(token)?,
            (None, None) => Identity::default(),
        };
        Ok(Client {
            balancer: Arc::new(Balancer::new(&self.endpoints, self.connections, tls)?),
            identity: Arc::new(identity),
            timeout: self.timeout,
            reach_timeout: None,
            connect_timeout: self.connect_timeout,
            needs_leader: self.needs_leader,
            custom_metadata: None,
            request_bytes_max: or_default(self.request_bytes_max, REQUEST_BYTES_MAX)
                .min(u32::MAX as usize),
            response_bytes_max: or_default(self.response_bytes_max, RESPONSE_BYTES_MAX),
            namespace: Bytes::new(),
            order: None,
            hubs: Arc::default(),
            renewals: Arc::default(),
            #[cfg(feature = "concurrency")]
            holdings: Arc::default(),
        })
    }
}

impl Client {
    /// Begins to make a client for these endpoints: `host:port`, `http://host:port`, `https://host:port`,
    /// `unix:path` or `unixs:path`.
    pub fn builder(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Builder {
        let pings = Pings {
            interval: KEEPALIVE_TIME_MIN,
            timeout: KEEPALIVE_TIMEOUT,
            without_calls: false,
        };
        Builder {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            connections: Settings {
                dial_timeout: DIAL_TIMEOUT,
                pings,
                dial: None,
                fails_fast: false,
            },
            tls: None,
            credentials: None,
            token: None,
            timeout: None,
            connect_timeout: CONNECT_TIMEOUT,
            needs_leader: false,
            request_bytes_max: 0,
            response_bytes_max: 0,
        }
    }

    /// The same client, whose calls each take at most `timeout`. Without one they try forever, once there has been a
    /// [connection](Builder::connect_timeout).
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Client { timeout: Some(timeout), ..self.clone() }
    }

    /// The same client, whose requests carry `token`.
    ///
    /// # Errors
    /// `InvalidAuthToken` for a token that no header can carry.
    pub fn with_token(&self, token: &str) -> Result<Self, Error> {
        Ok(self.with_identity(Identity::with_token(token)?))
    }

    /// The same client, which acts as another user. See [`Builder::credentials`].
    #[must_use]
    pub fn with_credentials(&self, name: impl Into<String>, password: impl Into<String>) -> Self {
        let credentials = Credentials { name: name.into(), password: password.into() };
        self.with_identity(Identity::with_credentials(credentials))
    }

    /// The same client, which acts as the user of another one, with the same login. A client for a single member needs it
    /// where that member cannot log anybody in, as a learner cannot.
    #[must_use]
    #[doc(hidden)]
    pub fn with_login_of(&self, other: &Self) -> Self {
        Client { identity: other.identity.clone(), ..self.with_own_streams() }
    }

    /// Replaces the name and password, or the token, of this client and its clones. The next call
    /// logs in. Sessions continue, and watches resume as this user when the next one is created.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// client.set_credentials("me", "new secret");
    /// client.log_in_now().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn set_credentials(&self, name: impl Into<String>, password: impl Into<String>) {
        self.identity.set_credentials(Credentials { name: name.into(), password: password.into() });
    }

    /// As [`Self::set_credentials`], with a token that was obtained elsewhere.
    ///
    /// # Errors
    /// `InvalidAuthToken` for a token that no header can carry; then nothing has changed.
    pub fn set_token(&self, token: &str) -> Result<(), Error> {
        self.identity.set_token(token)
    }

    /// Replaces the TLS settings of this client and of all that share its connections. New calls
    /// use new connections, and so do all watches when the next one is created. Open calls
    /// continue. Settings that name files need no replacement: files are read again for each
    /// connection.
    ///
    /// # Errors
    /// [`Error::BadTls`]; then nothing has changed.
    #[cfg(feature = "tls")]
    pub fn set_tls(&self, tls: Tls) -> Result<(), Error> {
        self.balancer.set_tls(Arc::new(tls))
    }

    /// Changes whenever the application replaces something that determines its user.
    pub(crate) fn replacements(&self) -> u64 {
        self.identity.replacements() + self.balancer.tls_replacements.load(Ordering::Acquire)
    }

    fn with_identity(&self, identity: Identity) -> Self {
        Client { identity: Arc::new(identity), ..self.with_own_streams() }
    }

    /// The same client, whose watches and leases do not share their streams with those of `self`. A watch with much
    /// history does not delay the others then.
    #[must_use]
    #[doc(hidden)]
    pub fn with_own_streams(&self) -> Self {
        Client { hubs: Arc::default(), renewals: Arc::default(), ..self.clone() }
    }

    /// The same client, whose calls have no time limit.
    #[must_use]
    pub fn without_timeout(&self) -> Self {
        Client { timeout: None, ..self.clone() }
    }

    /// The same client, whose requests are refused by members that know no leader, and whose watches end with
    /// `NoLeader` when the leader is lost. A watch that resumes during an election waits up to 3 s
    /// for a leader.
    #[must_use]
    pub fn needing_leader(&self) -> Self {
        Client { needs_leader: true, ..self.clone() }
    }

    /// Whether a stream is opened again after this error.
    pub(crate) fn reopens_after(&self, error: &Error) -> bool {
        error.is_of_one_member() && !(self.needs_leader && *error == Error::Rpc(RpcError::NoLeader))
    }
}

fn or_default(value: usize, default: usize) -> usize {
    if value == 0 { default } else { value }
}
