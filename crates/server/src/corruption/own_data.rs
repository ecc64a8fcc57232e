//! A member's check of its own data against a majority of the voters, which starts its self-repair.

use std::time::Duration;

use retcd_api::etcdserverpb::{AlarmMember, AlarmType};
use retcd_state_machine::Reader;
use retcd_state_machine::backend::Failure;
use retcd_state_machine::mvcc::HashKv;
use retcd_storage_thread::damage;

use super::hashes;
use crate::node::Node;

const ALARM_POLL: Duration = Duration::from_secs(1);

/// Checks this member's data while it has the CORRUPT alarm, since it would otherwise keep serving
/// reads. Does nothing without `--self-heal`.
pub(crate) async fn check_on_alarm(node: &Node, reader: &Reader) {
    let alarm = AlarmMember { member_id: node.local.member_id(), alarm: AlarmType::Corrupt as i32 };
    while node.failures.damage().is_enabled() {
        tokio::time::sleep(ALARM_POLL).await;
        if reader.has_alarm(AlarmType::Corrupt)
            && reader.alarms().contains(&alarm)
            && let Ok(own) = node.database.hash_kv(0).await
        {
            stop_if_outvoted(node, reader, &own).await;
        }
    }
}

/// Stops this member as damaged if a majority of the voters agrees on another hash than `own`.
pub(super) async fn stop_if_outvoted(node: &Node, reader: &Reader, own: &HashKv) {
    let (id, peers) = (node.local.member_id(), hashes::fetch_all(node, reader, own).await);
    if hashes::compare(id, !node.status.is_learner(), own, &peers).names(id) {
        node.failures.fail(&Failure::new(damage::OTHER_DATA).with_damage(true));
    }
}
