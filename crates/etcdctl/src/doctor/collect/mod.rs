//! Collects the facts about a cluster. Members are asked concurrently, every call has a timeout, and every loop a bound.
//!
//! ```text
//!   endpoint.rs   asks one endpoint        merge.rs          responses by endpoint → facts by member
//!   hashes.rs     comparable hashes        certificates.rs   the chains of listeners and of --cert
//! ```

mod certificates;
mod endpoint;
mod hashes;
mod merge;

use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use retcd_api::etcdserverpb::Member;
use tokio::time::{sleep, timeout};

use super::facts::{Facts, MemberFacts};
use super::rules;
use crate::connector::Connector;
use crate::diagnosis::{is_same, known_list, time_limit};

/// The pause before a possibly transient problem is checked again.
const RECHECK_PAUSE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Without `hash_timeout` no hashes are requested.
pub(crate) async fn collect(connector: &Connector, hash_timeout: Option<Duration>) -> Facts {
    let mut endpoints = connector.config.endpoints.clone();
    let lists = join_all(endpoints.iter().map(async |url| {
        known_list(&endpoint::client(connector, url).ok()?.with_timeout(time_limit(connector)))
            .await
    }))
    .await;
    add_client_urls(
        connector,
        &mut endpoints,
        lists.iter().flatten().flat_map(|list| &list.members),
    );
    let mut facts = ask_all(connector, &endpoints).await;

    let asked = endpoints.len();
    add_client_urls(connector, &mut endpoints, facts.members.iter().map(|it| &it.member));
    let has_unconfirmed = facts.members.iter().any(merge::is_unconfirmed);
    if endpoints.len() > asked || has_unconfirmed || rules::may_be_transient(&facts) {
        sleep(RECHECK_PAUSE).await;
        let earlier = std::mem::replace(&mut facts, ask_all(connector, &endpoints).await);
        merge::mark_hanging(&earlier, &mut facts);
    }

    // Only a member with a quorum is sure to have the cluster's log.
    let current = facts.members.iter().filter(|it| it.serves_reads());
    let committed = current.filter_map(|it| Some(it.status()?.raft_index)).min().unwrap_or(0);
    let lags = facts.members.iter_mut().map(|member| measure_lag(connector, member, committed));
    join_all(lags).await;
    facts.chains = certificates::collect(connector, &facts).await;
    if let Some(limit) = hash_timeout {
        hashes::collect(connector, &mut facts, limit).await;
    }
    facts
}

fn add_client_urls<'a>(
    connector: &Connector,
    endpoints: &mut Vec<String>,
    members: impl Iterator<Item = &'a Member>,
) {
    for url in members.flat_map(|member| &member.client_ur_ls) {
        if connector.may_call(url) && !endpoints.iter().any(|known| is_same(url, known)) {
            endpoints.push(url.clone());
        }
    }
}

async fn ask_all(connector: &Connector, endpoints: &[String]) -> Facts {
    let responses = join_all(endpoints.iter().map(|url| endpoint::ask(connector, url))).await;
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
    Facts { now, ..merge::merge(&responses, &connector.config.endpoints) }
}

/// Waits until a member has applied `committed`. A difference of indexes alone means nothing under load.
async fn measure_lag(connector: &Connector, member: &mut MemberFacts, committed: u64) {
    let Some(status) = member.status().filter(|it| it.leader != 0 && !member.serves_reads()) else {
        return;
    };
    let Ok(client) = endpoint::client(connector, &member.seen.endpoint) else { return };
    let mut applied = status.raft_applied_index;
    let caught_up = async {
        while applied < committed {
            sleep(POLL_INTERVAL).await;
            applied = client.status().await.map_or(applied, |status| status.raft_applied_index);
        }
    };
    if timeout(connector.command_timeout, caught_up).await.is_err() {
        member.unapplied_entries = committed.saturating_sub(applied);
    }
}
