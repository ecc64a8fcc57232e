//! Fixed seeds of the application tester pass.

use std::process::Command;

use retcd_testkit::{binary, go_program};

/// Together they have every kind of fault and of endpoint, mTLS, distant members, and restores with
/// and without a jump of the revision.
const SEEDS: [u64; 3] = [1, 2, 4];

#[test]
fn fixed_seeds_pass() {
    for seed in SEEDS {
        let mut tester = Command::new(binary("etcd-applications"));
        let output = tester.args(["run", &format!("--seed={seed}")]).output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
    }
}

#[test]
fn the_go_side_of_the_benchmarks_compiles() {
    for source in ["go/client/failover", "go/client/crowd"] {
        assert!(go_program(source).is_none_or(|program| program.exists()));
    }
}
