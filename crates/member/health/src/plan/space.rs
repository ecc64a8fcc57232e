//! The steps that free space in the databases.

use super::host::{Directories, START, STOP};
use super::replacement::save;
use super::{Action, Remedy, Step};
use crate::condition::Code;
use crate::facts::{Facts, Kind, MemberFacts};
use crate::shell::quote;

/// One sequence of steps for all findings about space.
pub(super) fn steps<'a>(facts: &Facts, remedies: impl Iterator<Item = &'a Remedy>) -> Vec<Step> {
    let (mut needs_compaction, mut ids) = (false, Vec::<u64>::new());
    for remedy in remedies {
        match remedy {
            Remedy::Space { compacts, defragments } => {
                needs_compaction |= compacts;
                ids.extend(defragments);
            }
            // A compaction would discard the history that shows where members began to differ.
            Remedy::Data => return Vec::new(),
            _ => {}
        }
    }
    let source = match facts.verify(&Vec::from_iter(&facts.members)) {
        Ok(source) => source,
        Err(step) => return vec![step],
    };
    let members = facts.with_keys().filter(|it| ids.contains(&it.id()));
    let (learners, others): (Vec<_>, Vec<_>) = members.partition(|it| it.kind == Kind::Learner);
    if let Some(learner) = learners.iter().find(|it| it.has(Code::RestartWouldFail)) {
        let text = format!("Compact nothing yet: the learner {} must restart.", learner.name);
        return vec![Step::new(Action::Wait, text, [])];
    }
    let mut steps = vec![save(facts, source)];
    steps.extend(compact(facts, source).filter(|_| needs_compaction));
    if !others.is_empty() {
        let text = "Defragment one member at a time. An etcd member serves no requests meanwhile. If \
                    that frees too little, delete keys or raise --quota-backend-bytes.";
        let commands = others.iter().map(|it| facts.slow_etcdctl_at(it.endpoint(), &["defrag"]));
        steps.push(Step::new(Action::Run, text, commands));
    }
    steps.extend(learners.into_iter().map(defragment_learner));
    if !facts.alarms(Code::AlarmNospace).is_empty() {
        let disarm = facts.etcdctl_at(source.endpoint(), &["alarm", "disarm"]);
        steps.push(Step::new(Action::Run, "Disarm the NOSPACE alarm.", [disarm]));
    }
    steps
}

/// `None` if the member has no history.
fn compact(facts: &Facts, member: &MemberFacts) -> Option<Step> {
    if member.metric("etcd_debugging_mvcc_compact_revision") >= Some(member.revision()) {
        return None;
    }
    let text = "Discard the history. Clients that watch older revisions must read their keys again. \
                --auto-compaction-retention=1h on all members does this regularly.";
    let words = ["compaction", "--physical", &member.revision().to_string()];
    Some(Step::destructive(text, [facts.slow_etcdctl_at(member.endpoint(), &words)]))
}

/// A learner refuses the request to defragment, and yet raises NOSPACE for the whole cluster.
fn defragment_learner(learner: &MemberFacts) -> Step {
    let dirs = Directories::of(learner);
    let key = learner.host_settings().map(|it| &it.encryption_key_file).filter(|it| !it.is_empty());
    let key =
        key.map_or_else(String::new, |file| format!(" --encryption-key-file {}", quote(file)));
    let (data, hint) = (&dirs.data, dirs.hint());
    let text = format!(
        "Defragment this learner while it is stopped, with the etcdutl of its release. Add any \
         --encryption-key-command.{hint}"
    );
    let defragment = format!("etcdutl defrag --data-dir {data}{key}");
    let restore_owner = format!("chown -R --reference={data}/member {data}/member");
    Step::destructive(text, [STOP.to_owned(), defragment, restore_owner, START.to_owned()])
        .on(learner)
}
