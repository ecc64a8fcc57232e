//! Verification of the other side's certificate: authorities, then allowed names.

use retcd_api::certificates::{Authorities, Certificate, Names, signature};
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error as RustlsError,
    SignatureScheme,
};

use super::trusted::Trusted;
use super::{Error, Settings};

/// For a verified certificate without an allowed name. The other side receives the alert "bad certificate", as from etcd.
const NOT_ALLOWED: CertificateError = CertificateError::NotValidForName;

/// The names that a verified certificate may have; all if none are listed.
#[derive(Debug, Clone, Default)]
pub(super) struct AllowedNames {
    common_names: Vec<String>,
    hosts: Vec<String>,
}

impl AllowedNames {
    pub(super) fn new(settings: &Settings) -> Result<Self, Error> {
        let (cns, hostnames) = (settings.allowed_cns.clone(), settings.allowed_hostnames.clone());
        if !cns.is_empty() && !hostnames.is_empty() {
            return Err(Error::AllowedTwice { cns, hostnames });
        }
        Ok(Self { common_names: cns, hosts: hostnames })
    }

    pub(super) fn allows_all(&self) -> bool {
        self.common_names.is_empty() && self.hosts.is_empty()
    }

    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), RustlsError> {
        if self.allows_all() {
            return Ok(());
        }
        let names = names_of(certificate);
        let is_allowed = self.common_names.contains(&names.common_name)
            || self.hosts.iter().any(|host| names.include(host));
        if is_allowed { Ok(()) } else { Err(NOT_ALLOWED.into()) }
    }
}

fn names_of(certificate: &CertificateDer<'_>) -> Names {
    Certificate::read(certificate).map_or_default(|read| read.names)
}

/// The methods that both verifier traits of rustls have, for a type with a field `algorithms`.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, RustlsError> {
            signature::verify_tls12(message, cert, signed, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, RustlsError> {
            signature::verify_tls13(message, cert, signed, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// Verifies clients that connect, and that they are allowed ones.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    authorities: Authorities,
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
    allowed: AllowedNames,
}

impl ClientVerifier {
    pub(super) fn new(
        authorities: Authorities,
        allowed: AllowedNames,
        provider: &CryptoProvider,
    ) -> Self {
        let subjects = authorities.subjects();
        let algorithms = provider.signature_verification_algorithms;
        Self { authorities, subjects, algorithms, allowed }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, RustlsError> {
        self.authorities.verify(end_entity, intermediates, None, &self.algorithms, now)?;
        self.allowed.check(end_entity)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}

/// Verifies servers that are dialled, and that they are allowed ones.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    /// None: every certificate is accepted.
    trusted: Option<Trusted>,
    algorithms: WebPkiSupportedAlgorithms,
    allowed: AllowedNames,
}

impl ServerVerifier {
    pub(super) fn new(
        trusted: Option<Trusted>,
        allowed: AllowedNames,
        provider: &CryptoProvider,
    ) -> Self {
        Self { trusted, algorithms: provider.signature_verification_algorithms, allowed }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, RustlsError> {
        match &self.trusted {
            Some(trusted) => {
                let (name, algorithms) = (server_name.to_str(), &self.algorithms);
                let authorities = trusted.current();
                authorities.verify(end_entity, intermediates, Some(&name), algorithms, now)?;
                self.allowed.check(end_entity)?;
            }
            // An unverified name proves nothing, so no server is an allowed one.
            None if !self.allowed.allows_all() => return Err(NOT_ALLOWED.into()),
            None => {}
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}
