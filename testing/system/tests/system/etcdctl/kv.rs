//! `kv` with users, leases, limits and other clusters. `scripts/kv` has its ordinary output.

use std::fmt::Write;
use std::process::Command;

use retcd_testkit::fixture::{enable_auth, etcdctl, until_keys};
use retcd_testkit::wait::{ensure, until_blocking};
use retcd_testkit::{Member, Outcome, Process, TIMEOUT, Tool, binary, real_etcd, server_binary};
use serde_json::Value;

pub(super) fn start(flags: &[&str]) -> (Member, Tool) {
    let member = Member::start(&server_binary(), flags);
    let tool = etcdctl(&member.endpoint());
    (member, tool)
}

pub(super) fn on_retcd_and_etcd(test: impl Fn(&Member, &Tool)) {
    for server in [server_binary()].into_iter().chain(real_etcd().map(|dir| dir.join("etcd"))) {
        let member = Member::start(&server, &[]);
        test(&member, &etcdctl(&member.endpoint()));
    }
}

pub(super) fn text(outcome: &Outcome) -> String {
    String::from_utf8_lossy(&[&outcome.stdout[..], &outcome.stderr].concat()).into_owned()
}

#[track_caller]
pub(super) fn assert_ends(outcome: &Outcome, code: i32, part: &str) {
    assert!(outcome.code == code && text(outcome).contains(part), "{}", text(outcome));
}

