//! The steps for a member that is down.

use super::host::START;
use super::{Action, Step};
use crate::facts::{Facts, MemberFacts};
use crate::shell::read_log;

pub(super) fn steps(facts: &Facts, member: &MemberFacts) -> Vec<Step> {
    let name = &member.name;
    let has_successor = facts.successor_of(member).is_some();
    if has_successor && facts.has_quorum() {
        let text = format!("Wait: a new member on its host is replacing {name}.");
        return vec![Step::new(Action::Wait, text, []).about(member)];
    }
    if member.member.name.is_empty() {
        // A self-repair has added this member, and starts it at any moment.
        let is_replaced =
            |it: &&MemberFacts| it.shares_host_with(member) && !it.member.name.is_empty();
        if let Some(old) = facts.members.iter().find(is_replaced) {
            let text =
                format!("Wait: member {} is about to replace {}.", member.hex_id(), old.name);
            return vec![Step::new(Action::Wait, text, []).about(member)];
        }
        return vec![not_started(facts, member)];
    }
    // Starting old members beside a recovered cluster would give two live clusters.
    if facts.has_left(member) || !facts.foreign_endpoints.is_empty() && !facts.has_quorum() {
        return super::data::choose_cluster(facts);
    }
    let check = "Read the log. Repair the network or the disk if they fail, and restart the member \
                 if it hangs. Do not reconnect a member that has run with --force-new-cluster: it \
                 would stop the others.";
    let start = "Set ETCD_DATA_DIR to its --data-dir, and ETCD_WAL_DIR to its --wal-dir if it has \
                 one. This starts the member only if it has data: without data it could bootstrap \
                 a second cluster.";
    let wal = r#""${ETCD_WAL_DIR:-${ETCD_DATA_DIR:?}/member/wal}""#;
    let guarded = format!("ls {wal}/*.wal && {START}");
    let lost = format!(
        "Only if {name} has no data, exits because of its data, keeps waiting to be replaced, or \
         its host is gone for good: declare it lost. This prints the plan that replaces it."
    );
    vec![
        Step::new(Action::Repair, check, [read_log()]).on(member),
        Step::new(Action::Start, start, [guarded]).on(member),
        Step::new(Action::DeclareLost, lost, [facts.doctor(&[], Some(member))]).about(member),
    ]
}

/// Such a member has no data, so its removal destroys nothing.
fn not_started(facts: &Facts, member: &MemberFacts) -> Step {
    let text = format!(
        "Either start the member at {} with an empty data directory and the settings that `member \
         add` has printed, or else",
        member.member.peer_ur_ls.join(",")
    );
    let step = if facts.has_quorum() {
        let remove = facts.etcdctl(&["member", "remove", &member.hex_id()]);
        Step::new(Action::Run, text + " remove it.", [remove])
    } else {
        let text = text + " declare it lost, if the other voters cannot form a quorum.";
        Step::new(Action::DeclareLost, text, [facts.doctor(&[], Some(member))])
    };
    step.about(member)
}
