//! Embedded members together with the programs `etcd` and `etcdctl`.

use std::path::Path;

use retcd::client::{Client, Get, Put};
use retcd::{Config, Error, Member};
use retcd_testkit::wait::in_time;
use retcd_testkit::{TIMEOUT, Tool, binary};

async fn start(config: Config) -> Member {
    in_time(Member::start(config)).await.unwrap()
}

async fn value(client: &Client, key: &'static str) -> Option<String> {
    let reply = client.with_timeout(TIMEOUT).range(Get::key(key)).await.unwrap();
    reply.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
}

#[tokio::test]
async fn a_directory_is_opened_again_at_once_and_by_the_program() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let member = start(Config::at(&data)).await;
    member.client().put(Put::new("a", "1")).await.unwrap();
    let second = in_time(Member::start(Config::at(&data))).await.unwrap_err();
    assert!(matches!(&second, Error::Start(reason) if reason.contains("data")), "{second}");
    drop(member);

    let member = start(Config::at(&data)).await;
    assert_eq!(value(&member.client(), "a").await.unwrap(), "1");
    member.client().put(Put::new("b", "2")).await.unwrap();
    in_time(member.stop()).await.unwrap();

    let link = |dir: &Path| std::os::unix::fs::symlink(&data, dir.join("data")).unwrap();
    let program = retcd_testkit::Member::start_on(&binary("etcd"), &[], link);
    let client = Client::builder([program.endpoint()]).build().unwrap();
    assert_eq!(value(&client, "b").await.unwrap(), "2");
    client.put(Put::new("c", "3")).await.unwrap();
    drop(program);
    assert_eq!(value(&start(Config::at(&data)).await.client(), "c").await.unwrap(), "3");
}

#[tokio::test]
async fn a_free_port_serves_other_programs_and_stays_over_a_restart() {
    let member = start(Config::in_memory().on_free_port()).await;
    let [endpoint] = &member.endpoints()[..] else { panic!("{:?}", member.endpoints()) };
    let etcdctl = Tool::new(&binary("etcdctl"), endpoint);
    assert_eq!(etcdctl.expect(&["put", "a", "1"]), "OK\n");
    let client = member.client();
    assert_eq!(value(&client, "a").await.unwrap(), "1");

    member.kill().await;
    assert_eq!(member.id(), None);
    assert!(std::net::TcpStream::connect(endpoint.trim_start_matches("http://")).is_err());
    in_time(member.restart()).await.unwrap();
    assert_eq!(value(&client, "a").await.unwrap(), "1");
    assert_eq!(etcdctl.expect(&["get", "a"]), "a\n1\n");
}
