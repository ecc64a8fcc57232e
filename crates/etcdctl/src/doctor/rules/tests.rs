//! Each test changes the facts of a healthy cluster.

use retcd_api::etcdserverpb::{Member, ResponseHeader, StatusResponse};

use super::examine;
use crate::doctor::facts::{
    Chain, ChainSource, Content, Digest, Facts, Liveness, MemberFacts, Missing, Observation,
};
use crate::doctor::settings::Settings;
use crate::doctor::{save_bundle, text};
use crate::metrics::Metrics;

const DAY: i64 = 86_400;
const NOW: i64 = 1000 * DAY;
const METRICS: &str = r#"
etcd_cluster_version{cluster_version="3.7"} 1
etcd_debugging_mvcc_compact_revision -1
etcd_debugging_mvcc_current_revision 9
etcd_debugging_mvcc_keys_total 1
etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf"} 100
etcd_mvcc_db_total_size_in_use_in_bytes 1000
etcd_server_quota_backend_bytes 1e+09
process_start_time_seconds 1
retcd_backup_is_writing 1"#;

fn cluster(voters: u64, learners: u64) -> Facts {
    let ids = 1..=voters + learners;
    let listed = |id| Member {
        id,
        name: format!("m{id}"),
        peer_ur_ls: vec![format!("http://m{id}:2380")],
        client_ur_ls: vec![format!("http://m{id}:2379")],
        is_learner: id > voters,
    };
    let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
    let member = |id| MemberFacts {
        member: listed(id),
        name: format!("m{id}"),
        liveness: Liveness::Up,
        seen: Observation {
            endpoint: format!("m{id}:2379"),
            status: Ok(StatusResponse {
                header,
                version: "3.7.4".into(),
                leader: 1,
                ..StatusResponse::default()
            }),
            list: Ok(ids.clone().map(listed).collect()),
            serves_reads: Ok(true),
            metrics: Ok(Metrics::parse(METRICS)),
            settings: Ok(Settings::parse(["--listen-peer-urls=x"])),
            clock_offset: Ok(-0.5..=0.5),
        },
        client_url: Some(Ok(())),
        unfit: None,
        reached_peers: Ok(ids.clone().collect()),
        round_trips: ids.clone().map(|id| (id, 0.05)).collect(),
        unapplied_entries: 0,
        digest: Ok(digest(1)),
    };
    let chains =
        vec![Chain { source: ChainSource::Own, periods: Ok(vec![0..=2 * NOW, 0..=3 * NOW]) }];
    Facts { now: NOW, members: ids.clone().map(member).collect(), chains, ..Facts::default() }
}

fn digest(hash: u32) -> Digest {
    Digest { revision: 9, content: Content::Hash { compact_revision: -1, hash } }
}

fn status(facts: &mut Facts, position: usize) -> &mut StatusResponse {
    facts.members[position].seen.status.as_mut().unwrap()
}

fn set_metrics(facts: &mut Facts, position: usize, page: &str) {
    let new = Metrics::parse(page);
    let samples = &mut facts.members[position].seen.metrics.as_mut().unwrap().samples;
    samples.retain(|sample| new.sum(&sample.name).is_none());
    samples.extend(new.samples);
}

fn set_flag(facts: &mut Facts, flag: &str) {
    for member in &mut facts.members {
        member.seen.settings = Ok(Settings::parse([flag]));
    }
}

fn hide(member: &mut MemberFacts, reason: &Missing) {
    member.seen = Observation::missing(reason);
    (member.digest, member.reached_peers) = (Err(reason.clone()), Err(reason.clone()));
}

/// Each finding as its severity, ID and member.
fn found(facts: &Facts) -> String {
    let report = examine(facts);
    let lines = report.findings().into_iter().map(|it| {
        assert!(!it.fix.commands.is_empty(), "{it:?}");
        assert!(
            include_str!("../../../../../docs/operate/doctor.md").contains(&format!("`{}`", it.id)),
            "{it:?}"
        );
        format!("{:?} {} {}", it.severity, it.id, it.member.as_deref().unwrap_or("-"))
    });
    lines.collect::<Vec<_>>().join(", ")
}

fn commands(facts: &Facts) -> Vec<String> {
    examine(facts).findings()[0].fix.commands.clone()
}

