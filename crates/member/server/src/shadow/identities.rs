//! The TLS settings with which a shadow tries the voters' client ports.

use retcd_config::Config;
use retcd_net::Url;
use retcd_net::tls::{self, Settings};

/// The server certificate, and then the peer certificate with the CA of either port.
pub(crate) fn identities(config: &Config) -> Vec<Settings> {
    let [server, mut peer] = [&config.client_security, &config.peer_security].map(|it| Settings {
        is_self_signed: it.is_automatic && it.tls.is_empty(),
        ..it.tls.clone()
    });
    // `--peer-auto-tls` must not send a password to an unverified client port.
    if config.joining.shadow_user.is_some() {
        peer.is_self_signed &= server.is_self_signed;
    }
    let peer_with_client_ca =
        Settings { trusted_ca_file: server.trusted_ca_file.clone(), ..peer.clone() };
    let mut all = vec![server, peer_with_client_ca, peer];
    all.dedup();
    all
}

/// Names the certificate, its user, and the CA that verifies the voter at `url`, for error messages.
pub(super) fn describe(identity: &Settings, url: &str) -> String {
    if !is_tls(url) {
        return "without TLS".to_owned();
    }
    let trust = match &identity.trusted_ca_file {
        _ if identity.is_self_signed => "any server".to_owned(),
        file if file.as_os_str().is_empty() => "the system's CAs".to_owned(),
        file => file.display().to_string(),
    };
    let files = [&identity.client_cert_file, &identity.cert_file];
    let Some(file) = files.into_iter().find(|file| !file.as_os_str().is_empty()) else {
        return format!("without a certificate, trusting {trust}");
    };
    let name = tls::names(file).map_or_default(|names| names.common_name);
    format!("with {} (common name {name:?}), trusting {trust}", file.display())
}

pub(super) fn is_tls(url: &str) -> bool {
    Url::parse(url).is_ok_and(|url| url.is_tls())
}

#[cfg(test)]
mod tests {
    use retcd_config::{Command, Sources};

    use super::*;

    #[test]
    fn only_auto_tls_sends_a_password_to_an_unverified_voter() {
        for (flags, skips_verification) in [
            ("--peer-auto-tls", true),
            ("--peer-auto-tls --shadow-user a:b", false),
            ("--auto-tls --shadow-user a:b", true),
        ] {
            let line = format!("--shadow --join https://10.0.0.1:2380 {flags}");
            let sources = Sources {
                arguments: line.split(' ').map(str::to_owned).collect(),
                variables: [].into(),
                read_file: &|_| Ok(Vec::new()),
                default_host: &|| None,
            };
            let Ok(Command::Run(config)) = retcd_config::load(&sources) else { panic!("{flags}") };
            let any_skips = identities(&config).iter().any(|it| it.is_self_signed);
            assert_eq!(any_skips, skips_verification, "{flags}");
        }
    }
}
