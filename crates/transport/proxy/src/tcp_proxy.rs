//! `etcd gateway`: a TCP proxy that forwards each client connection to one of the members.
//!
//! It forwards bytes, so TLS passes through unchanged. Connections go to the members in turn, by the priorities and
//! weights of their SRV records if they have any. A member that cannot be reached gets no connections until a check
//! after `--retry-delay` succeeds.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use retcd_api::{resolver, tcp};
use retcd_config::logging;
use retcd_go_format::os_error;
use retcd_net::descriptors;
use retcd_net::dns::Service;
use retcd_net::url::split_host_port;
use retcd_net::{listener, tls};
use retcd_ports::connection_limit::{AcceptFailures, ConnectionLimit};
use retcd_ports::runtime;
use retcd_ports::signal;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use crate::discovery as clients;
pub use crate::discovery::Domain;
use retcd_net::discovery::{self as dns, ClientRecord};

/// How long connecting to a member may take.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Replaces a retry delay of zero, as in etcd.
const DEFAULT_RETRY_DELAY: Duration = Duration::from_secs(300);
/// File descriptors reserved for DNS, checks of unreachable endpoints and the log.
const OWN_DESCRIPTORS: usize = 32;
/// The pause before a member is dialled again, when there was no file descriptor for it.
const DESCRIPTOR_PAUSE: Duration = Duration::from_millis(50);

/// The flags of `etcd gateway start`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// `host:port`
    pub listen_addr: String,
    /// `host:port`, or URLs with that part. Used if DNS discovery finds none.
    pub endpoints: Vec<String>,
    pub domain: Domain,
    pub retry_delay: Duration,
}

