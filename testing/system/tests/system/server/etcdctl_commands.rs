//! The common commands of etcdctl against a real server.
//!
//! They run with our etcdctl and with Debian's of etcd 3.4, so only outputs that all releases since 3.4 share are
//! compared.

use std::path::Path;

use retcd_testkit::{Member, TIMEOUT, Tool, binary, etcdctl_34, server_binary};

#[test]
fn our_etcdctl() {
    run_commands(&binary("etcdctl"));
}

#[test]
fn etcdctl_of_3_4() {
    let Some(etcdctl) = etcdctl_34() else { return };
    run_commands(&etcdctl);
}

fn run_commands(etcdctl: &Path) {
    let member = Member::start(&server_binary(), &[]);
    let tool = Tool::new(etcdctl, &member.endpoint());
    keys_and_revisions(&tool);
    watches(&tool);
    interactive_watches(&tool);
    transactions(&tool);
    leases(&tool, etcdctl == binary("etcdctl"));
    deletion(&tool);
    compaction(&tool);
}

/// The current revision, from the header of a response.
fn current_revision(tool: &Tool) -> i64 {
    let json = tool.expect(&["get", "-w", "json", "nokey"]);
    let response: serde_json::Value = serde_json::from_str(&json).unwrap();
    response["header"]["revision"].as_i64().expect("the header has a revision")
}

fn keys_and_revisions(tool: &Tool) {
    assert_eq!(tool.expect(&["put", "foo", "bar"]), "OK\n");
    let first = current_revision(tool);
    assert_eq!(first, 2, "the first write of a new store has revision 2");
    assert_eq!(tool.expect(&["get", "foo"]), "foo\nbar\n");

    assert_eq!(tool.expect(&["put", "foo", "bar_new"]), "OK\n");
    assert_eq!(tool.expect(&["put", "foo1", "bar1"]), "OK\n");
    assert_eq!(current_revision(tool), first + 2);
    let at = |revision: i64| tool.expect(&["get", "--prefix", &format!("--rev={revision}"), "foo"]);
    assert_eq!(at(first), "foo\nbar\n");
    assert_eq!(at(first + 1), "foo\nbar_new\n");
    assert_eq!(at(first + 2), "foo\nbar_new\nfoo1\nbar1\n");

    assert_eq!(tool.expect(&["get", "--print-value-only", "foo"]), "bar_new\n");
    assert_eq!(
        tool.expect(&["get", "--hex", "foo"]),
        "\\x66\\x6f\\x6f\n\\x62\\x61\\x72\\x5f\\x6e\\x65\\x77\n"
    );
    assert_eq!(tool.expect(&["get", "foo", "foo1"]), "foo\nbar_new\n");
    assert_eq!(tool.expect(&["get", "--prefix", "--limit=1", "foo"]), "foo\nbar_new\n");
    assert_eq!(tool.expect(&["get", "--from-key", "foo1"]), "foo1\nbar1\n");
}

fn watches(tool: &Tool) {
    let mut history = tool.spawn(&["watch", "--rev=2", "foo"]);
    for line in ["PUT", "foo", "bar", "PUT", "foo", "bar_new"] {
        assert_eq!(history.expect("", TIMEOUT), format!("{line}\n"));
    }

    let mut with_previous = tool.spawn(&["watch", "--prev-kv", "--rev=3", "foo"]);
    for line in ["PUT", "foo", "bar", "foo", "bar_new"] {
        assert_eq!(with_previous.expect("", TIMEOUT), format!("{line}\n"));
    }

    // A watch prints nothing when it is created, so write until it receives an event.
    let mut from_now = tool.spawn(&["watch", "foo"]);
    let mut round = 0;
    while from_now.stdout().is_empty() {
        round += 1;
        assert!(round < 500, "the watch receives no event");
        tool.expect(&["put", "foo", "bar_now"]);
    }
    for line in ["PUT", "foo", "bar_now"] {
        assert_eq!(from_now.expect("", TIMEOUT), format!("{line}\n"));
    }
    assert_eq!(tool.expect(&["put", "foo", "bar_new"]), "OK\n");
    from_now.expect("bar_new", TIMEOUT);
}

fn interactive_watches(tool: &Tool) {
    let revision = current_revision(tool);
    let mut watch = tool.spawn(&["watch", "-i"]);
    watch.send_line(&format!("watch --rev={} a", revision + 1));
    assert_eq!(tool.expect(&["put", "a", "1"]), "OK\n");
    for line in ["PUT", "a", "1"] {
        assert_eq!(watch.expect("", TIMEOUT), format!("{line}\n"));
    }
    watch.send_line("progress");
    assert_eq!(
        watch.expect("progress notify", TIMEOUT),
        format!("progress notify: {}\n", revision + 1)
    );
}

