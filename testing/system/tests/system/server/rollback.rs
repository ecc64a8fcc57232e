//! The status, `doctor` and `etcdutl export` agree on whether a member can return to its etcd, and
//! that etcd accepts writes whenever they say so.

use std::process::Command;

use retcd_client::Put;
use retcd_testkit::fixture::{client_of, etcdctl_of};
use retcd_testkit::{Cluster, MemberPlan, Plan, binary, http, older_etcd};

const HOLD: &str = "--hold-cluster-version";
const QUOTA: &str = "--quota-backend-bytes=4000000";

/// A single member that has begun as etcd 3.5.
struct Migrated {
    cluster: Cluster,
    etcd: MemberPlan,
}

impl Migrated {
    async fn start(flags: &[&str]) -> Option<Self> {
        let etcd = MemberPlan::of(&older_etcd()?.join("etcd")).with_args(&[QUOTA]);
        let mut member =
            Migrated { cluster: Cluster::start(Plan::of(vec![etcd.clone()])).await, etcd };
        member.await_version("3.5.0").await;
        member.restart(flags).await;
        Some(member)
    }

    async fn await_version(&mut self, version: &str) {
        self.cluster
            .until(version, async |it| {
                http::get(&it.endpoint(0), "/version").body.contains(version)
            })
            .await;
    }

    async fn restart(&mut self, flags: &[&str]) {
        self.cluster.stop(0).await;
        self.run(MemberPlan::new().with_args(flags)).await;
    }

    async fn run(&mut self, plan: MemberPlan) {
        self.cluster.start_again_with(0, plan);
        self.cluster.serving(0).await;
    }

    fn is_open(&self) -> bool {
        let fields = etcdctl_of(&self.cluster, 0).expect(&["endpoint", "status", "-w", "fields"]);
        fields.contains("\"RollbackOpen\" : true")
    }

    fn export(&self, flags: &[&str]) -> Result<(), String> {
        let mut command = Command::new(binary("etcdutl"));
        command.args(["export", "--in-place", "--data-dir"]).arg(self.cluster.data_dir(0));
        let output = command.args(flags).output().unwrap();
        output
            .status
            .success()
            .then_some(())
            .ok_or_else(|| String::from_utf8(output.stderr).unwrap())
    }

    /// Leaves the member stopped.
    async fn expect_closed(&mut self, reason: &str) {
        assert!(!self.is_open());
        let report = etcdctl_of(&self.cluster, 0).run(&["doctor", "-w", "json"]).stdout;
        let report = String::from_utf8(report).unwrap();
        assert!(report.contains("rollback-closed") && report.contains(reason), "{report}");
        self.cluster.stop(0).await;
        let error = self.export(&[]).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }

    /// Exports the stopped member twice, as after an interruption.
    async fn roll_back(&mut self, flags: &[&str]) {
        (0..2).for_each(|_| self.export(flags).unwrap());
        self.run(self.etcd.clone()).await;
        self.put(10, 100).await;
    }

    async fn put(&self, count: usize, bytes: usize) {
        let client = client_of(&self.cluster, 0);
        for _ in 0..count {
            client.put(Put::new("key", vec![b'v'; bytes])).await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_late_hold_does_not_open_the_rollback() {
    let Some(mut member) = Migrated::start(&[]).await else { return };
    member.await_version("3.7.0").await;
    member.restart(&[HOLD]).await;
    member.expect_closed("has risen to 3.7").await;
    member.roll_back(&["--target-version=3.5"]).await;
}

#[tokio::test]
async fn the_rollback_is_open_while_the_data_fits_the_quota_of_etcd() {
    // Values of this size leave the most padding in bbolt's pages.
    const VALUE_BYTES: usize = 3800;
    let Some(mut member) = Migrated::start(&[HOLD, QUOTA]).await else { return };
    member.restart(&[HOLD]).await;
    for _ in 0..100 {
        if !member.is_open() {
            break;
        }
        member.put(20, VALUE_BYTES).await;
    }
    member.put(100, VALUE_BYTES).await;
    member.expect_closed("--quota-backend-bytes").await;

    member.run(MemberPlan::new().with_args(&[HOLD])).await;
    let etcdctl = etcdctl_of(&member.cluster, 0);
    let reopens = (100..200).step_by(10).any(|revision| {
        etcdctl.expect(&["compact", "--physical", &revision.to_string()]);
        member.is_open()
    });
    assert!(reopens);
    member.cluster.stop(0).await;
    member.roll_back(&[]).await;
}