fn checks(facts: &Facts, result: &str) -> Vec<&'static str> {
    examine(facts).checks.iter().filter(|it| it.result() == result).map(|it| it.name).collect()
}

#[test]
fn a_healthy_cluster_passes_every_check() {
    for facts in [cluster(1, 0), cluster(3, 1), cluster(4, 0)] {
        assert_eq!(checks(&facts, "passed").len(), super::CHECKS.len());
    }
}

#[test]
fn no_check_passes_without_its_facts() {
    assert!(checks(&Facts::default(), "passed").is_empty());
    let mut facts = cluster(3, 0);
    facts.members.iter_mut().for_each(|member| hide(member, &Missing::Login));
    assert_eq!(found(&facts), "Warning login-required -");
    assert_eq!(checks(&facts, "passed"), ["certificates"]);
    let facts = Facts { missing_list: Some(Missing::because("a proxy")), ..cluster(1, 0) };
    assert_eq!(found(&facts), "Warning no-member-list -");
    assert!(checks(&facts, "passed").is_empty());
}

#[test]
fn old_members_are_not_to_be_started_beside_a_recovered_cluster() {
    let mut facts = cluster(3, 0);
    facts.members.iter_mut().for_each(|member| member.seen.serves_reads = Ok(false));
    facts.members[2].liveness = Liveness::Down("connection refused".to_owned());
    let fix = |facts: &Facts, id: &str| {
        let report = examine(facts);
        report.findings().iter().find(|it| it.id == id).unwrap().fix.commands.concat()
    };
    assert!(fix(&facts, "no-quorum").contains("systemctl start"));
    assert!(fix(&facts, "member-down").contains("systemctl restart"));
    facts.foreign_endpoints.push(("m2:2379".to_owned(), 7));
    for id in ["no-quorum", "member-down"] {
        assert_eq!(fix(&facts, id), "etcdctl --endpoints m2:2379 doctor");
    }
}

#[test]
fn redundancy_and_quorum_count_voters_only() {
    let mut facts = cluster(5, 1);
    for (position, first) in [
        (5, "Warning member-down 6"),
        (4, "Warning member-down 5"),
        (3, "Critical no-redundancy"),
        (2, "Critical no-quorum"),
    ] {
        hide(&mut facts.members[position], &Missing::because("refused"));
        facts.members[position].liveness = Liveness::Down("refused".into());
        for member in &mut facts.members[..2] {
            member.seen.serves_reads = Ok(position > 2);
        }
        assert!(found(&facts).starts_with(first), "{}", found(&facts));
    }
}

#[test]
fn stalled_members_are_named() {
    let mut facts = cluster(7, 1);
    status(&mut facts, 0).leader = 0;
    facts.members[1].seen.serves_reads = Ok(false);
    facts.members[7].unapplied_entries = 5;
    assert_eq!(
        found(&facts),
        "Critical no-leader 1, Critical reads-fail 2, Warning member-lagging 8"
    );
}

#[test]
fn only_a_quorum_of_voters_decides_whose_data_is_wrong() {
    let mut facts = cluster(3, 2);
    for position in [0, 3, 4] {
        facts.members[position].digest = Ok(digest(2));
    }
    assert_eq!(
        found(&facts),
        "Critical hash-mismatch 1, Critical hash-mismatch 4, Critical hash-mismatch 5"
    );
    assert_eq!(commands(&facts)[1], "etcdctl --endpoints m2:2379 member remove 1");
    facts.members[1].digest = Err(Missing::because("timeout"));
    assert_eq!(found(&facts), "Critical hash-mismatch -");
    assert!(commands(&facts).iter().all(|command| command.contains("snapshot save")));
}

#[test]
fn member_names_cannot_inject_commands_or_escape_sequences() {
    let mut facts = cluster(3, 0);
    facts.members[0].digest = Ok(digest(2));
    facts.members[0].member.name = "-a' $(echo b); `echo c`\n\0\x1b".into();
    let script = format!("etcdctl() {{ shift 7; printf '[%s]' \"$@\"; }}; {}", commands(&facts)[1]);
    let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "[--][-a' $(echo b); `echo c`___]");
    status(&mut facts, 1).errors.push("\x1b[2J".into());
    assert!(text(&facts, &examine(&facts)).contains("\u{fffd}[2J"));
}

