//! Trusted certificates.

use std::sync::{Arc, OnceLock};

use tokio_rustls::rustls::crypto::WebPkiSupportedAlgorithms;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::{DistinguishedName, Error};

use crate::certificates::Certificate;
use crate::certificates::chain::Judge;
use crate::certificates::refusal::Refusal;

/// Certificates that are trusted, and whatever they have signed.
#[derive(Debug, Clone)]
pub struct Authorities {
    /// Sorted by subject.
    pub(super) trusted: Arc<Vec<Certificate>>,
    is_of_system: bool,
}

impl Authorities {
    /// # Errors
    /// The first one that is no certificate.
    pub fn new(given: Vec<CertificateDer<'static>>) -> Result<Self, Error> {
        let trusted: Result<_, _> = given.into_iter().map(|given| Refusal::read(&given)).collect();
        Ok(Self::of(trusted?, false))
    }

    /// Those that the system trusts. They are looked up once per process: there are hundreds.
    pub fn of_system() -> Self {
        static SYSTEM: OnceLock<Authorities> = OnceLock::new();
        let look_up = || {
            let found = rustls_native_certs::load_native_certs().certs;
            Self::of(found.iter().filter_map(|der| Certificate::read(der)).collect(), true)
        };
        SYSTEM.get_or_init(look_up).clone()
    }

    fn of(mut trusted: Vec<Certificate>, is_of_system: bool) -> Self {
        trusted.sort_by(|one, other| one.subject.cmp(&other.subject));
        Self { trusted: Arc::new(trusted), is_of_system }
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.trusted.is_empty()
    }

    /// The names that a server sends its clients, so that they can choose a certificate. None for the system's authorities,
    /// which are too many.
    pub fn subjects(&self) -> Vec<DistinguishedName> {
        let given = self.trusted.iter().filter(|_| !self.is_of_system);
        given.map(|authority| DistinguishedName::in_sequence(&authority.subject)).collect()
    }

    /// Verifies the certificate of the other side, which sent others along that may stand between it and an authority. It
    /// is for a client, or for a server with this name. Whoever sent it still has to prove that the key is theirs.
    ///
    /// # Errors
    /// It is not trusted, or not for this purpose.
    pub fn verify(
        &self,
        own: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        server_name: Option<&str>,
        algorithms: &WebPkiSupportedAlgorithms,
        now: UnixTime,
    ) -> Result<(), Error> {
        let own = Refusal::read(own)?;
        let intermediates: Result<Vec<_>, _> = sent.iter().map(|der| Refusal::read(der)).collect();
        let intermediates = &intermediates?;
        Ok(Judge { authorities: self, intermediates, server_name, algorithms, now }.judge(&own)?)
    }

    /// Whether this very certificate is trusted.
    pub(super) fn contain(&self, certificate: &Certificate) -> bool {
        self.with_subject(&certificate.subject).contains(certificate)
    }

    pub(super) fn with_subject(&self, subject: &[u8]) -> &[Certificate] {
        let from = self.trusted.partition_point(|other| other.subject.as_slice() < subject);
        let rest = &self.trusted[from..];
        &rest[..rest.partition_point(|other| other.subject == subject)]
    }
}

impl PartialEq for Authorities {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.trusted, &other.trusted) || self.trusted == other.trusted
    }
}

impl Eq for Authorities {}
