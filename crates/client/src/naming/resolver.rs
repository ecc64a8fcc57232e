//! A channel that follows the endpoints of a service.
//!
//! A background task watches the endpoints and updates the pool of connections; calls that are under way on a removed
//! endpoint are finished. Without any endpoint calls wait for one. When no endpoint can be reached, calls fail with
//! `Unavailable`.
//!
//! While the cluster cannot be reached the last known endpoints stay in use; changes are applied once it can.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::watch;
use tonic::body::Body;
use tonic::transport::Endpoint as Destination;
use tower_service::Service;

use super::call::call;
use super::policy::Policy;
use super::pool::{Picker, Pool, Target};
use super::{Endpoint, EndpointWatch, Endpoints, Error, Update};
use crate::Client;
use crate::connection::dial::{Address, Dialer};
use crate::connection::tls::Tls;
use crate::task::Task;

/// Pause after an error that ended the watch, such as a permission that was taken away.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Default time limit of one attempt to connect.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Says where to connect for an endpoint; `None` leaves it out.
type Connect = Box<dyn FnMut(&Endpoint) -> Option<(Address, Destination)> + Send>;

/// Finds a service by name; made by [`Resolver::new`].
///
/// ```no_run
/// # async fn example(client: retcd_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use retcd_client::Tls;
/// use retcd_client::naming::{Policy, Resolver};
///
/// let service = Resolver::new(&client, "etcd:///my-service")
///     .policy(Policy::PickFirst)
///     .tls(Tls::new().ca_file("ca.crt"))
///     .only(|endpoint| endpoint.metadata["zone"] == "a")
///     .resolve()
///     .await?;
/// # let _ = service;
/// # Ok(())
/// # }
/// ```
#[must_use = "a resolver does nothing until it resolves"]
pub struct Resolver {
    client: Client,
    service: String,
    policy: Policy,
    tls: Option<Arc<Tls>>,
    connect: Connect,
}

/// A channel to the endpoints of a service. They are followed as long as this or one of its
/// channels exists.
///
/// - Changes arrive through a watch. While the cluster is unreachable, the last known endpoints
///   remain in use.
/// - Calls go only to ready connections, and a call that a draining server refuses is sent to
///   another. Lost connections are redialed with pauses of up to 5 s.
/// - A server that hangs gets calls until its lease expires. Set a deadline with tonic's
///   `Request::set_timeout`, which also covers a streamed response.
/// - If no endpoint is registered, calls wait until their deadline. If none is reachable, they fail
///   with `Unavailable`.
#[derive(Debug)]
pub struct BalancedChannel {
    channel: ServiceChannel,
    endpoints: watch::Receiver<BTreeMap<String, Endpoint>>,
}

/// What client stubs are made from. Cheap to clone; clones share the connections.
#[derive(Debug, Clone)]
pub struct ServiceChannel {
    picker: Picker,
    /// The task that follows the endpoints and owns the pool.
    following: Arc<Task<()>>,
}

#[cfg(test)]
impl ServiceChannel {
    pub(super) fn of(pool: &Pool) -> Self {
        ServiceChannel { picker: pool.picker(), following: Arc::new(Task::spawn(async {})) }
    }
}

/// Connects to the service `etcd:///<name>`, round robin; a bare name will do as well.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use retcd_api::etcdserverpb::{StatusRequest, maintenance_client::MaintenanceClient};
/// use retcd_client::naming::resolve;
/// use retcd_client::Client;
///
/// let client = Client::builder(["127.0.0.1:2379"]).build()?;
/// let service = resolve(&client, "etcd:///my-service").await?;
/// let mut stub = MaintenanceClient::new(service.channel());
/// stub.status(StatusRequest {}).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Those of the first listing. After later ones the last known endpoints stay in use.
pub async fn resolve(client: &Client, target: &str) -> Result<BalancedChannel, Error> {
    Resolver::new(client, target).resolve().await
}

/// Resolves like [`resolve`]. `connect` returns the destination of each endpoint, for instance another address or time
/// limits, or `None` to ignore it, for instance because of its metadata.
///
/// A destination with tonic's own `tls_config` is encrypted by tonic alone. Otherwise an endpoint
/// that is registered with a scheme gets this library's TLS if its destination has `https`.
pub async fn resolve_with(
    client: &Client,
    target: &str,
    mut connect: impl FnMut(&Endpoint) -> Option<Destination> + Send + 'static,
) -> Result<BalancedChannel, Error> {
    let connect = Box::new(move |endpoint: &Endpoint| {
        let destination = connect(endpoint)?;
        Some((address_of(&endpoint.addr, destination.uri())?, destination))
    });
    Resolver { connect, ..Resolver::new(client, target) }.resolve().await
}

impl Resolver {
    /// Begins to resolve `etcd:///<name>`, or a bare name.
    pub fn new(client: &Client, target: &str) -> Self {
        Resolver {
            client: client.clone(),
            service: service_name(target).to_owned(),
            policy: Policy::default(),
            tls: None,
            connect: Box::new(|endpoint| default_destination(&endpoint.addr)),
        }
    }

    /// Which endpoint gets the next call.
    pub fn policy(self, policy: Policy) -> Self {
        Resolver { policy, ..self }
    }

    /// Encrypts the connections to all endpoints whose address does not begin with `http://`.
    #[cfg(feature = "tls")]
    pub fn tls(self, tls: Tls) -> Self {
        Resolver { tls: Some(Arc::new(tls)), ..self }
    }

    /// Uses only some of the endpoints.
    pub fn only(mut self, mut is_wanted: impl FnMut(&Endpoint) -> bool + Send + 'static) -> Self {
        let mut connect = self.connect;
        self.connect =
            Box::new(move |endpoint| if is_wanted(endpoint) { connect(endpoint) } else { None });
        self
    }

