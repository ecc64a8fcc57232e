//! Shadow members of etcd clusters: what they report, and that they change nothing.

use std::path::Path;
use std::time::Duration;

use retcd_api::etcdserverpb::AuthUserChangePasswordRequest;
use retcd_api::retcdpb::{ComparedMember, ShadowReport};
use retcd_client::{Delete, Get, Put, Txn};
use retcd_testkit::fixture::{client_of, enable_auth, etcdctl_of};
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, MemberPlan, Plan, http, last_release, older_etcd, real_etcd,
};
use tokio::task::JoinSet;

use crate::fixture::put;
use crate::server::corruption::{VALUE, change_value};

fn etcd_plan(dir: &Path, size: usize) -> Plan {
    Plan::of(vec![MemberPlan::of(&dir.join("etcd")); size])
}

/// Returns the slot of a new shadow, after its first comparison.
async fn add_shadow(cluster: &mut Cluster) -> usize {
    let shadow =
        cluster.join(MemberPlan::new().with_args(&["--shadow", "--quota-backend-bytes=1"]));
    cluster.serving(shadow).await;
    report_when(cluster, shadow, |report| report.verified_revision > 0).await;
    shadow
}

async fn report_when(
    cluster: &mut Cluster,
    slot: usize,
    holds: impl Fn(&ShadowReport) -> bool,
) -> ShadowReport {
    let client = client_of(cluster, slot);
    let report = async || client.inspection().migration().await.ok()?.shadow;
    cluster
        .until("the shadow's report", async |_| report().await.as_ref().is_some_and(&holds))
        .await;
    report().await.unwrap()
}

