//! `snapshot save` confirms that its member is current.

use retcd_testkit::fixture::{enable_auth, etcdctl_of};
use retcd_testkit::{Cluster, Fault, MemberPlan, Plan, Tool, real_etcd, server_binary};
use tempfile::TempDir;

const UNCONFIRMED: &str = "no quorum has confirmed this snapshot";

/// Returns stderr, as an error if the command has failed.
fn save(etcdctl: &Tool, flags: &[&str]) -> Result<String, String> {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("saved.db");
    let outcome = etcdctl.run(&[&["snapshot", "save", file.to_str().unwrap()], flags].concat());
    assert_eq!(dir.path().read_dir().unwrap().count(), usize::from(outcome.code == 0));
    let stderr = String::from_utf8(outcome.stderr).unwrap();
    if outcome.code == 0 { Ok(stderr) } else { Err(stderr) }
}

#[tokio::test]
async fn a_stale_snapshot_is_saved_only_as_a_rescue_or_on_request() {
    let etcd = real_etcd().map(|dir| dir.join("etcd"));
    for program in [Some(server_binary()), etcd].into_iter().flatten() {
        let plan = Plan::three_of(&program).with_links();
        let mut cluster = Cluster::start(plan).await;
        let etcdctl = etcdctl_of(&cluster, 0);
        assert!(!save(&etcdctl, &["--consistency=l"]).unwrap().contains(UNCONFIRMED));

        cluster.links().between(&[0], &[1, 2], Fault::Refused);
        let leader = cluster.leader_among(&[1, 2]).await;
        etcdctl_of(&cluster, leader).expect(&["put", "key", "value"]);
        assert!(save(&etcdctl, &[]).unwrap_err().contains("has a leader"));
        save(&etcdctl, &["--consistency=s"]).unwrap();

        cluster.kill(leader);
        let survivor = 3 - leader;
        let is_leaderless =
            async |it: &mut Cluster| it.status(survivor).await.is_ok_and(|it| it.leader == 0);
        cluster.until("no member has a leader", is_leaderless).await;
        assert!(save(&etcdctl, &[]).unwrap().contains(UNCONFIRMED));
        assert!(save(&etcdctl, &["--consistency=l"]).unwrap_err().contains("no quorum confirms"));
    }
}

#[tokio::test]
async fn a_learner_is_confirmed_by_a_voter() {
    let mut cluster = Cluster::start(Plan::new(1).with_links()).await;
    let learner = cluster.add(MemberPlan::new(), true).await;
    let etcdctl = etcdctl_of(&cluster, learner);
    save(&etcdctl, &["--consistency=l"]).unwrap();

    cluster.links().between(&[0], &[learner], Fault::Refused);
    etcdctl_of(&cluster, 0).expect(&["put", "key", "value"]);
    assert!(save(&etcdctl, &[]).unwrap_err().contains("has a leader"));
}

#[tokio::test]
async fn only_root_gets_a_confirmed_snapshot() {
    let cluster = Cluster::start(Plan::new(1)).await;
    let (root, user) = enable_auth(&etcdctl_of(&cluster, 0));
    save(&root, &["--consistency=l"]).unwrap();
    assert!(save(&user, &["--consistency=l"]).unwrap_err().contains("permission denied"));
}
