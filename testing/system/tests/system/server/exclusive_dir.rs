//! `--exclusive-dir`: a member leaves the volumes of others alone.

use std::path::Path;
use std::process::Command;

use retcd_testkit::{Member, Port, Process, TIMEOUT, Tool, binary, files_with};
use tempfile::TempDir;

fn start(volume: &Path, [client, peer]: &[Port; 2]) -> Process {
    Process::spawn(Command::new(binary("etcd")).args([
        format!("--exclusive-dir={}", volume.display()),
        format!("--data-dir={}", volume.join("data").display()),
        format!("--listen-client-urls={}", client.url()),
        format!("--advertise-client-urls={}", client.url()),
        format!("--listen-peer-urls={}", peer.url()),
    ]))
}

fn write(volume: &Path, name: &str, content: &[u8]) {
    let path = volume.join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, content).unwrap();
}

#[test]
fn a_volume_with_data_of_etcd_is_refused_and_stays_as_it_is() {
    let (member, dir) = (Member::start(&binary("etcd"), &[]), TempDir::new().unwrap());
    let snapshot = dir.path().join("snapshot").display().to_string();
    Tool::new(&binary("etcdctl"), &member.endpoint()).expect(&["snapshot", "save", &snapshot]);
    // A snapshot is a database in etcd's format.
    let database = std::fs::read(snapshot).unwrap();
    for name in [
        "data/member/snap/db",
        "member/snap/db",
        "data/default.etcd/member/snap/db",
        "wal/0000000000000000-0000000000000000.wal",
        "data/member_id",
        "member_removal.log",
    ] {
        let volume = TempDir::new().unwrap();
        write(volume.path(), name, &database);
        let ports = [Port::reserve(), Port::reserve()];
        let mut etcd = start(volume.path(), &ports);
        etcd.expect(&format!("{name} belongs to etcd"), TIMEOUT);
        assert_eq!(etcd.wait(TIMEOUT).code(), Some(1));
        assert_eq!(
            files_with(volume.path(), &[""]),
            [volume.path().join(name).display().to_string()]
        );
        assert_eq!(std::fs::read(volume.path().join(name)).unwrap(), database);
    }
}

#[test]
fn other_files_do_not_keep_a_member_from_starting() {
    let (volume, ports) = (TempDir::new().unwrap(), [Port::reserve(), Port::reserve()]);
    // The last one is ignored, since the member has its database by then.
    for name in ["lost+found/1.wal", "notes/db", "data/member_id"] {
        write(volume.path(), name, b"text");
        let mut etcd = start(volume.path(), &ports);
        etcd.expect("ready to serve client requests", TIMEOUT);
        etcd.terminate();
        etcd.wait(TIMEOUT);
    }
}