#[tokio::test]
async fn a_shadow_serves_reads_and_reports_a_match() {
    let Some(etcd) = older_etcd() else { return };
    let mut cluster = Cluster::start(etcd_plan(&etcd, 3)).await;
    let shadow = add_shadow(&mut cluster).await;
    let (voter, etcdctl) = (etcdctl_of(&cluster, 0), etcdctl_of(&cluster, shadow));
    voter.expect(&["put", "a", "first"]);
    voter.expect(&["put", "a", "second"]);
    assert_eq!(etcdctl.expect(&["get", "a"]), "a\nsecond\n");
    assert!(etcdctl.expect(&["history", "a"]).contains("first"));
    etcdctl.spawn(&["watch", "a", "--rev=2"]).expect("second", CLUSTER_TIMEOUT);
    voter.expect(&["compaction", "3"]);
    let remove_voter = format!("member remove {:x}", cluster.id(1));
    for line in ["put a 1", "del a", "lease grant 9", "compaction 3", "role add r", &remove_voter] {
        let refused = etcdctl.run(&line.split(' ').collect::<Vec<_>>());
        assert!(
            String::from_utf8_lossy(&refused.stderr).contains("not supported for learner"),
            "{line}"
        );
    }

    let is_complete = |it: &ShadowReport| {
        it.verified_revision == 3 && it.members.iter().all(|member| member.memory_bytes > 0)
    };
    let report = report_when(&mut cluster, shadow, is_complete).await;
    assert_eq!((report.differences, report.members.len()), (0, 4));
    let notes = String::from_utf8(voter.run(&["endpoint", "status", "--cluster"]).stderr).unwrap();
    assert!(notes.contains("No differences") && notes.contains("learner slot"), "{notes}");
    assert_eq!(voter.expect(&["alarm", "list"]), "");
    assert!(http::get(&cluster.endpoint(0), "/version").body.contains(r#""etcdcluster":"3.5.0""#));

    enable_auth(&voter);
    let root = etcdctl.with_env("ETCDCTL_USER", "root:root-password");
    cluster
        .until("the shadow reports that its watches are refused", async |_| {
            let notes = String::from_utf8(root.run(&["endpoint", "status"]).stderr).unwrap();
            notes.matches("cannot watch all keys").count() == 3
        })
        .await;
    root.expect(&["member", "remove", &format!("{:x}", cluster.id(shadow))]);
    assert!(cluster.process(shadow).wait(CLUSTER_TIMEOUT).success());
}

#[tokio::test]
async fn only_the_tools_find_a_shadow_also_after_its_upgrade() {
    let (Some(etcd), Some(released)) = (older_etcd(), last_release()) else { return };
    let mut cluster = Cluster::start(etcd_plan(&etcd, 1)).await;
    let shadow = cluster.join(MemberPlan::of(&released.join("etcd")).with_args(&["--shadow"]));
    cluster.serving(shadow).await;
    report_when(&mut cluster, shadow, |it| it.verified_revision > 0).await;
    cluster.stop(shadow).await;
    let join = format!("--join={}", cluster.peer_url(0));
    cluster.start_again_with(shadow, MemberPlan::new().with_args(&["--shadow", &join]));
    let (voter, address) = (etcdctl_of(&cluster, 0), cluster.endpoint(shadow));
    let is_listed = || voter.expect(&["member", "list"]).contains(&address);
    cluster.until("the client URL is cleared", async |_| !is_listed()).await;
    report_when(&mut cluster, shadow, |it| it.verified_revision > 0).await;

    assert!(voter.expect(&["endpoint", "status", "--cluster"]).contains(&address));
    let health = voter.run(&["endpoint", "health", "--cluster"]);
    let text = String::from_utf8([health.stdout, health.stderr].concat()).unwrap();
    assert!(text.contains(&format!("{address} is healthy")) && !text.contains("Warning"), "{text}");
    let doctor = String::from_utf8(voter.run(&["doctor"]).stdout).unwrap();
    assert!(doctor.contains("shadow") && !doctor.contains("@shadow"), "{doctor}");
}

#[tokio::test]
async fn copied_revisions_do_not_count_as_compared() {
    let Some(etcd) = real_etcd() else { return };
    let flags = ["--snapshot-count=20", "--snapshot-catchup-entries=10"];
    let mut cluster = Cluster::start(etcd_plan(&etcd, 1).with_args(&flags)).await;
    let voter = client_of(&cluster, 0);
    let write = async |count| {
        for _ in 0..count {
            voter.put(put("k", "v")).await.unwrap();
        }
    };
    write(299).await;
    let shadow = add_shadow(&mut cluster).await;
    let compared = async |cluster: &mut Cluster, revision| {
        report_when(cluster, shadow, |it| it.verified_revision == revision).await.compared_revisions
    };
    assert_eq!(compared(&mut cluster, 300).await, 0);
    write(3).await;
    assert_eq!(compared(&mut cluster, 303).await, 3);

    cluster.kill(shadow);
    cluster.start_again(shadow);
    // The start may apply the three puts again.
    assert!(compared(&mut cluster, 303).await <= 3);
}

#[tokio::test]
async fn new_revisions_are_verified_without_a_hash() {
    let Some(etcd) = real_etcd() else { return };
    let mut cluster = Cluster::start(etcd_plan(&etcd, 1)).await;
    let shadow = add_shadow(&mut cluster).await;
    let (voter, endpoint) = (client_of(&cluster, 0), cluster.endpoint(0));
    let hash_count = || {
        let metrics = http::get(&endpoint, "/metrics").body;
        metrics
            .lines()
            .find(|it| it.starts_with("etcd_mvcc_hash_rev_duration_seconds_count"))
            .unwrap()
            .to_owned()
    };
    for restarts in [false, true] {
        if restarts {
            cluster.kill(0);
            cluster.start_again(0);
            cluster.serving(0).await;
        }
        // A routine hash may fall into some attempts.
        for attempt in 0.. {
            assert!(attempt < 8, "each attempt needed a hash");
            let before = hash_count();
            let lease = voter.grant_lease(Duration::from_secs(600)).await.unwrap().id;
            let puts = (0..100).map(|key| Put::new(format!("k{key}"), "value").lease(lease));
            voter.txn(puts.fold(Txn::new(), Txn::put)).await.unwrap();
            voter.put(Put::new("k1", "")).await.unwrap();
            voter.delete_range(Delete::prefix("k2")).await.unwrap();
            let revision = voter.lease_revoke(lease).await.unwrap().header.unwrap().revision;
            report_when(&mut cluster, shadow, |it| it.verified_revision == revision).await;
            if hash_count() == before {
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_shadow_pauses_its_watch_and_reads_no_long_history() {
    let Some(etcd) = real_etcd() else { return };
    let mut cluster = Cluster::start(etcd_plan(&etcd, 1).with_args(&["--unsafe-no-fsync"])).await;
    let shadow = add_shadow(&mut cluster).await;
    let (voter, endpoint) = (client_of(&cluster, 0), cluster.endpoint(0));
    let has_metric = |line| http::get(&endpoint, "/metrics").body.lines().any(|it| it == line);
    cluster
        .until("the shadow stands still without a watch", async |it| {
            it.pause(shadow);
            let is_paused = has_metric("etcd_debugging_mvcc_watcher_total 0");
            if !is_paused {
                it.resume(shadow);
            }
            is_paused
        })
        .await;
    let mut writers = JoinSet::new();
    for _ in 0..30 {
        let voter = voter.clone();
        writers.spawn(async move {
            for _ in 0..350 {
                voter.put(put("k", "v")).await.unwrap();
            }
        });
    }
    writers.join_all().await;
    // The shadow may have sent a new watch just before it was stopped.
    let had_watch = !has_metric("etcd_debugging_mvcc_events_total 0");
    cluster.resume(shadow);
    report_when(&mut cluster, shadow, |it| it.verified_revision == 10_501).await;
    assert!(had_watch || has_metric("etcd_debugging_mvcc_events_total 0"));
}

#[tokio::test]
async fn watch_events_reveal_a_request_that_was_applied_differently() {
    let Some(etcd) = older_etcd() else { return };
    for later_writes in [0, 5] {
        let mut cluster = Cluster::start(etcd_plan(&etcd, 3)).await;
        let shadow = add_shadow(&mut cluster).await;
        let is_watching =
            |it: &ComparedMember| it.result.starts_with("matches") && it.watch_error.is_empty();
        report_when(&mut cluster, shadow, |it| it.members.iter().skip(1).all(is_watching)).await;
        let voter = client_of(&cluster, 0);
        voter.put(put("k", "v")).await.unwrap();
        // A known difference: the other etcd members skip the read that fails, and apply the put.
        let _ = voter.txn(Txn::new().range(Get::key("k").at(99)).put(put("t", "v"))).await;
        for _ in 0..later_writes {
            voter.put(put("k", "v")).await.unwrap();
        }
        cluster.process(shadow).expect("watch events differ", CLUSTER_TIMEOUT);
        cluster.process(shadow).expect("the first revision that differs is 3.", CLUSTER_TIMEOUT);
    }
}

#[tokio::test]
async fn a_shadow_with_a_password_watches_until_the_password_changes() {
    for etcd in [older_etcd(), real_etcd()].into_iter().flatten() {
        let plan = etcd_plan(&etcd, 1);
        let mut cluster = Cluster::start(plan).await;
        let shadow = add_shadow(&mut cluster).await;
        cluster.stop(shadow).await;
        let (root, _) = enable_auth(&etcdctl_of(&cluster, 0));
        let join = format!("--join={}", cluster.peer_url(0));
        let args = ["--shadow", &join, "--shadow-user=ci:ci-password"];
        cluster.start_again_with(shadow, MemberPlan::new().with_args(&args));
        let status = etcdctl_of(&cluster, shadow).with_env("ETCDCTL_USER", "root:root-password");
        let notes = || String::from_utf8(status.run(&["endpoint", "status"]).stderr).unwrap();

        let denied = "with --shadow-user: etcdserver: permission denied";
        cluster.until(denied, async |_| notes().contains(denied)).await;
        root.expect(&["role", "grant-permission", "ci", "--prefix", "read", ""]);
        root.expect(&["put", "a", "1"]);
        cluster
            .until("the shadow watches", async |_| {
                let notes = notes();
                notes.contains("matches at revision 2") && !notes.contains("cannot watch")
            })
            .await;

        let client = client_of(&cluster, 0).with_credentials("root", "root-password");
        let change = AuthUserChangePasswordRequest {
            name: "ci".into(),
            password: "other".into(),
            ..Default::default()
        };
        client.user_change_password(change).await.unwrap();
        let failed = "with --shadow-user: etcdserver: authentication failed";
        cluster.until(failed, async |_| notes().contains(failed)).await;
        let metrics = http::get(&cluster.endpoint(shadow), "/metrics").body;
        assert!(metrics.contains("retcd_shadow_unwatched_voters 1"));
        assert!(notes().contains("cannot watch 1 of the voters"));
    }
}

#[tokio::test]
async fn a_difference_is_located_and_kept_and_raises_no_alarm() {
    let Some(etcd) = real_etcd() else { return };
    let mut cluster =
        Cluster::start(etcd_plan(&etcd, 1).with_args(&["--corrupt-check-time=200ms"])).await;
    let client = client_of(&cluster, 0);
    for revision in 2..=40 {
        let value = if revision == 17 { str::from_utf8(VALUE).unwrap() } else { "other" };
        client.put(put("k", value)).await.unwrap();
    }
    let shadow = add_shadow(&mut cluster).await;
    cluster.stop(shadow).await;
    change_value(&cluster.data_dir(shadow).join("member/snap/db"));
    cluster.start_again(shadow);
    cluster.process(shadow).expect("the first revision that differs is 17.", CLUSTER_TIMEOUT);
    assert!(
        http::get(&cluster.endpoint(shadow), "/metrics")
            .body
            .contains("retcd_shadow_differences_total 1")
    );
    assert!(cluster.status(shadow).await.unwrap().errors.concat().contains("differs is 17"));

    // After the compaction the hashes are equal again.
    etcdctl_of(&cluster, 0).expect(&["compaction", "30"]);
    cluster.kill(shadow);
    cluster.start_again(shadow);
    assert_eq!(report_when(&mut cluster, shadow, |_| true).await.first_differing_revision, 17);
    assert_eq!(client.alarm_list().await.unwrap().alarms, []);

    // The details of a status error need a login.
    cluster.stop(shadow).await;
    enable_auth(&etcdctl_of(&cluster, 0));
    let join = format!("--join={}", cluster.peer_url(0));
    let args = ["--shadow", &join, "--allow-legacy-access"];
    cluster.start_again_with(shadow, MemberPlan::new().with_args(&args));
    let anonymous = client_of(&cluster, shadow);
    let hidden = ["etcdserver: this member is unfit to serve; log in to see why"];
    cluster
        .until(hidden[0], async |_| anonymous.status().await.is_ok_and(|it| it.errors == hidden))
        .await;
    let root = anonymous.with_credentials("root", "root-password");
    assert!(root.status().await.unwrap().errors.concat().contains("differs is 17"));
}

#[tokio::test]
async fn a_promoted_shadow_removes_itself() {
    let Some(etcd) = real_etcd() else { return };
    for size in [1, 3] {
        let mut cluster = Cluster::start(etcd_plan(&etcd, size)).await;
        let shadow = add_shadow(&mut cluster).await;
        let (etcdctl, id) = (etcdctl_of(&cluster, 0), format!("{:x}", cluster.id(shadow)));
        cluster
            .until("the shadow is gone", async |it| {
                etcdctl.run(&["member", "promote", &id]);
                it.members(0).await.is_some_and(|members| members.len() == size)
            })
            .await;
        assert!(cluster.process(shadow).wait(CLUSTER_TIMEOUT).success());
        etcdctl.expect(&["put", "a", "1"]);
    }
}

#[tokio::test]
async fn the_files_of_a_voter_and_of_a_shadow_are_not_interchangeable() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let shadow = add_shadow(&mut cluster).await;
    let join = format!("--join={}", cluster.peer_url(shadow));
    for (slot, args, message) in [
        (shadow, &[][..], "has the files of a shadow"),
        (0, &["--shadow", &join], "a member that is not a shadow"),
    ] {
        cluster.stop(slot).await;
        cluster.start_again_with(slot, MemberPlan::new().with_args(args));
        cluster.process(slot).expect(message, CLUSTER_TIMEOUT);
        assert_eq!(cluster.process(slot).wait(CLUSTER_TIMEOUT).code(), Some(1));
    }
}
