//! What `top` shows: alarms, denials and prefixes, with retcd and etcd members.

use std::path::PathBuf;

use rcgen::KeyPair;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{
    AlarmRequest, AlarmType, AuthenticateRequest, alarm_request::AlarmAction,
};
use retcd_client::{Put, Txn};
use retcd_testkit::fixture::{client, enable_auth_with, etcdctl};
use retcd_testkit::{
    Authority, Cluster, Member, MemberPlan, Plan, Port, TIMEOUT, Tool, older_etcd, real_etcd,
    server_binary,
};

use crate::etcdctl::printed::Printed;

fn servers() -> Vec<PathBuf> {
    let others = [real_etcd(), older_etcd()].into_iter().flatten().map(|dir| dir.join("etcd"));
    std::iter::once(server_binary()).chain(others).collect()
}

/// `root` may do everything, and `app` may read `app/`.
const USERS: &[&str] = &[
    "put app/a/b c",
    "user add root:secret",
    "user grant-role root root",
    "user add app:secret",
    "role add app",
    "role grant-permission app read app/ --prefix",
    "user grant-role app app",
];

/// Waits for frames that have `text`, and do not call the member down.
#[track_caller]
fn shows(tool: &Tool, flags: &str, text: &str) -> String {
    let line = format!("{flags} top --count=2 --interval=100ms");
    let is_expected = |Printed { stdout, .. }: &Printed| {
        stdout.contains(text)
            && ![" down ", "none of", "missing"].iter().any(|it| stdout.contains(it))
    };
    Printed::until(tool, &line, is_expected).stdout
}

#[tokio::test]
async fn each_alarm_is_shown_once_with_its_member() {
    for server in servers() {
        let cluster = Cluster::start(Plan::of(vec![MemberPlan::of(&server); 2])).await;
        for (slot, alarm) in [(0, AlarmType::Nospace), (1, AlarmType::Corrupt)] {
            let (action, member_id) = (AlarmAction::Activate.into(), cluster.id(slot));
            let request = AlarmRequest { action, member_id, alarm: alarm.into() };
            MaintenanceClient::new(cluster.channel(0)).alarm(request).await.unwrap();
        }
        let notes = [
            format!("  alarm NOSPACE for {}: puts are refused", cluster.name(0)),
            format!("  alarm CORRUPT for {}: writes are refused", cluster.name(1)),
        ];
        let printed = Printed::until(&etcdctl(&cluster.endpoint(0)), "top --count=1", |it| {
            it.stdout.contains("2 of 2 members")
                && notes.iter().all(|note| it.stdout.contains(note))
        });
        assert_eq!(printed.stdout.matches("alarm NOSPACE for").count(), 1, "{printed:#?}");
        assert_eq!(printed.stderr, "");
    }
}

#[tokio::test]
async fn errors_of_a_status_are_shown() {
    let mut cluster = Cluster::start(Plan::new(2)).await;
    cluster.kill(1);
    let note = format!("  error at {}: no leader\n", cluster.name(0));
    Printed::until(&etcdctl(&cluster.endpoint(0)), "top --count=1", |it| it.stdout.contains(&note));
}

