//! The steps that free space in the databases.

use super::data::must_rebuild;
use super::replacement::save;
use super::{Action, Remedy, Step};
use crate::condition::Code;
use crate::facts::{Facts, Kind, MemberFacts, Scope};
use crate::state::have_equal_data;

/// One sequence of steps for all findings about space.
pub(super) fn steps<'a>(facts: &Facts, remedies: impl Iterator<Item = &'a Remedy>) -> Vec<Step> {
    let (mut needs_compaction, mut ids) = (false, Vec::<u64>::new());
    for remedy in remedies {
        if let Remedy::Space { compacts, defragments } = remedy {
            needs_compaction |= compacts;
            ids.extend(defragments);
        }
    }
    let working: Vec<_> = facts.full_voters().filter(|it| facts.works(it)).collect();
    let is_full = !facts.alarms(Code::AlarmNospace).is_empty();
    let Some(source) = working.iter().find(|it| it.serves_reads()) else { return Vec::new() };
    if facts.list.is_none() || must_rebuild(facts) || !facts.alarms(Code::AlarmCorrupt).is_empty() {
        return Vec::new();
    }
    // etcd serves nothing while it defragments. With the alarm, puts fail already.
    let failed = facts.voters().filter(|it| !facts.works(it)).count();
    if failed > 0 && !is_full {
        return Vec::new();
    }
    // A compaction would discard the history that shows where members began to differ.
    let is_majority = facts.voters().count() - failed >= facts.quorum();
    let is_confirmed = is_majority && !facts.has_unknown_voter() && have_equal_data(&working);
    if facts.request.scope == Scope::Data && !is_confirmed {
        let text = "Do not compact before the voters' hashes agree. To free space without that \
                    check, run `doctor --no-hashes`.";
        return vec![Step::new(Action::Wait, text, [])];
    }
    let has_free_pages =
        |it: &&MemberFacts| it.status().is_some_and(|it| it.db_size_in_use < it.db_size / 10 * 9);
    let mut steps = vec![save(facts, source)];
    if needs_compaction && compact(facts, source).is_none() && !working.iter().any(has_free_pages) {
        let text = "The database has no history and few free pages. Unless it is well below its quota, \
                    delete keys or raise --quota-backend-bytes now: the next steps free little.";
        steps.push(Step::advice(text, []));
    }
    if let Some(mut step) = compact(facts, source).filter(|_| needs_compaction) {
        if !is_confirmed {
            step.text += " The members' hashes were not compared.";
        }
        steps.push(step);
    }
    let is_served = |it: &&MemberFacts| matches!(it.kind, Kind::Voter | Kind::Observer);
    let members = facts.members.iter().filter(is_served);
    let members = members.filter(|it| ids.contains(&it.id()) && facts.works(it));
    let commands: Vec<_> =
        members.map(|it| facts.slow_etcdctl_at(it.endpoint(), &["defrag"])).collect();
    if !commands.is_empty() {
        let text = "Defragment one member at a time. An etcd member serves no requests meanwhile. If \
                    that frees too little, delete keys or raise --quota-backend-bytes.";
        steps.push(Step::new(Action::Run, text, commands));
    }
    if is_full {
        let disarm = facts.etcdctl_at(source.endpoint(), &["alarm", "disarm"]);
        steps.push(Step::new(Action::Run, "Disarm the NOSPACE alarm.", [disarm]));
    }
    steps
}

/// `None` if the member has no history.
fn compact(facts: &Facts, member: &MemberFacts) -> Option<Step> {
    let revision = member.status()?.header?.revision;
    if member.metric("etcd_debugging_mvcc_compact_revision") >= Some(revision) {
        return None;
    }
    let text = "Discard the history. Clients that watch older revisions must read their keys again. \
                --auto-compaction-retention=1h on all members does this regularly.";
    let words = ["compaction", "--physical", &revision.to_string()];
    Some(Step::destructive(text, [facts.slow_etcdctl_at(member.endpoint(), &words)]))
}
