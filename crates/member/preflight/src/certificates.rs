//! TLS checks: opens the listeners as a start does, but without sockets, and looks for problems
//! that would show only at the first connection.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use retcd_api::certificates::{Certificate, pem, provider, read_file};
use retcd_config::{Config, UrlKind};
use retcd_go_format::time::{format_seconds, local};
use retcd_net::tls::{self, Acceptor, Connector, Settings};
use retcd_net::{Bound, Dialer, Stream, Url, listener};
use retcd_ports::listeners::{self, Listeners, self_signed_dir, tls_settings};

use crate::scratch::Scratch;
use crate::{Report, Topic};

/// A certificate that expires within this time gets a warning.
const EXPIRY_NOTICE: Duration = Duration::from_hours(30 * 24);
/// Holds all messages of a handshake.
const PIPE_BYTES: usize = 1 << 20;
const KINDS: [UrlKind; 2] = [UrlKind::Client, UrlKind::Peer];

/// Returns the dialer for other members, unless the listeners cannot be opened.
pub(crate) async fn check(
    config: &Config,
    scratch: Option<&Scratch>,
    report: &mut Report,
) -> Option<Dialer> {
    // A start writes missing self-signed certificates to its data directory.
    let mut trial = config.clone();
    if missing_self_signed(config).next().is_some() {
        scratch?.layout.data_dir().clone_into(&mut trial.data_dir);
        for kind in KINDS {
            link_self_signed(config, &trial, kind);
        }
    }
    let opened = open_listeners(&trial).and_then(|listeners| {
        let client = tls_settings(&trial, UrlKind::Client, &[])?;
        Ok((listeners.dialer, client, tls_settings(&trial, UrlKind::Peer, &[])?))
    });
    let (dialer, client, peer) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            let is_url = matches!(error, listeners::Error::Listen(_));
            report.error(if is_url { Topic::Settings } else { Topic::Tls }, error);
            return None;
        }
    };
    let urls = listeners::url_lists(config);
    // The check may run on another host, or in another network namespace.
    for error in urls.into_iter().flatten().filter_map(|url| listener::check_local(url).err()) {
        report.warn(Topic::Settings, format!("a start on this host would fail: {error}"));
    }
    if urls[1..].iter().copied().flatten().any(Url::is_tls) {
        check_listener("client", &client, report).await;
    }
    if config.listen_peer_urls.iter().any(Url::is_tls) {
        check_chain(&peer.client_cert_file, &peer, report);
        let mut advertised = config.initial_advertise_peer_urls.iter();
        if check_listener("peer", &peer, report).await
            && let Some(host) = advertised.find(|url| url.is_tls()).and_then(Url::host)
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
    Some(dialer)
}

/// The directories in which a start would create a self-signed certificate.
pub(crate) fn missing_self_signed(config: &Config) -> impl Iterator<Item = PathBuf> {
    let dirs = KINDS.into_iter().filter_map(|kind| self_signed_dir(config, kind));
    dirs.filter(|dir| !dir.join("cert.pem").exists() || !dir.join("key.pem").exists())
}

/// Lets a trial use the self-signed certificate that the member has, if it is complete.
fn link_self_signed(config: &Config, trial: &Config, kind: UrlKind) {
    let Some((own, link)) = self_signed_dir(config, kind).zip(self_signed_dir(trial, kind)) else {
        return;
    };
    if missing_self_signed(config).all(|missing| missing != own) {
        // Without the link, the trial creates a certificate.
        let _ = std::fs::create_dir_all(link.with_file_name(""))
            .and_then(|()| std::os::unix::fs::symlink(std::path::absolute(own)?, link));
    }
}

/// The running etcd has the ports, so only conflicts among the member's own URLs are found.
fn open_listeners(config: &Config) -> Result<Listeners, listeners::Error> {
    listeners::check_urls(config)?;
    listeners::open_with(config, &mut |url| Ok(Bound::in_process(url.clone()).0))
}

