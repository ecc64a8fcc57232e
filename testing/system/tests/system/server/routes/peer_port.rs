//! The rows of the peer port, and clusters with users but without peer certificates.

use std::fmt::Write as _;

use prost::Message;
use retcd_api::{ETCD_VERSION, raftpb};
use retcd_peer::wire::own;
use retcd_routes::{Effect, PeerRoute, Permission};
use retcd_testkit::fixture::{client_of, enable_auth, etcdctl, etcdctl_of};
use retcd_testkit::wait::{ensure, in_time, until, until_blocking};
use retcd_testkit::{
    Authority, CLUSTER_TIMEOUT, Cluster, Member, MemberPlan, Plan, Server, TIMEOUT, Tool, binary,
    http, last_release, real_etcd,
};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::assert_audit_fields;
use crate::fixture::audit_lines;

const WARNING: &str = "the peer port requires no client certificate";

async fn send(
    endpoint: &str,
    route: PeerRoute,
    suffix: &str,
    headers: &str,
    body: &[u8],
) -> (u16, Vec<u8>) {
    let (method, path, len) = (route.method(), route.path(), body.len());
    let head =
        format!("{method} {path}{suffix} HTTP/1.0\r\n{headers}Content-Length: {len}\r\n\r\n");
    let (mut socket, mut response) = (TcpStream::connect(endpoint).await.unwrap(), Vec::new());
    socket.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
    in_time(socket.read_to_end(&mut response)).await.unwrap();
    let body = response.split_off(memchr::memmem::find(&response, b"\r\n\r\n").unwrap() + 4);
    (str::from_utf8(&response[9..12]).unwrap().parse().unwrap(), body)
}

/// Adds a learner, and returns its ID and the credential that arrives at its peer URL.
async fn add_learner(root: &Tool, listener: &TcpListener) -> (u64, String) {
    let urls = format!("--peer-urls=http://{}", listener.local_addr().unwrap());
    let added = root.expect(&["member", "add", "new", "--learner", &urls, "-w", "json"]);
    let id = serde_json::from_str::<Value>(&added).unwrap()["member"]["ID"].as_u64().unwrap();
    loop {
        let mut lines = BufReader::new(in_time(listener.accept()).await.unwrap().0).lines();
        while let Some(line) = lines.next_line().await.unwrap().filter(|line| !line.is_empty()) {
            if let Some(credential) = line.strip_prefix("x-retcd-credential: ") {
                return (id, credential.to_owned());
            }
        }
    }
}

/// A caller that knows all IDs, and presents its secret wherever a route takes one.
struct Caller<'a> {
    endpoint: &'a str,
    cluster: u64,
    leader: u64,
    term: u64,
    learner: u64,
    secret: &'a str,
}

