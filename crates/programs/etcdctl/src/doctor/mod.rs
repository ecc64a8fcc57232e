//! The parts of `etcdctl doctor` beyond the [survey](crate::survey).
//!
//! ```text
//!   certificates.rs   the chains of listeners and of --cert    output.rs   the report as text
//!   hashes.rs         comparable hashes                        bundle.rs   the file for a bug report
//! ```

mod bundle;
mod certificates;
mod hashes;
mod output;

use std::time::Duration;

use futures_util::future::join_all;
use retcd_api::etcdserverpb::AuthStatusRequest;
use retcd_client::Consistency;
use retcd_command_line::{Exit, Failure};
use retcd_health::Severity;
use retcd_health::facts::{Facts, MemberFacts, Missing, Scope};
use tokio::time::{sleep, timeout};

pub(crate) use self::bundle::save_bundle;
pub(crate) use self::hashes::add_hashes;
pub(crate) use self::output::{severity_label, text, verdict_style};
use crate::connector::Connector;
use crate::diagnosis::Denial;
use crate::survey::{Surveyor, endpoint};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

const EXIT_WARNING: Exit = Exit::Child(6);
const EXIT_CRITICAL: Exit = Exit::Child(7);

/// The exit code of an examination whose report has been printed.
pub(crate) fn outcome(facts: &Facts, severity: Option<Severity>) -> Result<(), Failure> {
    match severity {
        _ if facts.members.is_empty() => Err(Failure::silent(Exit::BadConnection)),
        Some(Severity::Critical) => Err(Failure::silent(EXIT_CRITICAL)),
        Some(Severity::Warning) => Err(Failure::silent(EXIT_WARNING)),
        None => Ok(()),
    }
}

/// Collects all facts except the hashes.
pub(crate) async fn collect(connector: &Connector, lost: &[u64]) -> Facts {
    let mut surveyor = Surveyor::new(connector, Scope::Members, connector.command_timeout);
    surveyor.request.lost = lost.to_vec();
    let mut facts = surveyor.take_settled().await;
    // Only a member with a quorum is sure to have the cluster's log.
    let current = facts.members.iter().filter(|it| it.serves_reads());
    let committed = current.filter_map(|it| Some(it.status()?.raft_index)).min().unwrap_or(0);
    join_all(facts.members.iter_mut().map(|it| measure_lag(connector, it, committed))).await;
    let serving = facts.members.iter_mut().filter(|it| it.serves_reads());
    join_all(serving.map(|it| confirm_revision(connector, it))).await;
    facts.chains = certificates::collect(connector, &facts).await;
    facts.has_authentication = has_authentication(connector, &facts).await;
    facts
}

/// `AuthStatus` appends to the log, so it is called only if a finding depends on it.
async fn has_authentication(connector: &Connector, facts: &Facts) -> bool {
    let members = || facts.members.iter();
    if members()
        .any(|it| it.has_open_peer_port == Some(true) || it.seen.status == Err(Missing::Login))
    {
        return true;
    }
    let may_have_users = |member: &&MemberFacts| {
        member.serves_reads()
            && member.has_open_peer_port.is_none()
            && !member.member.is_learner
            && member.metric("etcd_debugging_auth_revision").is_none_or(|revision| revision > 1)
    };
    let is_needed = members().any(MemberFacts::shows_open_peer_port);
    let Some(member) = members().find(may_have_users).filter(|_| is_needed) else { return false };
    let client = endpoint::client(connector, &member.seen.endpoint, connector.command_timeout);
    match async { client?.auth_status(AuthStatusRequest {}).await }.await {
        Ok(status) => status.enabled,
        Err(error) => Denial::of(&error).is_some(),
    }
}

/// After this read, the member has each revision of its cluster that the survey has seen anywhere.
async fn confirm_revision(connector: &Connector, member: &mut MemberFacts) {
    let client = endpoint::client(connector, &member.seen.endpoint, connector.command_timeout);
    if let Ok(client) = client
        && client.members(Consistency::Linearizable).await.is_ok()
        && let Some(header) = client.status().await.ok().and_then(|it| it.header)
        && header.member_id == member.id()
    {
        member.current_revision = header.revision;
    }
}

/// Waits until a member has applied `committed`. A difference of indexes alone means nothing under
/// load.
async fn measure_lag(connector: &Connector, member: &mut MemberFacts, committed: u64) {
    let Some(status) = member.status().filter(|it| it.leader != 0 && !member.serves_reads()) else {
        return;
    };
    let limit = connector.command_timeout;
    let Ok(client) = endpoint::client(connector, &member.seen.endpoint, limit) else { return };
    let mut applied = status.raft_applied_index;
    let caught_up = async {
        while applied < committed {
            sleep(POLL_INTERVAL).await;
            applied = client.status().await.map_or(applied, |status| status.raft_applied_index);
        }
    };
    if timeout(limit, caught_up).await.is_err() {
        member.unapplied_entries = committed.saturating_sub(applied);
    }
}
