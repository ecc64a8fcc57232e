//! `--exclusive-dir`: a member leaves the volumes of others alone.

use std::path::Path;
use std::process::Command;

use retcd_testkit::{Member, Process, Server, TIMEOUT, Tool, binary, files_with, start_server};
use tempfile::TempDir;

/// The server's directory is the volume.
fn command(server: &Server) -> Command {
    let mut command = server.single_member(&binary("etcd"));
    command.arg(format!("--exclusive-dir={}", server.dir().display()));
    command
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
        let server = Server::new("default");
        let volume = server.dir();
        write(volume, name, &database);
        let mut etcd = Process::spawn(&mut command(&server));
        etcd.expect(&format!("{name} belongs to etcd"), TIMEOUT);
        assert_eq!(etcd.wait(TIMEOUT).code(), Some(1));
        assert_eq!(files_with(volume, &[""]), [volume.join(name).display().to_string()]);
        assert_eq!(std::fs::read(volume.join(name)).unwrap(), database);
    }
}

#[test]
fn other_files_do_not_keep_a_member_from_starting() {
    let server = Server::new("default");
    let volume = server.dir();
    // The last one is ignored, since the member has its database by then.
    for name in ["lost+found/1.wal", "notes/db", "data/member_id"] {
        write(volume, name, b"text");
        let mut etcd = start_server(&mut command(&server));
        etcd.terminate();
        etcd.wait(TIMEOUT);
    }
}
