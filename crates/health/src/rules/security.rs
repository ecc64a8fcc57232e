//! Rules for this program's access to the cluster, and for certificates.

use std::collections::BTreeSet;

use retcd_go_format::time::DateTime;

use crate::facts::{Chain, ChainSource, Facts, MemberFacts, Missing, names};
use crate::plan::{Action, Remedy, Step};
use crate::report::Severity::{Critical, Warning};
use crate::report::{Check, Severity};

const EXPIRY_NOTICE_SECONDS: i64 = 30 * 24 * 3600;

pub(super) fn access(facts: &Facts, check: &mut Check) {
    for (endpoint, cause) in &facts.silent_endpoints {
        let advice = "Correct the TLS flags, or name a running member in --endpoints. Start this \
                      member only if it has its data directory and is not declared lost. An etcd \
                      member that starts without a quorum answers no client: if the quorum is lost \
                      for good, see \"Disaster recovery\" in the manual.";
        let status = facts.etcdctl_at(endpoint, &["endpoint", "status"]);
        let fix = Remedy::Now(Step::new(Action::Repair, advice, [status]));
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
        let fix = Remedy::Now(Step::advice("Pass the client URL of a voter in --endpoints.", []));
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
    let advice = "Check --user and its password; the user needs the root role. A password login \
                  needs a cluster that commits writes; otherwise use that user's client certificate.";
    check.report(id, Warning, message, Remedy::Now(Step::advice(advice, [])));
}

pub(super) fn certificates(facts: &Facts, check: &mut Check) {
    peer_ports(facts, check);
    if facts.chains.is_empty() && check.findings.is_empty() {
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
            let (id, severity, verb, time) = if facts.request.now > end {
                ("certificate-invalid", Critical, "expired at", end)
            } else if facts.request.now < start {
                ("certificate-invalid", Critical, "is not valid before", start)
            } else if end - facts.request.now < notice {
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
            check.report(id, severity, message, Remedy::Now(renew(source, is_ca)));
        }
    }
}

fn peer_ports(facts: &Facts, check: &mut Check) {
    let is_open = |member: &&MemberFacts| {
        member.has_open_peer_port == Some(true)
            || facts.has_authentication && member.shows_open_peer_port()
    };
    let open: Vec<_> = facts.members.iter().filter(is_open).collect();
    if open.is_empty() {
        return;
    }
    let message = format!(
        "Authentication is enabled, but the peer port of {} requires no client certificate. Any \
         host that reaches it can read and change all data.",
        names(open)
    );
    let advice = "Let only members reach the peer ports, and enable peer mTLS: see \"TLS and mTLS\" \
                  in the manual.";
    check.report("peer-port-open", Warning, message, Remedy::WhenHealthy(Step::advice(advice, [])));
}

fn renew(source: &ChainSource, is_ca: bool) -> Step {
    if is_ca {
        let advice = "Renew the CA certificate, and install it at all members and clients. For a \
                      root CA, with its files in CA_CERT and CA_KEY:";
        let command = r#"openssl x509 -in "${CA_CERT:?}" -signkey "${CA_KEY:?}" -days 3650 -out "$CA_CERT.new""#;
        return Step::advice(advice, [command.to_owned()]);
    }
    let flag = match source {
        ChainSource::ClientUrl(_) => "--cert-file",
        ChainSource::PeerUrl(_) => "--peer-cert-file",
        ChainSource::Own => "--cert",
    };
    let advice = format!(
        "Renew each such certificate, and replace the file in {flag}. No restart is needed. With \
         OpenSSL 3, and the files in CERT, KEY, CA_CERT and CA_KEY:"
    );
    let commands = [
        r#"openssl x509 -x509toreq -copy_extensions copy -in "${CERT:?}" -signkey "${KEY:?}" -out "$CERT.csr""#,
        r#"openssl x509 -req -copy_extensions copy -in "$CERT.csr" -CA "${CA_CERT:?}" -CAkey "${CA_KEY:?}" -days 365 -out "$CERT.new""#,
    ];
    Step::advice(advice, commands.map(str::to_owned))
}
