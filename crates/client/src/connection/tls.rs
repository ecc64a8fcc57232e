//! TLS settings: the authorities to trust, and the client's own certificate.
//!
//! Files are read again for each connection, so renewed certificates are taken up without a restart, as in etcd's
//! own client. What cannot be read is an error when the client is built, and later a failed dial.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use retcd_api::certificates::{
    Authorities, ServerVerifier, certified_key, handshake_error, is_not_tls, is_other_host,
    is_unknown_authority, load_error, pem, read_file,
};
use rustls::client::{KeyShareSelection, KeyShareSelector};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::SingleCertAndKey;
use rustls::{AlertDescription, CertificateError, ClientConfig};
use tokio_rustls::TlsConnector;

use super::io::{Duplex, Io};
use crate::connect_failure::ConnectFailureKind;
use crate::error::Error;

/// How connections are encrypted, and how both sides are authenticated.
///
/// Without anything set, servers need a certificate from an authority that the system trusts, and the client has none.
///
/// ```
/// use retcd_client::Tls;
///
/// let tls = Tls::new()
///     .ca_file("/etc/etcd/ca.crt")
///     .identity_files("/etc/etcd/client.crt", "/etc/etcd/client.key")
///     .server_name("etcd.example.com");
/// # let _ = tls;
/// ```
#[derive(Debug, Clone, Default)]
pub struct Tls {
    ca: Option<Pem>,
    identity: Option<(Pem, Pem)>,
    server_name: Option<String>,
    skips_verification: bool,
    is_tentative: bool,
}

/// Text with certificates or keys.
#[derive(Clone)]
enum Pem {
    File(PathBuf),
    Text(Vec<u8>),
}

/// Texts are not shown: they may be keys.
impl std::fmt::Debug for Pem {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Pem::File(path) => formatter.debug_tuple("File").field(path).finish(),
            Pem::Text(_) => formatter.write_str("Text(..)"),
        }
    }
}

impl Tls {
    /// Trust the system's authorities, and show no certificate.
    pub fn new() -> Self {
        Self::default()
    }

    /// Trust the authorities in this PEM file instead of the system's. etcdctl's `--cacert`.
    #[must_use]
    pub fn ca_file(self, path: impl Into<PathBuf>) -> Self {
        Tls { ca: Some(Pem::File(path.into())), ..self }
    }

    /// Trust the authorities in this PEM text instead of the system's.
    #[must_use]
    pub fn ca_pem(self, text: impl Into<Vec<u8>>) -> Self {
        Tls { ca: Some(Pem::Text(text.into())), ..self }
    }

    /// Show this certificate, chain first to last, and prove it with this key; both PEM files. etcdctl's `--cert` and
    /// `--key`.
    #[must_use]
    pub fn identity_files(self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Tls { identity: Some((Pem::File(cert.into()), Pem::File(key.into()))), ..self }
    }

    /// As [`Self::identity_files`], with the PEM texts themselves.
    #[must_use]
    pub fn identity_pem(self, cert: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        Tls { identity: Some((Pem::Text(cert.into()), Pem::Text(key.into()))), ..self }
    }

    /// Expect this name in the server's certificate, whatever the endpoint is called.
    #[must_use]
    pub fn server_name(self, name: impl Into<String>) -> Self {
        Tls { server_name: Some(name.into()), ..self }
    }

    /// Accept any server certificate: connections are encrypted, but servers are not authenticated. etcdctl's
    /// `--insecure-skip-tls-verify`.
    #[must_use]
    pub fn insecure_skip_verify(self) -> Self {
        Tls { skips_verification: true, ..self }
    }

    /// For `https:` in a client without a TLS configuration.
    #[allow(clippy::unnecessary_wraps, reason = "there is no encryption without this feature")]
    pub(crate) fn of_system() -> Result<Arc<Self>, Error> {
        static SYSTEM: OnceLock<Arc<Tls>> = OnceLock::new();
        Ok(SYSTEM.get_or_init(Arc::default).clone())
    }

    /// For finding out whether a server speaks TLS at all. Nothing is sent over such a connection.
    #[allow(clippy::unnecessary_wraps, reason = "there is no encryption without this feature")]
    pub(crate) fn for_probe() -> Option<Arc<Self>> {
        Some(Arc::new(Tls::new().insecure_skip_verify()))
    }

    /// The same settings for a handshake that may be abandoned before the server has replied. A
    /// TLS 1.3 server first asks for a key share, so such a handshake costs it no signature.
    pub(super) fn tentative(&self) -> Self {
        Tls { is_tentative: true, ..self.clone() }
    }

    /// Whether connections to `host` can be encrypted.
    pub(crate) fn check(&self, host: &str) -> Result<(), Error> {
        self.for_host(host).map(|_| ())
    }

    /// Encrypts a connection to `host`.
    pub(crate) async fn connect(
        &self,
        host: &str,
        stream: impl Duplex + 'static,
    ) -> io::Result<Io> {
        let (config, name) = self.for_host(host).map_err(io::Error::other)?;
        let encrypted = TlsConnector::from(config).connect(name, stream).await;
        Ok(Box::new(encrypted?))
    }

    /// The configuration and the expected name for a connection to `host`. Reads the files.
    ///
    /// # Errors
    /// [`Error::BadTls`]: files that cannot be read or hold something else, or a host that no certificate can name.
    fn for_host(&self, host: &str) -> Result<(Arc<ClientConfig>, ServerName<'static>), Error> {
        let name = self.server_name.as_deref().unwrap_or(host);
        // Addresses of IPv6 stand in brackets in URLs only.
        let name = name.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(name).map_err(|error| bad("server name", error))?;
        Ok((Arc::new(self.client_config()?), name))
    }