impl Caller<'_> {
    /// `None` if the request is refused.
    async fn call(&self, route: PeerRoute) -> Option<Vec<u8>> {
        let Caller { endpoint, cluster, leader, term, learner, secret } = *self;
        let mut headers = format!(
            "X-Etcd-Cluster-ID: {cluster:x}\r\nX-Server-From: {learner:x}\r\nX-Raft-To: {leader:x}\r\n\
             X-Server-Version: {ETCD_VERSION}\r\nX-Min-Cluster-Version: 3.0.0\r\n"
        );
        if !secret.is_empty() {
            write!(headers, "Authorization: {secret}\r\nX-Retcd-Credential: {secret}\r\n").unwrap();
        }
        let message = |from, to, kind: raftpb::MessageType| raftpb::Message {
            from,
            to,
            term,
            r#type: kind.into(),
            context: secret.to_owned().into(),
            ..Default::default()
        };
        let text = |json: Value| json.to_string().into_bytes();
        let id = secret.parse().unwrap_or_default();
        // The status shows that the handler was reached, where a valid request would need a member.
        let (status, body) = match route {
            PeerRoute::Message => (
                204,
                message(learner, leader, raftpb::MessageType::MsgHeartbeatResp).encode_to_vec(),
            ),
            PeerRoute::Stream => (505, Vec::new()),
            PeerRoute::ForwardedPromote => (412, Vec::new()),
            PeerRoute::Snapshot | PeerRoute::DatabaseOffer | PeerRoute::LeaseTimeToLive => {
                (400, Vec::new())
            }
            PeerRoute::RenewLease | PeerRoute::Applicant => (404, Vec::new()),
            PeerRoute::HashKv => (200, text(json!({}))),
            PeerRoute::Vacancy => (200, text(json!({"newcomer": learner}))),
            PeerRoute::Join => (
                200,
                text(json!({"kind": "full", "token": secret, "name": "n", "peer_urls": ["u"]})),
            ),
            PeerRoute::DatabaseOpen => {
                let message = message(leader, learner, raftpb::MessageType::MsgSnap);
                (200, own::Open { message, format_max: 99, ..Default::default() }.encode_to_vec())
            }
            PeerRoute::DatabaseRead => (200, own::Read { id, offset: 0, len: 64 }.encode_to_vec()),
            PeerRoute::DatabaseClose => (200, own::Close { id }.encode_to_vec()),
            PeerRoute::Probing
            | PeerRoute::Version
            | PeerRoute::Members
            | PeerRoute::Downgrade
            | PeerRoute::Overview
            | PeerRoute::State
            | PeerRoute::Redundancy
            | PeerRoute::ReadNotices
            | PeerRoute::RenewLeases => (200, Vec::new()),
        };
        let suffix = match route {
            PeerRoute::Stream => format!("message/{learner:x}"),
            PeerRoute::ForwardedPromote => learner.to_string(),
            _ => String::new(),
        };
        let response = send(endpoint, route, &suffix, &headers, &body).await;
        (response.0 == status && !response.1.starts_with(b"{\"Err\"")).then_some(response.1)
    }
}

#[tokio::test]
async fn every_route_has_the_permission_and_the_audit_fields_of_its_row() {
    let server = Server::new("m1");
    let (log, endpoint) = (server.dir().join("audit.log"), &server.peer.address());
    let flags = [&format!("--access-log={}", log.display()), "--access-log-reads"];
    let member = Member::start_as(server, &binary("etcd"), &flags);
    let (root, _) = enable_auth(&etcdctl(&member.endpoint()));
    let [root_login, user_login] = ["root", "ci"].map(|name| {
        let login = json!({"name": name, "password": format!("{name}-password")}).to_string();
        http::post(&member.endpoint(), "/v3/auth/authenticate", &login).json()
    });
    let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
    let listeners = [bind().await, bind().await];
    let (removed, removed_credential) = add_learner(&root, &listeners[0]).await;
    root.expect(&["member", "remove", &format!("{removed:x}")]);
    let (learner, credential) = add_learner(&root, &listeners[1]).await;
    let id = |field: &str| root_login["header"][field].as_str().unwrap().parse().unwrap();
    let (cluster, leader, term) = (id("cluster_id"), id("member_id"), id("raft_term"));
    let with = |secret| Caller { endpoint, cluster, leader, term, learner, secret };
    let opened = with(&credential).call(PeerRoute::DatabaseOpen).await.unwrap();
    let transfer = own::Opened::decode(&*opened).unwrap().id.to_string();
    let join_token = root.expect(&["member", "token"]);
    let identities: [(&str, &str, &[Permission]); 8] = [
        ("a stranger", "", &[]),
        ("a guesser", "pending", &[]),
        ("a removed member", &removed_credential, &[]),
        ("a user", user_login["token"].as_str().unwrap(), &[]),
        ("root", root_login["token"].as_str().unwrap(), &[Permission::RootOrMember]),
        ("a joining host", join_token.trim(), &[Permission::JoinToken]),
        ("a member", &credential, &[Permission::RootOrMember, Permission::Member]),
        ("a receiver", &transfer, &[Permission::TransferId]),
    ];
    let mut wrong = Vec::new();
    for &route in PeerRoute::ALL {
        let needed = route.policy().permission;
        for (name, secret, permissions) in identities {
            let mut is_served = with(secret).call(route).await.is_some();
            if route == PeerRoute::DatabaseClose {
                is_served = with(&transfer).call(PeerRoute::DatabaseRead).await.is_none();
            }
            if is_served != (needed == Permission::Anyone || permissions.contains(&needed)) {
                wrong.push(format!("{route:?} as {name}: served is {is_served}"));
            }
        }
    }
    assert!(wrong.is_empty(), "these results differ from the table:\n{}", wrong.join("\n"));

    root.expect(&["put", "last", ""]);
    let has_last = || audit_lines(&log).iter().any(|line| line["keys"][0] == "last");
    until(TIMEOUT, async || ensure(has_last(), "the log is incomplete")).await;
    let mut lines = audit_lines(&log);
    lines.retain(|line| line["address"] != "");
    for &route in PeerRoute::ALL {
        let count = lines.iter().filter(|line| line["method"] == route.name()).count();
        let calls = identities.len() + usize::from(route == PeerRoute::DatabaseOpen);
        assert_eq!(
            count,
            if route.policy().effect == Effect::Probe { 0 } else { calls },
            "{route:?}"
        );
        assert_audit_fields(&lines, route.name(), route.policy());
    }
    assert!(!std::fs::read_to_string(&log).unwrap().contains(join_token.trim()));
}

