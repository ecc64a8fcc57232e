//! Membership changes: which ones a cluster refuses, with etcd's errors; learners; removed and lost members; and
//! `--force-new-cluster`.

use std::fmt::Debug;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message;
use retcd_api::etcdserverpb::auth_client::AuthClient;
use retcd_api::etcdserverpb::cluster_client::ClusterClient;
use retcd_api::etcdserverpb::downgrade_request::DowngradeAction;
use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::lease_client::LeaseClient;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::watch_client::WatchClient;
use retcd_api::etcdserverpb::{self as pb};
use retcd_storage::fs::RealFs;
use retcd_storage::wal::{self, Wal};
use retcd_testkit::fixture::assert_status;
use retcd_testkit::wait::{Deadline, ensure, equal, until, within};
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, MemberPlan, Plan, Port, Process, ServerFlags, Tool, binary,
    server_binary, start_server,
};
use tempfile::TempDir;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

/// How long members must be connected before a cluster accepts a membership change.
const CONNECTED: Duration = Duration::from_secs(5);

const BAD_URLS: &str = "etcdserver: given member URLs are invalid";
const URL_EXISTS: &str = "etcdserver: Peer URLs already exists";
const NOT_FOUND: &str = "etcdserver: member not found";
const NOT_ENOUGH_STARTED: &str =
    "etcdserver: re-configuration failed due to not enough started members";
const UNHEALTHY: &str = "etcdserver: unhealthy cluster";
const NOT_READY: &str =
    "etcdserver: can only promote a learner member which is in sync with leader";
const NOT_LEARNER: &str = "etcdserver: can only promote a learner member";
const TOO_MANY_LEARNERS: &str = "etcdserver: too many learner members in cluster";
const NOT_FOR_LEARNERS: &str = "etcdserver: rpc not supported for learner";

type Outcome<T> = Result<T, Status>;

/// Awaits the response to a call, with a time limit: membership changes have none of their own.
async fn in_time<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Outcome<T> {
    within(CLUSTER_TIMEOUT, "a response", call).await.map(Response::into_inner)
}

/// Repeats a membership change while it fails as unavailable, and returns its outcome.
///
/// A follower may respond to a change before the leader has applied it. Raft allows one change at a time, so the leader
/// drops the next proposal, and its call fails by a timeout, as in etcd.
async fn retry<T>(attempt: impl AsyncFn() -> Outcome<T>) -> Outcome<T> {
    let deadline = Deadline::after(CLUSTER_TIMEOUT);
    loop {
        match attempt().await {
            Err(status) if status.code() == Code::Unavailable && !deadline.has_passed() => {}
            outcome => return outcome,
        }
    }
}

/// Clients for the services of one member.
struct Clients(Channel);

impl Clients {
    fn at(cluster: &Cluster, slot: usize) -> Self {
        Clients(cluster.channel(slot))
    }

    fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.0.clone())
    }

    fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.0.clone())
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.0.clone())
    }

    async fn add(&self, urls: &[&str], is_learner: bool) -> Outcome<pb::MemberAddResponse> {
        let peer_ur_ls = urls.iter().map(ToString::to_string).collect();
        in_time(self.cluster().member_add(pb::MemberAddRequest { peer_ur_ls, is_learner })).await
    }

    async fn update(&self, id: u64, urls: &[&str]) -> Outcome<pb::MemberUpdateResponse> {
        let peer_ur_ls = urls.iter().map(ToString::to_string).collect();
        in_time(self.cluster().member_update(pb::MemberUpdateRequest { id, peer_ur_ls })).await
    }

    async fn remove(&self, id: u64) -> Outcome<pb::MemberRemoveResponse> {
        in_time(self.cluster().member_remove(pb::MemberRemoveRequest { id })).await
    }

    async fn promote(&self, id: u64) -> Outcome<pb::MemberPromoteResponse> {
        in_time(self.cluster().member_promote(pb::MemberPromoteRequest { id })).await
    }

    async fn members(&self) -> Vec<pb::Member> {
        let request = pb::MemberListRequest { linearizable: true };
        in_time(self.cluster().member_list(request)).await.expect("members are listed").members
    }

    async fn move_leader(&self, target_id: u64) -> Outcome<pb::MoveLeaderResponse> {
        in_time(self.maintenance().move_leader(pb::MoveLeaderRequest { target_id })).await
    }

    async fn put(&self, key: &str, value: &str) -> Outcome<pb::PutResponse> {
        let (key, value) = (key.to_owned().into(), value.to_owned().into());
        in_time(self.kv().put(pb::PutRequest { key, value, ..pb::PutRequest::default() })).await
    }

    async fn get(&self, key: &str) -> Outcome<pb::RangeResponse> {
        let key = key.to_owned().into();
        in_time(self.kv().range(pb::RangeRequest { key, ..pb::RangeRequest::default() })).await
    }

    async fn storage_version(&self) -> String {
        let status = in_time(self.maintenance().status(pb::StatusRequest {})).await;
        status.unwrap().storage_version
    }

    async fn downgrade(&self, action: DowngradeAction, version: &str) -> Outcome<String> {
        let request = pb::DowngradeRequest { action: action.into(), version: version.to_owned() };
        Ok(in_time(self.maintenance().downgrade(request)).await?.version)
    }

    /// Waits until members have been connected for long enough that the cluster accepts changes.
    ///
    /// The cluster checks this before it refuses a URL that is in use, so the latter error shows that the first check
    /// passed.
    async fn wait_until_healthy(&self, used_url: &str) {
        until(CLUSTER_TIMEOUT, async || match self.add(&[used_url], false).await {
            Err(status) if status.message() == URL_EXISTS => Ok(()),
            Err(status) if status.code() == Code::Unavailable => Err(status),
            other => panic!("a URL that is in use: {other:?}"),
        })
        .await;
    }
}

/// The command of a member that is down. The caller adds bootstrap flags, and may override the data
/// directory.
fn server(cluster: &Cluster, slot: usize) -> Command {
    cluster.flags(slot).command(&server_binary())
}

/// `--initial-cluster` of these members.
fn initial_cluster(cluster: &Cluster, slots: &[usize]) -> String {
    let members = slots.iter().map(|&slot| cluster.flags(slot).cluster_entry());
    members.collect::<Vec<_>>().join(",")
}

/// Checks that changes of a member that does not exist are refused.
async fn expect_unknown(clients: &Clients, id: u64) {
    let unused = Port::reserve();
    let update = async || clients.update(id, &[&unused.url()]).await;
    assert_status(retry(update).await, Code::NotFound, NOT_FOUND);
    assert_status(retry(async || clients.remove(id).await).await, Code::NotFound, NOT_FOUND);
    assert_status(retry(async || clients.promote(id).await).await, Code::NotFound, NOT_FOUND);
}

#[tokio::test]
async fn invalid_changes_are_refused_without_effect() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(&[leader])[0];
    let (used, unused) = (cluster.peer_url(follower), Port::reserve());
    let before = Clients::at(&cluster, leader).members().await;
    for slot in [leader, follower] {
        let clients = Clients::at(&cluster, slot);
        let address = unused.address();
        for bad in [
            "",
            &address,
            &format!("ftp://{address}"),
            "http://without-port.invalid",
            &format!("http://{address}/path"),
        ] {
            assert_status(clients.add(&[bad], false).await, Code::InvalidArgument, BAD_URLS);
        }
        assert_status(clients.add(&[], true).await, Code::InvalidArgument, BAD_URLS);

        clients.wait_until_healthy(&used).await;
        for is_learner in [false, true] {
            let add = async || clients.add(&[&unused.url(), &used], is_learner).await;
            assert_status(retry(add).await, Code::FailedPrecondition, URL_EXISTS);
        }
        let update = async || clients.update(cluster.id(leader), &[&used]).await;
        assert_status(retry(update).await, Code::FailedPrecondition, URL_EXISTS);

        expect_unknown(&clients, 1).await;
        for voter in [leader, follower] {
            let promote = async || clients.promote(cluster.id(voter)).await;
            assert_status(retry(promote).await, Code::FailedPrecondition, NOT_LEARNER);
        }
    }
    for slot in cluster.slots() {
        assert_eq!(Clients::at(&cluster, slot).members().await, before, "at member {slot}");
    }
    // A member can be updated with the URL that it has, and with a new one.
    let clients = Clients::at(&cluster, leader);
    let id = cluster.id(follower);
    retry(async || clients.update(id, &[&used]).await).await.unwrap();
    assert_eq!(clients.members().await, before);
    let both = [used.as_str(), &unused.url()];
    let updated = retry(async || clients.update(id, &both).await).await.unwrap().members;
    let member = updated.iter().find(|member| member.id == id).unwrap();
    assert_eq!(member.peer_ur_ls.len(), 2, "{member:?}");
    assert_eq!((&*member.name, member.client_ur_ls.len()), (cluster.name(follower), 1));
}

