//! `kv log`, `kv revert`, and restores by time. `scripts/kv` has their ordinary output.

use std::time::SystemTime;

use retcd_go_format::time::format_rfc3339;
use retcd_testkit::fixture::{enable_auth, etcdctl, until_keys};
use retcd_testkit::wait::{ensure, until_blocking};
use retcd_testkit::{Member, Relay, RelayMode, TIMEOUT, Tool, older_etcd};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use super::kv::{assert_ends, grant, keys, lease_of, on_retcd_and_etcd, run_printed, start, text};

fn run_lines(tool: &Tool, lines: &[&str]) {
    for line in lines {
        tool.expect(&line.split(' ').collect::<Vec<_>>());
    }
}

/// The first and the last column of the log.
fn rows(tool: &Tool, args: &[&str]) -> Vec<String> {
    let log = tool.expect(&[&["kv", "log"], args].concat());
    let row = |line: &str| match (line.split_once("  "), line.rsplit_once("  ")) {
        (Some((first, _)), Some((_, last))) => format!("{first} {}", last.trim()),
        _ => line.to_owned(),
    };
    log.lines().filter(|line| !line.starts_with("REV")).map(row).collect()
}

fn lists_and_reverts_an_accident(tool: &Tool) {
    let leased = format!("put app/config/leased 1 --lease {}", grant(tool));
    run_lines(tool, &["put app/config/a 1", "put app/config/b 1", "put app/jobs/1 x"]);
    run_lines(tool, &["del app/config/a", &leased, "put other 1", "del app/config/b"]);
    run_lines(tool, &["del app/jobs/1", "put other 2"]);
    let expected = [
        "9 deleted app/jobs/1",
        "5-8:app/ deleted 2 keys under app/config/",
        "4 created app/jobs/1",
        "2-3 created 2 keys under app/config/",
        "(1 change of a key with a lease: --leases)",
    ];
    assert_eq!(rows(tool, &["app/"]), expected);
    assert_eq!(rows(tool, &["app/", "--since=6", "--leases"])[2], "6 created app/config/leased");

    let refused = tool.run(&["kv", "restore", "app/", "--before-delete", "--yes"]);
    assert_ends(&refused, 1, " kv revert 5-8 app/\n");
    assert_ends(&refused, 1, " kv restore app/ --rev 4\n");
    assert_ends(&tool.run(&["kv", "revert", "7", "app/"]), 1, "no key under 'app/' has changed");
    let reverted = tool.expect(&["kv", "revert", "5-8:app/", "--yes"]);
    assert_eq!(tool.expect(&["get", "other"]), "other\n2\n");
    assert!(!reverted.contains("other"), "{reverted}");
    let listed = tool.expect(&["get", "app/", "--prefix", "--keys-only"]);
    assert_eq!(listed, "app/config/a\n\napp/config/b\n\napp/config/leased\n\n");
    assert_ends(
        &run_printed(tool, &reverted, "To undo", b""),
        0,
        "Done: 0 new, 0 overwritten, 2 del",
    );

    tool.expect(&["compact", "9"]);
    assert_eq!(
        rows(tool, &["app/jobs/"]),
        ["(no changes to list under 'app/jobs/')", "(older changes are compacted)"]
    );
    assert_ends(&tool.run(&["kv", "revert", "9"]), 1, "--from BACKUP --to-revision 8");
    assert_ends(&tool.run(&["kv", "revert", "10", "--yes"]), 0, "~ other");
}

#[test]
fn an_accident_is_listed_and_reverted() {
    on_retcd_and_etcd(|_, tool| lists_and_reverts_an_accident(tool));
}

#[test]
fn an_accident_is_reverted_at_an_etcd_whose_progress_is_unreliable() {
    if let Some(dir) = older_etcd() {
        let member = Member::start(&dir.join("etcd"), &[]);
        lists_and_reverts_an_accident(&etcdctl(&member.endpoint()));
    }
}

