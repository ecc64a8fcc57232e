//! TLS settings for this member's gRPC calls to other servers.

use retcd_client::Tls;
use retcd_net::tls::Settings;

pub fn from_settings(settings: &Settings, skips_verification: bool) -> Tls {
    let mut tls = Tls::new();
    if !settings.client_cert_file.as_os_str().is_empty() {
        tls = tls.identity_files(&settings.client_cert_file, &settings.client_key_file);
    } else if !settings.is_empty() {
        tls = tls.identity_files(&settings.cert_file, &settings.key_file);
    }
    if !settings.trusted_ca_file.as_os_str().is_empty() {
        tls = tls.ca_file(&settings.trusted_ca_file);
    }
    if skips_verification { tls.insecure_skip_verify() } else { tls }
}
