//! Flags whose effect shows outside of the process: locked memory, log files, and the TCP gateway.

use std::fs;
use std::process::Command;

use retcd_testkit::wait::{ensure, until_blocking};
use retcd_testkit::{
    CLUSTER_TIMEOUT, Member, Port, Process, Server, Tool, binary, server_binary, skip_without,
};
use tempfile::TempDir;

/// The bit of the capability to lock memory without a limit.
const CAP_IPC_LOCK: u64 = 1 << 14;

/// The number after a label in a file of /proc.
fn number(text: &str, label: &str, radix: u32) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(label)).unwrap();
    u64::from_str_radix(line.split_whitespace().next().unwrap(), radix).unwrap()
}

fn may_lock_memory() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let limits = fs::read_to_string("/proc/self/limits").unwrap();
    let limit = limits.lines().find_map(|line| line.strip_prefix("Max locked memory")).unwrap();
    limit.trim_start().starts_with("unlimited")
        || number(&status, "CapEff:", 16) & CAP_IPC_LOCK != 0
}

#[test]
fn memory_mlock_locks_only_used_pages() {
    if !may_lock_memory() {
        let server = Server::new("default");
        let mut process =
            Process::spawn(server.single_member(&server_binary()).arg("--memory-mlock"));
        process.expect("--memory-mlock: this process may lock", CLUSTER_TIMEOUT);
        assert_eq!(process.wait(CLUSTER_TIMEOUT).code(), Some(1));
        skip_without("root, or no limit on locked memory");
        return;
    }
    let mut member = Member::start(&server_binary(), &["--memory-mlock"]);
    let tool = Tool::new(&binary("etcdctl"), &member.endpoint());
    tool.expect(&["put", "key", &"value".repeat(10_000)]);
    // A snapshot reads the whole database and releases the pages afterwards, but not those in use.
    let dir = TempDir::new().unwrap();
    tool.expect(&["snapshot", "save", dir.path().join("saved.db").to_str().unwrap()]);
    tool.expect(&["defrag"]);
    tool.expect(&["put", "key", "value"]);
    assert_eq!(tool.expect(&["get", "key"]), "key\nvalue\n");

    let proc = format!("/proc/{}", member.process().id());
    let smaps = fs::read_to_string(format!("{proc}/smaps")).unwrap();
    let (mut locked, mut largest, mut resident) = (0, 0, 0);
    for line in smaps.lines() {
        let size = |label| if line.starts_with(label) { number(line, label, 10) } else { 0 };
        locked += size("Locked:");
        // Like `Locked`, this divides shared pages among their processes.
        resident += size("Pss:");
        largest = largest.max(size("Size:"));
    }
    assert!(locked > resident / 2, "{locked} kB of {resident} kB are locked");
    assert!(largest > 1 << 20 && locked < 1 << 19, "{locked} kB locked, a map of {largest} kB");
}

#[test]
fn a_full_log_file_is_rotated() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("etcd.log");
    // The file has its maximum size already.
    fs::write(&path, vec![b'\n'; 1 << 20]).unwrap();
    let outputs = format!("stderr,{}", path.display());
    let flags = [
        "--enable-log-rotation",
        "--log-rotation-config-json={\"maxsize\": 1, \"compress\": true}",
        "--log-outputs",
        &outputs,
    ];
    let mut member = Member::start(&server_binary(), &flags);
    assert!(fs::read_to_string(&path).unwrap().contains("ready to serve client requests"));
    let names = || {
        let names = fs::read_dir(dir.path()).unwrap();
        let mut names: Vec<_> =
            names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    };
    until_blocking(CLUSTER_TIMEOUT, || {
        let names = names();
        ensure(names.len() == 2 && names[0].ends_with(".log.gz"), &names.join(" "))
    });
    member.process().terminate();
    member.process().wait(CLUSTER_TIMEOUT);
    assert!(names()[0].starts_with("etcd-20") && names()[1] == "etcd.log", "{:?}", names());
}

#[test]
fn a_tcp_gateway_forwards_connections() {
    let member = Member::start(&server_binary(), &[]);
    let port = Port::reserve();
    let gateway = port.address();
    let unused = Port::reserve();
    let endpoints = format!("--endpoints={},{}", unused.url(), member.endpoint());
    let mut command = Command::new(server_binary());
    command.args(["gateway", &endpoints, "start", "--listen-addr", &gateway]);
    let mut process = Process::spawn(&mut command);
    process.expect("ready to proxy client requests", CLUSTER_TIMEOUT);
    let tool = Tool::new(&binary("etcdctl"), &gateway);
    assert_eq!(tool.expect(&["put", "key", "value"]), "OK\n");
    process.expect("deactivated endpoint", CLUSTER_TIMEOUT);
    assert_eq!(tool.expect(&["get", "key"]), "key\nvalue\n");

    // Wrong flags: a port in use, an endpoint that is the gateway itself, an unknown flag.
    let fails = |flags: &[&str], message: &str| {
        let mut command = Command::new(server_binary());
        let mut process = Process::spawn(command.args(["gateway", "start"]).args(flags));
        process.expect(message, CLUSTER_TIMEOUT);
        assert_eq!(process.wait(CLUSTER_TIMEOUT).code(), Some(1));
    };
    fails(
        &["--listen-addr", &gateway, "--endpoints", &unused.url()],
        &format!("listen tcp {gateway}: bind: address already in use"),
    );
    fails(
        &["--listen-addr", &gateway, "--endpoints", &gateway],
        "should not resolve to the gateway listen addr",
    );
    fails(&["--endpoints", &unused.url(), "--nope"], "unknown flag: --nope");
}

/// Probes ask there whether the member lives, and must not end one that waits for the others.
#[test]
fn metrics_are_served_before_there_is_a_leader() {
    let (server, metrics, other) = (Server::new("default"), Port::reserve(), Port::reserve());
    let cluster = format!("{},other={}", server.flags.cluster_entry(), other.url());
    let mut command = server.flags.command(&server_binary());
    command.args(["--listen-metrics-urls", &metrics.url(), "--initial-cluster", &cluster]);
    let mut process = Process::spawn(&mut command);
    process.expect("timed out waiting for the ready notification", CLUSTER_TIMEOUT);
    let log = String::from_utf8(process.stderr()).unwrap();
    let before = log.lines().take_while(|line| !line.contains("timed out waiting for the ready"));
    let served: Vec<&str> = before.filter(|line| line.contains("\"msg\":\"serving ")).collect();
    assert!(served.iter().any(|line| line.contains("serving metrics")), "{served:#?}");
    assert!(!served.iter().any(|line| line.contains("serving client traffic")), "{served:#?}");
}
