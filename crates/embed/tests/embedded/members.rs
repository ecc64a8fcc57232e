//! One member: its data, its ports, its faults and its end.

use std::io::{Read, Seek, SeekFrom, Write};
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use retcd::client::api::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
};
use retcd::client::{Client, Get, LeaseId, Put, Tls, Watch};
use retcd::{Config, Error, Member};
use retcd_testkit::TIMEOUT;
use retcd_testkit::wait::{ensure, equal, in_time, until};

use crate::{hangs, value};

async fn start(config: Config) -> Member {
    in_time(Member::start(config)).await.unwrap()
}

#[tokio::test]
async fn members_of_one_process_have_data_of_their_own() {
    let (one, other) = tokio::join!(start(Config::in_memory()), start(Config::in_memory()));
    one.client().put(Put::new("a", "1")).await.unwrap();
    assert_eq!(value(&one.client(), "a").await.unwrap(), "1");
    assert_eq!(value(&other.client(), "a").await, None);
    assert!(one.endpoints().is_empty());
}

#[tokio::test]
async fn a_member_restarts_while_another_thread_starts_child_processes() {
    let member = start(Config::in_memory().on_free_port()).await;
    let (_running, ended) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        while ended.try_recv() == Err(mpsc::TryRecvError::Empty) {
            Command::new("true").status().unwrap();
        }
    });
    for _ in 0..20 {
        in_time(member.restart()).await.unwrap();
    }
}

#[tokio::test]
async fn watches_and_values_larger_than_a_segment_pass_without_a_socket() {
    let client = retcd::test_client().await;
    let mut changes = client.watch(Watch::key("large").from_revision(1)).await;
    let large = vec![b'x'; 1_400_000];
    for _ in 0..4 {
        client.put(Put::new("large", large.clone())).await.unwrap();
        assert_eq!(
            in_time(changes.next()).await.unwrap().events[0].kv.as_ref().unwrap().value,
            large
        );
    }
}

#[tokio::test]
async fn a_free_port_with_a_certificate_is_encrypted() {
    let member = start(Config::in_memory().on_free_port().auto_tls(true)).await;
    assert!(member.endpoints()[0].starts_with("https://"));
    let client = Client::builder(member.endpoints()).tls(Tls::new().insecure_skip_verify());
    client.build().unwrap().put(Put::new("a", "1")).await.unwrap();
    assert_eq!(value(&member.client(), "a").await.unwrap(), "1");
}

#[tokio::test]
async fn a_client_without_a_socket_has_to_log_in_like_any_other() {
    let member = start(Config::in_memory()).await;
    let (client, root) = (member.client(), || "root".to_owned());
    let user = AuthUserAddRequest { name: root(), password: "secret".into(), ..Default::default() };
    client.user_add(user).await.unwrap();
    client.role_add(AuthRoleAddRequest { name: root() }).await.unwrap();
    client.user_grant_role(AuthUserGrantRoleRequest { user: root(), role: root() }).await.unwrap();
    client.auth_enable(AuthEnableRequest {}).await.unwrap();
    assert!(client.put(Put::new("a", "1")).await.is_err());
    let client = member.client_builder().credentials("root", "secret").build().unwrap();
    client.put(Put::new("a", "1")).await.unwrap();
}

#[tokio::test]
async fn a_paused_member_answers_when_it_resumes_and_can_be_dropped() {
    let member = start(Config::in_memory()).await;
    let client = member.client();
    member.pause().await;
    member.pause().await;
    let mut read = std::pin::pin!(client.range(Get::key("a")));
    assert!(hangs(&mut read).await);
    member.resume();
    in_time(read).await.unwrap();
    member.pause().await;
}

#[tokio::test]
async fn a_slow_disk_delays_writes_and_no_end() {
    let dir = tempfile::tempdir().unwrap();
    for config in [Config::in_memory(), Config::at(dir.path().join("data"))] {
        let member = start(config).await;
        let client = member.client();
        member.slow_disk(Duration::MAX);
        let mut put = std::pin::pin!(client.put(Put::new("a", "1")));
        assert!(hangs(&mut put).await);
        member.slow_disk(Duration::ZERO);
        in_time(put).await.unwrap();

        member.slow_disk(Duration::MAX);
        assert!(hangs(client.put(Put::new("a", "2"))).await);
        in_time(member.kill()).await;
    }
}

#[tokio::test]
async fn a_failed_disk_ends_the_member_and_not_the_process() {
    let member = start(Config::in_memory()).await;
    let client = member.client();
    client.put(Put::new("a", "1")).await.unwrap();
    let mut changes = client.watch(Watch::key("a")).await;
    changes.created().await.unwrap();
    member.fail_disk();
    assert!(in_time(client.put(Put::new("a", "2"))).await.is_err());
    let error = in_time(member.wait()).await.unwrap_err();
    assert!(
        matches!(&error, Error::Failed(reason) if reason.contains("the disk was made to fail")),
        "{error}"
    );
    assert!(hangs(changes.next()).await, "what is not durable is no event");

    in_time(member.restart()).await.unwrap();
    let revision = client.put(Put::new("b", "1")).await.unwrap().header.unwrap().revision;
    assert!(revision >= 3, "the first put is there");
}

