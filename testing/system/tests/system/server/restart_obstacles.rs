//! A member reports what would break its restart, and when its certificates expire.

use std::fs;
use std::time::{Duration, SystemTime};

use retcd_api::etcdserverpb::PutRequest;
use retcd_storage::fs::RealFs;
use retcd_storage::wal;
use retcd_testkit::fixture::{client_of, etcdctl};
use retcd_testkit::wait::{Deadline, equal, until_blocking};
use retcd_testkit::{
    Authority, Cluster, MemberPlan, Plan, Port, Server, TIMEOUT, clean_command, http,
    server_binary, start_server,
};

use super::tls_members;
use crate::fixture::put;

const RESTART: &str = "RESTART_WOULD_FAIL";
const DAY: Duration = Duration::from_hours(24);

fn has_condition(endpoint: &str, code: &str) -> bool {
    http::get(endpoint, "/metrics").body.contains(&format!("condition{{code=\"{code}\""))
}

#[track_caller]
fn until_condition(endpoint: &str, code: &str, expected: bool) {
    until_blocking(TIMEOUT, || equal(&has_condition(endpoint, code), &expected));
}

fn with_peer_tls(authority: &Authority, more: &[&str]) -> Plan {
    let flags = tls_members::flags(authority, "member");
    Plan::of(vec![tls_members::plan(&server_binary(), &flags, more)])
}

#[tokio::test]
async fn force_new_cluster_is_an_obstacle_once_there_are_other_members() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    cluster.stop(0).await;
    cluster.start_again_with(0, MemberPlan::new().with_args(&["--force-new-cluster"]));
    cluster.leader().await;
    assert!(!has_condition(&cluster.endpoint(0), RESTART));
    cluster.add(MemberPlan::new(), true).await;
    assert!(has_condition(&cluster.endpoint(0), RESTART));
    cluster.process(0).expect("it has --force-new-cluster; remove that setting", TIMEOUT);
}

#[test]
fn the_configuration_file_is_read_again() {
    let (server, other) = (Server::new("m"), Port::reserve());
    let (flags, path) = (&server.flags, server.dir().join("etcd.yaml"));
    let (client, peer) = (&flags.client_url, &flags.listen_peer_url);
    let valid = format!(
        "name: m\ndata-dir: {}\nlisten-client-urls: {client}\nadvertise-client-urls: {client}\n\
         listen-peer-urls: {peer}\ninitial-advertise-peer-urls: {peer}\ninitial-cluster: m={peer}\n",
        flags.data_dir.display()
    );
    fs::write(&path, &valid).unwrap();
    let mut process = start_server(clean_command(&server_binary()).arg("--config-file").arg(&path));
    etcdctl(client).expect(&["member", "add", "other", "--learner", "--peer-urls", &other.url()]);

    let missing = server.dir().join("missing/file").display().to_string();
    let settings = format!("force-new-cluster: true\ncluster-id: ab\nlog-outputs: [{missing}]\n");
    for (text, evidence) in [
        (format!("{valid}{settings}"), &["has --force-new", "--cluster-id", "--log-outputs"][..]),
        (format!("{valid}log-outputs: [{}]\n", server.dir().display()), &["is a directory"]),
        (valid.replace("data-dir: ", "data-dir: /other"), &["--data-dir is now /other"]),
        (
            format!("{valid}listen-metrics-urls: {}\n", peer.replace("127.0.0.1", "0.0.0.0")),
            &["address in use"],
        ),
        (format!("{valid}listen-metrics-urls: http://192.0.2.1:1\n"), &["listen on http://192"]),
        (format!("{valid}snapshot-count: many"), &["would fail: --config-file="]),
    ] {
        fs::write(&path, text).unwrap();
        for text in evidence {
            process.expect(text, TIMEOUT);
        }
    }
    fs::write(&path, valid).unwrap();
    until_condition(client.trim_start_matches("http://"), RESTART, false);
}

