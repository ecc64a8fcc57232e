//! Members of a new cluster discover each other without `--initial-cluster`: by a discovery service, which is another
//! cluster, and by DNS SRV records.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use retcd_api::etcdserverpb::auth_client::AuthClient;
use retcd_api::etcdserverpb::cluster_client::ClusterClient;
use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::{self as pb};
use retcd_client::{Get, Put};
use retcd_testkit::wait::Deadline;
use retcd_testkit::{
    Authority, CLUSTER_TIMEOUT, Member, Port, Process, ServerFlags, name_server, real_etcd,
    server_binary,
};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

const DOMAIN: &str = "example.com";

/// A member that is started with discovery.
struct NewMember {
    name: String,
    client: Port,
    peer: Port,
    dir: TempDir,
    process: Option<Process>,
    has_tls: bool,
}

impl NewMember {
    fn new(name: &str) -> Self {
        let (client, peer) = (Port::reserve(), Port::reserve());
        let (name, dir) = (name.to_owned(), TempDir::new().unwrap());
        NewMember { name, client, peer, dir, process: None, has_tls: false }
    }

    /// A member with an https peer URL.
    fn with_tls(name: &str) -> Self {
        NewMember { has_tls: true, ..Self::new(name) }
    }

    fn start(&mut self, binary: &Path, peer_host: &str, discovery: &[&str], name_server: u16) {
        let scheme = if self.has_tls { "https" } else { "http" };
        let url = |host: &str| format!("{scheme}://{host}:{}", self.peer.number());
        let flags = ServerFlags {
            listen_peer_url: url("127.0.0.1"),
            advertised_peer_url: url(peer_host),
            name: self.name.clone(),
            data_dir: self.dir.path().join("data"),
            client_url: self.client.url(),
        };
        let mut command = flags.command(binary);
        command.env("RETCD_DNS_SERVER", format!("127.0.0.1:{name_server}"));
        self.process = Some(Process::spawn(command.args(discovery)));
    }

    fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("it was started")
    }

    /// Waits for a message and for an exit with an error.
    fn expect_failure(&mut self, message: &str) {
        self.process().expect(message, CLUSTER_TIMEOUT);
        assert_eq!(self.process().wait(CLUSTER_TIMEOUT).code(), Some(1));
    }

    fn channel(&self) -> Channel {
        Endpoint::from_shared(self.client.url()).unwrap().connect_lazy()
    }
}

/// Waits until exactly these members form a cluster that accepts writes.
async fn expect_cluster(members: &mut [NewMember]) {
    let mut names: Vec<String> = members.iter().map(|member| member.name.clone()).collect();
    names.sort();
    let deadline = Deadline::after(CLUSTER_TIMEOUT);
    for (index, member) in members.iter_mut().enumerate() {
        loop {
            let mut client = ClusterClient::new(member.channel());
            let list = client.member_list(pb::MemberListRequest { linearizable: true });
            let list = tokio::time::timeout(Duration::from_secs(5), list).await;
            let list = list.ok().and_then(Result::ok).map(tonic::Response::into_inner);
            let mut found: Vec<String> = list
                .iter()
                .flat_map(|list| &list.members)
                .map(|other| other.name.clone())
                .collect();
            found.sort();
            // A member has no name in the list before it has published it.
            if found == names {
                break;
            }
            let process = member.process();
            assert!(process.ended().is_none(), "it has exited:\n{}", process.last_lines(60));
            deadline.retry(&format!("{found:?}\n{}", process.last_lines(60))).await;
        }
        let key = format!("from {index}");
        while !put(&member.channel(), &key, "value").await {
            deadline.retry(&format!("no leader takes {key}")).await;
        }
    }
}

async fn put(channel: &Channel, key: &str, value: &str) -> bool {
    KvClient::new(channel.clone()).put(pb::PutRequest::from(Put::new(key, value))).await.is_ok()
}

/// A discovery service: a cluster of one member that stores which members have registered.
struct Registry {
    member: Member,
    channel: Channel,
    /// The https port, and the authority of its certificates, if it requires TLS.
    tls: Option<(Port, Authority)>,
}

