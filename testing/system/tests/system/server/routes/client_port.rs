//! The rows of the client and metrics ports.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use retcd_api::json::Method;
use retcd_routes::Permission::{
    self, Anyone, Login, Owner, Read, ReadAllLeases, ReadLease, ReadWrite, Write, WriteLease,
};
use retcd_routes::{AdminRoute, Effect, Rpc};
use retcd_testkit::wait::{ensure, in_time, until};
use retcd_testkit::{Authority, Member, Port, Server, TIMEOUT, binary, http};
use serde_json::{Value, json};

use super::assert_audit_fields;
use super::connection::Connection;
use super::samples::{Context, SECRET, bytes, requests};
use crate::fixture::audit_lines;

/// Name, grants, and what the grants permit for the samples. Each user has a role of its own name.
const USERS: [(&str, &[&str], &[Permission]); 8] = [
    ("guest", &[], &[]),
    // Only the first key of each range in the samples.
    (
        "neighbor",
        &["READWRITE app/ app/!", "READWRITE app/e app/e/!", "READWRITE app/l app/l/!"],
        &[],
    ),
    ("reader", &["READ app/ app0"], &[Read, Owner]),
    ("writer", &["WRITE app/ app0"], &[Write]),
    ("editor", &[APP], &[Read, Write, ReadWrite]),
    (
        "auditor",
        &[APP, "READ leased/ leased0"],
        &[Read, Write, ReadWrite, ReadLease, ReadAllLeases],
    ),
    ("keeper", &[APP, "WRITE leased/ leased0"], &[Read, Write, ReadWrite, WriteLease]),
    ("root", &[], &[]),
];
const APP: &str = "READWRITE app/ app0";

const DENIALS: [&str; 4] =
    ["permission denied", "user name is empty", "invalid auth token", "user name not found"];