#[test]
fn keys_that_have_changed_since_are_listed_and_left_alone() {
    on_retcd_and_etcd(|_, tool| {
        run_lines(tool, &["put k/a 1", "put k/b 1", "put k/c 1", "put k/d 1", "del k/ --prefix"]);
        run_lines(tool, &["put k/a 2", "put k/b 2", "del k/b", "put k/c 1"]);
        let outcome = tool.run(&["kv", "revert", "6", "--yes"]);
        assert_ends(
            &outcome,
            1,
            "! k/a  (was also changed by revision 7)\n! k/b  (was also changed by revision 9)\n+ k/d\n",
        );
        assert_eq!(tool.expect(&["get", "k/", "--prefix"]), "k/a\n2\nk/c\n1\nk/d\n1\n");
        // No single revision has the keys of both deletions.
        let refused = tool.run(&["kv", "restore", "k/", "--before-delete"]);
        assert!(refused.code == 1 && !text(&refused).contains("--rev"), "{}", text(&refused));

        // Revision 13 lies between the reverted ones.
        run_lines(tool, &["put k/d 2", "put k/d 3", "put k/d 4"]);
        let outcome = tool.run(&["kv", "revert", "12,14", "--yes", "-w", "json"]);
        let report: Value = serde_json::from_slice(&outcome.stdout).unwrap();
        assert_eq!((outcome.code, &report["conflicts"][0]["key"]), (1, &json!("k/d")));
        assert_eq!(rows(tool, &["k/", "--since=13"]), ["14 changed k/d", "13 changed k/d"]);
        tool.expect(&["kv", "revert", "12-14", "--yes"]);
        assert_eq!(tool.expect(&["get", "k/d"]), "k/d\n1\n");
    });
}

#[test]
fn large_revisions_and_many_versions_span_pages() {
    on_retcd_and_etcd(|_, tool| {
        assert_ends(
            &tool.run_with_input(&["kv", "import", "-", "--yes"], &keys(6000, 500)),
            0,
            "Done",
        );
        tool.expect(&["del", "ci/", "--prefix"]);
        assert_eq!(
            rows(tool, &["ci/"]),
            ["49 deleted 6000 keys under ci/", "2-48 created 6000 keys under ci/"]
        );
        let reverted = tool.expect(&["kv", "revert", "49", "--yes"]);
        assert_ends(
            &run_printed(tool, &reverted, "To undo", b""),
            0,
            "Done: 0 new, 0 overwritten, 6000 del",
        );

        for version in b'a'..=b'f' {
            assert_eq!(tool.run_with_input(&["put", "large"], &vec![version; 900_000]).code, 0);
        }
        assert_eq!(rows(tool, &["large"]).len(), 6);
    });
}