impl Registry {
    fn start(binary: &Path) -> Self {
        let member = Member::start(binary, &[]);
        let url = format!("http://{}", member.endpoint());
        let channel = Endpoint::from_shared(url).unwrap().connect_lazy();
        Registry { channel, member, tls: None }
    }

    /// A discovery service with TLS.
    fn with_tls(binary: &Path) -> Self {
        let authority = Authority::new();
        authority.sign("node", &["127.0.0.1"]);
        let (plain, port) = (Port::reserve(), Port::reserve());
        let (url, file) = (port.https_url(), |name| authority.file(name));
        let member = Member::start(
            binary,
            &[
                "--listen-client-urls",
                &format!("{},{url}", plain.url()),
                "--cert-file",
                &file("node.crt"),
                "--key-file",
                &file("node.key"),
                "--trusted-ca-file",
                &file("ca.crt"),
            ],
        );
        let channel = Endpoint::from_shared(plain.url()).unwrap().connect_lazy();
        Registry { channel, member, tls: Some((port, authority)) }
    }

    /// Sets the size of the cluster with this discovery token.
    async fn set_size(&self, token: &str, size: &str) {
        let key = format!("/_etcd/registry/{token}/_config/size");
        assert!(put(&self.channel, &key, size).await);
    }

    /// The number of members that have registered with this discovery token.
    async fn registered(&self, token: &str) -> usize {
        let members = Get::prefix(format!("/_etcd/registry/{token}/members/"));
        let request = pb::RangeRequest::from(members);
        KvClient::new(self.channel.clone()).range(request).await.unwrap().into_inner().kvs.len()
    }

    fn flags(&self, token: &str) -> Vec<String> {
        let endpoint = match &self.tls {
            Some((port, _)) => port.https_url(),
            None => self.member.endpoint(),
        };
        let mut flags =
            vec![format!("--discovery-token={token}"), format!("--discovery-endpoints={endpoint}")];
        if let Some((_, authority)) = &self.tls {
            let files = [("cacert", "ca.crt"), ("cert", "node.crt"), ("key", "node.key")];
            let flag = |(flag, file)| format!("--discovery-{flag}={}", authority.file(file));
            flags.extend(files.map(flag));
        }
        flags
    }
}

fn start(member: &mut NewMember, binary: &Path, flags: &[String]) {
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    // No flag has a host name to resolve.
    member.start(binary, "127.0.0.1", &flags, name_server(|_| Vec::new()));
}

#[tokio::test]
async fn members_join_by_a_discovery_service() {
    test_discovery(&Registry::start(&server_binary())).await;
}

#[tokio::test]
async fn a_discovery_service_can_require_certificates() {
    let registry = Registry::with_tls(&server_binary());
    registry.set_size("t", "2").await;
    let mut members = ["m0", "m1"].map(NewMember::new);
    start(&mut members[0], &server_binary(), &registry.flags("t")[..2]);
    members[0].process().expect("certificate signed by unknown authority", CLUSTER_TIMEOUT);
    members[0].process().kill();
    members[0].process().wait(CLUSTER_TIMEOUT);
    for member in &mut members {
        start(member, &server_binary(), &registry.flags("t"));
    }
    expect_cluster(&mut members).await;
}

#[tokio::test]
async fn etcd_is_a_discovery_service_for_our_members() {
    let Some(dir) = real_etcd() else { return };
    test_discovery(&Registry::start(&dir.join("etcd"))).await;
}

#[tokio::test]
async fn etcd_and_our_members_join_by_one_discovery_service() {
    let Some(etcd) = real_etcd().map(|dir| dir.join("etcd")) else { return };
    let registry = Registry::start(&server_binary());
    registry.set_size("mixed", "3").await;
    let mut members = ["m0", "m1", "m2"].map(NewMember::new);
    for (member, binary) in members.iter_mut().zip([&server_binary(), &etcd, &server_binary()]) {
        start(member, binary, &registry.flags("mixed"));
    }
    expect_cluster(&mut members).await;
}

