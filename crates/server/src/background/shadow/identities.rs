//! The TLS settings with which a shadow tries the voters' client ports.

use retcd_config::Config;
use retcd_net::tls::{self, Settings};

/// The server certificate, and then the peer certificate with the CA of either port.
pub(crate) fn identities(config: &Config) -> Vec<Settings> {
    let [server, peer] = [&config.client_security, &config.peer_security].map(|it| Settings {
        is_self_signed: it.is_automatic && it.tls.is_empty(),
        ..it.tls.clone()
    });
    let peer_with_client_ca =
        Settings { trusted_ca_file: server.trusted_ca_file.clone(), ..peer.clone() };
    let mut all = vec![server, peer_with_client_ca, peer];
    all.dedup();
    all
}

/// Names the certificate and its user, for error messages.
pub(super) fn describe(identity: &Settings) -> String {
    let files = [&identity.client_cert_file, &identity.cert_file];
    let Some(file) = files.into_iter().find(|file| !file.as_os_str().is_empty()) else {
        return "without a certificate".to_owned();
    };
    let name = tls::names(file).map(|names| names.common_name).unwrap_or_default();
    format!("with {} (common name {name:?})", file.display())
}
