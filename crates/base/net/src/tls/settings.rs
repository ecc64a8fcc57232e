//! TLS settings of one kind of URL.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, aws_lc_rs};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{CipherSuite, SupportedCipherSuite, SupportedProtocolVersion};

/// Files and rules. An empty path is none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// The certificate for accepted connections; for dialled ones, too, unless these have files of their own.
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    pub client_cert_file: PathBuf,
    pub client_key_file: PathBuf,
    /// Authorities for the other side's certificates.
    pub trusted_ca_file: PathBuf,
    /// Whether clients must show a certificate; they must, too, when authorities are given.
    pub client_cert_auth: bool,
    pub crl_file: PathBuf,
    /// One of these must be the other side's common name, or one of those must be a host that its certificate names.
    pub allowed_cns: Vec<String>,
    pub allowed_hostnames: Vec<String>,
    /// Do not compare the hosts that a client's certificate names with its address.
    pub skips_client_san_verification: bool,
    /// The files are a [self-signed certificate](super::create_self_signed): the other side's is not verified either.
    pub is_self_signed: bool,
    /// Expect this name in the certificates of servers that are dialled, whatever their hosts are.
    pub server_name: Option<String>,
    pub version_min: Version,
    /// None: the newest.
    pub version_max: Option<Version>,
    /// Go's names, for TLS 1.2; empty for all. Those of TLS 1.3 are not configurable.
    pub cipher_suites: Vec<String>,
}

impl Settings {
    /// Whether there is no certificate, so that https URLs cannot be served.
    pub fn is_empty(&self) -> bool {
        is_none(&self.cert_file) && is_none(&self.key_file)
    }

    /// Whether accepted connections must show a certificate.
    pub fn requires_client_certificates(&self) -> bool {
        !is_none(&self.trusted_ca_file) || self.client_cert_auth
    }

    pub(super) fn provider(&self) -> Arc<CryptoProvider> {
        let mut provider = retcd_api::certificates::provider();
        if !self.cipher_suites.is_empty() {
            let wanted: Vec<_> = self.cipher_suites.iter().filter_map(|name| suite(name)).collect();
            provider
                .cipher_suites
                .retain(|suite| suite.tls13().is_some() || wanted.contains(&suite.suite()));
        }
        Arc::new(provider)
    }

    pub(super) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let max = self.version_max.unwrap_or(Version::Tls13);
        let all = [(Version::Tls12, &TLS12), (Version::Tls13, &TLS13)];
        let is_wanted = |version| self.version_min <= version && version <= max;
        all.into_iter().filter(|(version, _)| is_wanted(*version)).map(|(_, is)| is).collect()
    }
}

pub(super) fn is_none(path: &Path) -> bool {
    path.as_os_str().is_empty()
}

/// As etcd logs it.
impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
            self.cert_file.display(),
            self.key_file.display(),
            self.client_cert_file.display(),
            self.client_key_file.display(),
            self.trusted_ca_file.display(),
            self.client_cert_auth,
            self.crl_file.display()
        )
    }
}

/// A version of the protocol that can be configured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Version {
    #[default]
    Tls12,
    Tls13,
}

/// A version that is none of those.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unexpected TLS version {0:?} (must be one of: TLS1.2, TLS1.3)")]
pub struct VersionError(String);

impl FromStr for Version {
    type Err = VersionError;

    fn from_str(text: &str) -> Result<Self, VersionError> {
        match text {
            "TLS1.2" => Ok(Self::Tls12),
            "TLS1.3" => Ok(Self::Tls13),
            other => Err(VersionError(other.to_owned())),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tls12 => "TLS1.2",
            Self::Tls13 => "TLS1.3",
        })
    }
}

/// Why no connection could speak the configured versions and cipher suites.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    #[error("min version ({min}) is greater than max version ({max})")]
    Versions { min: Version, max: Version },
    #[error("cipher suites cannot be configured when only TLS1.3 is enabled")]
    Tls13Suites,
    #[error("unexpected TLS cipher suite {0:?}")]
    UnknownSuite(String),
}

