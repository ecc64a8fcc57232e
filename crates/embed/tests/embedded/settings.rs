//! Settings reach the member, and wrong ones are refused as the program refuses them.

use std::time::Duration;

use retcd::client::{Error as ClientError, Get, Put, RpcError};
use retcd::{AutoCompaction, ClusterState, Config, Console, Error, Member, Metrics, TlsVersion};
use retcd_testkit::TIMEOUT;
use retcd_testkit::wait::{equal, until};

#[tokio::test]
async fn every_kind_of_setting_is_understood() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::in_memory()
        .name("a")
        .max_request_bytes(1000)
        .quota_backend_bytes(-1)
        .max_concurrent_streams(10)
        .pre_vote(false)
        .cors(["http://a.example", "http://b.example"])
        .wal_dir(dir.path().join("log"))
        .heartbeat_interval(Duration::from_millis(200))
        .election_timeout(Duration::from_secs(4))
        .auth_token_ttl(Duration::from_millis(1500))
        .compaction_sleep_interval(Duration::from_micros(1500))
        .initial_cluster_state(ClusterState::New)
        .console(Console::Edit)
        .metrics(Metrics::Extensive)
        .tls_min_version(TlsVersion::V1_2)
        .tls_max_version(TlsVersion::V1_3)
        .feature_gate("LeaseCheckpoint", true)
        .feature_gate("LeaseCheckpointPersist", true)
        .auto_compaction(AutoCompaction::Periodic(Duration::from_millis(200)))
        .flag("--max-txn-ops", "0x10");
    let member = Member::start(config).await.unwrap();
    let client = member.client();
    assert_eq!(member.name(), "a");
    assert!(dir.path().join("log").is_dir());
    let too_large = client.put(Put::new("a", vec![0; 2000])).await;
    assert!(matches!(too_large, Err(ClientError::Rpc(RpcError::RequestTooLarge))));
    assert_eq!(
        client.grant_lease(Duration::from_secs(1)).await.unwrap().ttl.as_secs(),
        6,
        "one and a half election timeouts"
    );
    for _ in 0..2 {
        client.put(Put::new("a", "1")).await.unwrap();
    }
    until(TIMEOUT, async || {
        let error = client.range(Get::key("a").at(2)).await.err();
        equal(&error, &Some(ClientError::Rpc(RpcError::Compacted)))
    })
    .await;
}

#[tokio::test]
async fn wrong_settings_are_named() {
    let config = Config::in_memory;
    let any_port = ["http://127.0.0.1:0"];
    for (config, reason) in [
        (config().election_timeout(Duration::from_millis(100)), "--election-timeout"),
        (config().flag("max-txn-ops", "many"), "max-txn-ops"),
        (config().flag("max-txn-op", "1"), "there is no flag"),
        (config().flag("help", "true"), "there is no flag"),
        (config().flag("log-level", "debug"), "the whole process"),
        (config().flag("data-dir", "a"), "Config::at"),
        (config().cors(["a,b"]), "has a comma"),
        (config().join(["http://127.0.0.1:1"]), "listen-peer-urls"),
        (config().on_free_port().listen_client_urls(any_port), "cannot be used with"),
        (config().listen_client_urls(any_port).advertise_client_urls(any_port), "on_free_port"),
        (Config::at(""), "no name"),
    ] {
        let error = Member::start(config).await.unwrap_err();
        assert!(matches!(&error, Error::Config(text) if text.contains(reason)), "{error}");
    }
}

#[tokio::test]
async fn a_port_in_use_is_named() {
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", other.local_addr().unwrap());
    let config = Config::in_memory().listen_client_urls([&url]).advertise_client_urls([&url]);
    assert!(
        matches!(Member::start(config).await, Err(Error::Start(reason)) if reason.contains(&url))
    );
}

#[test]
fn secrets_are_not_printed() {
    let printed =
        format!("{:?}", Config::in_memory().discovery_password("hunter2").join_token("hunter2"));
    assert!(printed.contains("join-token") && !printed.contains("hunter2"), "{printed}");
}
