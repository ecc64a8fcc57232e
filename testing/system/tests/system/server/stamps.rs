//! "Who deleted this key, and when" has the same answer on every member, however it got its data.

use retcd_testkit::fixture::{enable_auth, etcdctl, etcdctl_of};
use retcd_testkit::{Cluster, Member, Plan, server_binary, skip};

use crate::fixture::is_ours;

#[tokio::test]
async fn every_member_tells_who_deleted_a_key() {
    if !is_ours() {
        return skip("etcd keeps no authors");
    }
    let flags = ["--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::start(Plan::new(3).with_args(&flags)).await;
    cluster.kill(2);
    cluster.leader().await;
    let anyone = etcdctl_of(&cluster, 0);
    let lease = anyone.expect(&["lease", "grant", "2"]);
    anyone.expect(&["put", "ci/key", "leased", "--lease", lease.split(' ').nth(1).unwrap()]);
    cluster
        .until("the lease expires", async |_| anyone.expect(&["get", "ci/key"]).is_empty())
        .await;
    let (root, ci) = enable_auth(&anyone);
    root.expect(&["put", "ci/key", "again"]);
    ci.expect(&["del", "ci/", "--prefix"]);

    let history = ci.expect(&["history", "ci/key"]);
    let versions: Vec<_> = history.lines().filter_map(|line| line.split_once("Z ")).collect();
    let authors: Vec<_> = versions.iter().map(|(_, author)| *author).collect();
    assert_eq!(
        authors,
        ["by user ci", "by user root", "when its lease expired", "from 127.0.0.1"],
        "{history}"
    );
    let time = format!("{}Z", versions[0].0.strip_prefix("5  deleted  at ").unwrap());
    assert!(
        retcd_go_format::time::parse_rfc3339(&time).unwrap().elapsed().unwrap().as_secs() < 300
    );

    // One gets a database, one has its own, and one may have to read its log.
    cluster.start_again(2);
    cluster.stop(1).await;
    cluster.start_again(1);
    cluster.kill(0);
    cluster.start_again(0);
    for slot in 0..3 {
        let ci = etcdctl_of(&cluster, slot).with_env("ETCDCTL_USER", "ci:ci-password");
        cluster
            .until("the same history", async |_| {
                ci.run(&["history", "ci/key"]).stdout == history.as_bytes()
            })
            .await;
    }
}

#[test]
fn only_those_who_may_write_a_key_see_its_authors() {
    let member = Member::start(&server_binary(), &["--bcrypt-cost=4"]);
    let (root, ci) = enable_auth(&etcdctl(&member.endpoint()));
    root.expect(&["role", "grant-permission", "ci", "read", "public/", "--prefix"]);
    let lease = root.expect(&["lease", "grant", "600"]);
    let lease = lease.split(' ').nth(1).unwrap();
    for (prefix, is_shown) in [("ci/", true), ("public/", false)] {
        let key = format!("{prefix}lock/{}", lease.trim_start_matches('0'));
        root.expect(&["put", &key, "", "--lease", lease]);
        for command in [["history", &key], ["locks", prefix]] {
            assert!(root.expect(&command).contains("root"));
            let shown = ci.expect(&command);
            assert_eq!(shown.contains("root"), is_shown, "{shown}");
        }
        assert!(ci.expect(&["history", &key]).contains(" at 20"), "every reader sees the time");
    }
}
