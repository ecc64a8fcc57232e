//! The client's side of TLS: encrypts dialled connections.

use std::io;
use std::sync::Arc;

use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::ServerName;

use super::alerts::Records;
use super::identity::{self, Identity};
use super::revocation::RevocationList;
use super::trusted::Trusted;
use super::verify::{AllowedNames, ServerVerifier};
use super::{Error, HANDSHAKE_LIMIT, Settings, go_errors};
use crate::Stream;

/// Encrypts connections to https URLs of others.
#[derive(Debug)]
pub struct Connector {
    config: Arc<ClientConfig>,
    /// For servers that require a certificate.
    identity: Option<Arc<Identity>>,
    server_name: Option<String>,
    /// A member also sends entries and databases over the connections that it dials.
    revoked: Option<Arc<RevocationList>>,
}

impl Connector {
    /// `protocols` are offered by ALPN; none at all if empty. `skips_verification`: any certificate is accepted.
    ///
    /// # Errors
    /// Files that are missing or hold something else, and settings that contradict each other.
    pub fn new(
        settings: &Settings,
        protocols: &[&str],
        skips_verification: bool,
    ) -> Result<Self, Error> {
        let provider = settings.provider();
        let identity = if settings.is_empty() {
            None
        } else {
            let (own, as_client) = identity::of_settings(settings, &provider)?;
            Some(as_client.unwrap_or(own))
        };
        let skips_verification = skips_verification || settings.is_self_signed;
        let trusted = if skips_verification { None } else { Some(Trusted::load(settings)?) };
        let servers = ServerVerifier::new(trusted, AllowedNames::new(settings)?, &provider);
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&settings.versions())
            .map_err(|error| Error::Unusable(error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(servers));
        let mut config = match &identity {
            Some(identity) => builder.with_client_cert_resolver(identity.clone()),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        config.resumption = Resumption::disabled();
        Ok(Self {
            config: Arc::new(config),
            identity,
            server_name: settings.server_name.clone(),
            revoked: RevocationList::of(settings),
        })
    }

    /// Encrypts a connection to `host`, which the server's certificate must name.
    ///
    /// # Errors
    /// Own files that cannot be read, and failed handshakes, in Go's words.
    pub async fn connect(&self, stream: Stream, host: &str) -> io::Result<Stream> {
        if let Some(identity) = &self.identity {
            identity.refresh().map_err(io::Error::other)?;
        }
        let name = self.server_name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let connecting =
            TlsConnector::from(self.config.clone()).connect(name, Records::new(stream));
        match timeout(HANDSHAKE_LIMIT, connecting).await {
            Ok(Ok(mut stream)) => {
                if let Some(list) = &self.revoked {
                    // The acceptor reports an unusable list.
                    let _ = list.reload();
                    let (records, session) = stream.get_mut();
                    let chain = session.peer_certificates().unwrap_or_default();
                    records.admission = Some(list.admit(chain).map_err(io::Error::other)?);
                }
                Ok(Stream::Tls(Box::new(stream.into())))
            }
            Ok(Err(error)) => Err(io::Error::new(error.kind(), go_errors::handshake(&error))),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timeout")),
        }
    }
}
