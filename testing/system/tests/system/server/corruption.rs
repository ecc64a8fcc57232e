//! Members detect that one of them has different data, as after a changed database file.

use std::ops::ControlFlow;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use retcd_api::etcdserverpb::alarm_request::AlarmAction;
use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, PutRequest, RangeRequest,
};
use retcd_api::retcdpb::ConditionsRequest;
use retcd_state_machine::backend::{Backend, Batch};
use retcd_state_machine::mvcc::{RecordKey, Revision};
use retcd_state_machine::schema::Bucket;
use retcd_storage::backend::{LmdbBackend, Options};
use retcd_testkit::fixture::client_of;
use retcd_testkit::wait::Deadline;
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, MemberPlan, Plan, Port, binary, http, real_etcd, server_binary,
};

use crate::fixture::{put, revision};

pub(crate) const VALUE: &[u8] = b"a value that is found in a file";
/// Lets a member start on other data, so that another check has to find it.
pub(crate) const NO_CHECK_AT_START: &str = "--feature-gates=InitialCorruptCheck=false";
const COMPACT_HASH_CHECK: [&str; 2] = [
    "--feature-gates=CompactHashCheck=true,InitialCorruptCheck=false",
    "--compact-hash-check-time=200ms",
];

#[tokio::test]
async fn initial_corrupt_check_prevents_the_start() {
    let args = ["--feature-gates", "InitialCorruptCheck=true", "--self-heal=false"];
    let plan = Plan::new(3).with_args(&args);
    let (mut cluster, corrupt) = with_corrupt_follower(plan).await;
    let end = cluster.process(corrupt).wait(CLUSTER_TIMEOUT);
    assert_eq!(end.code(), Some(1));
    let id = format!("{:x}", cluster.id(corrupt));
    let output = cluster.process(corrupt).last_lines(10);
    assert!(output.contains("found different hash values from remote peer"), "{output}");
    assert!(output.contains(&format!("{id} found data inconsistency with peers")), "{output}");

    let sound = cluster.others(&[corrupt])[0];
    cluster.stop(sound).await;
    cluster.start_again(sound);
    cluster
        .process(sound)
        .expect("initial corruption checking passed; no corruption", CLUSTER_TIMEOUT);
}

/// The others have restarted since the compaction, and have later revisions.
#[tokio::test]
async fn the_initial_check_compares_a_member_that_stopped_at_its_compact_revision() {
    let args = ["--feature-gates", "InitialCorruptCheck=true", "--self-heal=false"];
    let mut cluster = Cluster::start(Plan::new(3).with_args(&args)).await;
    let client = client_of(&cluster, 2);
    let written = client.put(PutRequest { value: VALUE.into(), ..put("k", "") }).await.unwrap();
    let compaction = CompactionRequest { revision: revision(written.header), physical: true };
    client.compact(compaction).await.unwrap();
    cluster.stop(2).await;
    change_value(&cluster.data_dir(2).join("member/snap/db"));
    for slot in 0..2 {
        cluster.leader().await;
        client_of(&cluster, slot).put(put("later", "v")).await.unwrap();
        cluster.restart(slot).await;
    }
    cluster.start_again(2);
    cluster.process(2).expect("found data inconsistency with peers", CLUSTER_TIMEOUT);
}

#[tokio::test]
async fn the_periodic_check_raises_an_alarm() {
    let args = ["--corrupt-check-time", "200ms", "--self-heal=false", NO_CHECK_AT_START];
    let (mut cluster, corrupt) = with_corrupt_follower(Plan::new(3).with_args(&args)).await;
    expect_alarm(&mut cluster, corrupt).await;
}

#[tokio::test]
async fn a_corrupt_leader_raises_the_alarm_for_itself() {
    let args = [
        "--corrupt-check-time",
        "200ms",
        "--self-heal=false",
        "--leader-priority=1",
        NO_CHECK_AT_START,
    ];
    let checking = MemberPlan::of(&server_binary()).with_args(&args);
    let members = vec![checking, MemberPlan::new(), MemberPlan::new()];
    let mut cluster = Cluster::start(Plan::of(members)).await;
    corrupt(&mut cluster, 0).await;
    cluster.until("an alarm", async |it| !alarms_if_known(it, 1).await.is_empty()).await;
    assert_eq!(
        alarms_if_known(&mut cluster, 1).await,
        [format!("memberID:{} alarm:CORRUPT", cluster.id(0))]
    );
}

