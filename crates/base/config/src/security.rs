//! The two kinds of URLs, and their TLS settings.

use retcd_net::tls::Settings as Tls;

use super::error::Error;

/// Who connects to a URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UrlKind {
    Client,
    Peer,
}

/// TLS on one kind of URLs.
#[derive(Debug, Clone, Default)]
pub struct Security {
    /// The files and rules that were given.
    pub tls: Tls,
    /// Make a certificate when none is given.
    pub is_automatic: bool,
}

impl Security {
    /// Whether https URLs can be served.
    pub fn has_certificate(&self) -> bool {
        self.is_automatic || !self.tls.is_empty()
    }

    /// Checks that the rules for the other side's certificates take effect. `has_tls_url`: some
    /// listener of this kind has TLS.
    ///
    /// # Errors
    /// No listener would apply a rule, or any public CA could issue the certificates.
    pub fn check_enforced(&self, kind: UrlKind, has_tls_url: bool) -> Result<(), Error> {
        let [auth, ca, crl, cns, hosts, auto] = match kind {
            UrlKind::Client => [
                "client-cert-auth",
                "trusted-ca-file",
                "client-crl-file",
                "client-cert-allowed-cn",
                "client-cert-allowed-hostname",
                "auto-tls",
            ],
            UrlKind::Peer => [
                "peer-client-cert-auth",
                "peer-trusted-ca-file",
                "peer-crl-file",
                "peer-cert-allowed-cn",
                "peer-cert-allowed-hostname",
                "peer-auto-tls",
            ],
        };
        let tls = &self.tls;
        let has_ca = !tls.trusted_ca_file.as_os_str().is_empty();
        let rules = [
            (auth, tls.client_cert_auth),
            (crl, !tls.crl_file.as_os_str().is_empty()),
            (cns, !tls.allowed_cns.is_empty()),
            (hosts, !tls.allowed_hostnames.is_empty()),
            // Without a TLS listener, a peer CA still verifies the members that this one dials.
            (ca, has_ca && (has_tls_url || kind == UrlKind::Client)),
        ];
        let Some((flag, _)) = rules.into_iter().find(|(_, is_set)| *is_set) else { return Ok(()) };
        let reason = if !has_tls_url {
            "no listener for them has TLS".to_owned()
        } else if self.is_automatic && tls.is_empty() {
            format!("--{auto} verifies no certificates")
        } else if has_ca {
            return Ok(());
        } else if tls.client_cert_auth {
            return Err(Error::NoAuthority { flag, ca_flag: ca });
        } else {
            format!("--{ca} is not set")
        };
        Err(Error::UncheckedCertificates { flag, reason })
    }
}
