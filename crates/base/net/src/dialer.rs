//! [`Dialer`]: connections to the URLs of other members, over TCP or a unix socket, with TLS for https.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use retcd_api::resolver::Patience;
use tokio::net::UnixStream;

use crate::in_process::Route;
use crate::listener::Stream;
use crate::tls::{self, Connector};
use crate::url::Url;

/// Opens connections. Cheap to clone. The default has no certificate, and trusts the authorities of the system.
#[derive(Debug, Clone, Default)]
pub struct Dialer {
    shared: Arc<Shared>,
    route: Option<Arc<dyn Route>>,
}

#[derive(Debug, Default)]
struct Shared {
    settings: tls::Settings,
    /// The address of this machine that others see.
    local: Option<IpAddr>,
    /// Made at once if files are named, as they must be good; otherwise for the first https URL, since the authorities
    /// of the system are many.
    connector: OnceLock<Connector>,
}

impl Dialer {
    /// With `local`, others see connections come from this address.
    ///
    /// # Errors
    /// Files that are missing or hold something else.
    pub fn new(settings: tls::Settings, local: Option<IpAddr>) -> Result<Self, tls::Error> {
        let names_files = !settings.is_empty() || !settings.trusted_ca_file.as_os_str().is_empty();
        let shared = Arc::new(Shared { settings, local, connector: OnceLock::new() });
        let dialer = Self { shared, route: None };
        if names_files {
            dialer.connector()?;
        }
        Ok(dialer)
    }

    /// The same dialer, which asks `route` before it opens a socket.
    #[must_use]
    pub fn with_route(self, route: Arc<dyn Route>) -> Self {
        Self { route: Some(route), ..self }
    }

    fn connector(&self) -> Result<&Connector, tls::Error> {
        let Shared { settings, connector, .. } = &*self.shared;
        if connector.get().is_none() {
            // Members speak HTTP/1.1 and ask for nothing else, as etcd's do.
            let made = Connector::new(settings, &[], false)?;
            return Ok(connector.get_or_init(|| made));
        }
        Ok(connector.get().expect("it was just there"))
    }

    /// Waits until the host of `url` has been looked up, so that a slow name server does not use up
    /// the timeout of the next dial. That dial reports a failure of the lookup.
    pub async fn look_up(&self, url: &Url) {
        if let Some(host) = url.host().filter(|_| self.route.is_none()) {
            let _ = retcd_api::resolver::addresses(host, 0, Patience::Short).await;
        }
    }

    /// Connects. The time that it may take is the caller's to limit.
    pub async fn dial(&self, url: &Url) -> io::Result<Stream> {
        let stream = match self.route.as_ref().and_then(|route| route.connect(url)) {
            Some(connecting) => Stream::InProcess(connecting.await?),
            None => plain(url, self.shared.local).await?,
        };
        if !url.is_tls() {
            return Ok(stream);
        }
        let connector = self.connector().map_err(io::Error::other)?;
        // Go's name for the host behind a unix socket is its path; certificates name none.
        connector.connect(stream, url.host().unwrap_or("localhost")).await
    }
}

async fn plain(url: &Url, local: Option<IpAddr>) -> io::Result<Stream> {
    if let Some(path) = url.socket_path() {
        return Ok(Stream::Unix(UnixStream::connect(path).await?));
    }
    let (Some(host), Some(port)) = (url.host(), url.port()) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "a URL without host and port"));
    };
    let stream = retcd_api::tcp::connect_with(host, port, local, Patience::Short).await?;
    stream.set_nodelay(true)?;
    Ok(Stream::Tcp(stream))
}
