//! The listeners of a member: bound ports with their scope and TLS mode, and the TLS settings of each.
//!
//! The TLS handshake runs in the connection's own task; a failed one is logged with etcd's messages. An http and an
//! https URL may share an address: then the first byte of a connection decides whether it is TLS.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use retcd_config::logging;
use retcd_config::{Config, Gate, Security, UrlKind};
use retcd_net::Dialer;
use retcd_net::listener::{self, Bound, Stream};
use retcd_net::tls::{self, Acceptor, Reason, Rejected, create_self_signed};
use retcd_net::{Url, UrlList};

/// Why a listener cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Listen(#[from] listener::Error),
    #[error(transparent)]
    Tls(#[from] tls::Error),
    #[error("failed to get {0} self-signed certs: {1}")]
    SelfSigned(&'static str, #[source] tls::SelfSignedError),
}

/// ALPN names for clients, the preferred one first.
pub const CLIENT_PROTOCOLS: &[&str] = &["h2", "http/1.1"];

/// ALPN names for members.
const PEER_PROTOCOLS: &[&str] = &["http/1.1"];

/// The traffic that a listener serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// gRPC and HTTP.
    Client,
    /// `--listen-client-urls` when there are URLs for HTTP alone.
    Grpc,
    /// `--listen-client-http-urls`.
    Http,
    /// `--listen-metrics-urls`.
    Metrics,
}

/// All listeners of a member, and the dialer for other members, which uses the certificates of the peer listeners.
pub struct Listeners {
    pub clients: Vec<ClientListener>,
    pub peers: Vec<(Bound, TlsMode)>,
    pub dialer: Dialer,
}

/// A bound port for clients or for metrics.
pub struct ClientListener {
    pub bound: Bound,
    pub scope: Scope,
    pub tls_mode: TlsMode,
}

/// Whether the connections of a port are encrypted.
#[derive(Debug, Clone)]
pub enum TlsMode {
    Plain,
    Encrypted(Arc<Acceptor>),
    Either(Arc<Acceptor>),
}

impl TlsMode {
    pub fn is_plain(&self) -> bool {
        matches!(self, Self::Plain | Self::Either(_))
    }

    pub fn is_encrypted(&self) -> bool {
        matches!(self, Self::Encrypted(_) | Self::Either(_))
    }

    /// Runs the TLS handshake if the connection needs one. `None` when it failed, which is logged.
    pub async fn accept(
        &self,
        stream: Stream,
        remote: Option<SocketAddr>,
        kind: UrlKind,
    ) -> Option<Stream> {
        let acceptor = match self {
            Self::Plain => return Some(stream),
            Self::Encrypted(acceptor) => acceptor,
            Self::Either(acceptor) => match stream.begins_with_handshake().await {
                Ok(true) => acceptor,
                Ok(false) => return Some(stream),
                Err(_) => return None,
            },
        };
        let accepted = acceptor.accept(stream, remote).await;
        accepted.inspect_err(|rejected| log_rejection(rejected, remote, kind)).ok()
    }
}

/// Binds all ports.
pub fn open(config: &Config) -> Result<Listeners, Error> {
    open_with(config, &mut |url| listener::bind(url, config.socket_options))
}

/// The URLs of all listeners, in the order in which they are bound.
pub fn url_lists(config: &Config) -> [&UrlList; 4] {
    [
        &config.listen_peer_urls,
        &config.listen_client_urls,
        &config.listen_client_http_urls,
        &config.listen_metrics_urls,
    ]
}

/// Finds the URLs that [`open`] cannot bind, or not together. It binds none, since a running
/// member may have them.
pub fn check_urls(config: &Config) -> Result<(), Error> {
    let mut earlier = Vec::new();
    let mut bind = |url: &Url| {
        listener::check_bind(url, &earlier, config.socket_options)?;
        earlier.push(url.clone());
        Ok(Bound::in_process(url.clone()).0)
    };
    url_lists(config).into_iter().try_for_each(|urls| bind_all(urls, &mut bind, None).map(drop))
}