#[test]
fn only_writers_see_the_authors() {
    let (_member, tool) = start(&[]);
    let (root, ci) = enable_auth(&tool);
    root.expect(&["role", "grant-permission", "ci", "read", "shared/", "--prefix"]);
    run_lines(&root, &["put shared/a 1", "put ci/password hunter2"]);
    ci.expect(&["put", "ci/b", r#"{"n":1}"#]);
    let log: Value =
        serde_json::from_str(&ci.expect(&["kv", "log", "ci/", "--diff", "-w", "json"])).unwrap();
    let row = |at: usize| {
        (&log["changes"][at]["stamp"]["name"], &log["changes"][at]["keys"][0]["changes"])
    };
    assert_eq!(row(0), (&json!("ci"), &json!(["+ n: 1"])));
    assert_eq!(row(1), (&json!("root"), &json!(["(hidden: this may be a secret)"])));
    assert!(!ci.expect(&["kv", "log", "shared/"]).contains("root"));
    assert_ends(&ci.run(&["kv", "revert", "4"]), 1, "the user needs read on the prefix ''");
    assert_ends(&ci.run(&["kv", "revert", "2", "shared/", "--yes"]), 1, "needs readwrite");
    assert_ends(&ci.run(&["kv", "revert", "4", "ci/", "--yes"]), 0, " by ci.\n- ci/b");
}

#[test]
fn a_time_selects_a_revision() {
    let (_member, tool) = start(&[]);
    let mut times = Vec::new();
    for line in ["put app/a 1", "put other 1", "put app/a 2", "put app/a 3"] {
        run_lines(&tool, &[line]);
        times.push(format_rfc3339(SystemTime::now()));
        // The next stamp must not have the same millisecond.
        let now = SystemTime::now();
        until_blocking(TIMEOUT, || ensure(now.elapsed().unwrap().as_millis() > 1, "too early"));
    }
    let at = |time: &str| {
        tool.run(&["kv", "restore", "app/", "--overwrite", "--dry-run", "--to-time", time])
    };
    assert_ends(&at(&times[0]), 8, "restoring revision 3, the state of this prefix at 2");
    assert_ends(&at(&times[2]), 8, "restoring revision 4,");
    assert_ends(&at(&times[3]), 0, "Nothing to change.");
    assert_ends(&at("1h"), 1, "the cluster had no keys at");
    assert_ends(&at("2999-01-01T00:00:00"), 128, "is in the future");
    assert_eq!(rows(&tool, &["app/", "--since", &format_rfc3339(SystemTime::now())]).len(), 1);
    tool.expect(&["compact", "3"]);
    assert_ends(&at(&times[1]), 8, "restoring revision 3,");
    assert_ends(&at(&times[0]), 1, "the history is not known to reach back to");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_lacks_the_equal_write_of_another_client() {
    let (member, tool) = block_in_place(|| start(&[]));
    let relay = Relay::start(&member.endpoint()).await;
    block_in_place(|| {
        tool.expect(&["limit", "set", "--prefix=ci/", "--writes=1"]);
        let mut import = etcdctl(&relay.endpoint()).spawn(&["kv", "import", "-", "--yes"]);
        import.send_all(&keys(400, 1));
        import.expect(" equal,", TIMEOUT);
        relay.set(RelayMode::Silence);
        tool.expect(&["limit", "remove", "--prefix=ci/"]);
        // The last key in the order of the writes.
        tool.expect(&["put", "ci/99", "v"]);
        relay.set(RelayMode::Pass);
        assert!(import.wait(TIMEOUT).success(), "{}", import.last_lines(5));
        let undone = run_printed(&tool, &String::from_utf8_lossy(&import.stdout()), "To undo", b"");
        assert_ends(&undone, 0, "399 deleted.");
        until_keys(&tool, "ci/", 1);
    });
}

#[test]
fn history_restores_a_key_only_with_its_own_lease() {
    let (_member, tool) = start(&[]);
    let (first, second) = (grant(&tool), grant(&tool));
    run_lines(
        &tool,
        &[&format!("put leader pg1 --lease {first}"), "del leader", "history leader --restore 3"],
    );
    assert_eq!(lease_of(&tool, "leader"), Some(first.clone()));
    tool.expect(&["lease", "revoke", &first]);
    let restore = ["history", "leader", "--restore=2"];
    assert_ends(&tool.run(&restore), 1, "its lease has ended");
    tool.expect(&["put", "leader", "pg2", "--lease", &second]);
    let refused = tool.run(&restore);
    assert!(refused.code == 1 && text(&refused).contains("another lease"), "{}", text(&refused));
}

#[test]
fn a_revert_fails_if_the_rules_for_leases_keep_it_from_its_work() {
    let (_member, tool) = start(&[]);
    let lease = grant(&tool);
    let [first, second] = ["a", "b"].map(|key| format!("put {key} bad --lease {lease}"));
    run_lines(&tool, &["put a good", &first, &second]);
    assert_ends(&tool.run(&["kv", "revert", "3", "--yes"]), 1, "! a  (got or lost a lease");
    assert_ends(&tool.run(&["kv", "revert", "4", "--yes"]), 1, "all keys are skipped");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revert_takes_back_a_key_that_was_deleted_during_its_writes() {
    let (member, tool) = block_in_place(|| start(&[]));
    let relay = Relay::start(&member.endpoint()).await;
    block_in_place(|| {
        tool.run_with_input(&["kv", "import", "-", "--yes"], &keys(2000, 1));
        tool.expect(&["del", "ci/", "--prefix"]);
        tool.expect(&["limit", "set", "--prefix=ci/", "--writes=1"]);
        let mut revert = etcdctl(&relay.endpoint()).spawn(&["kv", "revert", "18", "--yes"]);
        until_blocking(TIMEOUT, || {
            ensure(!tool.expect(&["get", "ci/", "--prefix"]).is_empty(), "no key")
        });
        relay.set(RelayMode::Silence);
        // The last key in the order of the writes.
        run_lines(&tool, &["limit remove --prefix=ci/", "put ci/999 v", "del ci/999"]);
        relay.set(RelayMode::Pass);
        assert_eq!(revert.wait(TIMEOUT).code(), Some(1), "{}", revert.last_lines(5));
        assert!(
            String::from_utf8_lossy(&revert.stdout()).contains("! ci/999  (was deleted by another")
        );
        until_keys(&tool, "ci/", 1999);

        // As if the revert had been killed before it could delete the key.
        tool.expect(&["put", "ci/999", "v"]);
        assert_ends(&tool.run(&["kv", "revert", "18", "--yes"]), 1, "! ci/999  (was also changed");
    });
}
