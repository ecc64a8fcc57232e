//! Each test changes the facts of a healthy cluster.

use retcd_api::etcdserverpb::StatusResponse;

use super::world::World;
use crate::condition::{self, Code};
use crate::facts::{
    Chain, ChainSource, Facts, Issuer, Kind, Liveness, MemberFacts, Missing, Observation,
};
use crate::hash_comparison::{Content, Digest};
use crate::metrics::Metrics;
use crate::{Settings, examine};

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

fn cluster(voters: usize, learners: usize) -> Facts {
    let mut facts = World::new(&("r".repeat(voters) + &"l".repeat(learners))).facts(&[]);
    for member in &mut facts.members {
        member.seen.metrics = Ok(Metrics::parse(METRICS));
        member.round_trips = (1..9).map(|id| (id, 0.05)).collect();
        member.digest = Ok(digest(1));
    }
    let source = ChainSource::PeerUrl("http://m1:2380".into());
    let periods = Ok(vec![0..=2 * NOW, 0..=3 * NOW]);
    facts.chains = vec![Chain { source, periods, issuer: Issuer::Trusted }];
    facts.request.now = NOW;
    facts
}

fn digest(hash: u32) -> Digest {
    Digest { revision: 9, content: Content::Hash { compact_revision: -1, hash, has_keys: None } }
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
    member.conditions = Err(reason.clone());
    (member.digest, member.reached_peers) = (Err(reason.clone()), Err(reason.clone()));
}

/// Each finding as its severity, ID and member.
fn found(facts: &Facts) -> String {
    let report = examine(facts);
    let lines = report.findings().into_iter().map(|it| {
        assert!(
            include_str!("../../../../../docs/reference/health.md")
                .contains(&format!("`{}`", it.id)),
            "{it:?}"
        );
        format!("{:?} {} {}", it.severity, it.id, it.member.as_deref().unwrap_or("-"))
    });
    lines.collect::<Vec<_>>().join(", ")
}

fn commands(facts: &Facts) -> Vec<String> {
    let report = examine(facts);
    let steps = report.findings()[0].steps.iter().map(|number| &report.plan[number - 1]);
    steps.flat_map(|step| step.commands.clone()).collect()
}

fn checks(facts: &Facts, result: &str) -> Vec<&'static str> {
    examine(facts).checks.iter().filter(|it| it.result() == result).map(|it| it.name).collect()
}

#[test]
fn a_healthy_cluster_passes_every_check() {
    for facts in [cluster(1, 0), cluster(3, 1), cluster(4, 0)] {
        assert_eq!(checks(&facts, "passed").len(), examine(&facts).checks.len());
    }
}

#[test]
fn no_check_passes_without_its_facts() {
    assert!(checks(&Facts::default(), "passed").is_empty());
    let mut facts = cluster(3, 0);
    facts.members.iter_mut().for_each(|member| hide(member, &Missing::Login));
    assert_eq!(found(&facts), "Warning login-required -");
    assert_eq!(checks(&facts, "passed"), ["certificates"]);
    let facts =
        Facts { list: None, missing_list: Some(Missing::because("a proxy")), ..cluster(1, 0) };
    assert_eq!(found(&facts), "Warning no-member-list -");
    assert!(checks(&facts, "passed").is_empty());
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
        facts.members[position].liveness = Liveness::Down;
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
    facts.members[1].digest = Err(Missing::because("timeout"));
    assert_eq!(found(&facts), "Critical hash-mismatch -");
    assert!(commands(&facts).is_empty());
}

