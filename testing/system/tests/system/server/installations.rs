//! Settings as installations of etcd leave them, of whatever release: the member starts with them unchanged, and serves.
//!
//! Each file in `tests/installations/` stands for one: `.yml` is a configuration file, `.env` has variables as systemd and
//! containers read them, and flags may stand in `.env` and `.flags`. Words in capitals stand for ports and paths.

use std::fs;
use std::path::Path;
use std::process::Command;

use retcd_testkit::{Authority, CLUSTER_TIMEOUT, Port, Process, Tool, binary, server_binary};
use tempfile::TempDir;

/// Starts a member with the settings, and writes and reads a key.
fn serves(name: &str, settings: &str, authority: &Authority) {
    let dir = TempDir::new().unwrap();
    let ports = ["CLIENT", "PEER", "HTTP", "METRICS"].map(|word| (word, Port::reserve()));
    let path_of_key = "../../crates/base/tokens/src/test_keys/rsa.pem";
    let key = Path::new(env!("CARGO_MANIFEST_DIR")).join(path_of_key).display().to_string();
    let mut settings = settings.replace("DIR/", &format!("{}/", dir.path().display()));
    settings = settings.replace("PKI/", &authority.file("")).replace("=JWT,", &format!("={key},"));
    for (word, port) in &ports {
        settings = settings.replace(&format!(":{word}"), &format!(":{}", port.number()));
    }

    let mut command = Command::new(server_binary());
    command.current_dir(dir.path());
    if Path::new(name).extension().is_some_and(|kind| kind == "yml") {
        let path = dir.path().join(name);
        fs::write(&path, &settings).unwrap();
        command.arg("--config-file").arg(path);
    } else {
        for line in settings.lines().filter(|line| !line.starts_with('#')) {
            match line.split_once('=') {
                _ if line.starts_with("--") => drop(command.arg(line)),
                Some((variable, value)) => drop(command.env(variable, value.trim_matches('"'))),
                None => panic!("{name}: {line}"),
            }
        }
    }
    let mut member = Process::spawn(&mut command);
    member.expect("ready to serve client requests", CLUSTER_TIMEOUT);

    let (_, client) = &ports[0];
    let is_encrypted = settings.contains(&format!("https://127.0.0.1:{}", client.number()));
    let scheme = if is_encrypted { "https" } else { "http" };
    let mut etcdctl =
        Tool::new(&binary("etcdctl"), &format!("{scheme}://127.0.0.1:{}", client.number()));
    if is_encrypted {
        let files = [("CACERT", "ca.crt"), ("CERT", "server.crt"), ("KEY", "server.key")];
        for (variable, file) in files {
            etcdctl = etcdctl.with_env(&format!("ETCDCTL_{variable}"), &authority.file(file));
        }
    }
    assert_eq!(etcdctl.expect(&["put", "key", name]), "OK\n", "{name}");
    assert_eq!(etcdctl.expect(&["get", "key", "--print-value-only"]), format!("{name}\n"));
    member.terminate();
    member.wait(CLUSTER_TIMEOUT);
}

#[test]
fn settings_of_other_installations_start_unchanged() {
    let authority = Authority::new();
    authority.sign("server", &["127.0.0.1", "localhost"]);
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/installations");
    let mut names: Vec<_> = fs::read_dir(&files).unwrap().map(|entry| entry.unwrap()).collect();
    names.sort_by_key(fs::DirEntry::file_name);
    assert!(names.len() >= 10, "{names:?}");
    for file in names {
        let name = file.file_name().into_string().unwrap();
        serves(&name, &fs::read_to_string(file.path()).unwrap(), &authority);
    }
}
