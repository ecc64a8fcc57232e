//! The proxy's listeners: the client port and the optional metrics port.

use std::net::SocketAddr;
use std::sync::Arc;

use retcd_net::Url;
use retcd_net::listener::{self, Bound};
use retcd_net::tls::{self, Acceptor, create_self_signed};
use retcd_net::url::split_host_port;
use retcd_ports::listeners::{CLIENT_PROTOCOLS, Scope, TlsMode};

use super::{Error, Settings};

/// Binds the client port, then the metrics port if one is configured.
pub(super) async fn bind_all(settings: &Settings) -> Result<Vec<(Bound, TlsMode, Scope)>, Error> {
    let tls = own_tls(settings)?;
    let address = &*settings.listen_addr;
    let (bound, tls_mode) = bind(&client_url(address, &tls).await?, &tls)?;
    tracing::info!(address, "listening for gRPC proxy client requests");
    let mut ports = vec![(bound, tls_mode, Scope::Client)];
    let address = &*settings.metrics_addr;
    if !address.is_empty() {
        let url = Url::parse(address);
        let url = url.map_err(|error| Error::MetricsAddress(address.to_owned(), error))?;
        let (bound, tls_mode) = bind(&url, &tls)?;
        tracing::info!(address, "gRPC proxy listening for metrics");
        ports.push((bound, tls_mode, Scope::Metrics));
    }
    Ok(ports)
}

/// The TLS settings of the listeners. With `--auto-tls` and no configured certificate, a self-signed one is used.
fn own_tls(settings: &Settings) -> Result<tls::Settings, Error> {
    let tls = &settings.tls;
    if tls.is_empty() && settings.auto_tls {
        let url = Url::parse(&format!("https://{}", settings.listen_addr));
        let url =
            url.map_err(|error| Error::Address(settings.listen_addr.clone(), error.to_string()))?;
        let dir = settings.data_dir.join("fixtures").join("proxy");
        return Ok(create_self_signed(&dir, &[url], settings.self_signed_years)?.into_settings(tls));
    }
    Ok(tls.clone())
}

/// The listen URL of the client port.
async fn client_url(address: &str, tls: &tls::Settings) -> Result<Url, Error> {
    let failed = |reason: String| Error::Address(address.to_owned(), reason);
    let scheme = if tls.is_empty() { "http" } else { "https" };
    let parts = split_host_port(address).and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.ok_or_else(|| failed("invalid socket address".to_owned()))?;
    let ip = listener::listen_ip(host).await.map_err(|error| failed(error.to_string()))?;
    let resolved = SocketAddr::new(ip, port);
    Url::parse(&format!("{scheme}://{resolved}")).map_err(|error| failed(error.to_string()))
}

fn bind(url: &Url, tls: &tls::Settings) -> Result<(Bound, TlsMode), Error> {
    let tls_mode = if url.is_tls() {
        TlsMode::Encrypted(Arc::new(Acceptor::new(tls, CLIENT_PROTOCOLS, false)?))
    } else {
        TlsMode::Plain
    };
    Ok((listener::bind(url, listener::Options::default())?, tls_mode))
}