/// The two healthy voters form a majority by lacking the corrupt one's revision.
#[tokio::test]
async fn a_dead_peer_url_does_not_hide_that_a_voter_lacks_a_revision() {
    let args = ["--corrupt-check-time", "200ms", "--self-heal=false", NO_CHECK_AT_START];
    let mut cluster = Cluster::start(Plan::new(3).with_args(&args)).await;
    let leader = cluster.leader().await;
    let [corrupt, healthy] = cluster.others(&[leader])[..] else { unreachable!() };
    let dead = Port::reserve();
    cluster.set_peer_urls(healthy, &[cluster.peer_url(healthy), dead.url()]).await;
    client_of(&cluster, corrupt).put(put("k", "v")).await.unwrap();
    cluster.stop(corrupt).await;
    let backend =
        LmdbBackend::open(&cluster.data_dir(corrupt).join("member/snap/db"), Options::default());
    let records = vec![(RecordKey::new(Revision::new(100, 0), false), Vec::new().into())];
    backend.unwrap().commit(&Batch { records, ..Batch::default() }).unwrap();
    cluster.start_again(corrupt);
    expect_alarm(&mut cluster, corrupt).await;
}

/// Works during an election too.
async fn alarms_if_known(cluster: &mut Cluster, slot: usize) -> Vec<String> {
    let errors = cluster.status(slot).await.unwrap().errors;
    errors.into_iter().filter(|error| error.contains("alarm:")).collect()
}

/// The hashes that an etcd member has computed.
fn hashes_of(cluster: &Cluster, slot: usize) -> i64 {
    http::metric(&cluster.endpoint(slot), "etcd_mvcc_hash_rev_duration_seconds_count")
}

/// Keeps writing for longer than several periods of any check, and expects every write to succeed.
async fn write_for_a_while(cluster: &Cluster) {
    let (client, end) = (client_of(cluster, 0), Deadline::after(Duration::from_secs(7)));
    while !end.has_passed() {
        client.put(put("other", "v")).await.unwrap();
    }
}

#[tokio::test]
async fn etcd_members_hash_nothing_unless_the_leader_has_a_flag() {
    let Some(etcd) = real_etcd().map(|dir| MemberPlan::of(&dir.join("etcd"))) else { return };
    let mut cluster = Cluster::start(Plan::of(vec![etcd.clone(), etcd, MemberPlan::new()])).await;
    cluster.add(MemberPlan::new().with_args(&["--corrupt-check-time=200ms"]), true).await;
    corrupt(&mut cluster, 2).await;
    cluster.leader().await;
    write_for_a_while(&cluster).await;
    assert_eq!([0, 1].map(|slot| hashes_of(&cluster, slot)), [0, 0]);
    assert_eq!(alarms(&cluster, 0).await, []);
}

#[tokio::test]
async fn a_false_alarm_makes_etcd_members_hash_once() {
    let Some(etcd) = real_etcd().map(|dir| MemberPlan::of(&dir.join("etcd"))) else { return };
    let mut cluster = Cluster::start(Plan::of(vec![etcd, MemberPlan::new()])).await;
    client_of(&cluster, 1).put(put("k", "v")).await.unwrap();
    let request = AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id: cluster.id(1),
        alarm: AlarmType::Corrupt as i32,
    };
    MaintenanceClient::new(cluster.channel(0)).alarm(request).await.unwrap();
    cluster.until("etcd hashes", async |it| hashes_of(it, 0) > 0).await;
    let end = Deadline::after(Duration::from_secs(4));
    while !end.has_passed() {
        assert_eq!(hashes_of(&cluster, 0), 1);
    }
}

#[tokio::test]
async fn beside_etcd_a_corrupt_member_with_the_alarm_stops_serving() {
    let Some(etcd) = real_etcd().map(|dir| MemberPlan::of(&dir.join("etcd"))) else { return };
    let mut cluster = Cluster::start(Plan::of(vec![etcd.clone(), etcd, MemberPlan::new()])).await;
    corrupt(&mut cluster, 2).await;
    cluster.leader().await;
    let request = AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id: cluster.id(2),
        alarm: AlarmType::Corrupt as i32,
    };
    MaintenanceClient::new(cluster.channel(0)).alarm(request).await.unwrap();
    cluster
        .process(2)
        .expect("the data of this member differ from those of the others", CLUSTER_TIMEOUT);
}