#[tokio::test]
async fn changes_need_members_that_have_been_connected_for_5_seconds() {
    let begun = Instant::now();
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let leader = cluster.leader().await;
    let clients = Clients::at(&cluster, leader);
    let unused = Port::reserve();
    // This call must be refused if it returns within the first five seconds, which may take longer on a slow machine.
    let early = clients.add(&[&cluster.peer_url(leader)], true).await;
    if begun.elapsed() < CONNECTED {
        assert_status(early, Code::Unavailable, UNHEALTHY);
    }
    clients.wait_until_healthy(&cluster.peer_url(leader)).await;
    assert!(begun.elapsed() >= CONNECTED, "healthy after {:?}", begun.elapsed());

    // Two members that have not been connected to the third since their restart: a majority, but not enough for a
    // change.
    let others = cluster.others(&[leader]);
    let (lost, follower) = (others[0], others[1]);
    let lost_id = cluster.id(lost);
    cluster.kill(lost);
    cluster.restart(follower).await;
    cluster.restart(leader).await;
    for slot in [follower, leader] {
        let clients = Clients::at(&cluster, slot);
        for is_learner in [false, true] {
            let added = clients.add(&[&unused.url()], is_learner).await;
            assert_status(added, Code::Unavailable, UNHEALTHY);
        }
        for needed in [follower, leader] {
            assert_status(clients.remove(cluster.id(needed)).await, Code::Unavailable, UNHEALTHY);
        }
    }
    // The member that is down can be removed.
    let left = Clients::at(&cluster, follower).remove(lost_id).await.unwrap().members;
    assert_eq!(left.len(), 2);
    Clients::at(&cluster, leader).put("key", "value").await.unwrap();
}

#[tokio::test]
async fn a_single_member_accepts_one_new_member_until_that_has_started() {
    let cluster = Cluster::start(Plan::new(1)).await;
    let clients = Clients::at(&cluster, 0);
    assert_status(clients.remove(cluster.id(0)).await, Code::Unknown, NOT_ENOUGH_STARTED);
    let (second, third) = (Port::reserve(), Port::reserve());
    let added = clients.add(&[&second.url()], false).await.unwrap();
    let member = added.member.unwrap();
    assert_eq!((&*member.name, member.client_ur_ls.len()), ("", 0), "it has not started");
    assert_eq!((member.peer_ur_ls.clone(), member.is_learner), (vec![second.url()], false));
    assert!(added.members.is_sorted_by_key(|member| member.id) && added.members.len() == 2);
    assert_status(clients.add(&[&third.url()], false).await, Code::Unknown, NOT_ENOUGH_STARTED);
    assert_status(clients.remove(cluster.id(0)).await, Code::Unknown, NOT_ENOUGH_STARTED);
}

