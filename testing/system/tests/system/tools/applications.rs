//! Fixed seeds of the application tester pass.

use std::process::Command;

use retcd_testkit::{binary, go_program};

/// Together they have every kind of fault and of endpoint, mTLS, distant members, and restores with
/// and without a jump of the revision.
///
/// A group's seeds run at the same time. With mTLS and short-lived tokens, seed 2 needs both cores.
const SEEDS: [&[u64]; 2] = [&[1, 4], &[2]];

#[test]
fn fixed_seeds_pass() {
    let run = |seed: &u64| {
        let mut tester = Command::new(binary("etcd-applications"));
        let output = tester.args(["run", &format!("--seed={seed}")]).output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
    };
    for group in SEEDS {
        std::thread::scope(|scope| group.iter().for_each(|it| drop(scope.spawn(|| run(it)))));
    }
}

#[test]
fn the_go_side_of_the_benchmarks_compiles() {
    for source in ["go/client/failover", "go/client/crowd"] {
        assert!(go_program(source).is_none_or(|program| program.exists()));
    }
}
