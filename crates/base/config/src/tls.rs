//! The settings for TLS, and etcd's checks of them before any file is read.

use retcd_net::tls::{Settings as Tls, Version, check_protocol};
use retcd_net::{Url, UrlList};

use super::error::Error;
use super::member_config::Config;
use super::security::{Security, UrlKind};
use super::settings::Settings;
use super::warnings::Warning;

/// Security of client URLs and of peer URLs.
pub(super) fn read(settings: &mut Settings) -> Result<(Security, Security), Error> {
    // The rules of the protocol are the same for all URLs.
    let version = |flag| {
        let text = settings.text(flag);
        if text.is_empty() { Ok(None) } else { text.parse::<Version>().map(Some) }
    };
    let version_min = version("tls-min-version")?.unwrap_or_default();
    let version_max = version("tls-max-version")?;
    let cipher_suites = settings.list("cipher-suites");
    let missing = check_protocol(version_min, version_max, &cipher_suites)?;
    let missing: Vec<String> = missing.into_iter().map(str::to_owned).collect();
    if !missing.is_empty() {
        settings.warnings.push(Warning::SuitesNotOffered(missing));
    }
    let path = |flag| settings.text(flag).into();
    let client = Tls {
        cert_file: path("cert-file"),
        key_file: path("key-file"),
        client_cert_file: path("client-cert-file"),
        client_key_file: path("client-key-file"),
        trusted_ca_file: path("trusted-ca-file"),
        client_cert_auth: settings.bool("client-cert-auth"),
        crl_file: path("client-crl-file"),
        allowed_cns: settings.list("client-cert-allowed-cn"),
        allowed_hostnames: settings.list("client-cert-allowed-hostname"),
        version_min,
        version_max,
        cipher_suites,
        ..Tls::default()
    };
    let peer = Tls {
        cert_file: path("peer-cert-file"),
        key_file: path("peer-key-file"),
        client_cert_file: path("peer-client-cert-file"),
        client_key_file: path("peer-client-key-file"),
        trusted_ca_file: path("peer-trusted-ca-file"),
        client_cert_auth: settings.bool("peer-client-cert-auth"),
        crl_file: path("peer-crl-file"),
        allowed_cns: settings.list("peer-cert-allowed-cn"),
        allowed_hostnames: settings.list("peer-cert-allowed-hostname"),
        skips_client_san_verification: settings.bool("peer-skip-client-san-verification"),
        ..client.clone()
    };
    Ok((
        Security { tls: client, is_automatic: settings.bool("auto-tls") },
        Security { tls: peer, is_automatic: settings.bool("peer-auto-tls") },
    ))
}

/// Checks URLs against certificates: https needs one, and client certificates need https.
pub(super) fn check_urls(config: &mut Config) -> Result<(), Error> {
    let (client, peer) = (&config.client_security, &config.peer_security);
    let listens_encrypted = |urls: &UrlList| urls.iter().find(|url| url.is_tls()).cloned();
    if let Some(url) = listens_encrypted(&config.listen_peer_urls)
        && !peer.has_certificate()
    {
        return Err(Error::NoPeerCertificate(url.address().to_owned()));
    }
    for urls in [&config.listen_client_urls, &config.listen_client_http_urls] {
        if let Some(url) = listens_encrypted(urls)
            && !client.has_certificate()
        {
            return Err(Error::NoClientCertificate(url.to_string()));
        }
    }
    let is_for_grpc =
        |url: &&Url| config.listen_client_urls.iter().any(|other| other.address() == url.address());
    if let Some(url) = config.listen_client_http_urls.iter().find(is_for_grpc) {
        return Err(Error::GrpcAndHttpUrl(url.to_string()));
    }
    if listens_encrypted(&config.listen_metrics_urls).is_some() && !client.has_certificate() {
        return Err(Error::NoMetricsCertificate);
    }
    peer.check_enforced(UrlKind::Peer, listens_encrypted(&config.listen_peer_urls).is_some())?;
    // Only gRPC takes a certificate as a login. The other rules may be meant for the HTTP or
    // metrics ports alone, or for the connections of a shadow.
    let has_other_tls_url = [&config.listen_client_http_urls, &config.listen_metrics_urls]
        .into_iter()
        .any(|urls| listens_encrypted(urls).is_some());
    let has_tls_url = listens_encrypted(&config.listen_client_urls).is_some()
        || has_other_tls_url && !client.tls.client_cert_auth;
    if has_tls_url || client.tls.client_cert_auth || !config.joining.is_shadow {
        client.check_enforced(UrlKind::Client, has_tls_url)?;
    }
    let mut warnings = Vec::new();
    let clients = config.listen_client_urls.iter().chain(&config.listen_client_http_urls);
    let clients = clients.map(|url| (UrlKind::Client, client, url));
    let peers = config.listen_peer_urls.iter().map(|url| (UrlKind::Peer, peer, url));
    for (kind, security, url) in peers.chain(clients).filter(|(_, _, url)| !url.is_tls()) {
        if security.has_certificate() {
            warnings.push(Warning::UnusedCertificate { kind, url: url.to_string() });
        }
        if security.tls.client_cert_auth {
            warnings.push(Warning::UnusedCertAuth { kind, url: url.to_string() });
        }
    }
    for (kind, security) in [(UrlKind::Peer, peer), (UrlKind::Client, client)] {
        if security.is_automatic && !security.tls.is_empty() {
            warnings.push(Warning::UnusedAutoTls(kind));
        }
    }
    config.warnings.extend(warnings);
    Ok(())
}