#[tokio::test]
async fn one_learner_is_allowed_and_promoted_only_when_in_sync() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let clients = Clients::at(&cluster, 0);
    let (first, second) = (Port::reserve(), Port::reserve());
    let added = clients.add(&[&first.url()], true).await.unwrap().member.unwrap();
    assert!(added.is_learner);
    let refusal = clients.add(&[&second.url()], true).await;
    assert_status(refusal, Code::FailedPrecondition, TOO_MANY_LEARNERS);
    assert_status(clients.promote(added.id).await, Code::FailedPrecondition, NOT_READY);
    assert_status(
        clients.move_leader(added.id).await,
        Code::FailedPrecondition,
        "etcdserver: bad leader transferee",
    );
    // A learner that has never started can be removed; then another one can be added.
    assert_eq!(clients.remove(added.id).await.unwrap().members.len(), 1);
    assert_status(clients.promote(added.id).await, Code::NotFound, NOT_FOUND);

    let learner = cluster.add(MemberPlan::new(), true).await;
    let id = cluster.id(learner);
    let urls = [cluster.peer_url(learner), second.url()];
    let updated = clients.update(id, &[&urls[0], &urls[1]]).await.unwrap().members;
    let updated = updated.into_iter().find(|member| member.id == id).unwrap();
    assert!(updated.is_learner, "an update does not promote it: {updated:?}");
    cluster.promote(learner).await;
    assert_status(clients.promote(id).await, Code::FailedPrecondition, NOT_LEARNER);
    cluster.restart(learner).await;
    let members = Clients::at(&cluster, learner).members().await;
    assert!(members.iter().all(|member| !member.is_learner), "{members:?}");
}

#[tokio::test]
async fn learners_serve_only_local_reads() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    Clients::at(&cluster, 0).put("key", "value").await.unwrap();
    let learner = cluster.add(MemberPlan::new(), true).await;
    // Calls that a learner refuses go to the other endpoint.
    let endpoints = [cluster.endpoint(learner), cluster.endpoint(0)].join(",");
    let tool = Tool::new(&binary("etcdctl"), &endpoints);
    assert_eq!(tool.expect(&["get", "key", "--print-value-only"]), "value\n");
    let clients = Clients::at(&cluster, learner);
    let status = cluster.status(learner).await.unwrap();
    assert!(status.is_learner && status.leader == cluster.id(0), "{status:?}");
    let local =
        pb::RangeRequest { key: "key".into(), serializable: true, ..pb::RangeRequest::default() };
    until(CLUSTER_TIMEOUT, async || {
        let count = in_time(clients.kv().range(local.clone())).await.unwrap().count;
        ensure(count > 0, "the learner does not receive the log")
    })
    .await;
    let mut chunks = in_time(clients.maintenance().snapshot(pb::SnapshotRequest {})).await.unwrap();
    let first = chunks.message().await.unwrap().expect("a snapshot has bytes");
    assert!(!first.blob.is_empty());

    let assert_unsupported =
        |outcome: Outcome<()>| assert_status(outcome, Code::FailedPrecondition, NOT_FOR_LEARNERS);
    assert_unsupported(clients.get("key").await.map(drop));
    assert_unsupported(clients.put("key", "value").await.map(drop));
    let mut kv = clients.kv();
    assert_unsupported(in_time(kv.delete_range(pb::DeleteRangeRequest::default())).await.map(drop));
    assert_unsupported(in_time(kv.txn(pb::TxnRequest::default())).await.map(drop));
    assert_unsupported(in_time(kv.compact(pb::CompactionRequest::default())).await.map(drop));
    let unused = Port::reserve();
    let mut members = clients.cluster();
    for linearizable in [true, false] {
        assert_unsupported(
            in_time(members.member_list(pb::MemberListRequest { linearizable })).await.map(drop),
        );
    }
    assert_unsupported(clients.add(&[&unused.url()], false).await.map(drop));
    assert_unsupported(clients.remove(1).await.map(drop));
    assert_unsupported(clients.promote(cluster.id(learner)).await.map(drop));
    let mut maintenance = clients.maintenance();
    assert_unsupported(in_time(maintenance.alarm(pb::AlarmRequest::default())).await.map(drop));
    assert_unsupported(in_time(maintenance.hash(pb::HashRequest {})).await.map(drop));
    assert_unsupported(in_time(maintenance.hash_kv(pb::HashKvRequest::default())).await.map(drop));
    assert_unsupported(in_time(maintenance.defragment(pb::DefragmentRequest {})).await.map(drop));
    assert_unsupported(clients.move_leader(1).await.map(drop));
    assert_unsupported(clients.downgrade(DowngradeAction::Validate, "3.6").await.map(drop));
    let mut leases = LeaseClient::new(cluster.channel(learner));
    assert_unsupported(
        in_time(leases.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 })).await.map(drop),
    );
    assert_unsupported(in_time(leases.lease_leases(pb::LeaseLeasesRequest {})).await.map(drop));
    let mut auth = AuthClient::new(cluster.channel(learner));
    assert_unsupported(in_time(auth.auth_status(pb::AuthStatusRequest {})).await.map(drop));

    let mut watch = WatchClient::new(cluster.channel(learner));
    let create = pb::WatchCreateRequest { key: "key".into(), ..pb::WatchCreateRequest::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let stream = tokio_stream::once(pb::WatchRequest { request_union });
    assert_unsupported(stream_status(in_time(watch.watch(stream)).await).await);
    let stream = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 1 });
    assert_unsupported(stream_status(in_time(leases.lease_keep_alive(stream)).await).await);
}

