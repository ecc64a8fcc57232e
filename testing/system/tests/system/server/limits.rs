//! What neither clients nor a small machine may do: end a member, fill its memory, or keep others waiting.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::lease_client::LeaseClient;
use retcd_api::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest};
use retcd_testkit::fixture::client;
use retcd_testkit::{CLUSTER_TIMEOUT, Cluster, Member, Plan, TIMEOUT, http, server_binary};
use tokio::task::JoinSet;

fn put(value: Vec<u8>) -> PutRequest {
    PutRequest { key: "key".into(), value: value.into(), ..PutRequest::default() }
}

#[tokio::test]
async fn signals_for_other_kinds_of_servers_do_not_end_a_member() {
    let mut member = Member::start(&server_binary(), &[]);
    let pid = member.process().id().to_string();
    for signal in ["-USR1", "-USR2", "-ALRM", "-IO", "-XFSZ", "-RTMIN"] {
        assert!(Command::new("kill").args([signal, &pid]).status().unwrap().success());
        client(&member.endpoint()).put(put(vec![0])).await.unwrap();
    }
}

/// Makes a program in `dir` that starts the server with a low limit of open files.
pub(crate) fn with_few_descriptors(dir: &Path) -> PathBuf {
    let (source, limited) = (dir.join("script"), dir.join("etcd"));
    let script = format!("#!/bin/sh\nulimit -n 256\nexec {} \"$@\"\n", server_binary().display());
    fs::write(&source, script).unwrap();
    // A copy by another process: what this one has had open for writing may still be open in a program that another test
    // is just starting, and cannot be run then.
    let copied = Command::new("install").args(["-m", "700"]).arg(&source).arg(&limited).status();
    assert!(copied.unwrap().success());
    limited
}

#[tokio::test]
async fn clients_wait_when_there_are_no_descriptors_left() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = Member::start(&with_few_descriptors(dir.path()), &[]);
    let endpoint = member.endpoint();
    let early = client(&endpoint);
    early.put(put(vec![0])).await.unwrap();

    let idle: Vec<_> = (0..300).map(|_| TcpStream::connect(&endpoint).unwrap()).collect();
    member.process().expect("allows no more connections of clients", TIMEOUT);
    // Enough for the log to go on in a new file.
    for _ in 0..70 {
        early.put(put(vec![0; 1 << 20])).await.unwrap();
    }
    let late = client(&endpoint);
    let mut waiting = tokio::spawn(async move { late.put(put(vec![1])).await });
    // Many times what a put takes, while there is no place for this client's connection.
    let early = tokio::time::timeout(Duration::from_millis(300), &mut waiting).await;
    assert!(early.is_err(), "there is no place for it yet: {early:?}");
    drop(idle);
    tokio::time::timeout(CLUSTER_TIMEOUT, &mut waiting).await.unwrap().unwrap().unwrap();
}

#[tokio::test]
async fn extreme_flags_do_not_end_a_member() {
    let longest = "2562047h47m16s";
    let largest = u64::MAX.to_string();
    let lines = [
        "--grpc-keepalive-interval=1s --grpc-keepalive-timeout=0 --auto-compaction-retention=1ns \
         --backend-batch-interval=1ns --compaction-sleep-interval=1ns --corrupt-check-time=1ns \
         --compact-hash-check-time=1ns --downgrade-check-time=1ns --warning-apply-duration=0 \
         --watch-progress-notify-interval=1ns --max-concurrent-streams=0 --snapshot-count=1 \
         --snapshot-catchup-entries=1 --experimental-value-cache-bytes=1 --max-wals=1 \
         --experimental-request-memory-bytes=1 --compaction-batch-limit=1 --auth-token-ttl=1"
            .to_owned(),
        format!(
            "--grpc-keepalive-interval={longest} --grpc-keepalive-timeout={longest} \
             --auto-compaction-retention={longest} --backend-batch-interval={longest} \
             --compaction-sleep-interval={longest} --corrupt-check-time={longest} \
             --compact-hash-check-time={longest} --downgrade-check-time={longest} \
             --warning-apply-duration={longest} --warning-unary-request-duration={longest} \
             --watch-progress-notify-interval={longest} --raft-read-timeout={longest} \
             --raft-write-timeout={longest} --snapshot-count={largest} --max-txn-ops={largest} \
             --snapshot-catchup-entries={largest} --max-wals={largest} --max-snapshots={largest} \
             --experimental-value-cache-bytes={largest} --auth-token-ttl={largest} \
             --experimental-request-memory-bytes={largest} --quota-backend-bytes={quota} \
             --compaction-batch-limit={quota} --bootstrap-defrag-threshold-megabytes={largest}",
            quota = i64::MAX
        ),
    ];
    for line in &lines {
        let flags: Vec<&str> = line.split_whitespace().collect();
        let mut member = Member::start(&server_binary(), &flags);
        let client = client(&member.endpoint());
        // One more connection, whose client does not answer pings.
        let mut silent = TcpStream::connect(member.endpoint()).unwrap();
        silent.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
        // Longer than the shortest interval of pings.
        let until = Instant::now() + Duration::from_millis(1_500);
        while Instant::now() < until {
            client.put(put(vec![0])).await.unwrap();
        }
        // In a release build each of these ends the process.
        let log = String::from_utf8_lossy(&member.process().stderr()).into_owned();
        assert!(!log.contains("panicked"), "{log}");
        member.restart();
        let range = RangeRequest { key: "key".into(), ..RangeRequest::default() };
        assert_eq!(client.range(range).await.unwrap().count, 1, "{line}");
    }
}

