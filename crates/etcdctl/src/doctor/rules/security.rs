//! Rules for this program's access to the cluster, and for certificates.

use std::collections::BTreeSet;

use retcd_go_format::time::DateTime;

use super::fixes::{etcdctl, etcdctl_at, shell};
use crate::doctor::facts::{Chain, ChainSource, Facts, Missing};
use crate::doctor::report::Severity::{Critical, Warning};
use crate::doctor::report::{Check, Fix, Severity};

const EXPIRY_NOTICE_SECONDS: i64 = 30 * 24 * 3600;

pub(super) fn access(facts: &Facts, check: &mut Check) {
    for (endpoint, cause) in &facts.silent_endpoints {
        let advice =
            "Start the member, or correct --endpoints and the TLS flags, until this succeeds.";
        let fix = Fix::new(advice, [etcdctl_at(endpoint, &["endpoint", "status"])]);
        let message = format!("An endpoint cannot be examined: {cause}.");
        check.report(
            "endpoint-unreachable",
            Severity::critical_if(facts.members.is_empty()),
            message,
            fix,
        );
    }
    if let Some(Missing::Other(reason)) = &facts.missing_list {
        let message = format!("No endpoint returns the member list: {reason}.");
        let fix = Fix::new("Use the client URL of a voter.", [etcdctl_at("URL", &["doctor"])]);
        check.report("no-member-list", Warning, message, fix);
    }
    let reasons = facts.members.iter().flat_map(|it| {
        [it.seen.status.as_ref().err(), it.seen.list.as_ref().err(), it.digest.as_ref().err()]
    });
    let reasons: Vec<&Missing> = reasons.flatten().collect();
    let (id, message) = match &facts.login_error {
        Some(error) if !facts.members.is_empty() => {
            ("login-failed", format!("The login has failed: {error}."))
        }
        _ if reasons.contains(&&Missing::Login) => (
            "login-required",
            "Authentication is enabled, and some checks need a login.".to_owned(),
        ),
        _ if reasons.contains(&&Missing::Permission) => (
            "permission-denied",
            "The user lacks the root role, which some checks need.".to_owned(),
        ),
        _ => return,
    };
    let advice = "Log in at a voter as a user with the root role. Without a quorum, use that user's client certificate.";
    check.report(
        id,
        Warning,
        message,
        Fix::new(advice, [etcdctl(facts, &["doctor", "--user", "root"])]),
    );
}

pub(super) fn certificates(facts: &Facts, check: &mut Check) {
    if facts.chains.is_empty() {
        check.skip("TLS is not in use");
    }
    let mut authorities = BTreeSet::new();
    for Chain { source, periods } in &facts.chains {
        if let Err(reason) = periods {
            check.skip(format!("{source}: {reason}"));
        }
        for (position, period) in periods.iter().flatten().enumerate() {
            let (start, end, is_ca) = (*period.start(), *period.end(), position > 0);
            // Short-lived certificates are renewed automatically, usually when a third of their lifetime is left.
            let notice = EXPIRY_NOTICE_SECONDS.min((end - start) / 4);
            let (id, severity, verb, time) = if facts.now > end {
                ("certificate-invalid", Critical, "expired at", end)
            } else if facts.now < start {
                ("certificate-invalid", Critical, "is not valid before", start)
            } else if end - facts.now < notice {
                ("certificate-expiring", Warning, "expires at", end)
            } else {
                continue;
            };
            // A CA is in many chains.
            if is_ca && !authorities.insert((start, end)) {
                continue;
            }
            let subject = if is_ca { "A CA of the" } else { "The" };
            let message = format!("{subject} {source} {verb} {}Z.", DateTime::from_unix(time));
            check.report(id, severity, message, renew(source, is_ca));
        }
    }
}

fn renew(source: &ChainSource, is_ca: bool) -> Fix {
    if is_ca {
        let advice =
            "Renew the CA certificate, and install it at all members and clients. For a root CA:";
        let command = [
            "openssl", "x509", "-in", "CA_CERT", "-signkey", "CA_KEY", "-days", "3650", "-out",
            "NEW_CERT",
        ];
        return Fix::new(advice, [shell(&command)]);
    }
    let flag = match source {
        ChainSource::ClientUrl(_) => "--cert-file",
        ChainSource::PeerUrl(_) => "--peer-cert-file",
        ChainSource::Own => "--cert",
    };
    let advice =
        format!("Renew it, and replace the file in {flag}. No restart is needed. With OpenSSL 3:");
    Fix::new(
        advice,
        ["openssl x509 -x509toreq -copy_extensions copy -in CERT -signkey KEY -out CSR".to_owned(),
            "openssl x509 -req -copy_extensions copy -in CSR -CA CA_CERT -CAkey CA_KEY -days 365 -out NEW_CERT".to_owned()],
    )
}
