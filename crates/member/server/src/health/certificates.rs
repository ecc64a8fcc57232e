//! The expiry of the certificates and CAs that this member uses, as conditions and as a metric.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use retcd_config::{Config, Security, UrlKind};
use retcd_go_format::time::{timestamp, utc};
use retcd_health::condition::{self, Code, Condition};
use retcd_net::Url;
use retcd_net::tls::{CertificateFile, CertificatesInUse, Settings};
use retcd_telemetry::metrics::Metrics;

use super::Health;

const PERIOD: Duration = Duration::from_secs(2);
const NOTICE_SECONDS: i64 = 30 * 24 * 3600;

/// The result of the last look at the files.
#[derive(Default)]
pub(super) struct Expiry {
    pub(super) conditions: Vec<Condition>,
    /// The first end of a validity period, by the flag that names the file.
    ends: BTreeMap<String, i64>,
}

/// Follows the files, since each new connection reads them too.
pub(crate) async fn track(health: &Health) {
    let config = &health.config;
    let mut files: [CertificatesInUse; 2] = Default::default();
    // Nobody verifies the certificates of `--auto-tls`, and it ignores the CA file.
    let given = |security: &Security| {
        (!security.is_automatic || !security.tls.is_empty()).then(|| security.tls.clone())
    };
    loop {
        let members = health.reader.members();
        let peer_urls = members.iter().flat_map(|member| &member.peer_urls);
        let dials_tls = peer_urls.flat_map(|url| Url::parse(url)).any(|url| url.is_tls());
        let uses_peer_tls = dials_tls || config.listen_peer_urls.iter().any(Url::is_tls);
        let used = [
            (UrlKind::Client, given(&config.client_security).filter(|_| serves_tls(config))),
            (UrlKind::Peer, given(&config.peer_security).filter(|_| uses_peer_tls)),
        ];
        let mut expiry = Expiry::default();
        if used.iter().any(|(_, settings)| settings.is_some()) {
            let read = tokio::task::spawn_blocking(move || {
                for ((kind, settings), files) in used.iter().zip(&mut files) {
                    if let Some(settings) = settings {
                        files.refresh(settings);
                        expiry.add(*kind, settings, files);
                    }
                }
                (expiry, files)
            });
            let Ok(read) = read.await else { return };
            (expiry, files) = read;
        }
        *health.expiry.lock() = expiry;
        tokio::time::sleep(PERIOD).await;
    }
}

/// Whether a port for clients or metrics has TLS. Otherwise the member never reads their files.
pub(super) fn serves_tls(config: &Config) -> bool {
    [&config.listen_client_urls, &config.listen_client_http_urls, &config.listen_metrics_urls]
        .iter()
        .any(|urls| urls.iter().any(Url::is_tls))
}

/// What the names of the TLS flags begin with.
pub(super) fn flag_prefix(kind: UrlKind) -> &'static str {
    match kind {
        UrlKind::Client => "",
        UrlKind::Peer => "peer-",
    }
}

impl Expiry {
    fn add(&mut self, kind: UrlKind, settings: &Settings, files: &CertificatesInUse) {
        let now = timestamp(SystemTime::now()).as_second();
        for (file, certificate) in files.at(now) {
            let (flag, noun, advice) = match file {
                CertificateFile::Own => ("cert-file", "certificate", "replace the file"),
                // Unlike etcd's, the gateway does not dial the client port.
                CertificateFile::Client if kind == UrlKind::Client => continue,
                CertificateFile::Client => ("client-cert-file", "certificate", "replace the file"),
                CertificateFile::Authorities => {
                    ("trusted-ca-file", "CA", "install its successor at all members and clients")
                }
            };
            let flag = format!("{}{flag}", flag_prefix(kind));
            if let Some((code, verb, time)) = problem(&certificate.valid, now) {
                let evidence = format!(
                    "the {noun} {:?} in --{flag}={} {verb} {}Z; {advice}",
                    certificate.names.common_name,
                    file.path(settings).display(),
                    utc(time),
                );
                self.conditions.push(condition::new(code, &evidence));
            }
            let end = self.ends.entry(flag).or_insert(i64::MAX);
            *end = (*end).min(*certificate.valid.end());
        }
    }
}

/// What is wrong now with the certificates in files that the member does not use yet.
pub(super) fn invalid(kind: UrlKind, settings: &Settings) -> impl Iterator<Item = String> {
    let (mut files, mut expiry) = (CertificatesInUse::default(), Expiry::default());
    files.refresh(settings);
    expiry.add(kind, settings, &files);
    let invalid = expiry.conditions.into_iter().filter(|it| it.code() == Code::CertificateInvalid);
    invalid.map(|it| it.evidence)
}

fn problem(valid: &RangeInclusive<i64>, now: i64) -> Option<(Code, &'static str, i64)> {
    let (start, end) = (*valid.start(), *valid.end());
    // Short-lived certificates are renewed automatically, usually with a third of the lifetime left.
    let notice = NOTICE_SECONDS.min((end - start) / 4);
    if now > end {
        Some((Code::CertificateInvalid, "expired at", end))
    } else if now < start {
        Some((Code::CertificateInvalid, "is not valid before", start))
    } else {
        (end - now < notice).then_some((Code::CertificateExpiring, "expires at", end))
    }
}

#[expect(clippy::cast_precision_loss, reason = "certificates end before the year 10000")]
pub(crate) fn sample(health: &Health, metrics: &Metrics) {
    let gauge = &metrics.certificate_expiry_timestamp_seconds;
    gauge.clear();
    for (flag, end) in &health.expiry.lock().ends {
        gauge.with([flag]).set(*end as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notice_is_30_days_or_a_quarter_of_the_lifetime() {
        const DAY: i64 = 24 * 3600;
        for (lifetime, today, expected) in [
            (365, -1, Some(Code::CertificateInvalid)),
            (365, 335, None),
            (365, 336, Some(Code::CertificateExpiring)),
            (365, 366, Some(Code::CertificateInvalid)),
            (8, 6, None),
            (8, 7, Some(Code::CertificateExpiring)),
        ] {
            let code = problem(&(0..=lifetime * DAY), today * DAY).map(|(code, ..)| code);
            assert_eq!(code, expected, "day {today} of {lifetime}");
        }
    }
}
