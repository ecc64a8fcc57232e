//! The cluster service: the list of members and membership changes.
//!
//! A change is checked twice. Before the proposal, `--strict-reconfig-check` ensures that it does not cost the cluster its
//! quorum: enough members must have started and be connected. When the entry is applied, all members alike check that it is
//! valid: no id or URL is taken, and the member exists. A removal also needs the leader's confirmation that the others have all
//! data.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb as pb;
use retcd_api::raftpb::{ConfChange, ConfChangeType};
use retcd_http_server::grpc::Metadata;
use retcd_net::Url;
use retcd_peer::client;
use retcd_replica::redundancy::Shortfall;
use retcd_state_machine::Rejection;
use retcd_state_machine::cluster::{Member, MemberKind, member_id};

use super::{Services, legacy_access};
use crate::calls::{Answer, HeaderKind, decode, guard};
use crate::membership::admission;
use crate::membership::listing::{to_api, to_api_list};
use crate::node::leader_requests::Unknown;

/// How long a member must have been connected to count as healthy, as in etcd. Not a request timeout.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);
/// The part of the leader's log that a learner must have to be promoted, in percent.
const CAUGHT_UP_PERCENT: u64 = 90;
/// The pause after a failed attempt to forward or propose a change. It does not limit how long an attempt takes.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn member_list(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::MemberListRequest = decode(message)?;
    legacy_access::check(services, metadata, "MemberList").await?;
    if request.linearizable {
        services.node.reads.read_barrier().await?;
    }
    let members = to_api_list(services.reader.members(), metadata);
    Ok(answer(&pb::MemberListResponse { header: None, members }))
}

pub(super) async fn member_add(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::MemberAddRequest = decode(message)?;
    guard::require_administrator_linearizable(&services.calls, metadata).await?;
    add(services, metadata, &request.peer_ur_ls, request.is_learner, MemberKind::Full).await
}

pub(super) async fn add_observer(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::MemberAddRequest = decode(message)?;
    guard::require_administrator_linearizable(&services.calls, metadata).await?;
    services.node.reads.read_barrier().await?;
    admission::check_kinds_are_known(&services.reader).map_err(|denial| {
        RpcError::other(Code::FailedPrecondition, format!("etcdserver: {denial}"))
    })?;
    add(services, metadata, &request.peer_ur_ls, true, MemberKind::Observer).await
}

async fn add(
    services: &Services,
    metadata: &Metadata,
    peer_urls: &[String],
    is_learner: bool,
    kind: MemberKind,
) -> Result<Answer, RpcError> {
    let peer_urls = checked_urls(peer_urls)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let id = member_id(&peer_urls, &now.to_string());
    let member = Member { id, peer_urls, is_learner, kind, ..Member::default() };
    // An observer is never needed for a quorum.
    let is_observer = kind == MemberKind::Observer;
    let kind = if is_learner {
        ConfChangeType::ConfChangeAddLearnerNode
    } else {
        ConfChangeType::ConfChangeAddNode
    };
    let check = || if is_observer { Ok(()) } else { check_addition(services, is_learner) };
    change(services, kind, id, member.to_addition_context(false), check).await?;
    let members = to_api_list(services.reader.members(), metadata);
    Ok(answer(&pb::MemberAddResponse { header: None, member: Some(to_api(member)), members }))
}

pub(super) async fn member_remove(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::MemberRemoveRequest = decode(message)?;
    guard::require_administrator_linearizable(&services.calls, metadata).await?;
    let check = || check_removal(services, request.id);
    let kind = ConfChangeType::ConfChangeRemoveNode;
    let node = &services.node;
    tokio::select! {
        biased;
        // The leader may drop this member before it sends the commit index. The member then never
        // applies its own removal, and learns of it when its peers refuse it.
        () = node.membership.removal().cancelled(), if request.id == node.local.member_id() => {}
        changed = change(services, kind, request.id, Vec::new(), check) => changed?,
    }
    let mut members = to_api_list(services.reader.members(), metadata);
    members.retain(|member| member.id != request.id);
    Ok(answer(&pb::MemberRemoveResponse { header: None, members }))
}

pub(super) async fn member_update(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::MemberUpdateRequest = decode(message)?;
    guard::require_administrator_linearizable(&services.calls, metadata).await?;
    let (id, peer_urls) = (request.id, request.peer_ur_ls);
    let member = Member { id, peer_urls, ..Member::default() };
    let context = member.to_json();
    change(services, ConfChangeType::ConfChangeUpdateNode, id, context, || Ok(())).await?;
    let members = to_api_list(services.reader.members(), metadata);
    Ok(answer(&pb::MemberUpdateResponse { header: None, members }))
}