#[tokio::test]
async fn a_discovery_service_can_require_a_login() {
    let Some(dir) = real_etcd() else { return };
    let registry = Registry::start(&dir.join("etcd"));
    let mut auth = AuthClient::new(registry.channel.clone());
    let (name, password) = ("root".to_owned(), "pass:word".to_owned());
    let user = pb::AuthUserAddRequest { name, password, ..pb::AuthUserAddRequest::default() };
    auth.user_add(user).await.unwrap();
    auth.role_add(pb::AuthRoleAddRequest { name: "root".to_owned() }).await.unwrap();
    let grant = pb::AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() };
    auth.user_grant_role(grant).await.unwrap();
    registry.set_size("t", "1").await;
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let login = ["--discovery-user", "root:pass:word"].map(str::to_owned);
    let mut member = NewMember::new("m");
    start(&mut member, &server_binary(), &[&registry.flags("t")[..], &login].concat());
    expect_cluster(std::slice::from_mut(&mut member)).await;
}

async fn test_discovery(registry: &Registry) {
    let flags = registry.flags("token");
    let mut early = NewMember::new("early");
    start(&mut early, &server_binary(), &flags);
    early.expect_failure("failed to join discovery cluster (discovery: size key not found)");
    registry.set_size("token", "three").await;
    start(&mut early, &server_binary(), &flags);
    early.expect_failure("failed to join discovery cluster (discovery: size key is bad)");

    registry.set_size("token", "3").await;
    let mut members = ["m0", "m1", "m2"].map(NewMember::new);
    start(&mut members[0], &server_binary(), &flags);
    members[0].process().expect("waiting for members to register for discovery", CLUSTER_TIMEOUT);
    // A member that starts again does not register twice.
    members[0].process().kill();
    members[0].process().wait(CLUSTER_TIMEOUT);
    assert_eq!(registry.registered("token").await, 1);
    for member in &mut members {
        start(member, &server_binary(), &flags);
    }
    expect_cluster(&mut members).await;
    assert_eq!(registry.registered("token").await, 3);

    start(&mut early, &server_binary(), &flags);
    early.expect_failure("failed to join discovery cluster (discovery: cluster is full)");

    // Members are in the log now, so the discovery service is not used again.
    registry.set_size("token", "1").await;
    members[2].process().terminate();
    members[2].process().wait(CLUSTER_TIMEOUT);
    start(&mut members[2], &server_binary(), &flags);
    expect_cluster(&mut members).await;
}

#[tokio::test]
async fn members_join_by_srv_records() {
    let mut members = ["m0", "m1", "m2"].map(NewMember::new);
    let ports: Vec<u16> = members.iter().map(|member| member.peer.number()).collect();
    let mut outsider = NewMember::new("outsider");
    let (plain, own) = (ports.clone(), outsider.peer.number());
    let server = name_server(move |name| match name {
        "_etcd-server-blue._tcp.example.com" => plain.clone(),
        "_etcd-server-ssl-red._tcp.example.com" => vec![own],
        _ => Vec::new(),
    });
    let flags = ["--discovery-srv", DOMAIN, "--discovery-srv-name"];
    let with_name = |name| [flags[0], flags[1], flags[2], name];
    for (name, error) in [
        ("blue", "cannot find local etcd member"),
        ("green", "error querying DNS SRV records for _etcd-server-green"),
        ("red", "has scheme mismatch with expected peer http://127.0.0.1:"),
    ] {
        outsider.start(&server_binary(), "127.0.0.1", &with_name(name), server);
        outsider.expect_failure(error);
    }
    // An address matches a host name that resolves to it.
    for (member, host) in members.iter_mut().zip(["localhost", "127.0.0.1", "localhost"]) {
        member.start(&server_binary(), host, &with_name("blue"), server);
    }
    expect_cluster(&mut members).await;
}