pub(super) fn keys(count: usize, value_bytes: usize) -> Vec<u8> {
    let mut lines = String::new();
    for number in 0..count {
        let value = "v".repeat(value_bytes);
        writeln!(lines, r#"{{"key":"ci/{number}","value":"{value}"}}"#).unwrap();
    }
    lines.into_bytes()
}

pub(super) fn grant(tool: &Tool) -> String {
    tool.expect(&["lease", "grant", "600"]).split(' ').nth(1).unwrap().to_owned()
}

pub(super) fn lease_of(tool: &Tool, key: &str) -> Option<String> {
    let reply: Value = serde_json::from_str(&tool.expect(&["get", key, "-w", "json"])).unwrap();
    reply["kvs"][0]["lease"].as_i64().map(|lease| format!("{lease:016x}"))
}

/// Runs the command that follows `label` in the output, in a shell with the tool's variables.
pub(super) fn run_printed(tool: &Tool, output: &str, label: &str, input: &[u8]) -> Outcome {
    let line = output.lines().find(|line| line.starts_with(label)).expect(output);
    let program = format!("{} ", binary("etcdctl").display());
    let script = line.split_once(": ").unwrap().1.replace("etcdctl ", &program) + " --yes";
    let (mut shell, original) = (Command::new("bash"), tool.command(&[]));
    for (name, value) in original.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    let mut process = Process::spawn(shell.args(["-c", &script]));
    process.send_all(input);
    let code = process.wait(TIMEOUT).code().unwrap();
    Outcome { code, stdout: process.stdout(), stderr: process.stderr() }
}

#[test]
fn a_user_needs_only_the_prefix() {
    on_retcd_and_etcd(|_, tool| {
        let (root, ci) = enable_auth(tool);
        ci.expect(&["put", "ci/a", "1"]);
        ci.expect(&["put", "ci/leased", "1", "--lease", &grant(&ci)]);
        let export = ci.expect(&["kv", "export", "ci/"]);
        ci.expect(&["del", "ci/a"]);
        let imported = ci.run_with_input(&["kv", "import", "-", "--yes"], export.as_bytes());
        assert_ends(&imported, 0, "Done: 1 new");
        assert_ends(&run_printed(&ci, &text(&imported), "To undo", b""), 0, "1 deleted.");

        root.expect(&["role", "grant-permission", "ci", "read", "other/", "--prefix"]);
        let copy = ["kv", "copy", "ci/", "--rev=2", "--dest-prefix=other/"];
        assert_ends(&ci.run(&[&copy[..], &["--dry-run"]].concat()), 8, "+ other/a");
        assert_ends(&ci.run(&copy), 1, "the user needs readwrite on the prefix 'other/'");
        assert_ends(&ci.run(&["kv", "export", "c"]), 1, "the user needs read on the prefix 'c'");

        // The owner could not renew a lease that had a key under another prefix.
        root.expect(&["kv", "copy", "ci/", "--dest-prefix=saved/", "--leases", "--yes"]);
        let lease = lease_of(&ci, "ci/leased").unwrap();
        assert!(lease_of(&root, "saved/leased").is_some_and(|it| it != lease));
        ci.expect(&["lease", "keep-alive", "--once", &lease]);

        let prompted = tool.run_with_input(&["kv", "export", "ci/", "--user=ci"], b"ci-password\n");
        assert!(prompted.stdout.starts_with(b"{\"prefix\""), "{}", text(&prompted));
    });
}

#[test]
fn leases_are_kept_in_their_cluster_and_granted_in_another() {
    on_retcd_and_etcd(|member, tool| {
        let (live, ended) = (grant(tool), grant(tool));
        let lock = format!("app/lock/{}", live.trim_start_matches('0'));
        for (key, lease) in [("app/a", &live), ("app/b", &live), ("app/c", &ended), (&lock, &live)]
        {
            tool.expect(&["put", key, "1", "--lease", lease]);
        }
        tool.expect(&["lease", "revoke", &ended]);
        tool.expect(&["del", "app/", "--prefix"]);
        let restore = ["kv", "restore", "app/", "--rev=5", "--yes"];
        assert_ends(&tool.run(&restore), 0, "0 new, 0 overwritten, 0 deleted, 0 equal, 4 skipped");
        assert_ends(&tool.run(&[&restore[..], &["--leases"]].concat()), 0, "its lease has ended");
        until_keys(tool, "app/", 2);
        assert_eq!(lease_of(tool, "app/a"), Some(live.clone()));
        assert_ends(&tool.run(&["history", &lock, "--restore=5"]), 1, "belonged to a lock");

        let (other, there) = start(&[]);
        let home = member.data_dir().with_file_name("home").display().to_string();
        let tool = tool.with_env("XDG_CONFIG_HOME", &home);
        etcdctl(&other.endpoint())
            .with_env("XDG_CONFIG_HOME", &home)
            .expect(&["context", "add", "there"]);
        let copy = ["kv", "copy", "app/", "--dest-context=there", "--leases", "--rev=5", "--yes"];
        let copied = tool.expect(&copy);
        until_keys(&there, "app/", 2);
        let granted = lease_of(&there, "app/a").unwrap();
        assert!(granted != live && lease_of(&there, "app/b") == Some(granted));
        // The undo reaches the destination, whatever the shell selects.
        let in_shell = tool.with_env("ETCDCTL_CONTEXT", "other");
        let undone = run_printed(&in_shell, &copied, "To undo", b"");
        assert_ends(&undone, 1, &format!("In there ({}), reverting revision 2", other.endpoint()));
        assert_ends(&undone, 1, "! app/a  (skipped: has a lease)");
    });
}

#[test]
fn the_deletion_is_found_behind_leased_keys_and_new_versions() {
    let (_member, tool) = start(&[]);
    for line in ["put old 1", "del old", "put app/a 1", "put app/a 2", "del app/ --prefix"] {
        tool.expect(&line.split(' ').collect::<Vec<_>>());
    }
    for value in ["default", "other", "newest"] {
        tool.expect(&["put", "app/a", value]);
    }
    tool.expect(&["put", "app/leased", "1", "--lease", &grant(&tool)]);
    tool.expect(&["del", "app/leased"]);
    let restore = ["kv", "restore", "app/", "--before-delete", "--overwrite", "--yes"];
    assert_ends(
        &tool.run(&[&restore[..], &["--leases"]].concat()),
        1,
        "kv revert 11 app/ --leases\n",
    );
    assert_ends(
        &tool.run(&restore),
        0,
        "restoring revision 5, before 127.0.0.1 deleted app/a at 2",
    );
    assert_eq!(tool.expect(&["get", "app/", "--prefix"]), "app/a\n2\n");
    assert_ends(&tool.run(&restore), 0, "Nothing to change.");

    let dir = tempfile::tempdir().unwrap();
    let snapshot = dir.path().join("snapshot").display().to_string();
    tool.expect(&["snapshot", "save", &snapshot]);
    let export = |args: &[&str]| {
        let mut command = Command::new(binary("etcdutl"));
        let output =
            command.args(["kv", "export", "app/", "--from", &snapshot]).args(args).output();
        output.map(|it| String::from_utf8([it.stdout, it.stderr].concat()).unwrap()).unwrap()
    };
    assert!(export(&["--before-delete"]).contains("may lack the last deletion"));
    let accept = "--accept-data-loss";
    assert!(export(&["--before-delete", accept]).contains("use --to-revision 5"));
    assert!(export(&["--before-delete", "app/a", accept]).contains(":5}\n{\"key\":\"app/a\""));
    assert!(export(&["--to-revision=6"]).contains("Error: there are no keys under 'app/'"));
    assert!(export(&["--to-revision=10"]).contains("\"ttl\":600}\n{\"count\":2}\n"));
    assert!(export(&["--to-revision=99"]).contains("has revisions 1 to 12, not 99"));

    let bytes = std::fs::read(&snapshot).unwrap();
    std::fs::write(&snapshot, &bytes[..bytes.len() - 32]).unwrap();
    assert!(export(&[]).contains("is a member's database, which lacks the last writes"));
    assert!(export(&["--skip-hash-check"]).ends_with("{\"count\":1}\n"));

    tool.expect(&["compact", "5"]);
    assert_ends(&tool.run(&restore), 1, "a compaction may hide an earlier deletion");
    tool.expect(&["compact", "6"]);
    assert_ends(&tool.run(&restore), 1, "etcdutl kv export app/ --from BACKUP --before-delete");
}

#[test]
fn endpoints_of_two_clusters_are_refused_before_the_first_write() {
    let ((first, here), (second, there)) = (start(&[]), start(&[]));
    let both = etcdctl(&format!("{},{}", first.endpoint(), second.endpoint()));
    let outcome = both.run_with_input(&["kv", "import", "-", "--yes"], &keys(400, 1));
    assert_ends(&outcome, 1, "the endpoints belong to two clusters");
    until_keys(&here, "ci/", 0);
    until_keys(&there, "ci/", 0);
}

#[test]
fn an_endpoint_that_is_silent_at_the_start_is_not_used() {
    let ((first, here), (mut second, there)) = (start(&[]), start(&[]));
    let both = etcdctl(&format!("{},{}", first.endpoint(), second.endpoint()));
    here.expect(&["limit", "set", "--prefix=ci/", "--writes=1"]);
    second.process().pause();
    let mut import = both.spawn(&["kv", "import", "-", "--yes"]);
    import.send_all(&keys(2000, 1));
    import.expect(" equal,", TIMEOUT);
    second.process().resume();
    // The import has time to connect to the other cluster.
    until_blocking(TIMEOUT, || {
        let count = here.expect(&["get", "ci/", "--prefix", "--keys-only"]).matches("ci/").count();
        ensure(count > 3 * 128, "too few keys")
    });
    here.expect(&["limit", "remove", "--prefix=ci/"]);
    assert!(import.wait(TIMEOUT).success(), "{}", import.last_lines(5));
    until_keys(&there, "ci/", 0);
}

#[test]
fn an_import_shares_no_lease_where_a_namespace_is_possible() {
    on_retcd_and_etcd(|_, tool| {
        let lease = grant(tool);
        tool.expect(&["put", "app/a", "1", "--lease", &lease]);
        let export = tool.expect(&["kv", "export", "app/"]);
        tool.expect(&["del", "app/a"]);
        tool.run_with_input(&["kv", "import", "-", "--leases", "--yes"], export.as_bytes());
        let is_member_of_retcd = tool.run(&["history", "app/a"]).code == 0;
        assert_eq!(lease_of(tool, "app/a").unwrap() == lease, is_member_of_retcd);
    });
}

#[test]
fn deletions_come_last_when_the_member_splits_a_transaction() {
    let (_member, tool) = start(&["--max-txn-ops=1"]);
    tool.expect(&["put", "new/z", "1"]);
    tool.expect(&["put", "app/a", "1"]);
    tool.expect(&["kv", "copy", "new/", "--dest-prefix=app/", "--delete", "--yes"]);
    assert_eq!(tool.expect(&["get", "app/", "--prefix", "--rev=4"]), "app/a\n1\napp/z\n1\n");
}

#[test]
fn nothing_is_deleted_after_a_refused_write() {
    let (_member, tool) = start(&["--max-request-bytes=10000"]);
    tool.expect(&["put", "ci/old", "1"]);
    let large = format!(r#"{{"key":"ci/successor","value":"{}"}}"#, "v".repeat(10_000));
    let input = format!(r#"{{"prefix":"ci/","revision":1}} {large} {{"count":1}}"#);
    let import = ["kv", "import", "-", "--delete", "--yes"];
    assert_ends(&tool.run_with_input(&import, input.as_bytes()), 1, "ci/old  (is not deleted");
    until_keys(&tool, "ci/", 1);
}

#[test]
fn a_younger_cluster_with_the_same_id_grants_new_leases() {
    let (_member, tool) = start(&[]);
    let lease = grant(&tool);
    tool.expect(&["put", "app/a", "1", "--lease", &lease]);
    let export = tool.expect(&["kv", "export", "app/"]);
    tool.expect(&["lease", "revoke", &lease]);
    let import = ["kv", "import", "-", "--leases", "--yes"];
    assert_ends(&tool.run_with_input(&import, export.as_bytes()), 0, "its lease has ended");
    let older = export.replace(r#""revision":2"#, r#""revision":900"#);
    assert_ends(&tool.run_with_input(&import, older.as_bytes()), 0, "Done: 1 new");
}

#[test]
fn a_login_in_an_endpoint_is_not_printed() {
    let outcome = etcdctl("http://ops:hunter2@127.0.0.1:1").run(&["--debug", "kv", "export", "a"]);
    assert_ends(&outcome, 128, "use --user");
    assert!(!text(&outcome).contains("hunter2"));
    let mirror = etcdctl("127.0.0.1:1").run(&["make-mirror", "http://ops:hunter2@127.0.0.1:1"]);
    assert!(text(&mirror).contains("…@127.0.0.1:1"), "{}", text(&mirror));
}

#[test]
fn a_value_that_fits_no_transaction_is_a_conflict() {
    let (_member, tool) = start(&["--max-request-bytes=10000"]);
    let large = format!(r#"{{"key":"ci/5x","value":"{}"}}"#, "v".repeat(10_000));
    let input = [keys(300, 100), large.into_bytes()].concat();
    let outcome = tool.run_with_input(&["kv", "import", "-", "--yes"], &input);
    assert_ends(&outcome, 1, "! ci/5x  (is too large for a transaction)\nDone in part: 300 new");
    until_keys(&tool, "ci/", 300);
}

#[test]
fn an_import_waits_at_a_rate_limit_and_is_finished_after_a_signal_if_it_fits_the_limit() {
    let (_member, tool) = start(&[]);
    let input = keys(3000, 1);
    tool.expect(&["limit", "set", "--prefix=ci/", "--writes=1"]);
    let mut import = tool.spawn(&["kv", "import", "-", "--yes"]);
    import.send_all(&input);
    until_blocking(TIMEOUT, || {
        ensure(!tool.expect(&["get", "ci/", "--prefix"]).is_empty(), "no key")
    });
    import.terminate();
    assert_eq!(import.wait(TIMEOUT).code(), Some(5), "{}", import.last_lines(5));

    tool.expect(&["limit", "set", "--prefix=ci/", "--writes=100000", "--keys=2900"]);
    let stopped = String::from_utf8_lossy(&import.stdout()).into_owned();
    let refused = run_printed(&tool, &stopped, "To finish", &input);
    assert_ends(&refused, 1, "nothing was changed: the prefix 'ci/' would have 3000 keys");
    tool.expect(&["limit", "remove", "--prefix=ci/"]);
    assert_ends(&run_printed(&tool, &stopped, "To finish", &input), 0, "Done:");
    until_keys(&tool, "ci/", 3000);
}

#[test]
fn a_file_beyond_the_memory_is_checked_before_the_first_write() {
    let (_member, tool) = start(&[]);
    let input = keys(40, 500_000);
    let repeated = [&input[..], &keys(1, 1)].concat();
    let import = |input: &[u8]| tool.run_with_input(&["kv", "import", "-", "--yes"], input);
    assert_ends(&import(&repeated), 3, "line 41: the key ci/0 is also on line 1");
    assert_ends(&import(&input[..input.len() - 9]), 3, "stdin: line 40: the file ends");
    until_keys(&tool, "ci/", 0);
    assert_ends(&import(&input), 0, "Done: 40 new");
    assert_ends(&import(&input), 0, "40 equal");
}

#[test]
fn a_restore_that_would_exceed_the_quota_writes_nothing() {
    let (_member, tool) = start(&["--quota-backend-bytes=8000000"]);
    let input = keys(1100, 3000);
    assert_ends(&tool.run_with_input(&["kv", "import", "-", "--yes"], &input), 0, "Done: 1100 new");
    until_blocking(TIMEOUT, || {
        let status: Value =
            serde_json::from_str(&tool.expect(&["endpoint", "status", "-w", "json"])).unwrap();
        ensure(status[0]["Status"]["dbSizeInUse"].as_i64() > Some(4_000_000), "not flushed")
    });
    tool.expect(&["del", "ci/", "--prefix"]);
    let refused = tool.run(&["kv", "restore", "ci/", "--before-delete", "--yes"]);
    assert_ends(&refused, 1, "of the quota are free");
    assert_ends(&refused, 1, "kv export ci/ --rev 10 >keys.jsonl");
    until_keys(&tool, "ci/", 0);
    tool.expect(&["put", "other", "1"]);
}

#[test]
fn larger_values_count_towards_the_limit_of_a_prefix() {
    let (_member, tool) = start(&[]);
    let import = |bytes| {
        tool.run_with_input(&["kv", "import", "-", "--overwrite", "--yes"], &keys(600, bytes))
    };
    assert_ends(&import(1), 0, "Done");
    tool.expect(&["limit", "set", "--prefix=ci/", "--bytes=300000"]);
    assert_ends(&import(1000), 1, "nothing was changed: the prefix 'ci/' would have 600 keys");
    assert_ends(&import(100), 0, "600 overwritten");
}

#[test]
fn a_source_of_skipped_keys_deletes_nothing() {
    let (_member, tool) = start(&[]);
    tool.expect(&["put", "stage/leased", "1", "--lease", &grant(&tool)]);
    tool.expect(&["put", "prod/a", "1"]);
    let copy = ["kv", "copy", "stage/", "--dest-prefix=prod/", "--delete", "--yes"];
    assert_ends(&tool.run(&copy), 1, "would empty the prefix");
}

#[test]
fn the_permission_probe_is_not_taken_for_a_large_deletion() {
    let (_member, tool) = start(&["--memory-limit-bytes=134217728"]);
    let mut input = String::new();
    for number in 0..3200 {
        writeln!(input, r#"{{"key":"app/{number:08000}","value":""}}"#).unwrap();
    }
    let import =
        |input: &str| tool.run_with_input(&["kv", "import", "-", "--yes"], input.as_bytes());
    assert_ends(&import(&input), 0, "Done: 3200 new");
    assert_ends(&tool.run(&["del", "app/", "--prefix"]), 1, "delete at most");
    assert_ends(
        &import(r#"{"key":"app/","value":""} {"key":"app/z","value":""}"#),
        0,
        "Done: 2 new",
    );
}