pub(super) async fn member_promote(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::MemberPromoteRequest = decode(message)?;
    guard::require_administrator_linearizable(&services.calls, metadata).await?;
    if services.reader.member(request.id).is_some_and(|member| member.kind == MemberKind::Observer)
    {
        return Err(RpcError::from(&Rejection::MemberIsObserver(request.id)));
    }
    let members = if services.node.status.is_leader() {
        promote(services, request.id).await?
    } else {
        forward_promotion(services, metadata, request.id).await?
    };
    Ok(answer(&pb::MemberPromoteResponse { header: None, members: to_api_list(members, metadata) }))
}

/// Promotes a learner to a voter. Must run on the leader, which knows whether the learner has caught up.
pub(super) async fn promote(services: &Services, id: u64) -> Result<Vec<Member>, RpcError> {
    check_caught_up(services, id)?;
    let learner = Member { id, ..Member::default() };
    let context = learner.to_addition_context(true);
    let check = || check_promotion(services);
    change(services, ConfChangeType::ConfChangeAddNode, id, context, check).await?;
    Ok(services.reader.members())
}

/// Asks the leader to promote a learner. An etcd leader authorizes the client's token again.
async fn forward_promotion(
    services: &Services,
    metadata: &Metadata,
    id: u64,
) -> Result<Vec<Member>, RpcError> {
    let node = &services.node;
    let token = metadata.token();
    let deadline = node.local.now() + services.config.request_timeout();
    while node.local.now() < deadline {
        let (leader, network) = (node.membership.leader_client(), node.membership.network());
        let answer = leader.ask(deadline.saturating_sub(node.local.now()), |client| {
            client.promote(id, token.as_deref(), network.credential(client.url))
        });
        match answer.await {
            Ok(members) => return Ok(members),
            Err(client::Error::Rpc(error)) => return Err(error),
            Err(error) => tracing::debug!(%error, "could not forward a promotion"),
        }
        if node.status.is_leader() {
            return promote(services, id).await;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Err(RpcError::Timeout)
}

/// Refuses to promote a learner that lags behind the leader, since as a voter it could cost the cluster its quorum.
/// Members that do not exist or are voters already are refused when the entry is applied.
fn check_caught_up(services: &Services, id: u64) -> Result<(), RpcError> {
    let status = services.node.replica.status();
    let peer = |id: u64| status.progress.iter().find(|peer| peer.id == id);
    let learner = peer(id).filter(|peer| peer.is_learner);
    match (learner, peer(status.id)) {
        (Some(learner), Some(leader))
            if learner.matched * 100 < leader.matched * CAUGHT_UP_PERCENT
                || learner.report.is_installing =>
        {
            Err(RpcError::LearnerNotReady)
        }
        _ => Ok(()),
    }
}

/// Proposes a membership change and waits until it is applied. Raft drops the proposal while another change is pending
/// or the leadership changes; then it is checked and proposed again.
async fn change(
    services: &Services,
    kind: ConfChangeType,
    node_id: u64,
    context: Vec<u8>,
    check: impl Fn() -> Result<(), RpcError>,
) -> Result<(), RpcError> {
    let node = &services.node;
    let change = ConfChange { r#type: kind.into(), node_id, context: context.into(), id: 0 };
    let deadline = node.local.now() + services.config.request_timeout();
    loop {
        if services.config.strict_reconfig_check {
            check()?;
        }
        if kind == ConfChangeType::ConfChangeRemoveNode {
            check_redundancy(services, node_id).await?;
        }
        match node.proposer.propose_change(change.clone()).await {
            Err(RpcError::ProposalDropped) if node.local.now() < deadline => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            done => return done.map(drop),
        }
    }
}

/// Checks that the current voters alone form a quorum of the enlarged cluster, as they must until the new voter has started.
fn check_addition(services: &Services, is_learner: bool) -> Result<(), RpcError> {
    let voters = voters(services);
    let started = voters.iter().filter(|member| member.is_started()).count();
    let total = voters.len() + 1;
    let is_second = started == 1 && total == 2;
    if !is_learner && !is_second && started < quorum(total) {
        return Err(RpcError::MemberNotEnoughStarted);
    }
    if voters.len() > 1 && connected(services, &voters) < quorum(total) {
        return Err(RpcError::Unhealthy);
    }
    Ok(())
}

/// Checks that enough voters have started, the promoted learner included.
fn check_promotion(services: &Services) -> Result<(), RpcError> {
    let voters = voters(services);
    let started = 1 + voters.iter().filter(|member| member.is_started()).count();
    if started < quorum(voters.len() + 1) {
        return Err(RpcError::MemberNotEnoughStarted);
    }
    Ok(())
}

/// Checks that the remaining voters have a quorum. A voter that is disconnected may be removed in any case if enough
/// others have started.
fn check_removal(services: &Services, id: u64) -> Result<(), RpcError> {
    if services.reader.member(id).is_some_and(|member| member.is_learner) {
        return Ok(());
    }
    let voters = voters(services);
    let rest: Vec<&Member> = voters.iter().filter(|member| member.id != id).collect();
    let started = rest.iter().filter(|member| member.is_started()).count();
    if started < quorum(rest.len()) {
        return Err(RpcError::MemberNotEnoughStarted);
    }
    let is_disconnected = id != services.node.local.member_id()
        && services.node.membership.network().active_since(id).is_none();
    if !is_disconnected && connected(services, &voters) < 1 + quorum(voters.len() - 1) {
        return Err(RpcError::Unhealthy);
    }
    Ok(())
}

/// Checks that the other voters can continue without member `id`. The last data copy is protected even without `--strict-reconfig-check`.
async fn check_redundancy(services: &Services, id: u64) -> Result<(), RpcError> {
    let voters = voters(services);
    let has_successor = voters.iter().any(|voter| voter.id != id && voter.is_full_voter());
    // The state machine refuses the removal of the last voter with keys.
    if !has_successor || voters.iter().all(|voter| voter.id != id) {
        return Ok(());
    }
    let shortfall = match services.node.leader_requests.redundancy().await {
        Ok(redundancy) => redundancy.check_removal(id).err(),
        // Without an arbiter, each quorum has all data.
        Err(Unknown::NoAnswer) if voters.iter().any(|voter| voter.kind == MemberKind::Arbiter) => {
            return Err(RpcError::NoLeader);
        }
        Err(Unknown::NoAnswer | Unknown::Unsupported) => None,
    };
    let error = match shortfall {
        Some(Shortfall::LastCopy) => RpcError::other(
            Code::FailedPrecondition,
            format!("etcdserver: cannot remove member {id:x}: {}", Shortfall::LastCopy),
        ),
        Some(Shortfall::NoQuorum) if services.config.strict_reconfig_check => RpcError::Unhealthy,
        Some(Shortfall::NoQuorum) | None => return Ok(()),
    };
    let reason = shortfall.map(tracing::field::display);
    tracing::warn!(requested_member_remove_id = %format!("{id:x}"), reason, "rejecting member remove request");
    Err(error)
}

fn voters(services: &Services) -> Vec<Member> {
    let mut members = services.reader.members();
    members.retain(|member| !member.is_learner);
    members
}

/// How many of these members are healthy: connected for [`HEALTHY_AFTER`], or this member.
fn connected(services: &Services, members: &[Member]) -> usize {
    let is_connected = |member: &&Member| {
        let since = services.node.membership.network().active_since(member.id);
        member.id == services.node.local.member_id()
            || since.is_some_and(|since| since.elapsed() >= HEALTHY_AFTER)
    };
    members.iter().filter(is_connected).count()
}

fn quorum(members: usize) -> usize {
    members / 2 + 1
}

/// Checks peer URLs. Returns them normalized and sorted, as the state machine compares them.
fn checked_urls(urls: &[String]) -> Result<Vec<String>, RpcError> {
    let check = |text: &String| {
        let url = Url::parse(text).map_err(|_| RpcError::MemberBadUrls)?;
        url.check_advertisable().map_err(|_| RpcError::MemberBadUrls)?;
        Ok(url.to_string())
    };
    let mut urls = urls.iter().map(check).collect::<Result<Vec<_>, RpcError>>()?;
    urls.sort();
    if urls.is_empty() { Err(RpcError::MemberBadUrls) } else { Ok(urls) }
}

fn answer(message: &impl prost::Message) -> Answer {
    Answer::message(HeaderKind::WithoutRevision, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_need_a_host_and_a_port_and_are_sorted() {
        let check =
            |urls: &[&str]| checked_urls(&urls.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(
            check(&["http://b:1", "http://a:1"]).unwrap(),
            ["http://a:1".to_owned(), "http://b:1".to_owned()]
        );
        for bad in ["", "a:1", "http://a", "ftp://a:1", "http://a:1/path"] {
            assert!(matches!(check(&[bad]), Err(RpcError::MemberBadUrls)), "{bad}");
        }
        assert!(matches!(check(&[]), Err(RpcError::MemberBadUrls)));
    }

    #[test]
    fn a_quorum_is_more_than_half() {
        assert_eq!([1, 2, 3, 4, 5].map(quorum), [1, 2, 2, 3, 3]);
    }
}