/// Why the gateway failed to start. The messages follow etcd's.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Tls(#[from] tls::Error),
    #[error("error parsing endpoint {0:?}")]
    Endpoint(String),
    #[error("failed to validate listen address: {0}")]
    ListenAddress(String),
    #[error("failed to resolve listen host: {0}")]
    ListenHost(String),
    #[error("failed to resolve endpoint host: {0}")]
    EndpointHost(String),
    #[error(
        "SRV or endpoint ({host}:{port}->{ip}:{port}) should not resolve to the gateway listen addr ({listen_addr})"
    )]
    Loop { host: String, port: u16, ip: IpAddr, listen_addr: String },
    #[error("no endpoints found")]
    NoEndpoints,
    #[error(transparent)]
    Discovery(#[from] dns::Error),
    #[error("listen tcp {0}: bind: {reason}", reason = os_error(.1))]
    Bind(String, #[source] io::Error),
    #[error("cannot start: {0}")]
    Runtime(#[source] io::Error),
}

/// Runs until the process ends.
pub fn run(settings: &Settings) -> Result<!, Error> {
    let runtime = runtime::new().map_err(Error::Runtime)?;
    runtime.block_on(async {
        let endpoints = endpoints(settings).await?;
        let listener = listen(&settings.listen_addr, &endpoints).await?;
        signal::notify_supervisor();
        Arc::new(Proxy::new(endpoints, settings.retry_delay)).run(listener).await
    })
}

/// A member's client address.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Endpoint {
    host: String,
    port: u16,
    /// Only the reachable endpoints with the lowest priority are used.
    priority: u16,
    /// Share of the connections among endpoints of the same priority. Zero gets none, unless all have zero.
    weight: u16,
}

impl Endpoint {
    fn parse(text: &str) -> Result<Self, Error> {
        let authority = match text.split_once("://") {
            Some((_, rest)) => rest.split(['/', '?', '#']).next().unwrap_or_default(),
            None => text,
        };
        let parts = split_host_port(authority);
        let parts = parts.and_then(|(host, port)| Some((host.to_owned(), port.parse().ok()?)));
        let (host, port) = parts.ok_or_else(|| Error::Endpoint(authority.to_owned()))?;
        Ok(Self { host, port, priority: 0, weight: 0 })
    }

    fn address(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

/// The endpoints by DNS discovery, or else by `--endpoints`.
async fn endpoints(settings: &Settings) -> Result<Vec<Endpoint>, Error> {
    let discovered = clients::find::<Error>(&settings.domain).await?;
    if discovered.is_empty() {
        return settings.endpoints.iter().map(|text| Endpoint::parse(text)).collect();
    }
    let endpoint = |record: ClientRecord| {
        let Service { host, port, priority, weight } = record.service;
        Endpoint { host, port, priority, weight }
    };
    Ok(discovered.into_iter().map(endpoint).collect())
}

/// Binds the port, unless an endpoint resolves to it.
async fn listen(address: &str, endpoints: &[Endpoint]) -> Result<TcpListener, Error> {
    let parts = split_host_port(address);
    let parts = parts.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let (host, port) = parts.ok_or_else(|| Error::ListenAddress(address.to_owned()))?;
    let own = listener::listen_ip(host).await.map_err(|_| Error::ListenHost(host.to_owned()))?;
    let own = SocketAddr::new(own, port);
    for Endpoint { host, port, .. } in endpoints {
        let found = resolver::current_addresses(host, *port).await;
        let found = found.map_err(|_| Error::EndpointHost(host.clone()))?;
        if found.contains(&own) {
            let (ip, listen_addr) = (own.ip(), address.to_owned());
            return Err(Error::Loop { host: host.clone(), port: *port, ip, listen_addr });
        }
    }
    if endpoints.is_empty() {
        return Err(Error::NoEndpoints);
    }
    // `own` lacks the zone of a link-local address.
    let listener = if host.contains('%') {
        TcpListener::bind((host, port)).await
    } else {
        listener::bind_tcp(&own.ip().to_string(), port, listener::Options::default())
            .and_then(TcpListener::from_std)
    };
    listener.map_err(|source| Error::Bind(address.to_owned(), source))
}

/// How many clients may be connected. Each needs a second connection, to its member.
fn connections_max() -> usize {
    let kept = descriptors::open_count() + OWN_DESCRIPTORS;
    (descriptors::limit().saturating_sub(kept) / 2).max(1)
}

struct Proxy {
    remotes: Vec<Remote>,
    /// Counts connections, to choose the next endpoint.
    turn: AtomicUsize,
    retry_delay: Duration,
}

struct Remote {
    endpoint: Endpoint,
    address: String,
    is_active: AtomicBool,
}

impl Remote {
    fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    fn set_active(&self, is_active: bool) {
        self.is_active.store(is_active, Ordering::Relaxed);
    }

    async fn dial(&self) -> io::Result<TcpStream> {
        let stream =
            timeout(DIAL_TIMEOUT, tcp::connect(&self.endpoint.host, self.endpoint.port, None))
                .await;
        let stream = stream.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn failure(&self, error: &io::Error) -> String {
        format!("dial tcp {}: connect: {}", self.address, os_error(error))
    }
}

impl Proxy {
    fn new(endpoints: Vec<Endpoint>, retry_delay: Duration) -> Self {
        let remote = |endpoint: Endpoint| {
            let (address, is_active) = (endpoint.address(), AtomicBool::new(true));
            Remote { endpoint, address, is_active }
        };
        let retry_delay = if retry_delay.is_zero() { DEFAULT_RETRY_DELAY } else { retry_delay };
        let remotes = endpoints.into_iter().map(remote).collect();
        Self { remotes, turn: AtomicUsize::new(0), retry_delay }
    }

    async fn run(self: Arc<Self>, listener: TcpListener) -> ! {
        let addresses: Vec<&str> = self.remotes.iter().map(|remote| &*remote.address).collect();
        tracing::info!(
            endpoints = %logging::strings(&addresses),
            "ready to proxy client requests"
        );
        let tasks = TaskTracker::new();
        let limit = ConnectionLimit::new("clients", connections_max());
        let mut failures = AcceptFailures::default();
        let accept = async {
            loop {
                let slot = limit.slot().await;
                match listener.accept().await {
                    Ok((client, _)) => {
                        let proxy = self.clone();
                        tasks.spawn(async move {
                            let _slot = slot;
                            proxy.serve(client).await;
                        });
                    }
                    Err(error) => failures.pause(&error, &"the gateway's port").await,
                }
            }
        };
        tokio::select! {
            end = accept => end,
            end = self.watch_inactive() => end,
        }
    }

    /// Chooses the endpoint of the next connection.
    fn pick(&self) -> Option<&Remote> {
        let active = || self.remotes.iter().filter(|remote| remote.is_active());
        let priority = active().map(|remote| remote.endpoint.priority).min()?;
        let equals: Vec<&Remote> =
            active().filter(|remote| remote.endpoint.priority == priority).collect();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let weight = |remote: &Remote| usize::from(remote.endpoint.weight);
        let total: usize = equals.iter().map(|remote| weight(remote)).sum();
        if total == 0 {
            return Some(equals[turn % equals.len()]);
        }
        let mut place = turn % total;
        equals.into_iter().find(|remote| {
            let is_here = place < weight(remote);
            place = place.saturating_sub(weight(remote));
            is_here
        })
    }

    /// Forwards bytes until both sides have ended, or one has failed. Without a reachable member the connection is
    /// closed at once.
    async fn serve(&self, mut client: TcpStream) {
        while let Some(remote) = self.pick() {
            match remote.dial().await {
                Ok(mut member) => {
                    let _ = client.set_nodelay(true);
                    // After an error both sides see the end of the connection.
                    let _ = tokio::io::copy_bidirectional(&mut client, &mut member).await;
                    return;
                }
                // A local shortage of file descriptors must not deactivate the endpoint.
                Err(error) if descriptors::are_exhausted(&error) => {
                    tokio::time::sleep(DESCRIPTOR_PAUSE).await;
                }
                Err(error) => {
                    remote.set_active(false);
                    tracing::warn!(
                        address = remote.address,
                        interval = %logging::took(self.retry_delay),
                        error = remote.failure(&error),
                        "deactivated endpoint"
                    );
                }
            }
        }
    }

    /// Checks the unreachable endpoints after every retry delay.
    async fn watch_inactive(&self) -> ! {
        loop {
            tokio::time::sleep(self.retry_delay).await;
            for remote in self.remotes.iter().filter(|remote| !remote.is_active()) {
                match remote.dial().await {
                    Ok(_) => {
                        remote.set_active(true);
                        tracing::info!(address = remote.address, "activated");
                    }
                    Err(error) => tracing::warn!(
                        address = remote.address,
                        interval = %logging::took(self.retry_delay),
                        error = remote.failure(&error),
                        "failed to activate endpoint (stay inactive for another interval)"
                    ),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use retcd_testkit::Port;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn endpoint(port: u16, priority: u16, weight: u16) -> Endpoint {
        Endpoint { host: "127.0.0.1".to_owned(), port, priority, weight }
    }

    fn picks(proxy: &Proxy, count: usize) -> Vec<u16> {
        let port = |_| proxy.pick().map_or(0, |remote| remote.endpoint.port);
        (0..count).map(port).collect()
    }

    #[test]
    fn endpoints_are_addresses_or_urls() {
        for (text, host, port) in [
            ("127.0.0.1:2379", "127.0.0.1", 2379),
            ("http://a:1/x?y", "a", 1),
            ("https://[::1]:2", "::1", 2),
            ("unix://localhost:3", "localhost", 3),
        ] {
            let found = Endpoint::parse(text).unwrap();
            assert_eq!((&*found.host, found.port), (host, port), "{text}");
        }
        assert_eq!(Endpoint::parse("[::1]:2").unwrap().address(), "[::1]:2");
        for text in ["", "a", "a:", "a:x", "::1:2", "[::1:2", "a:65536"] {
            let error = Endpoint::parse(text).unwrap_err().to_string();
            assert_eq!(error, format!("error parsing endpoint {text:?}"));
        }
    }

    #[test]
    fn reachable_endpoints_take_turns() {
        let proxy = Proxy::new([1, 2, 3].map(|port| endpoint(port, 0, 0)).to_vec(), Duration::ZERO);
        assert_eq!(proxy.retry_delay, DEFAULT_RETRY_DELAY);
        assert_eq!(picks(&proxy, 4), [1, 2, 3, 1]);
        proxy.remotes[1].set_active(false);
        assert_eq!(picks(&proxy, 4), [1, 3, 1, 3]);
        proxy.remotes.iter().for_each(|remote| remote.set_active(false));
        assert!(proxy.pick().is_none());
    }

    #[test]
    fn endpoints_are_chosen_by_priority_and_weight() {
        let endpoints =
            vec![endpoint(1, 2, 0), endpoint(2, 1, 1), endpoint(3, 1, 0), endpoint(4, 1, 2)];
        let proxy = Proxy::new(endpoints, Duration::from_secs(1));
        assert_eq!(picks(&proxy, 6), [2, 4, 4, 2, 4, 4]);
        proxy.remotes[1].set_active(false);
        proxy.remotes[3].set_active(false);
        assert_eq!(picks(&proxy, 2), [3, 3]);
        proxy.remotes[2].set_active(false);
        assert_eq!(picks(&proxy, 2), [1, 1]);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn an_endpoint_must_not_be_the_gateway_itself() {
        let listen = async |address: &str, endpoint: &str| {
            let endpoints = [Endpoint::parse(endpoint).unwrap()];
            listen(address, &endpoints).await.map(drop).unwrap_err().to_string()
        };
        assert_eq!(
            listen("127.0.0.1:4", "localhost:4").await,
            "SRV or endpoint (localhost:4->127.0.0.1:4) should not resolve to the gateway listen addr (127.0.0.1:4)"
        );
        assert_eq!(listen("a", "b:1").await, "failed to validate listen address: a");
        let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = taken.local_addr().unwrap().to_string();
        assert_eq!(
            listen(&address, "127.0.0.1:1").await,
            format!("listen tcp {address}: bind: address already in use")
        );
    }

    /// Answers one connection with `name` and everything that it has sent.
    async fn answer(listener: &TcpListener, name: u8) {
        let (mut socket, _) = listener.accept().await.unwrap();
        let mut heard = vec![name];
        socket.read_to_end(&mut heard).await.unwrap();
        socket.write_all(&heard).await.unwrap();
    }

    async fn exchange(gateway: SocketAddr) -> Vec<u8> {
        let mut socket = TcpStream::connect(gateway).await.unwrap();
        socket.write_all(b"?").await.unwrap();
        socket.shutdown().await.unwrap();
        let mut heard = Vec::new();
        // Without a reachable member the connection may be reset.
        let _ = socket.read_to_end(&mut heard).await;
        heard
    }

    #[tokio::test(flavor = "current_thread")]
    async fn connections_go_to_reachable_members() {
        let (gone, reachable) = (Port::reserve(), Port::reserve());
        let member = TcpListener::bind(reachable.address()).await.unwrap();
        let endpoints = [&gone, &reachable].map(|port| endpoint(port.number(), 0, 0)).to_vec();
        let proxy = Arc::new(Proxy::new(endpoints, Duration::from_millis(10)));
        let gateway = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = gateway.local_addr().unwrap();
        let running = tokio::spawn(proxy.clone().run(gateway));
        for _ in 0..3 {
            let ((), heard) = tokio::join!(answer(&member, b'1'), exchange(address));
            assert_eq!(heard, b"1?");
        }
        assert!(!proxy.remotes[0].is_active());

        let back = TcpListener::bind(gone.address()).await.unwrap();
        let found = async {
            while !proxy.remotes[0].is_active() {
                tokio::task::yield_now().await;
            }
        };
        timeout(Duration::from_secs(30), found).await.expect("it is looked at again");
        drop((back, member));
        let end = async {
            while proxy.remotes.iter().any(Remote::is_active) {
                assert_eq!(exchange(address).await, b"");
            }
        };
        timeout(Duration::from_secs(30), end).await.expect("the unreachable get no connections");
        assert_eq!(exchange(address).await, b"");
        running.abort();
    }
}
