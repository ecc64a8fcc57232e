//! What hosts and their tools expect of a member: small disks, probes, log lines, and no secret in any output.

use std::io::Write;
use std::net::TcpStream;

use retcd_config::flags::FLAGS;
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, Member, Plan, Port, Tool, binary, http, server_binary, skip,
    small_disk,
};

use crate::fixture::is_ours;

#[test]
fn a_member_runs_on_a_tmpfs_of_64_megabytes() {
    small_disk(64, |_| write_and_restart());
}

#[test]
fn a_member_runs_on_a_tmpfs_without_a_size() {
    small_disk(0, |_| write_and_restart());
}

fn write_and_restart() {
    let mut member = Member::start(&server_binary(), &[]);
    let etcdctl = Tool::new(&binary("etcdctl"), &member.endpoint());
    etcdctl.expect(&["put", "key", "value"]);
    etcdctl.expect(&["defrag"]);
    member.crash_and_restart();
    assert_eq!(etcdctl.expect(&["get", "key"]), "key\nvalue\n");
}

#[test]
fn idle_connections_do_not_keep_probes_from_being_answered() {
    let port = Port::reserve();
    let dir = tempfile::tempdir().unwrap();
    let flag = format!("--listen-metrics-urls={}", port.url());
    let _member = Member::start(&crate::server::limits::with_few_descriptors(dir.path()), &[&flag]);
    let endpoint = format!("127.0.0.1:{}", port.number());
    let mut idle = Vec::new();
    for sent in [
        "",
        "GET /livez HTTP/1.1\r\nHost: a\r\n\r\n",
        "GET /metr",
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    ] {
        for _ in 0..12 {
            let mut connection = TcpStream::connect(&endpoint).unwrap();
            connection.write_all(sent.as_bytes()).unwrap();
            idle.push(connection);
        }
        assert_eq!(http::get(&endpoint, "/livez").body, "ok\n", "{sent}");
    }
}

#[tokio::test]
async fn an_election_is_logged_in_the_words_of_etcd() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let old = cluster.leader().await;
    cluster.kill(old);
    let new = cluster.leader().await;
    for words in [" lost leader ", " became leader at term ", " elected leader "] {
        cluster.process(new).expect(words, CLUSTER_TIMEOUT);
    }
}

#[test]
fn no_output_shows_a_secret_flag() {
    if !is_ours() {
        return skip("etcd shows its command line");
    }
    // It also works as a key command. The later, empty flag turns each setting off again.
    let secret = format!("TOKEN=hunter2 echo {}", "1".repeat(64));
    let names = FLAGS.iter().filter(|flag| flag.is_secret).map(|flag| flag.name);
    let mut args: Vec<_> = names
        .flat_map(|name| [format!("--{name}"), secret.clone(), format!("--{name}=")])
        .collect();
    args.extend([
        format!("--encryption-key-command={secret}"),
        "--enable-pprof".to_owned(),
        "--log-level=debug".to_owned(),
    ]);
    let mut member =
        Member::start(&server_binary(), &args.iter().map(String::as_str).collect::<Vec<_>>());
    let [vars, command_line, metrics] = ["/debug/vars", "/debug/pprof/cmdline", "/metrics"]
        .map(|page| http::get(&member.endpoint(), page).body);
    let log = String::from_utf8_lossy(&member.process().stderr()).into_owned();
    assert!(!metrics.contains("hunter2"));
    for text in [vars, command_line, log] {
        assert!(text.contains("(hidden)") && !text.contains("hunter2"), "{text}");
    }
}