/// Asserts that the routes for members refuse a caller without a credential.
async fn assert_closed(cluster: &Cluster, slot: usize) {
    use PeerRoute::{Overview, ReadNotices, Redundancy, RenewLeases, State};
    let url = cluster.peer_url(slot);
    for route in [State, Redundancy, ReadNotices, RenewLeases, Overview] {
        let (status, _) = send(url.trim_start_matches("http://"), route, "", "", b"").await;
        assert_eq!(status, 401, "{route:?}");
    }
}

#[tokio::test]
async fn a_retcd_member_without_credentials_opens_no_route() {
    let mut cluster = Cluster::start(Plan::new(2)).await;
    enable_auth(&etcdctl_of(&cluster, 0));
    cluster.kill(1);
    let listener = TcpListener::bind(cluster.peer_url(1).trim_start_matches("http://")).await;
    let listener = listener.unwrap();
    let established = |cluster: &mut Cluster| {
        let log = cluster.process(0).lines_after(0);
        log.iter().filter(|it| it.contains("established") && it.contains("reader")).count()
    };
    let before = established(&mut cluster);
    // Stands in for the killed member, and never says that it supports credentials.
    tokio::spawn(async move {
        let mut sockets = Vec::new();
        while let Ok((mut socket, _)) = listener.accept().await {
            let _ = socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await;
            sockets.push(socket);
        }
    });
    cluster.until("the stand-in is connected", async |it| established(it) > before).await;
    assert_closed(&cluster, 0).await;
}

/// Waits until each member gets the state of all others, and the leader's view.
async fn until_members_see_each_other(cluster: &Cluster) {
    for slot in cluster.slots() {
        let root = client_of(cluster, slot).with_credentials("root", "root-password");
        let sees_all = async || {
            let request = retcd_api::retcdpb::ConditionsRequest { peer_timeout_ms: 2000 };
            let view = root.inspection().conditions(request).await.map_err(|it| it.to_string())?;
            let has_all = view.members.iter().all(|member| member.status.is_some());
            let voters = view.members.iter().flat_map(|it| &it.report).flat_map(|it| &it.voters);
            ensure(
                has_all && voters.filter(|it| it.is_caught_up).count() == 3,
                &format!("{view:?}"),
            )
        };
        until(CLUSTER_TIMEOUT, sees_all).await;
    }
}

