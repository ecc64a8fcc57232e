//! A member's check of its own data against a majority of the voters, which starts its self-repair.

use std::time::{Duration, Instant};

use retcd_api::etcdserverpb::{AlarmMember, AlarmType};
use retcd_state_machine::Reader;
use retcd_state_machine::backend::Failure;
use retcd_state_machine::mvcc::HashKv;
use retcd_storage_thread::damage;

use super::hashes;
use crate::node::Node;

const ALARM_POLL: Duration = Duration::from_secs(1);
/// Beside etcd members, the pause between two checks during one alarm doubles up to this.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Checks this member's data while it has the CORRUPT alarm, since it would otherwise keep serving
/// reads. Does nothing without `--self-heal`.
///
/// etcd members hash once per alarm, and again only while a voter's hash is missing.
pub(crate) async fn check_on_alarm(node: &Node, reader: &Reader) {
    let alarm = AlarmMember { member_id: node.local.member_id(), alarm: AlarmType::Corrupt as i32 };
    let (mut due, mut pause) = (Some(Instant::now()), ALARM_POLL);
    while node.failures.damage().is_enabled() {
        tokio::time::sleep(ALARM_POLL).await;
        if !reader.has_alarm(AlarmType::Corrupt) || !reader.alarms().contains(&alarm) {
            (due, pause) = (Some(Instant::now()), ALARM_POLL);
        } else if due.is_some_and(|due| due <= Instant::now())
            && let Ok(own) = node.database.hash_kv(0).await
        {
            let has_all_hashes = stop_if_outvoted(node, reader, &own).await;
            if reader.may_have_etcd_members() {
                pause = PAUSE_MAX.min(2 * pause);
                due = (!has_all_hashes).then(|| Instant::now() + pause);
            }
        }
    }
}

/// Whether this member is a learner that runs the checks for itself. It does not beside etcd
/// members, which only the leader may ask for hashes.
pub(super) fn is_checking_learner(node: &Node, reader: &Reader) -> bool {
    node.status.is_learner() && node.local.profile().holds_keys && !reader.may_have_etcd_members()
}

/// Stops this member as damaged if a majority of the voters agrees on another hash than `own`.
/// Returns true if every voter's hash was comparable.
pub(super) async fn stop_if_outvoted(node: &Node, reader: &Reader, own: &HashKv) -> bool {
    let (id, peers) = (node.local.member_id(), hashes::fetch_all(node, reader, own).await);
    if hashes::compare(id, !node.status.is_learner(), own, &peers).names(id) {
        node.failures.fail(&Failure::new(damage::OTHER_DATA).with_damage(true));
    }
    peers.iter().all(|peer| !peer.is_voter || peer.is_comparable(own))
}