/// Returns true if it found no error.
async fn check_listener(name: &str, settings: &Settings, report: &mut Report) -> bool {
    let errors = report.errors.len();
    check_chain(&settings.cert_file, settings, report);
    check_authorities(&settings.trusted_ca_file, report);
    let crl = &settings.crl_file;
    if settings.requires_client_certificates()
        && !crl.as_os_str().is_empty()
        && let Err(error) = tls::check_revocation_list(crl)
    {
        report.error(Topic::Tls, format!("{name} TLS: {}: {error}", crl.display()));
    }
    // This handshake verifies no certificate. It fails if no cipher suite fits the key.
    let open = Settings { client_cert_auth: false, trusted_ca_file: "".into(), ..settings.clone() };
    if let Err(error) = handshake(&open, &Settings::default(), None).await {
        let problem = "no handshake succeeds with this key and these cipher suites";
        report.error(Topic::Tls, format!("{name} TLS: {problem}: {error}"));
    }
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

/// Checks the certificates that the member presents, up to the first one that is trusted itself.
fn check_chain(path: &Path, settings: &Settings, report: &mut Report) {
    // Self-signed certificates are not verified.
    if settings.is_self_signed {
        return;
    }
    let (chain, trusted) = (read(path), read(&settings.trusted_ca_file));
    check_expiry(path, chain.get(..1).unwrap_or_default(), report);
    let algorithms = provider().signature_verification_algorithms;
    for certificate in chain.iter().take_while(|it| !trusted.contains(it)) {
        let signature = certificate.refused_signature(&algorithms);
        // Nobody verifies the signature of a root.
        let signature = signature.filter(|_| !certificate.is_self_issued());
        let signature = signature.map(|algorithm| format!("a signature with the {algorithm}"));
        if let Some(flaw) = signature.or_else(|| certificate.refused_key()) {
            let name = describe(certificate, path);
            let advice = "issue it again, and check the certificates of clients and other members";
            report.error(Topic::Tls, format!("{name} has {flaw}, which retcd refuses: {advice}"));
        }
    }
}

fn check_authorities(path: &Path, report: &mut Report) {
    let trusted = read(path);
    check_expiry(path, &trusted, report);
    let algorithms = provider().signature_verification_algorithms;
    for certificate in &trusted {
        let name = describe(certificate, path);
        if let Some(key) = certificate.refused_key() {
            let effect = "retcd refuses all certificates of this CA: replace or remove it";
            report.error(Topic::Tls, format!("{name} has {key}, so {effect}"));
        } else if let Some(algorithm) = certificate.refused_signature(&algorithms) {
            let effect =
                "retcd trusts this CA, but refuses certificates that it has signed that way";
            report.warn(Topic::Tls, format!("{name} is signed with the {algorithm}; {effect}"));
        }
    }
}

fn describe(certificate: &Certificate, path: &Path) -> String {
    format!("the certificate {:?} in {}", certificate.names.common_name, path.display())
}

/// The certificates of a file that the listeners have loaded; none for the empty path.
fn read(path: &Path) -> Vec<Certificate> {
    let certificates = pem::certificates(&read_file(path).unwrap_or_default());
    certificates.iter().filter_map(|der| Certificate::read(der)).collect()
}

/// Checks that one of these certificates is valid.
fn check_expiry(path: &Path, certificates: &[Certificate], report: &mut Report) {
    let time = |seconds: i64| UNIX_EPOCH + Duration::from_secs(seconds.try_into().unwrap_or(0));
    let now = SystemTime::now();
    let best = certificates
        .iter()
        .map(|certificate| (time(*certificate.valid.start()), time(*certificate.valid.end())))
        .max_by_key(|(from, until)| (*from <= now, *until));
    let Some((from, until)) = best else { return };
    let text = |what, time| {
        format!("the certificate in {} {what} {}", path.display(), format_seconds(&local(time)))
    };
    if until < now {
        report.error(Topic::Tls, text("expired at", until));
    } else if now < from {
        report.error(Topic::Tls, text("is not valid before", from));
    } else if until < now + EXPIRY_NOTICE {
        report.warn(Topic::Tls, text("expires at", until));
    }
}