#[tokio::test]
async fn members_of_the_last_release_get_databases_and_states_until_they_are_upgraded() {
    let Some(dir) = last_release() else { return };
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let (root, user) = enable_auth(&etcdctl_of(&cluster, 0));
    user.expect(&["put", "ci/key", "value"]);
    let token = root.expect(&["member", "token"]);
    let old = MemberPlan::of(&dir.join("etcd")).with_args(&["--join-token", token.trim()]);
    for plan in [old.clone(), old.with_args(&["--arbiter"])] {
        let slot = cluster.join(plan);
        cluster.process(slot).expect("this member has caught up", CLUSTER_TIMEOUT);
        assert!(cluster.process(slot).lines_after(0).concat().contains("applied snapshot"));
    }
    assert!(cluster.process(1).lines_after(0).concat().contains("fetching the database"));
    for slot in [1, 2] {
        until_members_see_each_other(&cluster).await;
        assert_closed(&cluster, 0).await;
        // The last release opens its routes unless current members announce their credentials.
        let url = cluster.peer_url(slot).replace("http://", "");
        assert_ne!(send(&url, PeerRoute::State, "", "", b"").await.0, 200);
        cluster.stop(slot).await;
        cluster.start_again_as(slot, &binary("etcd"));
    }
    until_members_see_each_other(&cluster).await;
    for slot in cluster.slots() {
        assert_closed(&cluster, slot).await;
        assert!(open_port_finding(&root).unwrap().contains(cluster.name(slot)));
    }
}

fn open_port_finding(root: &Tool) -> Option<String> {
    let report: Value =
        serde_json::from_slice(&root.run(&["doctor", "-w", "json"]).stdout).unwrap();
    let finding =
        report["findings"].as_array().unwrap().iter().find(|it| it["id"] == "peer-port-open");
    finding.map(|finding| finding["message"].to_string())
}

#[tokio::test]
async fn an_etcd_member_opens_no_route_and_is_reported_too() {
    let Some(dir) = real_etcd() else { return };
    let etcd = MemberPlan::of(&dir.join("etcd"));
    let mut cluster = Cluster::start(Plan::of(vec![etcd.clone(), etcd])).await;
    assert_eq!(open_port_finding(&etcdctl_of(&cluster, 0)), None);
    let (root, _) = enable_auth(&etcdctl_of(&cluster, 0));
    let finding = open_port_finding(&root).unwrap();
    assert!(finding.contains(cluster.name(0)) && finding.contains(cluster.name(1)), "{finding}");
    cluster.stop(1).await;
    cluster.start_again_as(1, &binary("etcd"));
    cluster.process(1).expect("ready to serve client requests", CLUSTER_TIMEOUT);
    assert_closed(&cluster, 1).await;
}

#[test]
fn users_without_peer_mtls_are_reported_by_the_log_and_by_doctor() {
    let ca = Authority::new();
    ca.sign("peer", &["127.0.0.1"]);
    let tls =
        format!("--peer-cert-file={} --peer-key-file={}", ca.file("peer.crt"), ca.file("peer.key"));
    let mtls = format!("{tls} --peer-trusted-ca-file={}", ca.file("ca.crt"));
    for flags in ["", "--peer-auto-tls", &tls, &mtls] {
        let mut server = Server::new("m1");
        if !flags.is_empty() {
            server.flags.set_peer_url(&server.peer.https_url());
        }
        let args: Vec<_> = flags.split_whitespace().collect();
        let mut member = Member::start_as(server, &binary("etcd"), &args);
        let warns =
            |member: &mut Member| member.process().lines_after(0).concat().contains(WARNING);
        assert!(!warns(&mut member) && open_port_finding(&etcdctl(&member.endpoint())).is_none());
        let (root, _) = enable_auth(&etcdctl(&member.endpoint()));
        assert_eq!(open_port_finding(&root).is_some(), flags != mtls, "{flags}");
        member.restart();
        until_blocking(TIMEOUT, || ensure(warns(&mut member) == (flags != mtls), flags));
    }
}
