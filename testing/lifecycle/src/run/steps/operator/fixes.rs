//! A plan for releases whose `doctor` prints one fix per finding: each fix, taken literally.

use super::diagnosis::{Action, Diagnosis, PlanStep, Problem};

const START_EMPTY: &str = r#"for dir in "$ETCD_DATA_DIR" ${ETCD_WAL_DIR:+"$ETCD_WAL_DIR"}; do
    mv "$dir" "$dir.$RANDOM"; done; systemctl start etcd"#;

pub(super) fn plan_of(diagnosis: &Diagnosis) -> Vec<PlanStep> {
    diagnosis.problems().flat_map(steps_of).collect()
}

fn steps_of(Problem { member, fix, .. }: &Problem) -> Vec<PlanStep> {
    let step = |action, host: &Option<String>, commands| PlanStep {
        action,
        host: host.clone(),
        member: member.clone(),
        text: fix.advice.clone(),
        commands,
        ..PlanStep::default()
    };
    let is_change = |line: &&String| {
        line.starts_with("etcdctl") && !line.contains(" endpoint ") && !line.contains(" doctor")
    };
    let changes: Vec<_> = fix.commands.iter().filter(is_change).cloned().collect();
    if changes.is_empty() {
        return vec![step(Action::Repair, &None, changes)];
    }
    let mut steps = vec![step(Action::Run, &None, changes)];
    if fix.advice.contains("empty data directory") {
        steps.insert(0, step(Action::Run, member, vec!["systemctl stop etcd; sleep 7".to_owned()]));
        steps.push(step(Action::Start, member, vec![START_EMPTY.to_owned()]));
    }
    steps
}
