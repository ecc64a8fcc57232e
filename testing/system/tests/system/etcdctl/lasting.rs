//! Commands that last longer than a member, as a user with a password: their tokens end with the member.

use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Child;

use retcd_testkit::fixture::enable_auth_with;
use retcd_testkit::wait::{ensure, until_blocking};
use retcd_testkit::{Member, TIMEOUT, Tool, binary, server_binary};

fn start() -> (Member, Tool) {
    // Logins are quick.
    let member = Member::start(&server_binary(), &[]);
    let tool = Tool::new(&binary("etcdctl"), &member.endpoint());
    enable_auth_with(&tool, &["user add root:secret", "user grant-role root root"]);
    (member, tool.with_env("ETCDCTL_USER", "root:secret"))
}

fn remaining(tool: &Tool, lease: &str) -> i64 {
    let told = tool.expect(&["lease", "timetolive", lease]);
    let remaining = told.split_once("remaining(").and_then(|(_, rest)| rest.split_once('s'));
    remaining.expect("the lease is there").0.parse().unwrap()
}

/// Waits until a lease is renewed.
fn until_renewed(tool: &Tool, lease: &str) {
    let mut last = remaining(tool, lease);
    until_blocking(TIMEOUT, || {
        let before = std::mem::replace(&mut last, remaining(tool, lease));
        ensure(last > before, &format!("{lease} is not renewed, and has {last} seconds left"))
    });
}

#[test]
fn a_lock_is_held_and_a_watch_goes_on_after_a_restart() {
    let (mut member, tool) = start();
    let mut lock = tool.spawn(&["lock", "door", "--ttl", "6"]);
    let key = lock.expect("door/", TIMEOUT);
    let lease = key.trim().rsplit('/').next().unwrap().to_owned();
    let mut leader = tool.spawn(&["elect", "crown", "anna"]);
    leader.expect("anna", TIMEOUT);
    let granted = tool.expect(&["lease", "grant", "6"]);
    let granted = granted.split(' ').nth(1).unwrap();
    let mut renewed = tool.spawn(&["lease", "keep-alive", granted]);
    renewed.expect("keepalived", TIMEOUT);
    let copy = Member::start(&server_binary(), &[]);
    let mut mirror = tool.spawn(&["make-mirror", "--prefix", "news", &copy.endpoint()]);
    let mut copied =
        Tool::new(&binary("etcdctl"), &copy.endpoint()).spawn(&["watch", "news", "--rev=1"]);
    let mut watch = tool.spawn(&["watch", "news", "--rev=1"]);
    tool.expect(&["put", "news", "before"]);
    watch.expect("before", TIMEOUT);
    copied.expect("before", TIMEOUT);

    member.restart();
    tool.expect(&["put", "news", "after"]);
    watch.expect("after", TIMEOUT);
    copied.expect("after", TIMEOUT);
    until_renewed(&tool, &lease);
    until_renewed(&tool, granted);
    for process in [&mut lock, &mut leader, &mut renewed, &mut watch, &mut mirror] {
        assert!(process.ended().is_none(), "{}", process.last_lines(5));
    }
    assert_eq!(tool.expect(&["get", "--prefix", "door/", "--keys-only"]).trim(), key.trim());
}

#[test]
fn leases_are_renewed_while_the_output_is_not_read() {
    struct Killed(Child);

    impl Drop for Killed {
        fn drop(&mut self) {
            let _ = self.0.kill().and_then(|()| self.0.wait());
        }
    }

    let (_member, tool) = start();
    let (mut full, _unread) = UnixStream::pair().unwrap();
    full.set_nonblocking(true).unwrap();
    while full.write(b"x").is_ok() {}
    full.set_nonblocking(false).unwrap();
    let spawn = |args: &[&str]| {
        Killed(tool.command(args).stdout(OwnedFd::from(full.try_clone().unwrap())).spawn().unwrap())
    };

    let granted = tool.expect(&["lease", "grant", "6"]);
    let granted = granted.split(' ').nth(1).unwrap();
    let _renewer = spawn(&["lease", "keep-alive", granted]);
    let _holder = spawn(&["lock", "door", "--ttl", "6"]);
    let key = tool.spawn(&["watch", "--prefix", "door/", "--rev=1"]).expect("door/", TIMEOUT);
    // The first renewal precedes the first output.
    for lease in [granted, granted, key.trim().rsplit('/').next().unwrap()] {
        until_renewed(&tool, lease);
    }
}

#[test]
fn a_command_ends_when_its_lock_is_lost() {
    let (_member, tool) = start();
    let script = "sleep 100 & trap 'echo released; exit' TERM; echo $ETCD_LOCK_KEY; wait";
    let mut lock = tool.spawn(&["lock", "door", "--ttl", "3", "--", "sh", "-c", script]);
    let key = lock.expect("door/", TIMEOUT);
    tool.expect(&["lease", "revoke", key.trim().rsplit('/').next().unwrap()]);
    assert_eq!(lock.wait(TIMEOUT).code(), Some(1));
    lock.expect("released", TIMEOUT);
    let error = String::from_utf8(lock.stderr()).unwrap();
    assert_eq!(error, "Error: session expired: the lock is lost, and the command was terminated\n");
}