    /// Lists the endpoints and begins to follow their changes.
    ///
    /// # Errors
    /// [`BadTls`](crate::Error::BadTls), and errors of the first listing. After later ones the last
    /// known endpoints stay in use.
    pub async fn resolve(self) -> Result<BalancedChannel, Error> {
        if let Some(tls) = &self.tls {
            tls.check("localhost")?;
        }
        let updates = Endpoints::new(&self.client, &self.service)?.watch().await?;
        let pool = Pool::start(self.policy);
        let picker = pool.picker();
        let (known, endpoints) = watch::channel(BTreeMap::new());
        let (connect, tls) = (self.connect, self.tls);
        let mut follower =
            Follower { updates, connect, tls, pool, targets: BTreeMap::new(), known };
        let listed = follower.updates.take_unread();
        follower.follow(listed);
        let following = Arc::new(Task::spawn(follower.run()));
        Ok(BalancedChannel { channel: ServiceChannel { picker, following }, endpoints })
    }
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Resolver")
            .field("service", &self.service)
            .field("policy", &self.policy)
            .finish_non_exhaustive()
    }
}

impl BalancedChannel {
    /// A channel for a client stub. It keeps working after this is dropped.
    pub fn channel(&self) -> ServiceChannel {
        self.channel.clone()
    }

    /// The endpoints that are used, by key. The receiver also shows changes.
    pub fn endpoints(&self) -> watch::Receiver<BTreeMap<String, Endpoint>> {
        self.endpoints.clone()
    }
}

/// Always ready: a call itself waits for a connection.
impl Service<http::Request<Body>> for ServiceChannel {
    type Response = http::Response<Body>;
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Future = Pin<Box<dyn Future<Output = Result<http::Response<Body>, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let ServiceChannel { picker, following } = self.clone();
        Box::pin(async move {
            let _following = following;
            call(picker, request).await
        })
    }
}

/// Carries updates from the watch to the pool.
struct Follower {
    updates: EndpointWatch,
    connect: Connect,
    tls: Option<Arc<Tls>>,
    pool: Pool,
    targets: BTreeMap<String, Target>,
    known: watch::Sender<BTreeMap<String, Endpoint>>,
}

impl Follower {
    async fn run(mut self) {
        loop {
            match self.updates.next().await {
                Ok(updates) => self.follow(updates),
                Err(error) => {
                    tracing::warn!(%error, "cannot follow a service; using its last known endpoints");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    fn follow(&mut self, updates: Vec<Update>) {
        let mut known = self.known.borrow().clone();
        for update in updates {
            let (key, endpoint, lease) = match update {
                Update::Add { key, endpoint, lease } => (key, Some(endpoint), lease),
                Update::Delete { key } => (key, None, 0),
            };
            let target = endpoint.as_ref().and_then(|endpoint| self.target(endpoint, lease));
            if let (Some(endpoint), Some(target)) = (endpoint, target) {
                self.targets.insert(key.clone(), target);
                known.insert(key, endpoint);
            } else {
                self.targets.remove(&key);
                known.remove(&key);
            }
        }
        // In this order, no call begins on an endpoint that the program has seen removed.
        self.pool.set_targets(self.targets.clone());
        self.known.send_if_modified(|old| std::mem::replace(old, known) != *old);
    }

    /// How to reach an endpoint; `None` for one that `connect` leaves out, or whose address is invalid.
    fn target(&mut self, endpoint: &Endpoint, lease: i64) -> Option<Target> {
        let (address, destination) = (self.connect)(endpoint)?;
        let timeout = destination.get_connect_timeout().unwrap_or(DIAL_TIMEOUT);
        let dialer = Dialer::new(address, self.tls.as_ref(), timeout).ok()?;
        let destination = destination.origin(dialer.origin());
        Some(Target { dialer, destination, lease })
    }
}

/// The service in `etcd:///service`, as Go's resolver reads it.
fn service_name(target: &str) -> &str {
    let mut prefixes = ["etcd:///", "etcd://", "etcd:/", "etcd:"].into_iter();
    prefixes.find_map(|prefix| target.strip_prefix(prefix)).unwrap_or(target)
}

/// The address in the `uri` that a caller has chosen for an endpoint. A URI cannot name a Unix
/// socket, and its scheme counts only if the endpoint has one.
fn address_of(addr: &str, uri: &http::Uri) -> Option<Address> {
    let address = if addr.starts_with("unix") {
        Address::parse(addr)
    } else if addr.contains("://") {
        Address::parse(&format!("{}://{}", uri.scheme_str()?, uri.authority()?))
    } else {
        Address::parse(uri.authority()?.as_str())
    };
    address.ok()
}

/// `None` for an invalid address.
fn default_destination(addr: &str) -> Option<(Address, Destination)> {
    let address = Address::parse(addr)
        .inspect_err(|_| tracing::warn!(addr, "ignoring an endpoint with an invalid address"));
    // This URI is never dialed. If a program enables tonic's TLS, `https` would require it too.
    Some((address.ok()?, Destination::from_static("http://localhost")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_name_services() {
        for target in ["etcd:///my/service", "etcd:my/service", "my/service"] {
            assert_eq!(service_name(target), "my/service");
        }
        assert_eq!(["etcd:////service", "/service"].map(service_name), ["/service"; 2]);
        assert_eq!(service_name("etcd:///"), "");
    }

    #[test]
    fn addresses_need_no_scheme() {
        for addr in ["1.2.3.4:80", "https://host:443", "unix:/run/service.sock"] {
            assert!(default_destination(addr).is_some(), "{addr}");
        }
        assert!(default_destination("not an address").is_none());
    }
}
