//! Every example runs.

use std::path::Path;
use std::process::Command;

use retcd_testkit::{Member, Process, binary};

use crate::client::fixture::{TIMEOUT, member, test_each_server};

/// Each example, and a part of its output.
pub(crate) const OUTPUTS: &[(&str, &str)] = &[
    ("kv", "deleted 2\n"),
    ("txn", "first: written\nsecond: too late\n"),
    ("watch", "b\"two\" at revision "),
    ("session", "while the session lives: 1 key\nafter it: 0 keys\n"),
    ("mutex", "the other: mutex: Locked by another session\nthen the other has it, with token "),
    ("election", "it moved: b\"10.0.0.7:8080\"\nafter it resigned: Some(NoLeader)\n"),
    ("stm", "alice has 90, bob has 110\n"),
    ("service_discovery", "after one was killed: {\"other\"}\nafter the other has gone: nobody\n"),
    ("rw_mutex", "two read at once\nthe writer waits\nthen it writes, with token "),
    ("double_barrier", "both are done\n"),
    ("queue", "first b\"compile\"\nthen b\"test\"\nat last b\"release\"\n"),
    ("priority_queue", "first b\"put out the fire\"\nthen b\"clean up\"\n"),
    ("namespace", "within: b\"color\"\nwithout: b\"example-namespace/color\"\n"),
    ("ordering", "not older: true\n"),
    ("leasing", "from memory: b\"red\"\nafter another has written: b\"blue\"\n"),
    ("mirror", "then: {b\"example-mirror/a\": b\"1\", b\"example-mirror/b\": b\"2\"}\n"),
    ("config_reload", "working with 1\nb\"example-config/workers\" has changed, working with 4\n"),
    ("leader_job", " does round 1\n"),
    ("peer_service", "10.0.1.1:80 leads round 2\n"),
    ("fenced_lock", "comes too late\nstored: \"from the second\"\n"),
    ("discover", "status 1\nregistered after the end: 0\n"),
    ("rate_limit", "call 3 of alice: allowed\ncall 4 of alice: too many\nbob is another: true\n"),
    ("work_queue", "another takes b\"compile\"\nanother takes b\"test\"\n0 jobs are left\n"),
    ("lock_service", "locked\nleader: b\"10.0.0.7:8080\"\n"),
];

/// What an example prints.
fn run(name: &str, member: &Member) -> String {
    let mut command = Command::new(binary(&format!("examples/{name}")));
    let mut process = Process::spawn(command.env("ETCD_ENDPOINT", member.endpoint()));
    let status = process.wait(TIMEOUT);
    let errors = String::from_utf8(process.stderr()).unwrap();
    assert!(status.success(), "example {name} failed: {errors}");
    String::from_utf8(process.stdout()).unwrap()
}

test_each_server!(blocking every_example_prints_what_it_should);
fn every_example_prints_what_it_should(server: &Path) {
    let member = member(server);
    let sources =
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/client/examples"))
            .unwrap();
    assert_eq!(sources.count(), OUTPUTS.len(), "an example is not run here");
    for (name, text) in OUTPUTS {
        let output = run(name, &member);
        assert!(output.contains(text), "example {name} printed {output}");
    }
}