/// Deadlines that pass while the member is busy end calls that it has not looked at yet.
#[test]
fn a_connection_outlives_the_calls_that_its_client_takes_back() {
    const CALLS: u32 = 5_000;
    /// `:method: POST`, `:scheme: http` and `:path: /` by their numbers in HPACK's table.
    const FIELDS: [u8; 3] = [0x83, 0x86, 0x84];
    const CANCEL: [u8; 4] = [0, 0, 0, 8];
    let (headers, reset, ping, go_away) = (1, 3, 6, 7);
    let frame = |kind: u8, flags: u8, stream: u32, body: &[u8]| {
        let len = u8::try_from(body.len()).unwrap();
        [&[0, 0, len, kind, flags][..], &stream.to_be_bytes(), body].concat()
    };

    let member = Member::start(&server_binary(), &[]);
    let mut connection = TcpStream::connect(member.endpoint()).unwrap();
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    for stream in (1..2 * CALLS).step_by(2) {
        sent.extend(frame(headers, 4, stream, &FIELDS));
        sent.extend(frame(reset, 0, stream, &CANCEL));
    }
    sent.extend(frame(ping, 0, 0, b"go on on"));
    connection.write_all(&sent).unwrap();

    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).unwrap();
        let mut body = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        connection.read_exact(&mut body).unwrap();
        assert_ne!(head[3], go_away, "{}", String::from_utf8_lossy(&body));
        if head[3] == ping {
            return assert_eq!(body, b"go on on");
        }
    }
}

#[tokio::test]
async fn a_member_without_quorum_forgets_what_its_clients_have_given_up() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let endpoint = cluster.endpoint(0);
    let mut lease = LeaseClient::new(cluster.channel(0));
    let granted = lease.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await.unwrap();
    let id = granted.into_inner().id;
    cluster.kill(1);
    cluster.kill(2);

    // Renewals end as soon as it is clear that there is no leader, not with the time limit of requests.
    let request = tokio_stream::once(LeaseKeepAliveRequest { id });
    let renewed = async {
        let mut renewals = lease.lease_keep_alive(request).await?.into_inner();
        renewals.message().await
    };
    let refusal = tokio::time::timeout(TIMEOUT, renewed).await.unwrap().unwrap_err();
    assert_eq!(refusal.message(), "etcdserver: no leader");

    // What comes into the log of a leader that still hopes for its quorum stays there.
    let gauges = ["etcd_server_has_leader", "etcd_server_is_leader"];
    cluster
        .until("no leader", async |_| gauges.iter().all(|name| http::metric(&endpoint, name) == 0))
        .await;
    let mut puts = JoinSet::new();
    for _ in 0..20 {
        let mut kv = KvClient::new(cluster.channel(0));
        puts.spawn(async move {
            let mut request = tonic::Request::new(put(vec![0; 1 << 20]));
            request.set_timeout(Duration::from_secs(1));
            kv.put(request).await.unwrap_err()
        });
    }
    puts.join_all().await;
    let waiting = "retcd_request_memory_bytes{use=\"proposals\"}";
    cluster
        .until("the proposals are freed", async |_| http::metric(&endpoint, waiting) <= 1 << 20)
        .await;
}