/// The status of a stream without messages, which may come with the headers or after them.
async fn stream_status<T: Debug>(opened: Outcome<tonic::Streaming<T>>) -> Outcome<()> {
    opened?.message().await.map(drop)
}

#[tokio::test]
async fn only_the_leader_can_move_the_leadership() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let leader = cluster.leader().await;
    let followers = cluster.others(&[leader]);
    let clients = Clients::at(&cluster, leader);
    let from_follower = Clients::at(&cluster, followers[0]);
    for target in [cluster.id(followers[0]), cluster.id(leader), 1] {
        let moved = from_follower.move_leader(target).await;
        assert_status(moved, Code::FailedPrecondition, "etcdserver: not leader");
    }
    let unknown = clients.move_leader(1).await;
    assert_status(unknown, Code::FailedPrecondition, "etcdserver: bad leader transferee");
    clients.move_leader(cluster.id(leader)).await.unwrap();
    clients.move_leader(cluster.id(followers[1])).await.unwrap();
    // The call returns when the former leader knows the new one.
    let moved_to = cluster.status(leader).await.unwrap().leader;
    assert_ne!(moved_to, cluster.id(leader));
    from_follower.put("key", "value").await.unwrap();
}

#[tokio::test]
async fn a_removed_member_exits_and_cannot_start_again() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let leader = cluster.leader().await;
    let others = cluster.others(&[leader]);
    let (removed, rest) = (others[0], [leader, others[1]]);
    let id = cluster.id(removed);
    let clients = Clients::at(&cluster, leader);
    clients.wait_until_healthy(&cluster.peer_url(leader)).await;
    assert_eq!(clients.remove(id).await.unwrap().members.len(), 2);
    let ended = cluster.process(removed).wait(CLUSTER_TIMEOUT);
    assert_eq!(ended.code(), Some(0), "{}", cluster.last_lines());

    // It finds its removal in its own data, or learns of it from the others.
    let mut again = server(&cluster, removed);
    assert_eq!(Process::spawn(&mut again).wait(CLUSTER_TIMEOUT).code(), Some(0));

    for slot in rest {
        let clients = Clients::at(&cluster, slot);
        expect_unknown(&clients, id).await;
        assert!(clients.members().await.iter().all(|member| member.id != id));
    }
}

/// The leader responds to its own removal before it exits, and the others elect a new one.
#[tokio::test]
async fn a_leader_can_be_removed() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let leader = cluster.leader().await;
    let rest = cluster.others(&[leader]);
    let clients = Clients::at(&cluster, leader);
    clients.wait_until_healthy(&cluster.peer_url(leader)).await;
    clients.remove(cluster.id(leader)).await.unwrap();
    assert_eq!(cluster.process(leader).wait(CLUSTER_TIMEOUT).code(), Some(0));
    cluster.leader_among(&rest).await;
    Clients::at(&cluster, rest[0]).put("key", "value").await.unwrap();
}

