//! The address of a server, and the TLS settings for connections to it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

#[derive(Debug, Clone)]
pub(crate) struct Endpoint {
    /// `host:port`
    pub(crate) address: String,
    pub(crate) tls: Option<Tls>,
}

impl Endpoint {
    /// Parses `host:port`, with or without `http://` or `https://`. A scheme must agree with `tls`.
    pub(crate) fn parse(text: &str, tls: Option<&Tls>) -> Result<Endpoint> {
        let (plain, secure) = (text.strip_prefix("http://"), text.strip_prefix("https://"));
        ensure!(secure.is_none() || tls.is_some(), "{text} needs --cacert");
        ensure!(
            plain.is_none() || tls.is_none(),
            "{text} has no TLS: use https:// or omit --cacert"
        );
        let address = plain.or(secure).unwrap_or(text).trim_end_matches('/').to_owned();
        Ok(Endpoint { address, tls: tls.cloned() })
    }

    pub(crate) fn parse_all(texts: &[String], tls: Option<&Tls>) -> Result<Vec<Endpoint>> {
        texts.iter().map(|text| Endpoint::parse(text, tls)).collect()
    }
}

/// The TLS configuration of a gRPC client.
#[derive(Debug, Clone)]
pub(crate) struct Tls(Arc<ClientConfig>);

impl Tls {
    pub(crate) async fn handshake(
        &self,
        address: &str,
        socket: TcpStream,
    ) -> io::Result<TlsStream<TcpStream>> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        TlsConnector::from(self.0.clone()).connect(name.map_err(io::Error::other)?, socket).await
    }
}

#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct TlsFiles {
    /// Connect with TLS, and verify servers with the CA certificates in this PEM file
    #[arg(long)]
    pub(crate) cacert: Option<PathBuf>,
    /// PEM file with the client certificate
    #[arg(long, requires_all = ["cacert", "key"])]
    pub(crate) cert: Option<PathBuf>,
    /// PEM file with the private key of the client certificate
    #[arg(long, requires = "cert")]
    pub(crate) key: Option<PathBuf>,
}

impl TlsFiles {
    /// Reads the files. `None` without a CA file.
    pub(crate) fn read(&self) -> Result<Option<Tls>> {
        let Some(cacert) = &self.cacert else { return Ok(None) };
        let mut roots = RootCertStore::empty();
        for root in read_certificates(cacert)? {
            roots.add(root).with_context(|| format!("invalid CA in {}", cacert.display()))?;
        }
        let builder = ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let mut config = if let (Some(cert), Some(key)) = (&self.cert, &self.key) {
            let key = PrivateKeyDer::from_pem_file(key)
                .with_context(|| format!("cannot read a private key from {}", key.display()))?;
            builder
                .with_client_auth_cert(read_certificates(cert)?, key)
                .context("cannot use --cert with --key")?
        } else {
            builder.with_no_client_auth()
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Some(Tls(config.into())))
    }
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let certificates: Vec<_> = CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect)
        .with_context(|| format!("cannot read certificates from {}", path.display()))?;
    ensure!(!certificates.is_empty(), "{} contains no PEM certificate", path.display());
    Ok(certificates)
}