#[tokio::test]
async fn each_missing_file_is_named() {
    let (authority, backup) = (Authority::new(), tempfile::tempdir().unwrap());
    authority.sign("member", &["127.0.0.1"]);
    authority.sign("jwt", &[]);
    authority.revoke(&[]);
    fs::write(authority.path("backup.key"), "ab".repeat(32)).unwrap();
    let flags = [
        format!("--peer-crl-file={}", authority.file("crl")),
        format!("--auth-token=jwt,sign-method=ES256,priv-key={}", authority.file("jwt.key")),
        format!("--backup-url={}", backup.path().display()),
        format!("--backup-key-file={}", authority.file("backup.key")),
    ];
    let plan = with_peer_tls(&authority, &flags.each_ref().map(String::as_str));
    let mut cluster = Cluster::start(plan).await;

    let files = [
        ("jwt.key", "--auth-token"),
        ("backup.key", "--backup-key-file"),
        ("member.key", "--peer-cert-file"),
        ("crl", "--peer-crl-file"),
        ("ca.crt", "--peer-trusted-ca-file"),
    ];
    let aside = |file| authority.path(&format!("{file}.aside"));
    for (file, _) in files {
        fs::rename(authority.path(file), aside(file)).unwrap();
    }
    let etcdctl = etcdctl(&cluster.endpoint(0));
    for (_, flag) in files {
        let text = format!("a restart of this member would fail: {flag}");
        let is_named = async |_: &mut _| etcdctl.expect(&["endpoint", "status"]).contains(&text);
        cluster.until(&text, is_named).await;
    }
    for (file, _) in files {
        fs::rename(aside(file), authority.path(file)).unwrap();
    }
    until_condition(&cluster.endpoint(0), RESTART, false);
}

#[tokio::test]
async fn a_deleted_wal_segment_is_an_obstacle_until_the_next_snapshot() {
    let mut cluster = Cluster::start(Plan::new(1).with_args(&["--snapshot-count=200"])).await;
    let (client, dir) = (client_of(&cluster, 0), cluster.data_dir(0).join("member/wal"));
    while wal::list_segments(&RealFs, &dir).unwrap().len() < 2 {
        client.put(PutRequest { value: vec![0; 1 << 20].into(), ..put("k", "") }).await.unwrap();
    }
    fs::remove_file(wal::list_segments(&RealFs, &dir).unwrap()[0].path(&dir)).unwrap();
    cluster.process(0).expect("a WAL segment or snapshot file is missing", TIMEOUT);
    for _ in 0..200 {
        client.put(put("k", "v")).await.unwrap();
    }
    until_condition(&cluster.endpoint(0), RESTART, false);
    cluster.restart(0).await;
}

#[tokio::test]
async fn a_key_that_does_not_match_is_reported_only_when_the_renewal_stays_unfinished() {
    let authority = Authority::new();
    authority.sign("member", &["127.0.0.1"]);
    authority.sign("renewed", &["127.0.0.1"]);
    let mut cluster = Cluster::start(with_peer_tls(&authority, &[])).await;
    let renewal = Deadline::after(Duration::from_secs(5));
    fs::rename(authority.path("renewed.crt"), authority.path("member.crt")).unwrap();
    while !has_condition(&cluster.endpoint(0), RESTART) {
        if renewal.has_passed() {
            cluster.process(0).expect("private key does not match public key; fix this", TIMEOUT);
            return;
        }
    }
    assert!(renewal.has_passed(), "the mismatch is reported during an ordinary renewal");
}

#[tokio::test]
async fn the_expiry_follows_the_renewal_of_a_certificate() {
    let (authority, now) = (Authority::new(), SystemTime::now());
    let sign = |end: SystemTime| {
        authority.sign_with("member", &["127.0.0.1"], &|params| params.not_after = end.into());
    };
    sign(now + 10 * DAY);
    let mut cluster = Cluster::start(with_peer_tls(&authority, &[])).await;
    let endpoint = cluster.endpoint(0);
    let file = format!("--peer-cert-file={}", authority.file("member.crt"));
    cluster.process(0).expect(&format!("{file} expires at"), TIMEOUT);
    assert!(has_condition(&endpoint, "CERTIFICATE_EXPIRING"));
    let expiry = |flag| {
        let series = format!("retcd_certificate_expiry_timestamp_seconds{{flag=\"{flag}\"}}");
        Duration::from_secs(http::metric(&endpoint, &series).cast_unsigned())
    };
    let end = (now + 10 * DAY).duration_since(SystemTime::UNIX_EPOCH).unwrap();
    assert_eq!(expiry("peer-cert-file").as_secs(), end.as_secs());
    assert!(expiry("peer-trusted-ca-file") > end);

    sign(now - DAY);
    until_condition(&endpoint, "CERTIFICATE_INVALID", true);
    sign(now + 100 * DAY);
    until_condition(&endpoint, "CERTIFICATE_INVALID", false);
    assert!(!has_condition(&endpoint, "CERTIFICATE_EXPIRING"));
}
