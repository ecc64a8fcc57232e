//! Conditions: their severities, and their relation to the errors of a status.

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{AlarmMember, AlarmType};
pub use retcd_api::retcdpb::{Condition, ConditionCode as Code, ConditionSeverity};

const ERROR_PREFIX: &str = "etcdserver: ";

/// The evidence of [`Code::Lagging`] at a member that only needs time.
pub const INSTALLING: &str = "this member lags behind the leader, and is installing a snapshot; \
                              requests wait until it has built the key index";

pub fn new(code: Code, evidence: &str) -> Condition {
    let mut condition = Condition::default();
    condition.set_code(code);
    condition.set_severity(severity(code));
    evidence.trim_start_matches(ERROR_PREFIX).trim().clone_into(&mut condition.evidence);
    condition
}

/// Operators and Cluster API replace or avoid a member whose status has any error, so a condition
/// is unfit only if requests fail at this member.
fn severity(code: Code) -> ConditionSeverity {
    match code {
        Code::NoLeader
        | Code::AlarmNospace
        | Code::AlarmCorrupt
        | Code::FilesDamaged
        | Code::EntriesLost
        | Code::DiskFull
        | Code::DiskStalled
        | Code::CommitsStalled
        | Code::Lagging
        | Code::ArbiterLeads
        | Code::Waiting
        | Code::ShadowDiffers => ConditionSeverity::Unfit,
        Code::Replaced => ConditionSeverity::Notice,
        _ => ConditionSeverity::Warning,
    }
}

/// The evidence is the alarm in protobuf's text format, as in etcd's status.
pub fn of_alarm(alarm: &AlarmMember) -> Condition {
    let code = match alarm.alarm() {
        AlarmType::Nospace => Code::AlarmNospace,
        AlarmType::Corrupt => Code::AlarmCorrupt,
        AlarmType::None => Code::Other,
    };
    let kind = alarm.alarm().as_str_name();
    let mut condition = match alarm.member_id {
        0 => new(code, &format!("alarm:{kind}")),
        id => new(code, &format!("memberID:{id} alarm:{kind}")),
    };
    condition.member = alarm.member_id;
    condition
}

pub fn is_alarm(condition: &Condition) -> bool {
    matches!(condition.code(), Code::AlarmNospace | Code::AlarmCorrupt)
}

/// The condition's text in `Status.errors`, if it belongs there.
pub fn status_error(condition: &Condition) -> Option<String> {
    let prefix = if is_alarm(condition) { "" } else { ERROR_PREFIX };
    (condition.severity() == ConditionSeverity::Unfit)
        .then(|| format!("{prefix}{}", condition.evidence))
}

/// Reads an error of a member that reports no conditions. etcd has only alarms, whose spaces differ
/// between its releases, and the missing leader.
pub(crate) fn of_status_error(error: &str) -> Condition {
    let words: Vec<&str> = error.split([' ', ':']).filter(|word| !word.is_empty()).collect();
    let alarm = match words[..] {
        ["memberID", id, "alarm", kind] => id.parse().ok().zip(AlarmType::from_str_name(kind)),
        ["alarm", kind] => Some(0).zip(AlarmType::from_str_name(kind)),
        _ => None,
    };
    match alarm {
        Some((member_id, kind)) => of_alarm(&AlarmMember { member_id, alarm: kind.into() }),
        None if error == RpcError::NoLeader.message() => new(Code::NoLeader, error),
        None => new(Code::Other, error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_errors_of_every_etcd_release_are_read() {
        for (error, code, member) in [
            ("memberID:1 alarm:NOSPACE ", Code::AlarmNospace, 1),
            ("memberID:255  alarm:CORRUPT", Code::AlarmCorrupt, 255),
            ("alarm:CORRUPT ", Code::AlarmCorrupt, 0),
            ("etcdserver: no leader", Code::NoLeader, 0),
        ] {
            let condition = of_status_error(error);
            assert_eq!((condition.code(), condition.member), (code, member));
            assert_eq!(of_status_error(&status_error(&condition).unwrap()), condition);
        }
        assert_eq!(of_status_error("etcdserver: backup: alarm: none").code(), Code::Other);
    }
}
