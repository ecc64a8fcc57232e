//! `--hold-cluster-version`: members can be rolled back one at a time until the hold is released.

use std::process::Command;

use retcd_testkit::fixture::{client_of, etcdctl_of};
use retcd_testkit::{Cluster, MemberPlan, Plan, binary, http, older_etcd};

use crate::fixture::{put, stdout_of};

fn holding() -> MemberPlan {
    MemberPlan::new().with_args(&["--hold-cluster-version"])
}

async fn restart_with(cluster: &mut Cluster, slot: usize, plan: MemberPlan) {
    cluster.stop(slot).await;
    cluster.start_again_with(slot, plan);
    write(cluster, slot).await;
}

async fn write(cluster: &mut Cluster, slot: usize) {
    cluster.leader().await;
    cluster.until("a write", async |it| client_of(it, slot).put(put("a", "1")).await.is_ok()).await;
}

async fn version_and_level(cluster: &mut Cluster, slot: usize) -> (String, u32) {
    let level = client_of(cluster, slot).inspection().rules().await.unwrap().level;
    (cluster.status(slot).await.unwrap().storage_version, level)
}

#[tokio::test]
async fn a_member_returns_to_etcd_3_5_until_the_hold_is_released() {
    let Some(etcd) = older_etcd().map(|dir| MemberPlan::of(&dir.join("etcd"))) else { return };
    let mut cluster = Cluster::start(Plan::of(vec![etcd.clone(); 3])).await;
    cluster
        .until("the cluster version", async |it| {
            http::get(&it.endpoint(0), "/version").body.contains("3.5.0")
        })
        .await;
    // One member with the flag is enough.
    restart_with(&mut cluster, 0, holding()).await;
    for slot in [1, 2] {
        restart_with(&mut cluster, slot, MemberPlan::new()).await;
    }
    // Each new leader decides on the version at once.
    for slot in [0, 1, 0] {
        let id = format!("{:x}", cluster.id(slot));
        cluster
            .until("the leadership moves", async |it| {
                let leader = it.leader().await;
                etcdctl_of(it, leader).run(&["move-leader", &id]);
                leader == slot
            })
            .await;
        write(&mut cluster, 0).await;
    }
    assert_eq!(version_and_level(&mut cluster, 0).await, ("3.5.0".to_owned(), 0));
    let fields = etcdctl_of(&cluster, 0).expect(&["endpoint", "status", "-w", "fields"]);
    assert!(
        fields.contains("\"HeldClusterVersion\" : \"3.5\"\n\"RollbackOpen\" : true"),
        "{fields}"
    );

    cluster.stop(2).await;
    let dir = cluster.data_dir(2);
    let old = dir.with_extension("retcd");
    std::fs::rename(&dir, &old).unwrap();
    let mut export = Command::new(binary("etcdutl"));
    stdout_of(export.args(["export", "--data-dir"]).arg(old).arg("--output-dir").arg(dir));
    cluster.start_again_with(2, etcd);
    write(&mut cluster, 2).await;

    for slot in [2, 0] {
        restart_with(&mut cluster, slot, MemberPlan::new()).await;
    }
    cluster
        .until("the release", async |it| {
            let (version, level) = version_and_level(it, 0).await;
            version == "3.7.0" && level > 0
        })
        .await;
}

#[tokio::test]
async fn a_hold_does_not_lower_the_feature_level() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    cluster.until("a level", async |it| version_and_level(it, 0).await.1 > 0).await;
    let (_, level) = version_and_level(&mut cluster, 0).await;
    restart_with(&mut cluster, 0, holding()).await;
    let second = cluster.join(holding());
    cluster.joined(second).await;
    assert_eq!(version_and_level(&mut cluster, second).await.1, level);
}