#[tokio::test]
async fn a_wait_lasts_over_restarts_until_the_member_ends() {
    let member = start(Config::in_memory()).await;
    let mut wait = std::pin::pin!(member.wait());
    for _ in 0..2 {
        tokio::select! {
            biased;
            ended = &mut wait => panic!("the wait has returned {ended:?}"),
            restarted = in_time(member.restart()) => restarted.unwrap(),
        }
    }
    member.kill().await;
    in_time(member.restart()).await.unwrap();
    assert_eq!(in_time(wait).await, Ok(()));
}

#[tokio::test]
async fn a_damaged_log_is_an_error_of_the_start() {
    let member = start(Config::in_memory()).await;
    for number in 0..20 {
        member.client().put(Put::new("key", format!("value {number:0100}"))).await.unwrap();
    }
    member.kill().await;
    let files = std::fs::read_dir(member.data_dir().join("member/wal")).unwrap();
    let log =
        files.map(|file| file.unwrap().path()).find(|path| path.extension().unwrap() == "wal");
    let mut log = std::fs::File::options().read(true).write(true).open(log.unwrap()).unwrap();
    let mut content = Vec::new();
    log.read_to_end(&mut content).unwrap();
    let first = content.windows(6).position(|bytes| bytes == b"value ").unwrap();
    log.seek(SeekFrom::Start(first as u64)).unwrap();
    log.write_all(b"damage").unwrap();
    assert!(matches!(in_time(member.restart()).await, Err(Error::Start(_))));
}

#[tokio::test]
async fn the_clock_ends_only_the_leases_that_are_due() {
    let member = start(Config::in_memory()).await;
    let client = member.client();
    let long = client.grant_lease(Duration::from_secs(1000)).await.unwrap().id;
    // More than are revoked at a time.
    for _ in 0..600 {
        client.grant_lease(Duration::from_secs(300)).await.unwrap();
    }
    in_time(member.advance_clock(Duration::from_secs(400))).await;
    let left: Vec<LeaseId> =
        client.lease_leases().await.unwrap().leases.iter().map(|lease| lease.id.into()).collect();
    assert_eq!(left, [long]);
    let ttl = client.lease_time_to_live(long, false).await.unwrap().ttl;
    assert!((300..=600).contains(&ttl), "{ttl}");
    assert_eq!(client.lease_keep_alive_once(long).await.unwrap().ttl, 1000);
    in_time(member.advance_clock(Duration::from_secs(700))).await;
    assert_eq!(client.lease_leases().await.unwrap().leases.len(), 1, "it was renewed");
}

#[tokio::test]
async fn a_restart_does_not_give_a_long_lease_its_whole_ttl() {
    const TTL: u64 = 1_000_000;
    let member = start(Config::in_memory()).await;
    let client = member.client();
    let lease = client.grant_lease(Duration::from_secs(TTL)).await.unwrap().id;
    let applied = async || client.status().await.unwrap().raft_applied_index;
    // The entry that is applied may be another one than the checkpoint.
    until(TIMEOUT, async || {
        let before = applied().await;
        member.advance_clock(Duration::from_secs(400)).await;
        let has_entry = async || ensure(applied().await > before, "no entry");
        until(TIMEOUT, has_entry).await;
        member.restart().await.unwrap();
        let left = client.lease_time_to_live(lease, false).await.unwrap().ttl.unsigned_abs();
        ensure(left < TTL - 300, "the lease has its whole TTL")
    })
    .await;
}

/// A member with a port for others, at this URL.
fn reachable(name: &str, peer_url: &str) -> Config {
    Config::in_memory()
        .name(name)
        .listen_peer_urls([peer_url])
        .initial_advertise_peer_urls([peer_url])
}

#[tokio::test]
async fn a_member_joins_by_sockets_and_learns_of_its_removal() {
    let dir = tempfile::tempdir().unwrap();
    let [one, other] = ["a", "b"].map(|name| format!("unix://{}/{name}", dir.path().display()));
    let first = start(reachable("first", &one).strict_reconfig_check(false)).await;
    first.client().put(Put::new("a", "1")).await.unwrap();
    let second = start(reachable("second", &other).join([&one])).await;
    until(TIMEOUT, async || {
        equal(&second.client().range(Get::key("a")).await.map(|reply| reply.count), &Ok(1))
    })
    .await;
    first.client().member_remove(second.id().unwrap()).await.unwrap();
    assert_eq!(in_time(second.wait()).await, Err(Error::Removed));
}

#[tokio::test]
async fn a_start_that_waits_for_a_cluster_can_be_given_up() {
    let dir = tempfile::tempdir().unwrap();
    let [own, absent] = ["a", "b"].map(|name| format!("unix://{}/{name}", dir.path().display()));
    assert!(hangs(Member::start(reachable("a", &own).join([absent]))).await);
    assert!(!dir.path().join("a").exists(), "its socket is closed");
}