#[tokio::test]
async fn a_missing_or_refused_login_is_no_member_that_is_down() {
    let (files, key) =
        (Authority::new(), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    std::fs::write(files.path("jwt.key"), key.serialize_pem()).unwrap();
    let jwt = format!("--auth-token=jwt,priv-key={},sign-method=ES256", files.file("jwt.key"));
    for server in servers() {
        let member = Member::start(&server, &[&jwt]);
        let tool = etcdctl(&member.endpoint());
        enable_auth_with(&tool, USERS);
        let frames = shows(&tool, "", "login required: pass --user");
        assert!(!frames.contains("PREFIXES"), "{frames}");
        shows(&tool, "--auth-jwt-token=expired", "login refused: the token is invalid");
        let frames = shows(&tool, "--user=app:secret", "this user may not read all keys");
        assert!(!frames.contains("PREFIXES"), "{frames}");

        let login = AuthenticateRequest { name: "root".to_owned(), password: "secret".to_owned() };
        let token = client(&member.endpoint()).authenticate(login).await.unwrap().token;
        for flags in ["--user=root:secret", &format!("--auth-jwt-token={token}")] {
            let frames = shows(&tool, flags, " app/a/ ");
            assert!(frames.contains(", leader m1, ") && !frames.contains("denied"), "{frames}");
        }
        let refused = Printed::by(&tool, "--dial-timeout=1h --user=root:wrong top --count=1");
        assert!(refused.last_line().contains("authentication failed"), "{refused:#?}");
    }
}

#[test]
fn a_client_certificate_is_a_login() {
    let authority = Authority::new();
    for name in ["root", "app", "stranger"] {
        authority.sign(name, &["127.0.0.1"]);
    }
    let file = |name: &str| authority.file(name);
    for server in servers() {
        let port = Port::reserve();
        let flags = [
            ["--listen-client-urls", &port.https_url()],
            ["--advertise-client-urls", &port.https_url()],
            ["--cert-file", &file("stranger.crt")],
            ["--key-file", &file("stranger.key")],
            ["--trusted-ca-file", &file("ca.crt")],
        ];
        let _member =
            Member::start(&server, &[flags.as_flattened(), &["--client-cert-auth"]].concat());
        let as_user = |name: &str| {
            etcdctl(&port.https_url())
                .with_env("ETCDCTL_CACERT", &file("ca.crt"))
                .with_env("ETCDCTL_CERT", &file(&format!("{name}.crt")))
                .with_env("ETCDCTL_KEY", &file(&format!("{name}.key")))
        };
        enable_auth_with(&as_user("root"), USERS);
        for (name, flags) in [("root", ""), ("stranger", "--user=root:secret")] {
            let frames = shows(&as_user(name), flags, " app/a/ ");
            assert!(!frames.contains("/metrics") && !frames.contains("denied"), "{frames}");
        }
        for name in ["app", "stranger"] {
            shows(&as_user(name), "", "this user may not read all keys");
        }
    }
}

#[test]
fn unreadable_metrics_are_explained() {
    let (grpc, http) = (Port::reserve(), Port::reserve());
    let flags = [
        ["--listen-client-urls", &grpc.url()],
        ["--advertise-client-urls", &grpc.url()],
        ["--listen-client-http-urls", &http.url()],
    ];
    let _member = Member::start(&server_binary(), flags.as_flattened());
    Printed::until(&etcdctl(&grpc.address()), "top --count=1", |it| {
        it.stdout.contains("  no rates or memory for m1: cannot read /metrics (")
    });
}

/// The names, key counts and sizes of the largest prefixes, once they are complete.
fn largest(tool: &Tool, depth: usize) -> Vec<String> {
    let depth = format!("--depth={depth}");
    let mut top = tool.spawn(&["top", "--interval=100ms", &depth]);
    top.expect("LARGEST PREFIXES  KEYS", TIMEOUT);
    top.expect("etcdctl top", TIMEOUT);
    let frames = String::from_utf8(top.stdout()).unwrap();
    let (_, rows) = frames.split_once("LARGEST PREFIXES  KEYS").unwrap();
    let rows = rows.lines().skip(1).take_while(|row| row.starts_with(' '));
    rows.map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

#[tokio::test]
async fn retcd_and_etcd_members_have_the_same_prefixes() {
    let mut tables = Vec::new();
    for server in servers().into_iter().take(2) {
        let member = Member::start(&server, &["--max-txn-ops=2000"]);
        let (tool, client) = (etcdctl(&member.endpoint()), client(&member.endpoint()));
        let put = async |keys: Vec<String>, bytes: usize| {
            let add = |txn: Txn, key| txn.put(Put::new(key, vec![b'v'; bytes]));
            client.txn(keys.into_iter().fold(Txn::new(), add)).await.unwrap();
        };
        let few = ["OLD/1", "OLD/2", "OLD/sub/1", "/app/config/a/b", "plain"];
        put(few.map(str::to_owned).to_vec(), 1).await;
        let small = largest(&tool, 2);
        assert!(small[0].starts_with("OLD/ 2 "), "{small:?}");

        // More names than a reply has: keys that displace a subprefix, and subprefixes that displace keys.
        put((3..=1100).map(|n| format!("OLD/{n}")).collect(), 200).await;
        put((1..=1100).map(|n| format!("ids/{n}/x")).collect(), 1).await;
        put((1..=30).map(|n| format!("ids/{n}")).collect(), 0).await;
        put(vec!["OLD/sub/2".to_owned(), "/app/config/c".to_owned()], 100).await;
        let large = [2, 3].map(|depth| largest(&tool, depth)[..3].to_vec());
        for (row, start) in large[0].iter().zip(["OLD/ 1100 ", "ids/ 30 ", "/app/config/ 2 "]) {
            assert!(row.starts_with(start), "{large:?}");
        }
        tables.push((small, large));
    }
    assert_eq!(tables.first(), tables.last());
}

#[tokio::test]
async fn prefixes_are_shown_while_the_first_endpoint_hangs() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    client(&cluster.endpoint(1)).put(Put::new("app/settings/color", "red")).await.unwrap();
    cluster.pause(0);
    let tool = etcdctl(&[0, 1].map(|slot| cluster.endpoint(slot)).join(","));
    Printed::until(&tool, "top --count=1 --cluster=false", |it| {
        it.stdout.contains("app/settings/")
    });
}