/// A user, a role, a key and two limits have this name, which only root may learn.
const HIDDEN: &str = "payroll";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Identity {
    Anonymous,
    InvalidToken,
    Token(&'static str),
    Certificate(&'static str),
}

impl Identity {
    fn all() -> Vec<Identity> {
        let users = USERS.iter().flat_map(|user| [Self::Token(user.0), Self::Certificate(user.0)]);
        let others = [Self::Anonymous, Self::InvalidToken, Self::Certificate("unknown")];
        others.into_iter().chain(users).collect()
    }

    fn user(self) -> &'static str {
        match self {
            Self::Anonymous | Self::InvalidToken => "",
            Self::Token(user) | Self::Certificate(user) => user,
        }
    }

    fn has(self, permission: Permission) -> bool {
        match (self.user(), permission) {
            ("", permission) => permission == Anyone,
            ("root", _) | (_, Anyone | Login) => true,
            (user, _) => USERS.iter().any(|it| it.0 == user && it.2.contains(&permission)),
        }
    }
}

/// A member with users, whose client port accepts both plain and mTLS connections.
struct Fixture {
    member: Member,
    ca: Authority,
    root: Connection,
    log: PathBuf,
    /// The metrics port, then the peer ports of learners.
    ports: Vec<Port>,
}

impl Fixture {
    async fn start(flags: &[&str]) -> Self {
        let (ca, mut server, metrics) = (Authority::new(), Server::new("m1"), Port::reserve());
        ca.sign("server", &["127.0.0.1"]);
        server.flags.client_url = format!("{},{}", server.client.url(), server.client.https_url());
        let log = server.dir().join("audit.log");
        let own = format!(
            "--client-cert-auth --trusted-ca-file={} --cert-file={} --key-file={} --access-log={} \
             --listen-metrics-urls={} --unsafe-no-fsync --warning-unary-request-duration=1us \
             --enable-pprof",
            ca.file("ca.crt"),
            ca.file("server.crt"),
            ca.file("server.key"),
            log.display(),
            metrics.url(),
        );
        let flags: Vec<_> = own.split(' ').chain(flags.iter().copied()).collect();
        let member = Member::start_as(server, &binary("etcd"), &flags);
        let root = Connection::open(&member.endpoint(), Some((&ca, "root"))).await;
        let fixture = Fixture { member, ca, root, log, ports: vec![metrics] };
        for (name, grants, _) in USERS {
            fixture.add_user(name, grants).await;
        }
        fixture.add_user(HIDDEN, &[]).await;
        fixture.call(Rpc::Put, json!({"key": bytes(HIDDEN), "value": bytes(HIDDEN)})).await;
        for subject in [json!({"user": HIDDEN}), json!({"prefix": bytes(HIDDEN)})] {
            let mut request = json!({"limit": subject});
            request["limit"]["allowed"] = json!({"writes": 100});
            until(TIMEOUT, async || fixture.root.call(Rpc::SetLimit, None, &request).await).await;
        }
        fixture.call(Rpc::AuthEnable, json!({})).await;
        fixture
    }

    /// Calls as root. Creating what exists, or deleting what does not, is no error.
    async fn call(&self, rpc: Rpc, request: Value) -> Value {
        in_time(self.root.call(rpc, None, &request)).await.unwrap_or_else(|error| {
            assert!(error.contains("exists") || error.contains("not found"), "{rpc:?}: {error}");
            Value::Null
        })
    }

    async fn add_user(&self, name: &str, grants: &[&str]) {
        self.call(Rpc::UserAdd, json!({"name": name, "password": SECRET})).await;
        self.call(Rpc::RoleAdd, json!({"name": name})).await;
        self.call(Rpc::UserGrantRole, json!({"user": name, "role": name})).await;
        for grant in grants {
            let words: Vec<_> = grant.split(' ').collect();
            let (key, end) = (bytes(words[1]), bytes(words[2]));
            let perm = json!({"permType": words[0], "key": key, "range_end": end});
            self.call(Rpc::RoleGrantPermission, json!({"name": name, "perm": perm})).await;
        }
    }

    async fn connect(&self) -> Vec<(Identity, Connection)> {
        let mut callers = Vec::new();
        for identity in Identity::all() {
            let certificate =
                matches!(identity, Identity::Certificate(_)).then_some((&self.ca, identity.user()));
            callers.push((identity, Connection::open(&self.member.endpoint(), certificate).await));
        }
        self.log_in(&mut callers).await;
        callers
    }

    async fn log_in(&self, callers: &mut [(Identity, Connection)]) {
        for (identity, connection) in callers {
            connection.token = match identity {
                Identity::Anonymous | Identity::Certificate(_) => None,
                Identity::InvalidToken => Some("invalid.1".to_owned()),
                Identity::Token(name) => {
                    let login = json!({"name": name, "password": SECRET});
                    self.call(Rpc::Authenticate, login).await["token"].as_str().map(str::to_owned)
                }
            };
        }
    }

    /// Restores the state that the samples of `rpc` expect.
    async fn reset(&mut self, rpc: Rpc) -> Context {
        let mut context = Context::default();
        if rpc.service().ends_with("Auth") {
            self.call(Rpc::AuthEnable, json!({})).await;
            self.add_user("old", &["READ app/k "]).await;
            self.call(Rpc::UserDelete, json!({"name": "new"})).await;
            self.call(Rpc::RoleDelete, json!({"role": "new"})).await;
        }
        for member in self.call(Rpc::MemberList, json!({})).await["members"].as_array().unwrap() {
            if member["isLearner"] == true {
                self.call(Rpc::MemberRemove, json!({"ID": member["ID"]})).await;
            }
        }
        if matches!(rpc, Rpc::MemberRemove | Rpc::MemberUpdate | Rpc::MemberPromote) {
            let add = json!({"peerURLs": [self.unused_url()], "isLearner": true});
            context.learner = self.call(Rpc::MemberAdd, add).await["member"]["ID"].take();
        }
        if matches!(rpc, Rpc::MemberAdd | Rpc::AddObserver | Rpc::MemberUpdate) {
            context.unused_url = self.unused_url();
        }
        self.call(Rpc::DeleteRange, json!({"key": bytes("app/"), "range_end": bytes("app0")}))
            .await;
        for id in [1, 2] {
            self.call(Rpc::LeaseGrant, json!({"ID": id, "TTL": 3600})).await;
        }
        self.call(Rpc::Put, json!({"key": bytes("leased/k"), "lease": 1})).await;
        let header = &self.call(Rpc::Put, json!({"key": bytes("app/e/2")})).await["header"];
        Context {
            revision: header["revision"].clone(),
            member: header["member_id"].clone(),
            ..context
        }
    }

    fn unused_url(&mut self) -> String {
        self.ports.push(Port::reserve());
        self.ports.last().unwrap().url()
    }
}

/// Calls every method on every path as these identities. `open` lists the methods that `flags` open
/// to anyone.
async fn call_every_method(flags: &[&str], open: &[Rpc], identities: &[Identity]) {
    let logs_reads = flags.contains(&"--access-log-reads");
    let mut fixture = Fixture::start(flags).await;
    let mut callers = fixture.connect().await;
    callers.retain(|(identity, _)| identities.contains(identity));
    let (mut wrong, mut expected_lines) = (Vec::new(), BTreeMap::new());
    for &rpc in Rpc::ALL {
        let (policy, mut context) = (rpc.policy(), fixture.reset(rpc).await);
        let paths = || [None].into_iter().chain(rpc.gateway_paths().iter().copied().map(Some));
        let samples = 0..requests(rpc, &context).len();
        for (sample, path) in samples.flat_map(|sample| paths().map(move |path| (sample, path))) {
            for caller in 0..callers.len() {
                let (identity, connection) = &callers[caller];
                let (option, request) = requests(rpc, &context).swap_remove(sample);
                let outcome = in_time(connection.call(rpc, path, &request)).await;
                if path.is_some() && matches!(identity, Identity::Certificate(_)) {
                    // As in etcd, the gateway refuses every certificate with a common name.
                    assert_eq!(outcome, Err("400 Bad Request".to_owned()));
                    continue;
                }
                let of_option = policy.options.iter().find(|it| it.0 == option);
                let is_permitted = open.contains(&rpc)
                    || identity.has(of_option.map_or(policy.permission, |it| it.1));
                if !is_expected(rpc, *identity, is_permitted, &outcome) {
                    wrong
                        .push(format!("{rpc:?} {path:?} {option} as {identity:?}: {outcome:.80?}"));
                }
                let is_read = matches!((rpc, option), (Rpc::Txn, "") | (Rpc::Alarm, "listing"));
                let effect = if is_read { Effect::Read } else { policy.effect };
                if effect == Effect::Change || effect == Effect::Read && logs_reads {
                    let line = json!([connection.address, identity.user(), rpc.method()]);
                    *expected_lines.entry(line.to_string()).or_insert(0) += 1;
                }
                if outcome.is_ok() && effect == Effect::Change {
                    context = fixture.reset(rpc).await;
                    if rpc == Rpc::AuthDisable {
                        fixture.log_in(&mut callers).await;
                    }
                }
            }
            let revision = &fixture.call(Rpc::Status, json!({})).await["header"]["revision"];
            assert_eq!(*revision, context.revision, "a refused {rpc:?} has changed a key");
        }
    }
    assert!(wrong.is_empty(), "these results differ from the table:\n{}", wrong.join("\n"));

    let has_all_lines = async || {
        let mut missing = expected_lines.clone();
        for line in audit_lines(&fixture.log) {
            if callers.iter().any(|(_, connection)| line["address"] == connection.address) {
                let line = json!([line["address"], line["user"], line["method"]]);
                *missing.entry(line.to_string()).or_insert(0) -= 1;
            }
        }
        missing.retain(|_, count| *count != 0);
        ensure(missing.is_empty(), &format!("missing lines: {missing:#?}"))
    };
    until(TIMEOUT, has_all_lines).await;
    let text = std::fs::read_to_string(&fixture.log).unwrap();
    let tokens = callers.iter().filter_map(|(_, connection)| connection.token.clone());
    assert!(tokens.chain([SECRET.to_owned(), "$2".to_owned()]).all(|it| !text.contains(&it)));
    let lines = audit_lines(&fixture.log);
    // The health service has a method `Watch` too.
    for rpc in Rpc::ALL.iter().filter(|rpc| logs_reads && rpc.effect() != Effect::Probe) {
        assert_audit_fields(&lines, rpc.method(), rpc.policy());
    }
}

fn is_expected(
    rpc: Rpc,
    identity: Identity,
    is_permitted: bool,
    outcome: &Result<Value, String>,
) -> bool {
    match outcome {
        // As in etcd.
        _ if (rpc, identity) == (Rpc::AuthStatus, Identity::InvalidToken) => outcome.is_err(),
        Ok(response) => {
            is_permitted
                && (identity.user() == "root"
                    || !reveals(&response.to_string()) && response.get("host").is_none())
        }
        Err(error) if is_permitted => rpc == Rpc::MemberPromote && error.contains("in sync"),
        Err(error) => DENIALS.iter().any(|denial| error.contains(denial)),
    }
}

fn reveals(text: &str) -> bool {
    text.contains(HIDDEN) || text.contains(&bytes(HIDDEN))
}

#[tokio::test]
async fn every_method_has_the_permission_and_the_audit_fields_of_its_row() {
    call_every_method(&["--access-log-reads"], &[], &Identity::all()).await;
}

#[tokio::test]
async fn legacy_access_opens_three_methods_and_only_changes_are_audited_by_default() {
    let open = [Rpc::MemberList, Rpc::Status, Rpc::LeaseKeepAlive];
    let identities = [Identity::Anonymous, Identity::InvalidToken, Identity::Token("guest")];
    call_every_method(&["--allow-legacy-access"], &open, &identities).await;
}

#[test]
fn every_method_has_a_row_and_every_option_a_sample() {
    for (path, _) in Method::all() {
        let rpc = Rpc::from_path(path).unwrap_or_else(|| panic!("{path} has no row"));
        let sampled = requests(rpc, &Context::default()).into_iter().map(|(option, _)| option);
        let declared = rpc.policy().options.iter().map(|(option, _)| *option).chain([""]);
        assert_eq!(sampled.collect::<BTreeSet<_>>(), declared.collect(), "{path}");
    }
}

#[tokio::test]
async fn other_paths_are_open_and_reveal_no_user_or_key() {
    let fixture = Fixture::start(&[]).await;
    let (client, metrics) = (fixture.member.endpoint(), fixture.ports[0].address());
    for (identity, connection) in fixture.connect().await {
        let headers = connection.token.map(|token| format!("Authorization: {token}\r\n"));
        let headers = &headers.unwrap_or_default();
        for route in AdminRoute::ALL {
            let request =
                http::Request { headers, ..http::Request::new(route.method(), route.path()) };
            let [client, metrics] = [&client, &metrics].map(|port| request.send(port).unwrap());
            // Builds without the feature `profiles` answer 501.
            let is_served = matches!(client.status, 200 | 501);
            assert_eq!(is_served, identity.has(route.policy().permission), "{route:?}");
            assert_eq!(metrics.status != 404, route.is_on_metrics_port(), "{route:?}");
            assert!(!reveals(&client.body) && !reveals(&metrics.body), "{route:?}");
        }
    }
    for path in Rpc::ALL.iter().flat_map(|rpc| rpc.gateway_paths()) {
        assert_eq!(http::post(&metrics, &format!("/v3/{path}"), "{}").status, 404);
    }
}
