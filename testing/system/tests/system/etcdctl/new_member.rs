//! A member that is started with what `member add` prints.

use std::process::Command;

use retcd_testkit::{Member, Port, Process, TIMEOUT, Tool, binary, server_binary};
use tempfile::TempDir;

use crate::etcdctl::printed::Printed;

const MISMATCH: &str = "advertises a port on which it does not listen";

/// Starts a server with the variables of the output, as scripts do.
fn start(added: &Printed, dir: &TempDir, flags: &[&str]) -> Process {
    let variables = added.stdout.lines().filter(|line| line.starts_with("ETCD_"));
    let variables = variables.filter_map(|line| line.split_once('='));
    let mut command = Command::new(server_binary());
    command.envs(variables.map(|(name, value)| (name, value.trim_matches('"'))));
    Process::spawn(command.arg("--data-dir").arg(dir.path().join("data")).args(flags))
}

fn add(tool: &Tool, flags: &str) -> Printed {
    let added =
        Printed::by(tool, &format!("--command-timeout=1h member add new --learner {flags}"));
    assert_eq!(added.code, 0, "{added:#?}");
    added
}

#[test]
fn with_client_urls_the_variables_are_all_that_a_member_needs() {
    let first = Member::start(&server_binary(), &[]);
    let tool = Tool::new(&binary("etcdctl"), &first.endpoint());
    let (peer, client, dir) = (Port::reserve(), Port::reserve(), TempDir::new().unwrap());
    let added = add(&tool, &format!("--peer-urls={} --client-urls={}", peer.url(), client.url()));
    assert_eq!(added.stderr, "");
    let new = start(&added, &dir, &[]);
    Printed::until(&tool, "endpoint status --cluster", |it| it.stdout.contains(&client.url()));
    // The learner refuses the check, but both reach each other.
    Printed::until(&tool, "endpoint health --cluster", |printed| {
        printed.stdout.contains("is healthy") && !printed.stderr.contains("cannot reach")
    });
    let learner = Tool::new(&binary("etcdctl"), &client.address());
    Printed::until(&learner, "top --count=1 --no-keys", |it| it.stdout.contains("2 of 2 members"));
    assert!(!String::from_utf8_lossy(&new.stderr()).contains(MISMATCH));
}

#[test]
fn a_member_that_listens_on_other_ports_than_it_announces_is_noticed() {
    let first = Member::start(&server_binary(), &[]);
    let tool = Tool::new(&binary("etcdctl"), &first.endpoint());
    let ([peer, client, real_peer, real_client], dir) =
        (std::array::from_fn(|_| Port::reserve()), TempDir::new().unwrap());
    let added = add(&tool, &format!("--peer-urls={}", peer.url()));
    // Scripts get etcd's variables and no others, even if they read stderr as well.
    assert_eq!(added.stdout.matches("ETCD_").count(), 4, "{added:#?}");
    assert!(added.stderr.lines().all(|line| line.starts_with('#') && !line.contains("ETCD_")));
    assert!(added.stderr.contains(&format!(" --listen-peer-urls={} ", peer.url())), "{added:#?}");

    let flags = [
        ["--listen-peer-urls", &real_peer.url()],
        ["--listen-client-urls", &real_client.url()],
        ["--advertise-client-urls", &client.url()],
    ];
    let mut new = start(&added, &dir, flags.as_flattened());
    assert!(new.expect(MISMATCH, TIMEOUT).contains(&peer.url()));
    assert!(new.expect(MISMATCH, TIMEOUT).contains(&client.url()));
}