#[tokio::test]
async fn a_new_member_needs_the_current_membership() {
    let cluster = Cluster::start(Plan::new(1)).await;
    let (peer, client, dir) = (Port::reserve(), Port::reserve(), TempDir::new().unwrap());
    Clients::at(&cluster, 0).add(&[&peer.url()], true).await.unwrap();
    let known = initial_cluster(&cluster, &[0]);
    let other = Port::reserve();
    for (name, members, error) in [
        ("new", format!("{known},other={}", peer.url()), "couldn't find local name"),
        ("new", format!("new={}", peer.url()), "could not retrieve cluster information"),
        (
            "new",
            format!("{known},new={},more={}", peer.url(), other.url()),
            "member count is unequal",
        ),
    ] {
        let flags = ServerFlags::new(name, &dir.path().join("data"), &client.url(), &peer.url());
        let mut command = flags.command(&server_binary());
        command.args(["--initial-cluster", &members, "--initial-cluster-state", "existing"]);
        let mut process = Process::spawn(&mut command);
        process.expect(error, CLUSTER_TIMEOUT);
        assert_eq!(process.wait(CLUSTER_TIMEOUT).code(), Some(1), "{error}");
    }
}

/// The log of an interrupted first start has the ids of its member and cluster, so that no other member uses it.
#[tokio::test]
async fn the_log_of_another_member_is_refused_with_both_ids() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let (id, status) = (cluster.id(0), cluster.status(0).await.unwrap());
    let own_cluster = status.header.unwrap().cluster_id;
    cluster.stop(0).await;
    let data = cluster.data_dir(0);
    std::fs::remove_dir_all(data.join("member/wal")).unwrap();
    let metadata = pb::Metadata { node_id: 0xabc, cluster_id: 0xdef }.encode_to_vec();
    let options = wal::Options::default();
    drop(Wal::create(Arc::new(RealFs), &data.join("member/wal"), &metadata, options).unwrap());
    let mut command = server(&cluster, 0);
    command.arg("--data-dir").arg(&data);
    command.args(["--initial-cluster", &initial_cluster(&cluster, &[0])]);
    let mut process = Process::spawn(&mut command);
    let line = process.expect("member abc of cluster def", CLUSTER_TIMEOUT);
    assert!(line.contains(&format!("member {id:x} of cluster {own_cluster:x}")), "{line}");
    assert_eq!(process.wait(CLUSTER_TIMEOUT).code(), Some(1));
}

#[tokio::test]
async fn messages_of_another_cluster_are_refused() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let leader = cluster.leader().await;
    let foreign = cluster.others(&[leader])[0];
    let own = cluster.status(leader).await.unwrap().header.unwrap().cluster_id;
    cluster.stop(foreign).await;
    let dir = TempDir::new().unwrap();
    let mut command = server(&cluster, foreign);
    command.arg("--data-dir").arg(dir.path().join("data"));
    command.args(["--initial-cluster", &initial_cluster(&cluster, &cluster.slots())]);
    command.args(["--initial-cluster-token", "another"]);
    let mut process = Process::spawn(&mut command);
    // Both sides log both ids.
    let process_of_leader = cluster.process(leader);
    for (process, side) in [(&mut process, "remote-peer"), (process_of_leader, "local-member")] {
        process.expect(&format!("\"{side}-cluster-id\":\"{own:x}\""), CLUSTER_TIMEOUT);
    }
    Clients::at(&cluster, leader).put("key", "value").await.unwrap();
}

#[tokio::test]
async fn force_new_cluster_keeps_all_data_but_not_the_other_members() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    cluster.leader().await;
    Clients::at(&cluster, 0).put("key", "value").await.unwrap();
    let learner = cluster.add(MemberPlan::new(), true).await;
    // The linearizable read makes member 1 apply the put.
    Clients::at(&cluster, 1).get("key").await.unwrap();
    let before = cluster.status(1).await.unwrap();
    let header = before.header.unwrap();
    for slot in [0, 2, learner, 1] {
        cluster.kill(slot);
    }
    let mut alone = server(&cluster, 1);
    alone.arg("--force-new-cluster");
    let mut process = start_server(&mut alone);
    cluster.serving(1).await;
    let clients = Clients::at(&cluster, 1);
    let members = clients.members().await;
    assert_eq!(members.iter().map(|member| member.id).collect::<Vec<_>>(), [header.member_id]);
    assert!(!members[0].is_learner && members[0].name == cluster.name(1), "{members:?}");
    let found = clients.get("key").await.unwrap();
    assert_eq!((found.count, &*found.kvs[0].value), (1, &b"value"[..]));
    let after = found.header.unwrap();
    assert_eq!((after.cluster_id, after.member_id), (header.cluster_id, header.member_id));
    assert!(after.revision > found.kvs[0].mod_revision + 1_000_000_000, "the revision is raised");
    clients.put("key", "again").await.unwrap();

    // The next start does not need the flag.
    process.kill();
    process.wait(CLUSTER_TIMEOUT);
    let _again = start_server(&mut server(&cluster, 1));
    cluster.serving(1).await;
    assert_eq!(clients.members().await.len(), 1);
    assert_eq!(&*clients.get("key").await.unwrap().kvs[0].value, b"again");
}

