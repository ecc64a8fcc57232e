//! A TLS handshake with the settings of the global flags, which records the server's certificates even if it fails.

use std::io;
use std::sync::{Arc, OnceLock};

use retcd_api::certificates::{
    Authorities, ServerVerifier, certified_key, load_error, pem, provider, read_file,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use crate::security::Security;

pub(crate) struct Handshake {
    config: Arc<ClientConfig>,
    recorder: Arc<Recorder>,
    /// The name that the server's certificate must have.
    pub(crate) name: ServerName<'static>,
}

impl Handshake {
    pub(crate) fn new(security: &Security, host: &str) -> io::Result<Self> {
        let provider = Arc::new(provider());
        let verifier = if security.skips_verification {
            ServerVerifier::insecure(provider.clone())
        } else {
            let authorities = match security.authorities.as_str() {
                "" => Authorities::of_system(),
                file => Authorities::new(read_certificates(file)?).map_err(io::Error::other)?,
            };
            ServerVerifier::new(authorities, provider.clone()).map_err(io::Error::other)?
        };
        let recorder = Arc::new(Recorder { verifier, chain: OnceLock::new() });
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(recorder.clone());
        let config = if security.cert.is_empty() {
            builder.with_no_client_auth()
        } else {
            let key =
                pem::private_key(&read_file(security.key.as_ref())?).map_err(io::Error::other)?;
            let identity = certified_key(read_certificates(&security.cert)?, key, &provider)
                .map_err(|error| io::Error::other(load_error(&error)))?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
        };
        let name = if security.server_name.is_empty() { host } else { &security.server_name };
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        Ok(Handshake { config: Arc::new(config), recorder, name })
    }

    pub(crate) async fn run<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        TlsConnector::from(self.config.clone()).connect(self.name.clone(), stream).await
    }

    /// The certificates that the server has sent, its own first. They may be untrusted.
    pub(crate) fn chain(&self) -> &[CertificateDer<'static>] {
        self.recorder.chain.get().map_or(&[], Vec::as_slice)
    }
}

/// The certificates of a PEM file.
pub(crate) fn read_certificates(file: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    Ok(pem::certificates(&read_file(file.as_ref())?))
}

#[derive(Debug)]
struct Recorder {
    verifier: ServerVerifier,
    chain: OnceLock<Vec<CertificateDer<'static>>>,
}

impl ServerCertVerifier for Recorder {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = std::iter::once(leaf).chain(intermediates);
        self.chain.get_or_init(|| chain.map(|der| der.clone().into_owned()).collect());
        self.verifier.verify_server_cert(leaf, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