/// Makes the listener of a URL.
type Bind<'a> = dyn FnMut(&Url) -> Result<Bound, listener::Error> + 'a;

/// The same where some URLs are no ports.
pub fn open_with(config: &Config, bind: &mut Bind<'_>) -> Result<Listeners, Error> {
    let settings = tls_settings(config, UrlKind::Peer, &config.listen_peer_urls)?;
    let acceptor = || Acceptor::new(&settings, PEER_PROTOCOLS, true).map(Arc::new);
    let acceptor = config.listen_peer_urls.iter().any(Url::is_tls).then(acceptor).transpose()?;
    Ok(Listeners {
        peers: bind_all(&config.listen_peer_urls, bind, acceptor.as_ref())?,
        dialer: Dialer::new(settings, local_address(config))?,
        clients: open_for_clients(config, bind)?,
    })
}

/// The source address of connections to other members, with the feature gate `SetMemberLocalAddr`: the first IP address
/// among the advertised peer URLs that is neither loopback nor unspecified.
fn local_address(config: &Config) -> Option<IpAddr> {
    if !config.feature_gates.is_enabled(Gate::SetMemberLocalAddr) {
        return None;
    }
    let advertised = &config.initial_advertise_peer_urls;
    let addresses = advertised.iter().filter_map(|url| url.host()?.parse::<IpAddr>().ok());
    let found = addresses.into_iter().find(|ip| !ip.is_loopback() && !ip.is_unspecified());
    if let Some(ip) = found {
        tracing::info!(local_addr = %ip, "setting member local address");
    } else {
        let advertise_peer_urls = logging::strings(&advertised.to_strings()).to_string();
        tracing::warn!(
            advertise_peer_urls,
            "unable to set a member local address due to lack of suitable local addresses"
        );
    }
    found
}

/// Binds the ports for clients and for metrics.
fn open_for_clients(config: &Config, bind: &mut Bind<'_>) -> Result<Vec<ClientListener>, Error> {
    let has_http_urls = !config.listen_client_http_urls.is_empty();
    let lists = [
        (&config.listen_client_urls, if has_http_urls { Scope::Grpc } else { Scope::Client }),
        (&config.listen_client_http_urls, Scope::Http),
        (&config.listen_metrics_urls, Scope::Metrics),
    ];
    let urls = || lists.iter().flat_map(|(urls, _)| urls.iter());
    let all_urls: UrlList = urls().cloned().collect();
    let settings = tls_settings(config, UrlKind::Client, &all_urls)?;
    let acceptor = |checks_address| {
        let acceptor = || Acceptor::new(&settings, CLIENT_PROTOCOLS, checks_address).map(Arc::new);
        urls().any(Url::is_tls).then(acceptor).transpose()
    };
    // As in etcd, only metrics listeners check the hosts in a client's certificate against the client's address.
    let (for_clients, for_metrics) = (acceptor(false)?, acceptor(true)?);
    let mut listeners = Vec::new();
    for (urls, scope) in lists {
        let acceptor = if scope == Scope::Metrics { &for_metrics } else { &for_clients };
        for (bound, tls_mode) in bind_all(urls, bind, acceptor.as_ref())? {
            listeners.push(ClientListener { bound, scope, tls_mode });
        }
    }
    Ok(listeners)
}