#[test]
fn a_shadow_is_a_finding_only_if_it_differs() {
    let mut facts = cluster(3, 1);
    status(&mut facts, 3).version = "3.7.9".into();
    assert_eq!(found(&facts), "Warning mixed-versions -");
    set_metrics(
        &mut facts,
        3,
        "retcd_shadow_compared_revisions_total 9\nretcd_shadow_differences_total 0",
    );
    assert_eq!(found(&facts), "");
    set_metrics(&mut facts, 3, "retcd_shadow_differences_total 1");
    facts.members[3].digest = Ok(digest(2));
    assert_eq!(found(&facts), "Warning shadow-differs 4");
    assert_eq!(commands(&facts), ["etcdctl --endpoints m4:2379 endpoint status"]);
}

#[test]
fn the_learner_slot_is_freed_before_a_voter_is_replaced() {
    let mut facts = cluster(3, 1);
    facts.members[0].digest = Ok(digest(2));
    let removals = [4, 1].map(|id| format!("etcdctl --endpoints m2:2379 member remove {id}"));
    assert_eq!(commands(&facts)[..2], removals);
}

#[test]
fn a_shadow_is_never_proposed_for_promotion() {
    let mut facts = cluster(2, 1);
    assert!(commands(&facts)[0].ends_with("member promote 3"));
    set_metrics(&mut facts, 2, "retcd_shadow_compared_revisions_total 9");
    assert!(commands(&facts)[0].contains("member add"));
}

#[test]
fn a_low_cluster_version_is_a_finding_unless_it_may_be_held() {
    let mut facts = cluster(3, 0);
    for position in 0..3 {
        set_metrics(&mut facts, position, "etcd_cluster_version{cluster_version=\"3.5\"} 1");
    }
    assert_eq!(found(&facts), "Warning cluster-version-behind -");
    set_metrics(&mut facts, 2, "retcd_cluster_version_held 1");
    assert!(checks(&facts, "passed").contains(&"versions"));
    facts.members[2].seen.metrics = Err(Missing::because("timeout"));
    assert!(checks(&facts, "skipped").contains(&"versions"));
}

#[test]
fn space_is_measured_against_the_quota() {
    for (megabytes, in_use, quota, expected) in [
        (790, 790, 0, ""),
        (800, 800, 0, "Warning quota-nearly-full 1"),
        (950, 950, 0, "Critical quota-nearly-full 1"),
        (950, 950, -1, ""),
        (90, 1, 0, ""),
        (300, 160, 0, ""),
        (300, 140, 0, "Warning fragmented 1"),
    ] {
        let mut facts = cluster(1, 0);
        let it = status(&mut facts, 0);
        (it.db_size, it.db_size_in_use, it.db_size_quota) =
            (megabytes * 1_000_000, in_use * 1_000_000, quota);
        assert_eq!(found(&facts), expected, "{megabytes} {in_use} {quota}");
    }
}

#[test]
fn a_long_history_is_a_finding_only_if_nothing_compacts_it() {
    for (compacted, last, uptime, retention, result) in [
        (-1, 0, 7200, "0", "failed"),
        (-1, 0, 7200, "72h", "passed"),
        (-1, 0, 60, "0", "skipped"),
        (5, 0, 7200, "0", "skipped"),
        (5, NOW - 300, 9 * DAY, "0", "passed"),
        (5, NOW - 2 * DAY, 9 * DAY, "0", "failed"),
    ] {
        let mut facts = cluster(1, 0);
        let page = format!(
            "etcd_debugging_mvcc_current_revision 1e+06\netcd_debugging_mvcc_compact_revision {compacted}\n\
             etcd_debugging_mvcc_db_compaction_last {last}\nprocess_start_time_seconds {}",
            NOW - uptime
        );
        set_metrics(&mut facts, 0, &page);
        set_flag(&mut facts, &format!("--auto-compaction-retention={retention}"));
        assert!(checks(&facts, result).contains(&"compaction"), "{page}");
    }
}