/// Suites that Go knows and that are not offered here: they have no forward secrecy, or a cipher that is broken or hard
/// to implement safely.
const NOT_OFFERED: &[&str] = &[
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// Checks versions and the names of cipher suites. Returns the suites that are known but not offered.
///
/// # Errors
/// There is no such version, suites are given for TLS 1.3, or Go does not know a suite.
pub fn check_protocol(
    version_min: Version,
    version_max: Option<Version>,
    cipher_suites: &[String],
) -> Result<Vec<&str>, ProtocolError> {
    if let Some(max) = version_max.filter(|max| version_min > *max) {
        return Err(ProtocolError::Versions { min: version_min, max });
    }
    if version_min == Version::Tls13 && !cipher_suites.is_empty() {
        return Err(ProtocolError::Tls13Suites);
    }
    let mut missing = Vec::new();
    for name in cipher_suites {
        match suite(name) {
            Some(_) => {}
            None if NOT_OFFERED.contains(&&**name) => missing.push(&**name),
            None => return Err(ProtocolError::UnknownSuite(name.clone())),
        }
    }
    Ok(missing)
}

fn suite(name: &str) -> Option<CipherSuite> {
    // The short names are those of older releases.
    let is_short = name.starts_with("TLS_ECDHE_") && name.ends_with("_POLY1305");
    let name = if is_short { format!("{name}_SHA256") } else { name.to_owned() };
    let mut suites = aws_lc_rs::ALL_CIPHER_SUITES.iter().map(SupportedCipherSuite::suite);
    suites.find(|suite| suite.as_str().is_some_and(|own| own.replace("TLS13_", "TLS_") == name))
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::ProtocolVersion;

    use super::*;

    fn names(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|&text| text.to_owned()).collect()
    }

    #[test]
    fn versions_have_gos_names() {
        assert_eq!("TLS1.2".parse(), Ok(Version::Tls12));
        assert_eq!("TLS1.3".parse(), Ok(Version::Tls13));
        for text in ["", "TLS1.1", "tls1.2"] {
            let error = text.parse::<Version>().unwrap_err().to_string();
            let expected =
                format!("unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)");
            assert_eq!(error, expected);
        }
    }

    #[test]
    fn versions_bound_what_is_spoken() {
        let spoken = |version_min, version_max| {
            let settings = Settings { version_min, version_max, ..Settings::default() };
            settings.versions().iter().map(|version| version.version).collect::<Vec<_>>()
        };
        let (old, new) = (ProtocolVersion::TLSv1_2, ProtocolVersion::TLSv1_3);
        assert_eq!(spoken(Version::Tls12, None), [old, new]);
        assert_eq!(spoken(Version::Tls13, None), [new]);
        assert_eq!(spoken(Version::Tls12, Some(Version::Tls12)), [old]);
    }

    #[test]
    fn suites_have_gos_names() {
        let offered = names(&["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_AES_128_GCM_SHA256"]);
        assert_eq!(check_protocol(Version::Tls12, None, &offered), Ok(Vec::new()));
        let known = names(&["TLS_RSA_WITH_AES_128_CBC_SHA"]);
        assert_eq!(
            check_protocol(Version::Tls12, None, &known),
            Ok(vec!["TLS_RSA_WITH_AES_128_CBC_SHA"])
        );
        let error = check_protocol(Version::Tls12, None, &names(&["not_existing"])).unwrap_err();
        assert_eq!(error.to_string(), "unexpected TLS cipher suite \"not_existing\"");
    }

    #[test]
    fn suites_bound_what_is_offered_for_tls12_only() {
        let offered = |cipher_suites| {
            let settings = Settings { cipher_suites, ..Settings::default() };
            let provider = settings.provider();
            provider.cipher_suites.iter().map(SupportedCipherSuite::suite).collect::<Vec<_>>()
        };
        assert_eq!(offered(Vec::new()).len(), aws_lc_rs::DEFAULT_CIPHER_SUITES.len());
        let one = offered(names(&["TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"]));
        let is_of_tls13 = |suite: CipherSuite| suite.as_str().unwrap().starts_with("TLS13_");
        assert_eq!(one.iter().filter(|suite| !is_of_tls13(**suite)).count(), 1);
        assert_eq!(one.iter().filter(|suite| is_of_tls13(**suite)).count(), 3);
    }
}
