//! Rules for disks and links, measured against Raft's timeouts, and for clocks.

use crate::condition::Code;
use crate::facts::{Facts, MemberFacts, Scope};
use crate::metrics::Sample;
use crate::plan::{Remedy, Step};
use crate::report::Severity::Warning;
use crate::report::{Check, Severity};
use crate::shell::line;

const HEARTBEAT_DEFAULT_MS: f64 = 100.0;
const ELECTION_DEFAULT_MS: f64 = 1000.0;
/// A few slow syncs, as at a start, do not make a slow disk.
const SLOW_SYNCS_MIN: f64 = 10.0;
/// etcd records a moving average, which a peer's slow start raises for about thirty probes.
const SLOW_PROBES_MIN: f64 = 60.0;
/// etcd's tuning guide asks for an election timeout of ten round trips.
const ROUND_TRIPS_PER_ELECTION: f64 = 10.0;
/// Members log a larger difference too.
const SKEW_MAX_SECONDS: f64 = 1.0;

pub(super) fn disks(facts: &Facts, check: &mut Check) {
    for member in &facts.members {
        check.require(member, &member.conditions);
        if let Some(stall) = member.condition(Code::DiskStalled) {
            let message = format!("Writes to the disk of {} do not complete.", member.name);
            let text = "Thaw or repair its volume. The member then continues by itself.";
            let fix = Remedy::repair(member, text, ["dmesg | tail -n 50".to_owned()]);
            let severity = Severity::critical_if(member.is_voter());
            check.report("disk-stalled", severity, message, fix).about(member).with_evidence(stall);
        }
        if facts.request.scope == Scope::Service {
            continue;
        }
        let Some(metrics) = check.require(member, &member.seen.metrics) else { continue };
        let buckets = metrics.named("etcd_disk_wal_fsync_duration_seconds_bucket");
        let Some(sync_ms) = exceeded_ms(buckets, 0.01, SLOW_SYNCS_MIN) else {
            check.skip_member(member, "too few WAL syncs since its start");
            continue;
        };
        let heartbeat_ms = timeout_ms(member, "heartbeat-interval", HEARTBEAT_DEFAULT_MS);
        let limit_ms = heartbeat_ms.unwrap_or(HEARTBEAT_DEFAULT_MS);
        if sync_ms < limit_ms {
            continue;
        }
        let whose = if heartbeat_ms.is_some() { "its" } else { "the default" };
        let message = format!(
            "At least 1% of the WAL syncs of {} since its start took over {sync_ms:.0} ms; {whose} heartbeat interval is {limit_ms} ms.",
            member.name
        );
        let election_ms = timeout_ms(member, "election-timeout", ELECTION_DEFAULT_MS);
        let severity = Severity::critical_if(
            !member.member.is_learner && election_ms.is_some_and(|limit| sync_ms >= limit),
        );
        let step = Step::advice("Move its data to a faster or dedicated disk.", []);
        let fix = Remedy::WhenHealthy(step.on(member));
        check.report("slow-disk", severity, message, fix).about(member);
    }
}

/// Only links between voters can be too slow: learners and observers may be far away by design.
pub(super) fn links(facts: &Facts, check: &mut Check) {
    if facts.list.is_none() {
        return;
    }
    let (voters, others): (Vec<_>, Vec<_>) = facts.voters().partition(|it| it.is_up());
    for member in others {
        check.require(member, &member.reached_peers);
    }
    for (position, a) in voters.iter().enumerate() {
        for b in &voters[position + 1..] {
            let broken = [(a, b), (b, a)].into_iter().filter(|(from, to)| {
                check.require(from, &from.reached_peers);
                from.reaches(to) == Some(false)
            });
            match broken.min_by_key(|(from, _)| !from.is_retcd) {
                Some((from, to)) => link_down(from, to, check),
                None if facts.request.scope != Scope::Service => link_speed(a, b, check),
                None => {}
            }
        }
    }
}

fn link_down(from: &MemberFacts, to: &MemberFacts, check: &mut Check) {
    let advice = format!(
        "Test both peer URLs, here and on the host of {}. Correct the firewall, the peer \
         certificates or the URL.",
        to.name
    );
    let urls = [to, from].into_iter().filter_map(|it| it.member.peer_ur_ls.first());
    let commands = urls.map(|url| line(&["curl", "-m", "5", "--url", &format!("{url}/version")]));
    let remedy = Remedy::repair(from, advice, commands);
    check.report("link-down", Warning, from.cannot_reach(to) + ".", remedy).about(from);
}