#[test]
fn a_shadow_is_a_finding_only_if_it_differs() {
    let mut facts = cluster(3, 1);
    status(&mut facts, 3).version = "3.7.9".into();
    assert_eq!(found(&facts), "Warning mixed-versions -");
    facts.members[3].kind = Kind::Shadow;
    set_metrics(
        &mut facts,
        3,
        "retcd_shadow_compared_revisions_total 9\nretcd_shadow_differences_total 0",
    );
    assert_eq!(found(&facts), "");
    set_metrics(&mut facts, 3, "retcd_shadow_differences_total 1");
    assert_eq!(found(&facts), "Warning shadow-differs 4");
    assert_eq!(commands(&facts), ["etcdctl --endpoints m4:2379 endpoint status"]);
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
fn the_index_is_measured_against_the_lowest_memory_limit() {
    for (used, expected) in
        [(79, ""), (80, "Warning memory-nearly-full 2"), (95, "Critical memory-nearly-full 2")]
    {
        let mut facts = cluster(3, 0);
        for (member, limit) in facts.members.iter_mut().zip([900, 200, 400]) {
            member.seen.metrics = Ok(Metrics::parse(&format!(
                "{METRICS}\nretcd_memory_used_bytes{{share=\"index\"}} {used}\n\
                 retcd_memory_limit_bytes{{share=\"index\"}} 100\n\
                 retcd_memory_limit_bytes{{share=\"process\"}} {limit}"
            )));
        }
        assert_eq!(found(&facts), expected);
    }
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
fn an_inactive_peer_of_an_etcd_member_needs_confirmation_by_the_other_end() {
    let is_link_down = |letters: &str, inactive: &[(usize, u64)]| {
        let mut facts = World::new(letters).facts(&[]);
        for &(position, peer) in inactive {
            facts.members[position].reached_peers.as_mut().unwrap().retain(|id| *id != peer);
        }
        found(&facts).contains("link-down")
    };
    for letters in ["rre", "ree"] {
        assert!(!is_link_down(letters, &[(2, 2)]), "{letters}");
        assert!(is_link_down(letters, &[(2, 2), (1, 3)]), "{letters}");
    }
    assert!(is_link_down("rre", &[(1, 3)]));
}

#[test]
fn links_are_measured_against_a_known_election_timeout() {
    let (mut facts, name) = (cluster(3, 0), "etcd_network_peer_round_trip_time_seconds_bucket");
    facts.members[0].round_trips.insert(2, 0.9);
    assert_eq!(found(&facts), "", "one slow probe");
    facts.members[1].round_trips.clear();
    for (probes, expected) in [(9, ""), (90, "Warning slow-link -")] {
        let buckets =
            format!("{name}{{To=\"1\",le=\"0.2048\"}} 4\n{name}{{To=\"1\",le=\"+Inf\"}} {probes}");
        set_metrics(&mut facts, 1, &buckets);
        assert_eq!(found(&facts), expected, "{probes} values of etcd's moving average");
    }
    facts.members[1].round_trips = facts.members[2].round_trips.clone();
    facts.members[1].round_trips.insert(1, 0.2);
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
fn a_restart_is_allowed_only_if_no_finding_speaks_against_it() {
    let may_restart = |change: fn(&mut Facts)| {
        let mut facts = cluster(3, 0);
        facts.members[0].is_retcd = false;
        change(&mut facts);
        (found(&facts), examine(&facts).verdict.may_restart)
    };
    let new_ca = may_restart(|it| {
        it.chains[0].periods.as_mut().unwrap()[1] = DAY..=3 * NOW;
        set_flag(it, "--trusted-ca-file=f");
    });
    assert_eq!(new_ca, ("Warning ca-not-loaded 1".into(), true));
    let self_signed = may_restart(|it| {
        (it.chains[0].periods, it.chains[0].issuer) = (Ok(vec![0..=1; 1]), Issuer::Itself);
    });
    assert_eq!(self_signed, ("Warning certificate-invalid -".into(), false));
    let unhashed = may_restart(|it| {
        status(it, 0).db_size_in_use = 100_000_000;
        it.members.iter_mut().for_each(|it| it.digest = Err(Missing::because("too large")));
    });
    assert_eq!(unhashed, ("Warning hashes-skipped -".into(), false));
}

#[test]
fn conditions_are_recognized_by_their_codes() {
    for (code, expected) in [
        (Code::AlarmCorrupt, "Critical alarm-corrupt -"),
        (Code::BackupFailing, "Warning backup-stale 1"),
        (Code::DiskFull, "Critical disk-full 1"),
        (Code::DiskStalled, "Critical disk-stalled 1"),
        (Code::CommitsStalled, "Critical commits-stalled -"),
        (Code::FilesDamaged, "Critical member-damaged 1"),
        (Code::RestartWouldFail, "Critical restart-would-fail 1"),
        (Code::ForeignCalls, "Warning foreign-calls 1"),
        (Code::Other, "Warning health-unknown -, Warning member-error 1"),
        (Code::Replaced, ""),
    ] {
        let mut facts = cluster(5, 0);
        facts.members[0].conditions = Ok(vec![condition::new(code, "no space left")]);
        assert_eq!(found(&facts), expected);
    }
}