/// By default, by the initial check, and by the alarm of the leader.
#[tokio::test]
async fn a_member_with_other_data_than_the_majority_replaces_itself() {
    for check in [
        &[][..],
        &["--feature-gates=InitialCorruptCheck=true"],
        &["--corrupt-check-time=200ms", NO_CHECK_AT_START],
    ] {
        let (mut cluster, corrupt) = with_corrupt_follower(Plan::new(3).with_args(check)).await;
        cluster.process(corrupt).expect("this member has caught up", 2 * CLUSTER_TIMEOUT);
        let leader = cluster.leader().await;
        cluster.until("the alarm ends", async |it| alarms(it, leader).await.is_empty()).await;
        let mut kv = KvClient::new(cluster.channel(corrupt));
        let read = RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
        assert_eq!(kv.range(read).await.unwrap().into_inner().kvs[0].value, VALUE);
    }
}

/// All members have restarted, so none knows where its database came from.
#[tokio::test]
async fn a_member_that_possible_copies_outvote_keeps_its_files_and_stays_down() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let value = PutRequest { value: VALUE.into(), ..put("k", "") };
    client_of(&cluster, 0).put(value).await.unwrap();
    for slot in 0..3 {
        cluster.stop(slot).await;
    }
    change_value(&cluster.data_dir(0).join("member/snap/db"));
    (0..3).for_each(|slot| cluster.start_again(slot));
    for is_restart in [false, true] {
        if is_restart {
            cluster.kill(0);
            cluster.start_again(0);
        }
        assert_eq!(cluster.process(0).wait(CLUSTER_TIMEOUT).code(), Some(1));
        let output = cluster.process(0).last_lines(usize::MAX);
        assert!(output.contains("so it serves no clients and keeps its files"), "{output}");
        assert!(!is_restart || !output.contains("serving client traffic"), "{output}");
    }
    let (dir, new) = (cluster.data_dir(0), tempfile::tempdir().unwrap());
    assert!(!dir.join("member.damaged").exists());
    for command in [
        "export --in-place --data-dir DIR",
        "recover DIR",
        "snapshot restore --skip-hash-check DIR/member/snap/db",
    ] {
        let args = command.split(' ').map(|it| it.replace("DIR", dir.to_str().unwrap()));
        let output = Command::new(binary("etcdutl")).args(args).current_dir(&new).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("differed from that of"), "{said}");
    }
    cluster.until("a put", async |it| client_of(it, 1).put(put("k", "v")).await.is_ok()).await;
    assert_eq!(alarms(&cluster, 1).await, []);
}

/// The election timeout bounds the wait, and must leave a busy machine enough time.
#[tokio::test]
async fn a_member_that_has_diverged_while_it_was_down_accepts_no_client() {
    let plan = Plan::new(3).with_args(&["--self-heal=false", "--election-timeout=3000"]);
    let (mut cluster, corrupt) = with_corrupt_follower(plan).await;
    assert_eq!(cluster.process(corrupt).wait(CLUSTER_TIMEOUT).code(), Some(1));
    let output = cluster.process(corrupt).last_lines(usize::MAX);
    assert!(output.contains("differs from the quorum's"), "{output}");
    assert!(!output.contains("serving client traffic"), "{output}");
}

#[tokio::test]
async fn a_hung_voter_does_not_hold_up_the_first_comparison() {
    let mut cluster = Cluster::start(Plan::new(3).with_args(&["--election-timeout=3000"])).await;
    let leader = cluster.leader().await;
    let [hung, restarted] = cluster.others(&[leader])[..] else { unreachable!() };
    client_of(&cluster, restarted).put(put("k", "v")).await.unwrap();
    cluster.stop(restarted).await;
    cluster.pause(hung);
    cluster.start_again(restarted);
    cluster.process(restarted).expect("serving client traffic", CLUSTER_TIMEOUT);
    let output = cluster.process(restarted).last_lines(usize::MAX);
    assert!(output.contains("a majority of the voters has this member's data"), "{output}");
}

#[tokio::test]
async fn a_compaction_finds_a_diverged_member_without_an_alarm() {
    let args = [NO_CHECK_AT_START, "--compact-hash-check-time=200ms", "--self-heal=false"];
    let (mut cluster, corrupt) = with_corrupt_follower(Plan::new(3).with_args(&args)).await;
    let leader = cluster.leader().await;
    let client = client_of(&cluster, leader);
    let revision = revision(client.put(put("other", "v")).await.unwrap().header);
    client.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    assert_eq!(cluster.process(corrupt).wait(CLUSTER_TIMEOUT).code(), Some(1));
    client.put(put("other", "v")).await.unwrap();
}