/// `--peer-trusted-ca-file` is needed: without it a member expects the domain name in the certificates of the others.
#[tokio::test]
async fn members_with_tls_join_by_srv_records() {
    let authority = Authority::new();
    authority.sign("node", &["127.0.0.1", "localhost"]);
    let mut members = ["m0", "m1", "m2"].map(NewMember::with_tls);
    let ports: Vec<u16> = members.iter().map(|member| member.peer.number()).collect();
    let server = name_server(move |name| match name {
        "_etcd-server-ssl._tcp.example.com" => ports.clone(),
        _ => Vec::new(),
    });
    let file = |name| authority.file(name);
    let (ca, cert, key) = (file("ca.crt"), file("node.crt"), file("node.key"));
    let own = ["--peer-trusted-ca-file", &ca, "--peer-cert-file", &cert, "--peer-key-file", &key];
    let flags = [&["--discovery-srv", DOMAIN], &own[..]].concat();
    for member in &mut members {
        member.start(&server_binary(), "localhost", &flags, server);
    }
    expect_cluster(&mut members).await;
}

#[tokio::test]
async fn a_tcp_gateway_finds_members_by_srv_records() {
    let authority = Authority::new();
    authority.sign("good", &[DOMAIN]);
    authority.sign("other", &["other.example.com"]);
    let secure = |name: &str| {
        let (port, file) = (Port::reserve(), |end: &str| authority.file(&format!("{name}.{end}")));
        let (cert, key, url) = (file("crt"), file("key"), port.https_url());
        let args = ["--cert-file", &cert, "--key-file", &key, "--listen-client-urls", &url];
        (Member::start(&server_binary(), &args), port)
    };
    let member = Member::start(&server_binary(), &[]);
    let (_good, good) = secure("good");
    let (_other, other) = secure("other");
    let endpoint = member.endpoint();
    let port: u16 = endpoint.rsplit(':').next().unwrap().parse().unwrap();
    let encrypted = [good.number(), other.number()];
    let server = name_server(move |name| match name {
        "_etcd-client._tcp.example.com" => vec![port],
        "_etcd-client-ssl-red._tcp.example.com" => vec![encrypted[0]],
        "_etcd-client-ssl-blue._tcp.example.com" => vec![encrypted[1]],
        _ => Vec::new(),
    });
    let own = Port::reserve();
    let start = |flags: &[&str]| {
        let mut command = Command::new(server_binary());
        command.env("RETCD_DNS_SERVER", format!("127.0.0.1:{server}"));
        command.args(["gateway", "start", "--discovery-srv", DOMAIN]);
        command.args(["--listen-addr", &own.address()]).args(flags);
        Process::spawn(&mut command)
    };
    let mut gateway = start(&["--insecure-discovery"]);
    gateway.expect("discovered cluster from SRV", CLUSTER_TIMEOUT);
    gateway.expect("ready to proxy client requests", CLUSTER_TIMEOUT);
    let channel = Endpoint::from_shared(own.url()).unwrap().connect_lazy();
    assert!(put(&channel, "key", "value").await);
    drop(gateway);

    // Without TLS the discovered members are ignored, and --endpoints is used.
    let unused = Port::reserve();
    let unused = unused.address();
    let mut gateway = start(&["--endpoints", &unused]);
    gateway.expect("is insecure", CLUSTER_TIMEOUT);
    gateway.expect(&format!("\"endpoints\":[\"{unused}\"]"), CLUSTER_TIMEOUT);
    drop(gateway);
    let ca = authority.file("ca.crt");
    for (name, message) in [
        ("red", "using validated discovered SRV endpoints"),
        ("blue", "x509: certificate is valid for other.example.com, not example.com"),
    ] {
        let mut gateway = start(&["--discovery-srv-name", name, "--trusted-ca-file", &ca]);
        gateway.expect(message, CLUSTER_TIMEOUT);
    }
    let mut gateway = start(&["--discovery-srv-name", "green"]);
    gateway.expect("dns lookup errors: ", CLUSTER_TIMEOUT);
    assert_eq!(gateway.wait(CLUSTER_TIMEOUT).code(), Some(1));
}