    fn client_config(&self) -> Result<ClientConfig, Error> {
        let provider = Arc::new(retcd_api::certificates::provider());
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| bad("protocol versions", error))?;
        let verifier = Arc::new(self.verifier(&provider)?);
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let (chain, key) = (cert.certificates()?, key.private_key()?);
                let certified = certified_key(chain, key, &provider)
                    .map_err(|error| bad("client certificate", load_error(&error)))?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        if self.is_tentative {
            config.kx_selector = &NoKeyShares;
        }
        Ok(config)
    }

    fn verifier(&self, provider: &Arc<CryptoProvider>) -> Result<ServerVerifier, Error> {
        if self.skips_verification {
            return Ok(ServerVerifier::insecure(provider.clone()));
        }
        let authorities = match &self.ca {
            None => Authorities::of_system(),
            Some(ca) => Authorities::new(ca.certificates()?)
                .map_err(|error| bad("CA certificate", load_error(&error)))?,
        };
        ServerVerifier::new(authorities, provider.clone())
            .map_err(|error| bad("CA certificate", error))
    }
}

impl Pem {
    fn read(&self) -> Result<Vec<u8>, Error> {
        match self {
            Pem::File(path) => read_file(path)
                .map_err(|error| Error::BadTls(format!("open {}: {error}", path.display()))),
            Pem::Text(text) => Ok(text.clone()),
        }
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        let certificates = pem::certificates(&self.read()?);
        if certificates.is_empty() {
            return Err(Error::BadTls(match self {
                Pem::File(path) => format!("no certificate in {}", path.display()),
                Pem::Text(_) => format!("no certificate in {self:?}"),
            }));
        }
        Ok(certificates)
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>, Error> {
        pem::private_key(&self.read()?).map_err(|error| bad("private key", error))
    }
}

/// For an error of TLS: its kind, its text as in etcd's client, and whether the server has sent it.
pub(super) fn verdict(error: &io::Error) -> Option<(ConnectFailureKind, String, bool)> {
    use AlertDescription as Alert;
    use ConnectFailureKind as Kind;
    let error: &rustls::Error = error.get_ref()?.downcast_ref()?;
    let kind = match error {
        rustls::Error::InvalidCertificate(refusal) => match refusal {
            // A new certificate from a host whose clock is ahead becomes valid by waiting.
            CertificateError::NotValidYetContext { .. } => Kind::Other,
            _ if is_unknown_authority(refusal) => Kind::UnknownAuthority,
            _ if is_other_host(refusal) => Kind::WrongName,
            _ => Kind::BadServerCertificate,
        },
        rustls::Error::AlertReceived(Alert::CertificateRequired) => Kind::NoClientCertificate,
        rustls::Error::AlertReceived(
            Alert::BadCertificate
            | Alert::CertificateExpired
            | Alert::CertificateRevoked
            | Alert::CertificateUnknown
            | Alert::UnknownCA
            | Alert::UnsupportedCertificate,
        ) => Kind::BadClientCertificate,
        rustls::Error::AlertReceived(Alert::HandshakeFailure | Alert::ProtocolVersion) => {
            Kind::HandshakeRefused
        }
        _ if is_not_tls(error) => Kind::ServerHasNoTls,
        _ => Kind::Other,
    };
    Some((kind, handshake_error(error), matches!(error, rustls::Error::AlertReceived(_))))
}

/// Sends no key share with the first hello, as RFC 8446 allows in section 4.2.8.
#[derive(Debug)]
struct NoKeyShares;

impl KeyShareSelector for NoKeyShares {
    fn select_key_shares(
        &self,
        _: Option<usize>,
        _: &[&'static dyn SupportedKxGroup],
    ) -> KeyShareSelection {
        KeyShareSelection::new()
    }
}

fn bad(what: &str, error: impl std::fmt::Display) -> Error {
    Error::BadTls(format!("{what}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_files_are_named() {
        let missing = Tls::new().ca_file("/nowhere/ca.crt").for_host("h").unwrap_err();
        assert!(missing.to_string().starts_with("open /nowhere/ca.crt: "), "{missing}");
        let empty = Tls::new().ca_pem("nothing").for_host("h").unwrap_err();
        assert_eq!(empty.to_string(), "no certificate in Text(..)");
    }

    #[tokio::test]
    async fn a_server_signs_a_tentative_handshake_only_after_a_second_hello() {
        let authority = retcd_testkit::Authority::new();
        authority.sign("server", &["localhost"]);
        let (near, far) = tokio::io::duplex(1 << 16);
        let tls = Tls::new().ca_file(authority.path("ca.crt")).tentative();
        let acceptor = authority.acceptor("server", &["h2"], false);
        let (_client, server) =
            tokio::try_join!(tls.connect("localhost", near), acceptor.accept(far)).unwrap();
        let kind = server.get_ref().1.handshake_kind();
        assert_eq!(kind, Some(rustls::HandshakeKind::FullWithHelloRetryRequest));
    }

    #[test]
    fn keys_are_not_shown() {
        let tls = Tls::new().identity_pem("cert", "very secret");
        assert!(!format!("{tls:?}").contains("secret"));
    }

    #[test]
    fn hosts_may_be_names_and_addresses() {
        let tls = Tls::new().insecure_skip_verify();
        for host in ["localhost", "127.0.0.1", "[::1]"] {
            assert!(tls.for_host(host).is_ok(), "{host}");
        }
        assert!(tls.for_host("no host").is_err());
        assert!(tls.server_name("a.b").for_host("no host").is_ok(), "the given name counts");
    }
}