#[tokio::test]
async fn a_silent_voter_delays_the_verdict_and_raises_no_alarm() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    cluster.stop(2).await;
    cluster.leader().await;
    corrupt(&mut cluster, 1).await;
    for _ in 0..2 {
        cluster.process(1).expect("too few voters could be compared to tell", CLUSTER_TIMEOUT);
    }
    assert_eq!(alarms(&cluster, 0).await, []);
    let conditions = format!(
        "{:?}",
        client_of(&cluster, 1).inspection().conditions(ConditionsRequest::default()).await.unwrap()
    );
    assert!(conditions.contains("have different data"), "{conditions}");
    cluster.start_again(2);
    cluster.process(1).expect("this member's data differs from the quorum's", CLUSTER_TIMEOUT);
}

#[tokio::test]
async fn two_voters_with_different_data_raise_the_alarm_for_member_0() {
    let mut cluster = Cluster::start(Plan::new(2)).await;
    corrupt(&mut cluster, 1).await;
    cluster.until("an alarm", async |it| !alarms_if_known(it, 0).await.is_empty()).await;
    let expected = AlarmMember { member_id: 0, alarm: AlarmType::Corrupt as i32 };
    assert_eq!(alarms(&cluster, 0).await, [expected]);
}

#[tokio::test]
async fn the_compact_hash_check_raises_an_alarm() {
    let plan = Plan::new(3).with_args(&COMPACT_HASH_CHECK).with_args(&["--self-heal=false"]);
    let (mut cluster, corrupt) = with_corrupt_follower(plan).await;
    let leader = cluster.leader().await;
    let mut kv = KvClient::new(cluster.channel(leader));
    let now = kv.range(RangeRequest { key: "k".into(), ..Default::default() }).await.unwrap();
    let revision = now.into_inner().header.unwrap().revision;
    kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    expect_alarm(&mut cluster, corrupt).await;
}

#[tokio::test]
async fn a_follower_that_is_still_compacting_helps_to_name_the_corrupt_member() {
    let mut cluster = with_compacting_follower(&["--self-heal=false"]).await;
    expect_alarm(&mut cluster, 1).await;
}

/// The cluster is compacted at its current revision, and the alarm keeps it there.
#[tokio::test]
async fn writes_resume_after_the_compact_hash_check_has_found_a_corrupt_member() {
    let mut cluster = with_compacting_follower(&[]).await;
    cluster.process(1).expect("this member has caught up", CLUSTER_TIMEOUT);
    cluster.until("the alarm ends", async |it| alarms(it, 0).await.is_empty()).await;
    client_of(&cluster, 0).put(put("k", "v")).await.unwrap();
}

/// Member 0 leads and checks, member 1 is corrupt, and member 2 does not finish its compaction.
async fn with_compacting_follower(args: &[&str]) -> Cluster {
    let checking = MemberPlan::new().with_args(&COMPACT_HASH_CHECK);
    let slow = ["--compaction-batch-limit=1", "--compaction-sleep-interval=1h"];
    let members = vec![
        checking.with_args(&["--leader-priority=1"]),
        MemberPlan::new().with_args(&[NO_CHECK_AT_START]),
        MemberPlan::new().with_args(&slow),
    ];
    let mut cluster = Cluster::start(Plan::of(members).with_args(args)).await;
    cluster.until("member 0 leads", async |it| it.leader().await == 0).await;
    let (client, mut newest) = (client_of(&cluster, 0), 0);
    for _ in 0..20 {
        newest = revision(client.put(put("overwritten", "v")).await.unwrap().header);
    }
    // A stop writes the records to the database, from which the compaction must then remove them.
    cluster
        .until("member 2 has all", async |it| {
            revision(it.status(2).await.unwrap().header) == newest
        })
        .await;
    cluster.restart(2).await;
    cluster.process(2).expect("a majority of the voters has this member's data", CLUSTER_TIMEOUT);
    corrupt(&mut cluster, 1).await;
    cluster.leader().await;
    client.compact(CompactionRequest { revision: newest + 1, physical: false }).await.unwrap();
    cluster
}

