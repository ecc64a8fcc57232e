//! TLS checks: loads the certificates as the listeners do, and looks for problems that would show only at the first connection.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use retcd_api::certificates::Certificate;
use retcd_config::{Config, Security};
use retcd_go_format::local_time::LocalTime;
use retcd_net::tls::{Acceptor, Connector, SelfSigned, SelfSignedError, Settings};
use retcd_net::{Dialer, Stream, Url};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::{Report, Topic};

/// A certificate that expires within this time gets a warning.
const EXPIRY_NOTICE: Duration = Duration::from_secs(30 * 24 * 3600);
/// Holds all messages of a handshake.
const PIPE_BYTES: usize = 1 << 20;

/// Returns the dialer for other members, unless its settings are refused.
pub(crate) async fn check(config: &Config, report: &mut Report) -> Option<Dialer> {
    let client = settings(config, "client", &config.client_security, report);
    let urls =
        [&config.listen_client_urls, &config.listen_client_http_urls, &config.listen_metrics_urls];
    if !client.is_empty() && urls.into_iter().flatten().any(Url::is_tls) {
        check_listener("client", &client, report).await;
    }
    let peer = settings(config, "peer", &config.peer_security, report);
    if !peer.is_empty() && config.listen_peer_urls.iter().any(Url::is_tls) {
        check_expiry(&peer.client_cert_file, 1, &peer, report);
        if check_listener("peer", &peer, report).await
            && let Some(host) = config
                .initial_advertise_peer_urls
                .iter()
                .find(|url| url.is_tls())
                .and_then(Url::host)
            && let Err(error) = handshake(&peer, &peer, Some(host)).await
        {
            report.error(
                Topic::Tls,
                format!(
                    "a member with the same peer TLS settings cannot connect to this one: {error}"
                ),
            );
        }
    }
    report
        .require(Topic::Tls, Dialer::new(peer, None).map_err(|error| format!("peer TLS: {error}")))
}

/// The settings that a start uses. They are empty if the start would create a self-signed certificate.
fn settings(config: &Config, name: &str, security: &Security, report: &mut Report) -> Settings {
    if !security.is_automatic || !security.tls.is_empty() {
        return security.tls.clone();
    }
    if config.self_signed_years == 0 {
        report.error(Topic::Tls, SelfSignedError::NoValidity);
    }
    let dir = config.data_dir.join("fixtures").join(name);
    let (cert_file, key_file) = (dir.join("cert.pem"), dir.join("key.pem"));
    if !cert_file.exists() || !key_file.exists() {
        return Settings::default();
    }
    SelfSigned { cert_file, key_file, made_until: None }.into_settings(&security.tls)
}

/// Returns true if it found no error.
async fn check_listener(name: &str, settings: &Settings, report: &mut Report) -> bool {
    let errors = report.errors.len();
    check_expiry(&settings.cert_file, 1, settings, report);
    check_expiry(&settings.trusted_ca_file, usize::MAX, settings, report);
    let crl = &settings.crl_file;
    if settings.requires_client_certificates()
        && !crl.as_os_str().is_empty()
        && let Err(error) = std::fs::File::open(crl)
    {
        report.error(Topic::Tls, format!("{name} TLS: open {}: {error}", crl.display()));
    }
    // This handshake verifies no certificate. It fails if no cipher suite fits the key.
    let open = Settings { client_cert_auth: false, trusted_ca_file: "".into(), ..settings.clone() };
    let result = match Acceptor::new(settings, &[], false) {
        Ok(_) => handshake(&open, &Settings::default(), None).await.map_err(|error| {
            format!("no handshake succeeds with this key and these cipher suites: {error}")
        }),
        Err(error) => Err(error.to_string()),
    };
    report.require(Topic::Tls, result.map_err(|error| format!("{name} TLS: {error}")));
    report.errors.len() == errors
}

/// Runs a handshake in memory. The client verifies the server only if it has its `host`.
async fn handshake(
    server: &Settings,
    client: &Settings,
    host: Option<&str>,
) -> Result<(), Box<dyn std::error::Error>> {
    let acceptor = Acceptor::new(server, &[], false)?;
    let connector = Connector::new(client, &[], host.is_none())?;
    let (near, far) = tokio::io::duplex(PIPE_BYTES);
    let (connected, accepted) = tokio::join!(
        connector.connect(Stream::InProcess(Box::new(near)), host.unwrap_or("localhost")),
        acceptor.accept(Stream::InProcess(Box::new(far)), None),
    );
    connected?;
    accepted?;
    Ok(())
}

/// Checks that one of the first `count` certificates of a file is valid. Loading the settings reports a file that cannot be read.
fn check_expiry(path: &Path, count: usize, settings: &Settings, report: &mut Report) {
    // Self-signed certificates are not verified.
    if settings.is_self_signed {
        return;
    }
    let pem = std::fs::read(path).unwrap_or_default();
    let time = |seconds: i64| UNIX_EPOCH + Duration::from_secs(seconds.try_into().unwrap_or(0));
    let now = SystemTime::now();
    let best = CertificateDer::pem_slice_iter(&pem)
        .take(count)
        .map_while(|der| Certificate::read(&der.ok()?))
        .map(|certificate| (time(*certificate.valid.start()), time(*certificate.valid.end())))
        .max_by_key(|(from, until)| (*from <= now, *until));
    let Some((from, until)) = best else { return };
    let text = |what, time| {
        format!("the certificate in {} {what} {}", path.display(), LocalTime::from(time).rfc3339())
    };
    if until < now {
        report.error(Topic::Tls, text("expired at", until));
    } else if now < from {
        report.error(Topic::Tls, text("is not valid before", from));
    } else if until < now + EXPIRY_NOTICE {
        report.warn(Topic::Tls, text("expires at", until));
    }
}
