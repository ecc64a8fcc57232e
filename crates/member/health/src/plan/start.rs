//! The steps for a member that is down.

use super::host::START;
use super::{Action, Step};
use crate::facts::{Facts, Kind, Liveness, MemberFacts};
use crate::shell::read_log;

pub(super) fn steps(facts: &Facts, member: &MemberFacts) -> Vec<Step> {
    let name = &member.name;
    let is_new = member.member.name.is_empty();
    // A self-repair adds the new member before it starts it.
    let is_other = |it: &MemberFacts| it.shares_host_with(member) && (is_new || it.is_up());
    if facts.members.iter().any(is_other) && facts.has_quorum() {
        let text = format!("Wait: the host of {name} is replacing its member.");
        return vec![Step::new(Action::Wait, text, []).about(member)];
    }
    if is_new {
        return vec![not_started(facts, member)];
    }
    let check = "Read the log. Repair the network or the disk if they fail, and restart the member \
                 if it hangs.";
    let start = "Set ETCD_DATA_DIR to its --data-dir, and ETCD_WAL_DIR to its --wal-dir if it has \
                 one. This starts the member only if it has data: without data it could bootstrap \
                 a second cluster.";
    let dir = if member.kind == Kind::Arbiter { "arbiter" } else { "member" };
    let wal = format!(r#""${{ETCD_WAL_DIR:-${{ETCD_DATA_DIR:?}}/{dir}/wal}}""#);
    let mut steps = vec![
        Step::new(Action::Repair, check, [read_log()]).on(member),
        Step::new(Action::Start, start, [format!("ls {wal}/*.wal && {START}")]).on(member),
    ];
    // Otherwise a peer is still connected to it.
    if member.liveness == Liveness::Down {
        let text = format!(
            "Only if {name} has no data, exits because of its data, keeps waiting to be replaced, \
             or its host is gone for good: declare it lost. This prints the next plan. If it has \
             exited because its data differ from the others', first check that theirs are right."
        );
        steps.push(
            Step::new(Action::DeclareLost, text, [facts.doctor(&[], Some(member))]).about(member),
        );
    }
    steps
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
        Step::new(Action::Decide, text + " remove it.", [remove])
    } else {
        let text = text + " declare it lost, if the other voters cannot form a quorum.";
        Step::new(Action::DeclareLost, text, [facts.doctor(&[], Some(member))])
    };
    step.about(member)
}
