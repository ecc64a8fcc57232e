//! First start of a member that a running cluster has added, by `member add` or by `--join`.

use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use retcd_api::error::RpcError;
use retcd_config::Config;
use retcd_net::{DNS_TIMEOUT, UrlList, are_same};
use retcd_peer::client::{Client, ExpectedIds, PeerMemberList};
use retcd_peer::{Ids, MemberClient};
use retcd_state_machine::cluster::{Member, MemberKind};
use retcd_telemetry::reminder::Reminder;

use super::checks::{check_pin, refuse_old_members};
use super::error::Error;
use super::initial_cluster::{next_members, request_members};
use super::log::{Start, create_log};
use crate::context::StartContext;
use crate::replacement::waiting_host;
use crate::waiting_ports::WaitingPorts;

/// The pause between two rounds of requests.
const PAUSE: Duration = Duration::from_millis(200);
const WAITING: &str = "this member has no log, and waits until more voters confirm that it has not started before; \
                       start the missing members, or use `etcdutl recover` if they are lost";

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
    context.block_on(refuse_old_members(&members, Some(ids.member), context.dialer))?;
    Ok(Start::empty(ids, create_log(dir, ids, context)?, members))
}

/// Requests the member list from the other members of `--initial-cluster`, and finds this member in
/// it. Waits until enough members have answered to prove that this member has not started before.
pub(super) async fn find_running_cluster(
    config: &Config,
    context: &StartContext<'_>,
) -> Result<(Ids, Vec<Member>), Error> {
    let ports = WaitingPorts::new(config, context.client_listeners);
    let sign = Some("it has --initial-cluster-state=existing".to_owned());
    let host = waiting_host(config, context.profile.kind, sign);
    let _answers = context.serve_as(Some(&host), config).map_err(Error::Listen)?;
    let mut warning = Reminder::default();
    let mut has_waited = false;
    let is_recent = |time: Instant| time.elapsed() < 2 * config.peer_timeout();
    let (mut unlisted_since, mut first_silence) = (Instant::now(), None);
    loop {
        match ask_members(config, context).await {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => (has_waited, unlisted_since) = (true, Instant::now()),
            // Members refuse this host's certificate until DNS has its new address.
            Err(Error::NoAnswer)
                if has_waited || is_recent(*first_silence.get_or_insert_with(Instant::now)) => {}
            // If the leader fails after `member add`, the others apply it only after an election.
            Err(error @ Error::OtherCluster { .. }) if is_recent(unlisted_since) => {
                tracing::info!(%error, "requesting the member list again");
            }
            Err(error) => return Err(error),
        }
        // Without any answer, nothing is known that would justify the advice.
        if has_waited {
            ports.set_reason(WAITING, RpcError::NoLeader);
            if warning.is_due() {
                tracing::warn!("{WAITING}");
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// One round of requests. `None` if too few members have answered.
///
/// A lagging member may not list this member yet, may still list its predecessor, or may not know
/// that it has started. So no single answer is final.
async fn ask_members(
    config: &Config,
    context: &StartContext<'_>,
) -> Result<Option<(Ids, Vec<Member>)>, Error> {
    let mut requests = request_members(config, context.dialer, true);
    let mut answers: Vec<Answer> = Vec::new();
    while let Some(list) = next_members(&mut requests).await {
        if answers.iter().any(|answer| answer.list.has_responder_of(&list)) {
            continue;
        }
        let own = find_own_member(config, context.profile.kind, &list.members).await;
        answers.push(Answer { list, own });
        if let Some((Evidence::Unstarted, ..)) = best_evidence(&answers, 0) {
            break;
        }
    }
    let mut best = best_evidence(&answers, 0);
    if let Some((Evidence::Insufficient, ..)) = best {
        best = best_evidence(&answers, count_waiting_hosts(config, context).await);
    }
    match best {
        Some((Evidence::Unstarted, member, list)) => {
            Ok(Some((Ids { cluster: list.cluster_id, member }, list.members.clone())))
        }
        Some((Evidence::Insufficient, ..)) => Ok(None),
        Some((Evidence::Started, member, _)) => Err(Error::AlreadyBootstrapped(member)),
        None => Err(answers.pop().and_then(|it| it.own.err()).unwrap_or(Error::NoAnswer)),
    }
}

struct Answer {
    list: PeerMemberList,
    /// The ID that the list has for this member.
    own: Result<u64, Error>,
}

/// The most favorable evidence for any of this member's IDs, with that ID and its list.
fn best_evidence(
    answers: &[Answer],
    waiting_hosts: usize,
) -> Option<(Evidence, u64, &PeerMemberList)> {
    let lists: Vec<_> = answers.iter().map(|answer| &answer.list).collect();
    let found = answers.iter().filter_map(|it| Some((*it.own.as_ref().ok()?, &it.list)));
    let judged = found.map(|(own, list)| (evidence(own, list, &lists, waiting_hosts), own, list));
    judged.max_by_key(|(evidence, ..)| *evidence)
}

/// How many other hosts of `--initial-cluster` answer that they have no log either.
async fn count_waiting_hosts(config: &Config, context: &StartContext<'_>) -> usize {
    let others = config.initial_cluster.members().filter(|(name, _)| *name != config.name);
    let waits = async |(_, urls): (&str, &UrlList)| {
        let member = MemberClient::new(context.dialer, &urls.to_strings(), ExpectedIds::default());
        let host = member.ask(config.peer_timeout(), Client::applicant).await;
        host.is_ok_and(|host| host.urls().any(|url| urls.contains(&url)))
    };
    join_all(others.map(waits)).await.into_iter().filter(|waits| *waits).count()
}

/// What member lists prove about a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    Started,
    Insufficient,
    Unstarted,
}

/// Judges the member `own` of `list`. `answers` are the lists of distinct members.
///
/// A quorum has committed the publication of a started member. So the answers must come from so
/// many other voters that one of them is in every quorum. The first members of a cluster would wait
/// for each other, so it is also enough that all voters answer, some as hosts that wait without a
/// log, and none knows of a started member.
fn evidence(
    own: u64,
    list: &PeerMemberList,
    answers: &[&PeerMemberList],
    waiting_hosts: usize,
) -> Evidence {
    let answers = || answers.iter().filter(|answer| answer.cluster_id == list.cluster_id);
    let started = || answers().flat_map(|it| &it.members).filter(|member| member.is_published());
    if started().any(|member| member.id == own) {
        return Evidence::Started;
    }
    let voters = || list.members.iter().filter(|member| !member.is_learner);
    let is_other_voter = |id| id != own && voters().any(|voter| voter.id == id);
    let witnesses = answers().filter(|answer| answer.responder.is_none_or(is_other_voter)).count();
    let quorum = voters().count() / 2 + 1;
    let is_new = started().next().is_none() && witnesses + waiting_hosts + 1 >= voters().count();
    if witnesses + quorum > voters().count() || is_new {
        Evidence::Unstarted
    } else {
        Evidence::Insufficient
    }
}

/// Pairs the members of `--initial-cluster` with the listed ones, and returns the ID of this member.
///
/// Equal URLs are paired first. Only the rest is compared by address, because a stale name may have
/// the address of another member.
async fn find_own_member(
    config: &Config,
    kind: MemberKind,
    members: &[Member],
) -> Result<u64, Error> {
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
    let parse = |member: &Member| UrlList::parse(&member.peer_urls.join(",")).unwrap_or_default();
    let mut unpaired: Vec<_> = members.iter().map(|member| (member, parse(member))).collect();
    let (mut pairs, mut inexact) = (Vec::new(), Vec::new());
    for (name, urls) in config.initial_cluster.members() {
        match unpaired.iter().position(|(_, theirs)| theirs == urls) {
            Some(position) => pairs.push((name, unpaired.remove(position).0)),
            None => inexact.push((name, urls)),
        }
    }
    let deadline = Instant::now() + DNS_TIMEOUT;
    for (name, urls) in inexact {
        let comparisons = unpaired.iter().map(|(_, theirs)| are_same(theirs, urls, deadline));
        let comparisons = join_all(comparisons).await;
        let mut same = (0..unpaired.len()).filter(|it| matches!(comparisons[*it], Ok(true)));
        let (Some(position), None) = (same.next(), same.next()) else {
            return Err(other(format!("unmatched member while checking PeerURLs ({urls})")));
        };
        pairs.push((name, unpaired.remove(position).0));
    }
    let own = pairs.into_iter().find(|(name, _)| *name == config.name);
    let (_, own) =
        own.ok_or_else(|| other(format!("couldn't find local name {:?}", config.name)))?;
    check_kind(own.kind, kind).map(|()| own.id)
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

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter per member, whose ID is its position: `v` and `l` for a voter and a learner, in
    /// capitals if it has started.
    fn list(responder: u64, members: &str) -> PeerMemberList {
        let member = |(letter, id): (char, u64)| Member {
            id,
            is_learner: letter.eq_ignore_ascii_case(&'l'),
            client_urls: Vec::from_iter(letter.is_uppercase().then(String::new)),
            ..Member::default()
        };
        let members = members.chars().zip(0..).map(member).collect();
        PeerMemberList { cluster_id: 1, members, responder: Some(responder) }
    }

    #[test]
    fn an_unstarted_member_needs_a_witness_in_every_quorum() {
        use Evidence::{Insufficient, Started, Unstarted};
        for (answers, expected) in [
            (&[(1, "vV")][..], Unstarted),
            (&[(1, "vVV")], Insufficient),
            (&[(1, "vVV"), (2, "vVV")], Unstarted),
            (&[(1, "vVV"), (2, "VVV")], Started),
            (&[(1, "vVVL"), (3, "vVVL")], Insufficient),
            (&[(1, "vVVV"), (2, "vVVV")], Unstarted),
            (&[(1, "lVV")], Unstarted),
            (&[(1, "lVVV")], Insufficient),
            (&[(1, "vvv")], Insufficient),
        ] {
            let lists: Vec<_> =
                answers.iter().map(|(from, members)| list(*from, members)).collect();
            let found = evidence(0, &lists[0], &lists.iter().collect::<Vec<_>>(), 0);
            assert_eq!(found, expected, "{answers:?}");
        }
        for (members, expected) in
            [("vvv", Unstarted), ("vVV", Insufficient), ("vvvv", Insufficient)]
        {
            let list = list(1, members);
            assert_eq!(evidence(0, &list, &[&list], 1), expected, "{members}");
        }
    }
}