#[test]
fn disks_are_measured_against_the_timeouts() {
    for (bound, slow, all, flag, expected) in [
        (0.064, 500, 1000, "", ""),
        (0.128, 9, 20, "", ""),
        (0.128, 50, 10_000, "", ""),
        (0.128, 20, 1000, "", "Warning slow-disk 1"),
        (0.128, 20, 1000, "--heartbeat-interval=200", ""),
        (0.512, 20, 1000, "--election-timeout=500", "Critical slow-disk 1"),
    ] {
        let (mut facts, name) = (cluster(3, 0), "etcd_disk_wal_fsync_duration_seconds_bucket");
        let page = format!("{name}{{le=\"{bound}\"}} {}\n{name}{{le=\"+Inf\"}} {all}", all - slow);
        set_metrics(&mut facts, 0, &page);
        set_flag(&mut facts, flag);
        assert_eq!(found(&facts), expected, "{page}");
    }
}

#[test]
fn links_are_measured_against_a_known_election_timeout() {
    let (mut facts, name) = (cluster(3, 0), "etcd_network_peer_round_trip_time_seconds_bucket");
    facts.members[0].round_trips.insert(2, 0.9);
    assert_eq!(found(&facts), "", "one slow probe");
    set_metrics(
        &mut facts,
        0,
        &format!("{name}{{To=\"2\",le=\"0.2048\"}} 4\n{name}{{To=\"2\",le=\"+Inf\"}} 9"),
    );
    assert_eq!(found(&facts), "Warning slow-link -");
    let round_trips = std::mem::take(&mut facts.members[0].round_trips);
    assert_eq!(
        found(&facts),
        "",
        "an etcd member's average, which its retcd peer does not confirm"
    );
    facts.members[0].round_trips = round_trips;
    set_flag(&mut facts, "--election-timeout=5000");
    assert!(checks(&facts, "passed").contains(&"links"));
    set_flag(&mut facts, "--config-file=f");
    assert_eq!(checks(&facts, "skipped"), ["links"]);
}

#[test]
fn clock_skew_must_exceed_the_error_of_the_measurement() {
    let mut facts = cluster(3, 0);
    for member in &mut facts.members {
        member.seen.clock_offset = Ok(60.0..=61.0);
    }
    facts.members[1].seen.clock_offset = Ok(61.9..=68.0);
    assert_eq!(found(&facts), "");
    facts.members[1].seen.clock_offset = Ok(57.0..=58.0);
    assert_eq!(found(&facts), "Warning clock-skew 2");
}

#[test]
fn short_lived_certificates_get_a_shorter_notice() {
    for (start, end, expected) in [
        (-300, 31, ""),
        (-300, 29, "Warning certificate-expiring -"),
        (-2, 1, ""),
        (-300, -1, "Critical certificate-invalid -"),
        (1, 300, "Critical certificate-invalid -"),
    ] {
        let mut facts = cluster(1, 0);
        facts.chains[0].periods.as_mut().unwrap()[0] = NOW + start * DAY..=NOW + end * DAY;
        assert_eq!(found(&facts), expected, "{start} {end}");
    }
}

#[test]
fn each_error_of_a_status_is_reported_once() {
    for (error, expected) in [
        ("memberID:2 alarm:CORRUPT ", "Critical alarm-corrupt 2"),
        ("alarm:CORRUPT", "Critical alarm-corrupt -"),
        ("etcdserver: the backup is 70 s behind: no space left", "Warning backup-stale 3"),
        ("no space left on this member's disk", "Critical disk-full 3"),
        ("files of this member are damaged", "Critical member-damaged 3"),
        ("an error of a later release", "Warning member-error 3"),
    ] {
        let mut facts = cluster(3, 0);
        status(&mut facts, 2).errors.push(error.into());
        assert_eq!(found(&facts), expected);
    }
}

#[test]
fn a_bundle_omits_error_texts_unknown_labels_and_credentials_in_urls() {
    let mut facts = cluster(3, 0);
    status(&mut facts, 0).errors.push("etcdserver: backup: s3://SECRET".into());
    set_metrics(&mut facts, 0, "a{name=\"SECRET\"} 1\nb{le=\"1\",new=\"SECRET\"} 1");
    facts.members[1].seen.list.as_mut().unwrap()[0].client_ur_ls.push("http://a:SECRET@b:1".into());
    facts.chains[0].source = ChainSource::PeerUrl("https://b:1?token=SECRET".into());
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("bundle");
    save_bundle(path.to_str().unwrap(), &facts, &examine(&facts)).unwrap();
    let bundle = std::fs::read_to_string(path).unwrap();
    assert!(bundle.contains("backup-stale") && !bundle.contains("SECRET"), "{bundle}");
}