#[tokio::test]
async fn a_downgrade_is_possible_to_the_previous_minor_version() {
    use DowngradeAction::{Cancel, Enable, Validate};
    let cluster = Cluster::start(Plan::new(1)).await;
    let clients = Clients::at(&cluster, 0);
    let deadline = Deadline::after(CLUSTER_TIMEOUT);
    // The cluster version is decided soon after the start.
    while let Err(status) = clients.downgrade(Validate, "3.6.0").await {
        assert_eq!(status.message(), "etcdserver: cluster version not found during downgrade");
        assert_eq!(status.code(), Code::FailedPrecondition);
        deadline.retry("the cluster has no version").await;
    }
    for action in [Validate, Enable] {
        for version in ["", "3", "three.six"] {
            assert_status(
                clients.downgrade(action, version).await,
                Code::InvalidArgument,
                "etcdserver: wrong downgrade target version format",
            );
        }
        for version in ["3.5.0", "3.7.0", "3.8", "2.6", "4.6"] {
            assert_status(
                clients.downgrade(action, version).await,
                Code::InvalidArgument,
                "etcdserver: invalid downgrade target version",
            );
        }
    }
    for version in ["3.6", "3.6.0"] {
        assert_eq!(clients.downgrade(Validate, version).await.unwrap(), "3.7");
    }
    clients.downgrade(Cancel, "").await.expect("cancelling without a downgrade succeeds");
    assert_eq!(clients.downgrade(Enable, "3.6.0").await.unwrap(), "3.7");
    for action in [Validate, Enable] {
        assert_status(
            clients.downgrade(action, "3.6.0").await,
            Code::FailedPrecondition,
            "etcdserver: cluster has a downgrade job in progress",
        );
    }
    // Members of 3.6 may join from now on.
    until(CLUSTER_TIMEOUT, async || equal(clients.storage_version().await.as_str(), "3.6.0")).await;
    assert_eq!(clients.downgrade(Cancel, "").await.unwrap(), "3.6");
    // Without a downgrade the version rises again.
    until(CLUSTER_TIMEOUT, async || clients.downgrade(Validate, "3.6.0").await).await;
}

#[tokio::test]
async fn a_promotion_passes_a_peer_url_of_the_leader_that_hangs() {
    let mut cluster = Cluster::start(Plan::new(2)).await;
    let learner = cluster.add(MemberPlan::new(), true).await;
    let leader = cluster.leader().await;
    let follower = Clients::at(&cluster, 1 - leader);
    // The kernel accepts connections, and nothing reads them.
    let hanging = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let urls = [format!("http://{}", hanging.local_addr().unwrap()), cluster.peer_url(leader)];
    cluster.set_peer_urls(leader, &urls).await;
    let request = pb::MemberPromoteRequest { id: cluster.id(learner) };
    until(CLUSTER_TIMEOUT, async || {
        let list = pb::MemberListRequest { linearizable: true };
        in_time(follower.cluster().member_list(list)).await.map_err(|it| it.to_string())?;
        match in_time(follower.cluster().member_promote(request)).await {
            Err(status) if status.message() == NOT_READY => Err(status.to_string()),
            outcome => Ok(outcome),
        }
    })
    .await
    .unwrap();
}
