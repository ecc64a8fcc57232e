//! Rules for this program's access to the cluster, and for certificates.

use std::collections::BTreeSet;

use retcd_go_format::time::utc;

use crate::condition::Code;
use crate::facts::{Chain, ChainSource, Facts, Issuer, MemberFacts, Missing, names};
use crate::plan::{Action, Remedy, Step};
use crate::report::Severity::{Critical, Warning};
use crate::report::{Check, Severity};

const EXPIRY_NOTICE_SECONDS: i64 = 30 * 24 * 3600;
/// A member's start time and a CA's first moment come from different clocks.
const START_TOLERANCE_SECONDS: i64 = 60;

pub(super) fn access(facts: &Facts, check: &mut Check) {
    for (endpoint, cause) in &facts.silent_endpoints {
        let advice = "Correct the TLS flags, or name a running member in --endpoints. Start this \
                      member only if it has its data directory and is not declared lost. An etcd \
                      member that starts without a quorum answers no client: if the quorum is lost \
                      for good, see \"Disaster recovery\" in the manual.";
        let status = facts.etcdctl_at(endpoint, &["endpoint", "status"]);
        let fix = Remedy::Now(Step::new(Action::Repair, advice, [status]));
        let message = format!("An endpoint cannot be examined: {cause}.");
        let severity = Severity::critical_if(facts.members.is_empty());
        check.report("endpoint-unreachable", severity, message, fix);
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
                  needs a cluster that commits writes; otherwise use that user's client certificate. If \
                  the quorum is lost for good, see \"Disaster recovery\" in the manual.";
    check.report(id, Warning, message, Remedy::Now(Step::advice(advice, [])));
}

pub(super) fn certificates(facts: &Facts, check: &mut Check) {
    peer_ports(facts, check);
    if facts.chains.is_empty() && check.findings.is_empty() {
        check.skip("TLS is not in use");
    }
    for member in &facts.members {
        for condition in member.conditions() {
            let (id, severity, problem) = match condition.code() {
                Code::CertificateExpiring => ("certificate-expiring", Warning, "expires soon"),
                Code::CertificateInvalid => ("certificate-invalid", Critical, "is not valid now"),
                _ => continue,
            };
            let message = format!("A certificate or CA of {} {problem}.", member.name);
            check.report(id, severity, message, renew(id)).about(member).with_evidence(condition);
        }
    }
    let is_trusted_peer =
        |it: &Chain| it.issuer == Issuer::Trusted && matches!(it.source, ChainSource::PeerUrl(_));
    let mut authorities = BTreeSet::new();
    for Chain { source, periods, issuer } in &facts.chains {
        let periods = periods.as_ref().inspect_err(|gap| check.skip(format!("{source}: {gap}")));
        let (Ok(periods), member) = (periods, owner(facts, source)) else { continue };
        if member.is_some_and(|it| is_settled(it, source, *issuer)) {
            continue;
        }
        match (member.zip(periods.last()), issuer, source) {
            (Some((member, ca)), Issuer::Trusted, _) => {
                loaded_authority(member, *ca.start(), check);
            }
            (Some(_), _, ChainSource::PeerUrl(_)) if facts.chains.iter().any(is_trusted_peer) => {
                let message = format!("Unlike others, the {source} fails against --cacert.");
                let step = Step::advice("Check that all members trust its CA and its names.", []);
                check.report("certificate-untrusted", Warning, message, Remedy::Now(step));
            }
            (Some((member, _)), _, ChainSource::PeerUrl(_)) if !member.is_retcd => {
                check.skip("the CA of the peer certificates is not in --cacert");
            }
            _ => {}
        }
        for (position, period) in periods.iter().enumerate() {
            let (start, end, is_ca) = (*period.start(), *period.end(), position > 0);
            // Short-lived certificates are renewed automatically, usually when a third of their lifetime is left.
            let notice = EXPIRY_NOTICE_SECONDS.min((end - start) / 4);
            let (id, verb, time) = if facts.request.now > end {
                ("certificate-invalid", "expired at", end)
            } else if facts.request.now < start {
                ("certificate-invalid", "is not valid before", start)
            } else if end - facts.request.now < notice {
                ("certificate-expiring", "expires at", end)
            } else {
                continue;
            };
            // A CA is in many chains.
            if is_ca && !authorities.insert((start, end)) {
                continue;
            }
            // A verifier may need neither a self-signed certificate nor all of a chain.
            let is_root = *issuer == Issuer::Trusted && position + 1 == periods.len();
            let is_verified = is_root || !is_ca && *issuer != Issuer::Itself && member.is_some();
            let severity = Severity::critical_if(id == "certificate-invalid" && is_verified);
            let subject = if is_ca { "A CA of the" } else { "The" };
            let message = format!("{subject} {source} {verb} {}Z.", utc(time));
            check.report(id, severity, message, renew(id));
        }
    }
}

fn owner<'a>(facts: &'a Facts, source: &ChainSource) -> Option<&'a MemberFacts> {
    facts.members.iter().find(|it| match source {
        ChainSource::ClientUrl(url) => it.endpoint() == url || it.member.client_ur_ls.contains(url),
        ChainSource::PeerUrl(url) => it.member.peer_ur_ls.contains(url),
        ChainSource::Own => false,
    })
}

/// Whether the member reports on its certificates itself, or has generated this one for peers that
/// do not verify it.
fn is_settled(member: &MemberFacts, source: &ChainSource, issuer: Issuer) -> bool {
    let is_automatic = issuer == Issuer::Itself
        && matches!(source, ChainSource::PeerUrl(_))
        && (member.is_retcd || member.has_flag("peer-auto-tls"));
    is_automatic || member.has(Code::CertificateExpiring) || member.has(Code::CertificateInvalid)
}

/// etcd reads its CA files only at its start, so it cannot have a CA that was `issued` later.
fn loaded_authority(member: &MemberFacts, issued: i64, check: &mut Check) {
    let started = member.metric("process_start_time_seconds").filter(|_| !member.is_retcd);
    let id = Some(member.hex_id());
    let is_known = check.findings.iter().any(|it| it.id == "ca-not-loaded" && it.member == id);
    let ca = member.setting("trusted-ca-file").or_else(|| member.setting("peer-trusted-ca-file"));
    let has_no_ca = member.host_settings().is_some() && ca.is_none();
    if started.is_some_and(|it| it + START_TOLERANCE_SECONDS < issued) && !is_known && !has_no_ca {
        let message = format!(
            "{} started before its CA certificate was issued, so it still trusts an earlier one, \
             which may expire first.",
            member.name
        );
        let step =
            Step::advice("Install the current CA, and restart the etcd members one at a time.", []);
        check.report("ca-not-loaded", Warning, message, Remedy::WhenHealthy(step)).about(member);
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

fn renew(finding: &str) -> Remedy {
    let advice = "Renew each such certificate, and replace its file: see \"TLS and mTLS\" in the \
                  manual. Install a renewed CA at all members and clients. etcd reads its CA files \
                  only at its start, so only then restart each etcd member: one that fails at once, \
                  and one that works only while all others work.";
    let step = Step::advice(advice, []);
    if finding == "certificate-invalid" { Remedy::Now(step) } else { Remedy::WhenHealthy(step) }
}