#[tokio::test]
async fn without_a_majority_the_alarm_names_member_0() {
    let mut cluster = Cluster::start(Plan::new(3).with_args(&COMPACT_HASH_CHECK)).await;
    let leader = cluster.leader().await;
    let [corrupted, down] = cluster.others(&[leader])[..] else { unreachable!() };
    corrupt(&mut cluster, corrupted).await;
    cluster.leader().await;
    cluster.kill(down);
    let client = client_of(&cluster, leader);
    let revision = revision(client.put(put("other", "v")).await.unwrap().header);
    client.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    cluster.until("an alarm", async |it| !alarms(it, leader).await.is_empty()).await;
    let expected = AlarmMember { member_id: 0, alarm: AlarmType::Corrupt as i32 };
    assert_eq!(alarms(&cluster, leader).await, [expected]);
}

#[tokio::test]
async fn members_with_the_same_data_raise_no_alarm() {
    let args = [
        "--corrupt-check-time",
        "100ms",
        "--compact-hash-check-time",
        "100ms",
        "--feature-gates",
        "CompactHashCheck=true,InitialCorruptCheck=true",
    ];
    let mut cluster = Cluster::start(Plan::new(3).with_args(&args)).await;
    let leader = cluster.leader().await;
    let mut kv = KvClient::new(cluster.channel(leader));
    for number in 0..200_i64 {
        let put = PutRequest { key: format!("k{}", number % 7).into(), ..Default::default() };
        let revision = kv.put(put).await.unwrap().into_inner().header.unwrap().revision;
        if number % 20 == 0 {
            kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
        }
    }
    cluster.process(leader).expect("successfully checked hash on whole cluster", CLUSTER_TIMEOUT);
    cluster.process(leader).expect("finished peer corruption check", CLUSTER_TIMEOUT);
    assert_eq!(alarms(&cluster, leader).await, []);
}

/// Starts a cluster, and restarts one follower after a value in its database file was changed. Returns the follower.
async fn with_corrupt_follower(plan: Plan) -> (Cluster, usize) {
    let mut cluster = Cluster::start(plan).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(&[leader])[0];
    corrupt(&mut cluster, follower).await;
    (cluster, follower)
}

/// Restarts a member after a value in its database file was changed.
async fn corrupt(cluster: &mut Cluster, slot: usize) {
    let mut kv = KvClient::new(cluster.channel(slot));
    kv.put(PutRequest { key: "k".into(), value: VALUE.into(), ..Default::default() })
        .await
        .unwrap();
    cluster.stop(slot).await;
    change_value(&cluster.data_dir(slot).join("member/snap/db"));
    cluster.start_again(slot);
}

/// Changes [`VALUE`] in the database, with checksums that fit.
pub(crate) fn change_value(database: &Path) {
    let backend = LmdbBackend::open(database, Options::default()).unwrap();
    let mut records = Vec::new();
    let mut change = |key: &[u8], value: &[u8]| {
        if let Some(at) = value.windows(VALUE.len()).position(|window| window == VALUE) {
            let (revision, is_tombstone) = RecordKey::decode(key).unwrap();
            let mut value = value.to_vec();
            value[at] = b'A';
            records.push((RecordKey::new(revision, is_tombstone), value.into()));
        }
        ControlFlow::Continue(())
    };
    backend.scan(Bucket::Key, &[], &mut change).unwrap();
    assert!(!records.is_empty(), "the file of a stopped member has all values");
    backend.commit(&Batch { records, ..Batch::default() }).unwrap();
}

/// Waits for an alarm, which must be for this member only, and after which writes are refused.
async fn expect_alarm(cluster: &mut Cluster, corrupt: usize) {
    let leader = cluster.leader().await;
    let expected = AlarmMember { member_id: cluster.id(corrupt), alarm: AlarmType::Corrupt as i32 };
    cluster.until("an alarm", async |it| !alarms(it, leader).await.is_empty()).await;
    assert_eq!(alarms(cluster, leader).await, [expected]);
    let mut kv = KvClient::new(cluster.channel(leader));
    let put = PutRequest { key: "k".into(), ..Default::default() };
    assert_eq!(kv.put(put).await.unwrap_err().message(), "etcdserver: corrupt cluster");
}

async fn alarms(cluster: &Cluster, slot: usize) -> Vec<AlarmMember> {
    let mut maintenance = MaintenanceClient::new(cluster.channel(slot));
    maintenance.alarm(AlarmRequest::default()).await.unwrap().into_inner().alarms
}