/// Binds one port for all URLs with the same address.
fn bind_all(
    urls: &UrlList,
    bind: &mut Bind<'_>,
    acceptor: Option<&Arc<Acceptor>>,
) -> Result<Vec<(Bound, TlsMode)>, Error> {
    let mut ports: Vec<(Bound, TlsMode)> = Vec::new();
    for url in urls {
        let wanted = match acceptor.filter(|_| url.is_tls()) {
            Some(acceptor) => TlsMode::Encrypted(acceptor.clone()),
            None => TlsMode::Plain,
        };
        match ports.iter_mut().find(|(bound, _)| bound.url().address() == url.address()) {
            Some((_, tls_mode)) => {
                *tls_mode = match (&*tls_mode, wanted) {
                    (TlsMode::Plain, TlsMode::Encrypted(acceptor)) => TlsMode::Either(acceptor),
                    (TlsMode::Encrypted(acceptor), TlsMode::Plain) => {
                        TlsMode::Either(acceptor.clone())
                    }
                    (same, _) => same.clone(),
                };
            }
            None => ports.push((bind(url)?, wanted)),
        }
    }
    Ok(ports)
}

/// The TLS settings from the flags, or with `--auto-tls` those of a self-signed certificate in the data directory,
/// which is created if it is missing.
pub fn tls_settings(config: &Config, kind: UrlKind, urls: &[Url]) -> Result<tls::Settings, Error> {
    let (name, Security { tls, .. }) = security(config, kind);
    let settings = if let Some(dir) = self_signed_dir(config, kind) {
        self_signed(&dir, urls, config.self_signed_years)
            .map_err(|error| Error::SelfSigned(name, error))?
            .into_settings(tls)
    } else {
        tls.clone()
    };
    if !settings.is_empty() {
        tracing::info!(
            tls_info = %settings,
            cipher_suites = %logging::strings(&settings.cipher_suites),
            "starting with {name} TLS"
        );
    }
    Ok(settings)
}

/// The directory of the self-signed certificate, if the member uses one.
pub fn self_signed_dir(config: &Config, kind: UrlKind) -> Option<PathBuf> {
    let (name, Security { tls, is_automatic }) = security(config, kind);
    (*is_automatic && tls.is_empty()).then(|| config.data_dir.join("fixtures").join(name))
}

fn security(config: &Config, kind: UrlKind) -> (&'static str, &Security) {
    match kind {
        UrlKind::Client => ("client", &config.client_security),
        UrlKind::Peer => ("peer", &config.peer_security),
    }
}

fn self_signed(
    dir: &Path,
    urls: &[Url],
    years: u32,
) -> Result<tls::SelfSigned, tls::SelfSignedError> {
    let made = create_self_signed(dir, urls, years)?;
    if let Some(until) = made.made_until {
        tracing::warn!(
            certificate_validity_bound_not_after = logging::time(until),
            "automatically generate certificates"
        );
        tracing::info!(path = %made.cert_file.display(), "created cert file");
        tracing::info!(path = %made.key_file.display(), "created key file");
    }
    Ok(made)
}

fn log_rejection(rejected: &Rejected, remote: Option<SocketAddr>, kind: UrlKind) {
    // Go's name for a client over a unix socket.
    let remote_addr = remote.map_or_else(|| "@".to_owned(), |remote| remote.to_string());
    let Rejected { reason, server_name, names } = rejected;
    if let Reason::Identity(error) = reason {
        if error.is_not_found() {
            tracing::warn!(%error, "failed to find peer cert files");
        } else {
            tracing::warn!(%error, "failed to create peer certificate");
        }
    }
    let message = match kind {
        UrlKind::Client => "rejected connection on client endpoint",
        UrlKind::Peer => "rejected connection on peer endpoint",
    };
    if matches!(reason, Reason::Eof) {
        tracing::debug!(remote_addr, server_name, error = %reason, "{message}");
        return;
    }
    let Some(names) = names else {
        tracing::warn!(remote_addr, server_name, error = %reason, "{message}");
        return;
    };
    let ips: Vec<String> = names.ip_addresses.iter().map(ToString::to_string).collect();
    tracing::warn!(
        remote_addr,
        server_name,
        ip_addresses = %logging::strings(&ips),
        dns_names = %logging::strings(&names.dns_names),
        error = %reason,
        "{message}"
    );
}
