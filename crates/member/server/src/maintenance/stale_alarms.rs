//! Alarms of members that were removed, or replaced by a restore, and can no longer disarm them.
//!
//! CORRUPT is disarmed at once: the corrupt data left with the member. NOSPACE stays, since the
//! others store the same keys, until [`auto_defrag`](super::auto_defrag) finds free space. An alarm
//! for member 0 blames no particular member, so only an operator may disarm it.

use retcd_api::etcdserverpb as pb;
use retcd_state_machine::Reader;

use crate::node::{Node, Proposer, Request, Status};

/// The alarms of removed members that this member may disarm. Only full voters may.
pub(super) fn of_removed_members(status: &Status, reader: &Reader) -> Vec<pb::AlarmMember> {
    let mut alarms = reader.alarms();
    // A restored CORRUPT alarm stays: the data may be that of the corrupt member.
    let is_removed = |alarm: &pb::AlarmMember| {
        let id = alarm.member_id;
        let is_restored = alarm.alarm() == pb::AlarmType::Nospace
            && reader.history_record().has_restored_alarm(id);
        reader.removed_members().contains(&id) || is_restored && reader.member(id).is_none()
    };
    alarms.retain(|alarm| status.is_full_voter() && is_removed(alarm));
    alarms
}

/// Disarms the CORRUPT alarms of removed members.
pub(crate) async fn disarm_corrupt(node: &Node, reader: &Reader) {
    let Node { local, status, proposer, .. } = node;
    loop {
        tokio::time::sleep(local.election_timeout()).await;
        for alarm in of_removed_members(status, reader) {
            if alarm.alarm() == pb::AlarmType::Corrupt && disarm(proposer, &alarm) {
                let member_id = format!("{:x}", alarm.member_id);
                tracing::info!(
                    member_id,
                    "the corrupt member was removed; disarming the CORRUPT alarm"
                );
            }
        }
    }
}

/// Returns true if the request was proposed.
pub(super) fn disarm(proposer: &Proposer, alarm: &pb::AlarmMember) -> bool {
    let request = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Deactivate as i32,
        member_id: alarm.member_id,
        alarm: alarm.alarm,
    };
    let proposed = proposer.propose_detached(Request::Alarm, &request, None);
    proposed.inspect_err(|error| tracing::debug!(%error, "could not disarm an alarm yet")).is_ok()
}