fn link_speed(a: &MemberFacts, b: &MemberFacts, check: &mut Check) {
    let measure = |from: &MemberFacts, to: &MemberFacts| {
        if let Some(seconds) = from.round_trips.get(&to.id()) {
            return Some(seconds * 1000.0);
        }
        let (metrics, to) = (from.seen.metrics.as_ref().ok()?, to.hex_id());
        let buckets = metrics.named("etcd_network_peer_round_trip_time_seconds_bucket");
        exceeded_ms(buckets.filter(|it| it.label("To") == Some(&to)), 0.5, SLOW_PROBES_MIN)
    };
    // A busy member or a single probe makes one direction slow, so both must agree.
    let Some(trip_ms) = measure(a, b).zip(measure(b, a)).map(|(there, back)| there.min(back))
    else {
        check.skip("too few round trips are known for some links");
        return;
    };
    let timeouts = [a, b].map(|it| timeout_ms(it, "election-timeout", ELECTION_DEFAULT_MS));
    let election_ms = timeouts.into_iter().flatten().reduce(f64::min);
    if trip_ms * ROUND_TRIPS_PER_ELECTION <= election_ms.unwrap_or(ELECTION_DEFAULT_MS) {
        return;
    }
    let measured = format!("between {} and {} take at least {trip_ms:.0} ms", a.name, b.name);
    let Some(election_ms) = election_ms else {
        check.skip(format!(
            "round trips {measured}, and the election timeout is not on the command line"
        ));
        return;
    };
    let message = format!(
        "Round trips {measured}, over a tenth of the election timeout of {election_ms} ms."
    );
    let advice = "Repair the network, or raise --election-timeout to ten round trips and \
                  --heartbeat-interval to one, and restart the members one at a time.";
    let severity = Severity::critical_if(trip_ms >= election_ms / 2.0);
    check.report("slow-link", severity, message, Remedy::WhenHealthy(Step::advice(advice, [])));
}

/// Compares the members with each other, so the local clock may be wrong.
pub(super) fn clocks(facts: &Facts, check: &mut Check) {
    let clocks: Vec<_> = facts
        .members
        .iter()
        .filter_map(|it| Some((it, check.require(it, &it.seen.clock_offset)?)))
        .collect();
    let distant_from = |position: usize| {
        let own = clocks[position].1;
        let gaps = clocks.iter().map(move |(it, other)| {
            (it, (own.start() - other.end()).max(other.start() - own.end()))
        });
        gaps.filter(|(_, gap)| *gap > SKEW_MAX_SECONDS)
    };
    // The members that disagree with the most others are at fault.
    let most = (0..clocks.len()).map(|position| distant_from(position).count()).max();
    for (position, (member, _)) in clocks.iter().enumerate() {
        if let Some((other, gap)) = distant_from(position).next()
            && Some(distant_from(position).count()) == most
        {
            let message = format!(
                "The clock of {} differs from that of {} by at least {} s.",
                member.name,
                other.name,
                gap.floor()
            );
            let fix = Remedy::Now(Step::advice("Synchronize the clock.", []).on(member));
            check.report("clock-skew", Warning, message, fix).about(member);
        }
    }
}

/// `None` if the member may have the setting from its environment or a file.
fn timeout_ms(member: &MemberFacts, flag: &str, default: f64) -> Option<f64> {
    let settings = member.seen.settings.as_ref().ok()?;
    settings
        .get(flag)
        .map_or_else(|| settings.is_complete().then_some(default), |value| value.parse().ok())
}

/// The largest bound of a histogram of seconds that `share` of the observations exceed, and at least `count_min` of them. This
/// never overestimates the quantile. `None` with fewer observations.
fn exceeded_ms<'a>(
    buckets: impl Iterator<Item = &'a Sample>,
    share: f64,
    count_min: f64,
) -> Option<f64> {
    let buckets: Vec<(f64, f64)> =
        buckets.filter_map(|it| Some((it.label("le")?.parse().ok()?, it.value))).collect();
    let total = buckets.iter().map(|(_, count)| *count).fold(0.0, f64::max);
    let exceeded =
        buckets.iter().filter(|(_, count)| total - count >= count_min.max(total * share));
    (total >= count_min).then(|| exceeded.map(|(bound, _)| bound * 1000.0).fold(0.0, f64::max))
}
