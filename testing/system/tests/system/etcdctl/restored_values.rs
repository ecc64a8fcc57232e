//! `history --restore` keeps every byte, also on the way from another cluster.

use retcd_testkit::Tool;

use crate::etcdctl::kv::start;

/// What shells, lines and strings of C lose.
const VALUES: [&[u8]; 5] = [b"\0", b"a\n\n", b"\n", b"\xff\0 b\r\n", b"plain"];

fn put(tool: &Tool, value: &[u8]) {
    let outcome = tool.run_with_input(&["put", "key"], value);
    assert_eq!(outcome.code, 0, "{}", String::from_utf8_lossy(&outcome.stderr));
}

/// The value, to which etcdctl adds a line break.
fn value(tool: &Tool) -> Vec<u8> {
    let mut output = tool.run(&["get", "key", "--print-value-only"]).stdout;
    output.pop();
    output
}

#[test]
fn values_come_back_byte_for_byte() {
    let ((_here, tool), (other, there)) = (start(&[]), start(&[]));
    let endpoint = format!("http://{}", other.endpoint());
    for expected in VALUES {
        put(&there, expected);
        put(&tool, expected);
        let written = tool.expect(&["get", "key", "-w", "fields"]);
        let (_, rest) = written.split_once("\"ModRevision\" : ").unwrap();
        let revision = rest.lines().next().unwrap();
        tool.expect(&["put", "key", ""]);
        tool.expect(&["history", "key", "--restore", revision]);
        assert_eq!(value(&tool), expected);

        tool.expect(&["del", "key"]);
        tool.expect(&["history", "key", "--restore-from", &endpoint]);
        assert_eq!(value(&tool), expected);
    }
    there.expect(&["put", "key", ""]);
    tool.expect(&["history", "key", "--restore-from", &endpoint]);
    assert_eq!(tool.expect(&["get", "key"]), "key\n\n");
}

#[test]
fn the_version_that_a_compaction_has_kept_is_restored() {
    let ((_here, tool), (other, there)) = (start(&[]), start(&[]));
    let from = format!("--restore-from=http://{}", other.endpoint());
    // Revisions 2 to 5, and the deletion at 6.
    for (key, value) in [("key", "compacted"), ("key", "kept"), ("a", "1"), ("b", "1")] {
        there.expect(&["put", key, value]);
    }
    there.expect(&["del", "key"]);
    there.expect(&["compact", "5", "--physical"]);
    let is_refused = |revision| {
        let outcome = there.run(&["history", "key", "--restore", revision]);
        outcome.code == 1 && String::from_utf8_lossy(&outcome.stderr).contains("is compacted")
    };
    assert!(is_refused("2"));
    for revision in ["3", "4", "5", "6"] {
        for (tool, from) in [(&there, "--restore-from="), (&tool, from.as_str())] {
            put(tool, b"newer");
            let said = tool.expect(&["history", "key", "--restore", revision, from]);
            assert!(said.starts_with("restored the value of revision 3 "), "{said}");
            assert_eq!(value(tool), b"kept");
        }
    }

    // A compaction at the deletion keeps the tombstone, but not the value before it.
    there.expect(&["compact", "6"]);
    assert!(is_refused("3") && is_refused("6"));
}