fn transactions(tool: &Tool) {
    tool.expect(&["put", "user1", "bad"]);
    let txn = "value(\"user1\") = \"bad\"\n\ndel user1\nget user1\nput user2 \"very good\"\n\nput user1 good\n\n";
    let outcome = tool.run_with_input(&["txn"], txn.as_bytes());
    assert_eq!(outcome.code, 0);
    assert_eq!(String::from_utf8_lossy(&outcome.stdout), "SUCCESS\n\n1\n\n\nOK\n");

    let outcome = tool.run_with_input(&["txn", "-i"], txn.as_bytes());
    assert_eq!(outcome.code, 0);
    assert_eq!(
        String::from_utf8_lossy(&outcome.stdout),
        "compares:\nsuccess requests (get, put, del):\nfailure requests (get, put, del):\nFAILURE\n\nOK\n"
    );
    assert_eq!(tool.expect(&["get", "--prefix", "user"]), "user1\ngood\nuser2\nvery good\n");

    let conditions =
        [r#"mod("user1") > "0""#, r#"create("user1") > "0""#, r#"version("user1") = "1""#];
    for condition in conditions {
        let txn = format!("{condition}\n\nput seen {{}}\n\n\n");
        let outcome = tool.run_with_input(&["txn"], txn.as_bytes());
        assert_eq!(String::from_utf8_lossy(&outcome.stdout), "SUCCESS\n\nOK\n", "{condition}");
    }
}

fn grant(tool: &Tool) -> String {
    let granted = tool.expect(&["lease", "grant", "60"]);
    let words: Vec<&str> = granted.split_whitespace().collect();
    let ["lease", id, "granted", "with", "TTL(60s)"] = words[..] else {
        panic!("unexpected output: {granted}")
    };
    assert_eq!(id.len(), 16);
    id.to_owned()
}

fn leases(tool: &Tool, is_ours: bool) {
    let id = grant(tool);
    assert_eq!(tool.expect(&["put", &format!("--lease={id}"), "leased", "bar"]), "OK\n");
    assert_eq!(tool.expect(&["get", "leased"]), "leased\nbar\n");

    let left = tool.expect(&["lease", "timetolive", "--keys", &id]);
    assert!(left.starts_with(&format!("lease {id} granted with TTL(60s), remaining(")), "{left}");
    assert!(left.ends_with("s), attached keys([leased])\n"), "{left}");
    assert!(tool.expect(&["lease", "list"]).contains(&id));

    assert_eq!(tool.expect(&["lease", "revoke", &id]), format!("lease {id} revoked\n"));
    assert_eq!(tool.expect(&["get", "leased"]), "");
    assert_eq!(tool.expect(&["lease", "timetolive", &id]), format!("lease {id} already expired\n"));

    // A short lease is renewed each second.
    let short = tool.expect(&["lease", "grant", "2"]);
    let id =
        short.split_whitespace().nth(1).expect("the output has the id of the lease").to_owned();
    let mut renewals = tool.spawn(&["lease", "keep-alive", &id]);
    for _ in 0..3 {
        assert_eq!(renewals.expect("", TIMEOUT), format!("lease {id} keepalived with TTL(2)\n"));
    }
    assert_eq!(tool.expect(&["lease", "revoke", &id]), format!("lease {id} revoked\n"));
    renewals.expect(&format!("lease {id} expired or revoked."), TIMEOUT);
    assert_eq!(renewals.wait(TIMEOUT).code(), Some(if is_ours { 2 } else { 0 }));

    let id = grant(tool);
    let once = tool.expect(&["lease", "keep-alive", "--once", &id]);
    assert_eq!(once, format!("lease {id} keepalived with TTL(60)\n"));
}

fn deletion(tool: &Tool) {
    for key in ["x1", "x2", "x3", "y"] {
        tool.expect(&["put", key, "v"]);
    }
    assert_eq!(tool.expect(&["del", "--prev-kv", "x1"]), "1\nx1\nv\n");
    assert_eq!(tool.expect(&["del", "x1"]), "0\n");
    assert_eq!(tool.expect(&["del", "--prefix", "x"]), "2\n");
    assert_eq!(tool.expect(&["del", "--from-key", "y"]), "1\n");
}

fn compaction(tool: &Tool) {
    assert_eq!(tool.expect(&["compaction", "5"]), "compacted revision 5\n");
    let outcome = tool.run(&["get", "--rev=4", "foo"]);
    let stderr = String::from_utf8_lossy(&outcome.stderr);
    assert_eq!(outcome.code, 1);
    assert!(
        stderr.contains("Error: etcdserver: mvcc: required revision has been compacted"),
        "{stderr}"
    );
    assert_eq!(tool.expect(&["get", "--rev=5", "foo"]), "foo\nbar_now\n");

    let mut watch = tool.spawn(&["watch", "--rev=2", "foo"]);
    watch.expect(
        "watch was canceled (etcdserver: mvcc: required revision has been compacted)",
        TIMEOUT,
    );
    assert_eq!(watch.wait(TIMEOUT).code(), Some(5));
}

#[test]
fn a_command_that_cannot_do_what_it_is_asked_fails() {
    let member = Member::start(&server_binary(), &[]);
    let etcdctl = retcd_testkit::fixture::etcdctl(&member.endpoint());
    for line in [
        "snapshot svae db",
        "help membre",
        "defrag m2:2379",
        "endpoint health m2:2379",
        "lease keep-alive 1",
    ] {
        assert_ne!(etcdctl.run(&line.split(' ').collect::<Vec<_>>()).code, 0, "{line}");
    }
}
