//! Why a certificate is not trusted.

use std::time::Duration;

use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::{CertificateError, Error};

use crate::certificates::Certificate;
use crate::certificates::der::{Elements, INTEGER, SEQUENCE};

const AUTHORITY: &str = "authority";
const HOST: &str = "host";

/// Each has its alert, which the other side receives, and its words, which are Go's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Refusal {
    Malformed,
    /// Go accepts such a certificate before 1.23.
    NegativeSerial,
    UnknownRules,
    /// In seconds since 1970, as the next one.
    NotYet {
        now: UnixTime,
        from: i64,
    },
    Expired {
        now: UnixTime,
        until: i64,
    },
    UnknownAuthority,
    /// The certificate with this common name is signed with the described algorithm.
    Algorithm(String, String),
    /// The certificate with this common name has the described key.
    Key(String, String),
    /// The issuer with this common name has signed, but is not marked as a CA that may.
    IssuerMayNotSign(String),
    TooManySignatures,
    /// It has signed others without being an authority.
    NoAuthority,
    TooManyAuthorities,
    Purpose,
    Policies,
    /// An authority may not sign for one of the names.
    Name(String),
    /// The certificate does not name the server. The whole text.
    Host(String),
}

impl Refusal {
    /// Reads a certificate, or explains why it cannot be read.
    pub(super) fn read(der: &[u8]) -> Result<Certificate, Refusal> {
        let serial = || {
            let body = Elements(Elements(der).expect_tag(SEQUENCE)?).expect_tag(SEQUENCE)?;
            Elements(body).find(|(tag, _)| *tag == INTEGER)?.1.first().copied()
        };
        Certificate::read(der).ok_or_else(|| match serial() {
            Some(0x80..) => Refusal::NegativeSerial,
            _ => Refusal::Malformed,
        })
    }

    /// The refusal of a certificate's key, if there is one.
    pub(super) fn of_key(certificate: &Certificate) -> Option<Refusal> {
        Some(Refusal::Key(certificate.names.common_name.clone(), certificate.refused_key()?))
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let time = |seconds: i64| {
            UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
        };
        let words = match refusal {
            Refusal::NotYet { now, from } => {
                let not_before = time(from);
                return CertificateError::NotValidYetContext { time: now, not_before }.into();
            }
            Refusal::Expired { now, until } => {
                let not_after = time(until);
                return CertificateError::ExpiredContext { time: now, not_after }.into();
            }
            Refusal::UnknownAuthority => return CertificateError::UnknownIssuer.into(),
            Refusal::Malformed => return CertificateError::BadEncoding.into(),
            Refusal::UnknownRules => return CertificateError::UnhandledCriticalExtension.into(),
            Refusal::NegativeSerial => "malformed certificate: negative serial number".to_owned(),
            Refusal::Algorithm(name, algorithm) => {
                format!("cannot verify signature of certificate {name:?}: {algorithm}")
            }
            Refusal::Key(name, key) => format!("certificate {name:?} has {key}"),
            Refusal::IssuerMayNotSign(name) => {
                let words = format!(
                    "x509: certificate signed by unknown authority (its issuer {name:?} lacks \
                     CA:TRUE or the key usage keyCertSign)"
                );
                return bad_certificate(AUTHORITY, words);
            }
            Refusal::TooManySignatures => {
                "signature check attempts limit reached while verifying certificate chain"
                    .to_owned()
            }
            Refusal::NoAuthority => {
                "certificate is not authorized to sign other certificates".to_owned()
            }
            Refusal::TooManyAuthorities => {
                "too many intermediates for path length constraint".to_owned()
            }
            Refusal::Purpose => "certificate specifies an incompatible key usage".to_owned(),
            Refusal::Policies => {
                "no valid chains built: 1 candidate chains with invalid policies".to_owned()
            }
            Refusal::Name(reason) => format!(
                "a root or intermediate certificate is not authorized to sign for this name: {reason}"
            ),
            Refusal::Host(text) => return bad_certificate(HOST, text),
        };
        bad_certificate("certificate", format!("x509: {words}"))
    }
}

/// Whether a certificate was refused because no trusted CA has signed it.
pub fn is_unknown_authority(error: &CertificateError) -> bool {
    *error == CertificateError::UnknownIssuer || has_subject(error, AUTHORITY)
}

/// Whether a certificate was refused because it does not name the server.
pub fn is_other_host(error: &CertificateError) -> bool {
    has_subject(error, HOST)
}

fn has_subject(error: &CertificateError, subject: &str) -> bool {
    matches!(error, CertificateError::NotValidForNameContext { expected, .. } if expected.to_str() == subject)
}

/// Rustls chooses the alert by the kind of error. This is the only kind with the alert "bad certificate" that has room for
/// words. Its name carries the `subject` of the refusal.
fn bad_certificate(subject: &'static str, words: String) -> Error {
    let expected = ServerName::try_from(subject).expect("it is a valid name");
    CertificateError::NotValidForNameContext { expected, presented: vec![words] }.into()
}

/// The words of [`bad_certificate`].
pub(super) fn words(presented: &[String]) -> &str {
    presented.first().map_or("certificate is not valid", String::as_str)
}
