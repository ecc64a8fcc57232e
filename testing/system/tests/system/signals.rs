//! SIGTERM ends every program, also as process 1, and leaves nothing half done.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use retcd_client::Put;
use retcd_testkit::fixture::{client, etcdctl};
use retcd_testkit::wait::{ensure, until_blocking};
use retcd_testkit::{
    Member, Port, Process, TIMEOUT, binary, clean_command, server_binary, skip_without,
};
use rustix::process::{Pid, Signal, kill_process};

/// Accepts connections and never answers.
fn silent_server() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

fn until_exists(path: &Path) {
    until_blocking(TIMEOUT, || ensure(path.exists(), "it is missing"));
}

#[test]
fn programs_end_as_process_1() {
    let namespace = ["--pid", "--fork", "--kill-child"];
    if !Command::new("unshare")
        .args(namespace)
        .arg("true")
        .output()
        .is_ok_and(|it| it.status.success())
    {
        return skip_without("root and unshare, for a PID namespace");
    }
    let dir = tempfile::tempdir().unwrap();
    for (program, args) in [
        ("etcdctl", "watch key --endpoints=SERVER"),
        ("etcdctl", "lock door --endpoints=SERVER"),
        (
            "etcd",
            "grpc-proxy start --endpoints=SERVER --listen-addr=OWN --experimental-serializable-ordering",
        ),
        (
            "etcd",
            "--join=http://SERVER --listen-peer-urls=http://OWN --listen-client-urls=unix://client:0 --advertise-client-urls=http://OWN",
        ),
    ] {
        let ((listener, server), own) = (silent_server(), Port::reserve());
        let args = args.replace("SERVER", &server).replace("OWN", &own.address());
        let mut command = clean_command(Path::new("unshare"));
        command.args(namespace).arg(binary(program)).args(args.split(' ')).current_dir(dir.path());
        let mut process = Process::spawn(&mut command);
        listener.set_nonblocking(true).unwrap();
        let _connection =
            until_blocking(TIMEOUT, || listener.accept().map_err(|_| process.last_lines(5)));
        let child = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", process.id()));
        let first = Pid::from_raw(child.unwrap().trim().parse().unwrap()).unwrap();
        kill_process(first, Signal::TERM).unwrap();
        process.wait(TIMEOUT / 2);
    }
}

#[test]
fn an_interrupted_snapshot_leaves_no_file() {
    let (dir, (_listener, server)) = (tempfile::tempdir().unwrap(), silent_server());
    let path = dir.path().join("snapshot.db");
    let mut process = etcdctl(&server).spawn(&["snapshot", "save", path.to_str().unwrap()]);
    process.expect("created temporary db file", TIMEOUT);
    process.terminate();
    assert!(!process.wait(TIMEOUT).success());
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn an_interrupted_restore_can_be_repeated() {
    let member = Member::start(&server_binary(), &[]);
    for number in 0..20 {
        let put = Put::new(number.to_string(), vec![number; 1 << 20]);
        client(&member.endpoint()).put(put).await.unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    let (snapshot, data) = (dir.path().join("snapshot.db"), dir.path().join("data"));
    etcdctl(&member.endpoint()).expect(&["snapshot", "save", snapshot.to_str().unwrap()]);
    let mut command = clean_command(&binary("etcdutl"));
    command.args(["snapshot", "restore"]).arg(&snapshot).arg("--data-dir").arg(&data);
    let mut process = Process::spawn(&mut command);
    until_exists(&data.join("member"));
    process.terminate();
    // On a fast host the restore may have finished.
    if !process.wait(TIMEOUT).success() && !data.join("member/wal").exists() {
        assert!(Process::spawn(&mut command).wait(TIMEOUT).success());
    }
}
