//! First start of a member that a running cluster has added, by `member add` or by `--join`.

use std::path::Path;
use std::time::Instant;

use retcd_config::Config;
use retcd_net::{DNS_TIMEOUT, UrlList, are_same};
use retcd_peer::Ids;
use retcd_peer::client::PeerMemberList;
use retcd_state_machine::cluster::{Member, MemberKind};

use super::checks::{check_pin, refuse_old_members};
use super::error::Error;
use super::initial_cluster::{next_members, request_members};
use super::log::{Start, create_log};
use crate::context::StartContext;

/// A member that others have added to their cluster.
pub(crate) struct Joined {
    pub(crate) ids: Ids,
    /// All members of the cluster, including this member.
    pub(crate) members: Vec<Member>,
}

/// Creates the empty log of a joining member, which gets all data from the cluster.
pub(super) fn join(
    config: &Config,
    dir: &Path,
    joined: Joined,
    context: &StartContext<'_>,
) -> Result<Start, Error> {
    let Joined { ids, members } = joined;
    check_pin(config, ids.cluster)?;
    context.block_on(refuse_old_members(&members, config, context.dialer))?;
    Ok(Start::empty(ids, create_log(dir, ids, context)?, members))
}

/// Requests the member list from the other members of `--initial-cluster`, and finds this member in it.
///
/// A lagging member may not list this member yet, or may still list its predecessor. So the first response is final only if it
/// lists this member as unstarted.
pub(super) async fn find_running_cluster(
    config: &Config,
    context: &StartContext<'_>,
) -> Result<(Ids, Vec<Member>), Error> {
    let mut requests = request_members(config, context.dialer);
    let mut best = Err(Error::NoAnswer);
    while let Some(running) = next_members(&mut requests).await {
        match find_own_member(config, context.profile.kind, running) {
            Ok((ids, members))
                if members.iter().any(|it| it.id == ids.member && !it.is_published()) =>
            {
                return Ok((ids, members));
            }
            found if best.is_err() => best = found,
            _ => {}
        }
    }
    best
}

fn find_own_member(
    config: &Config,
    kind: MemberKind,
    running: PeerMemberList,
) -> Result<(Ids, Vec<Member>), Error> {
    let PeerMemberList { cluster_id, members } = running;
    let other = |reason: String| Error::OtherCluster {
        urls: members
            .iter()
            .flat_map(|member| &member.peer_urls)
            .cloned()
            .collect::<Vec<_>>()
            .join(","),
        reason,
    };
    if members.len() != config.initial_cluster.len() {
        return Err(other("member count is unequal".to_owned()));
    }
    let mut own = None;
    let deadline = Instant::now() + DNS_TIMEOUT;
    for (name, urls) in config.initial_cluster.members() {
        let has_these = |member: &&Member| {
            let theirs = UrlList::parse(&member.peer_urls.join(","));
            theirs.is_ok_and(|theirs| are_same(&theirs, urls, deadline).unwrap_or(false))
        };
        let known = members.iter().find(has_these);
        let known = known
            .ok_or_else(|| other(format!("unmatched member while checking PeerURLs ({urls})")))?;
        if name == config.name {
            check_kind(known.kind, kind)?;
            own = Some(known.id);
        }
    }
    let member = own.ok_or_else(|| other(format!("couldn't find local name {:?}", config.name)))?;
    Ok((Ids { member, cluster: cluster_id }, members))
}

/// Checks the flags against the kind the cluster added. An observer needs no flag, and any voter may be started as an arbiter.
fn check_kind(added: MemberKind, wanted: MemberKind) -> Result<(), Error> {
    match (added, wanted) {
        (MemberKind::Full | MemberKind::Arbiter, MemberKind::Observer)
        | (MemberKind::Observer, MemberKind::Arbiter)
        | (MemberKind::Arbiter, MemberKind::Full) => {
            Err(Error::OtherKind { added: added.name(), wanted: wanted.name() })
        }
        _ => Ok(()),
    }
}
