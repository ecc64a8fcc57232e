//! The steps of a replacement while the new member runs; and of the old one, if its files were repaired meanwhile.

use std::sync::Arc;

use retcd_api::etcdserverpb as pb;
use retcd_config::Config;
use retcd_peer::joining::PlaceRequest;
use retcd_replica::replacement::{self, Plan, Task};
use retcd_state_machine::Reader;
use retcd_storage::data_dir::Layout;

use super::{PAUSE, ask_place, forget, load, save};
use crate::node::{NodeHandle, Request};

/// Whether the cluster has room for the learner that would take this member's place.
pub(crate) fn has_room(node: &NodeHandle, reader: &Reader, config: &Config) -> bool {
    let members = reader.members();
    let others = members.iter().filter(|member| member.id != node.member_id());
    replacement::has_room(node.kind(), others, config.learners_max())
}

/// Carries out the rest of the plan, if there is one: makes the new member a voter in the place of the old one, once it has caught up.
pub(crate) async fn finish(node: NodeHandle, reader: Reader, config: Arc<Config>) {
    let layout = Layout::new(&config.data_dir, None);
    let Some(mut plan) = load(&layout) else { return };
    let own = node.member_id();
    loop {
        // Everything is applied that was committed before.
        if node.read_barrier().await.is_ok() {
            let (members, removed) = (reader.members(), reader.removed_members());
            let mut task = plan.while_running(own, &members, &removed, config.learners_max());
            if let Task::AskLeader(chosen) = task {
                let request = PlaceRequest { newcomer: own, chosen };
                task = plan.placed(
                    ask_place(
                        node.network().dialer(),
                        &node.leader_urls(),
                        request,
                        config.peer_timeout(),
                    )
                    .await,
                );
            }
            match task {
                Task::End => break,
                Task::Wait | Task::AskLeader(_) => {}
                Task::Save(next) => match save(&next, &layout) {
                    Ok(()) => {
                        plan = *next;
                        continue;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot go on with the replacement of this member");
                    }
                },
                Task::Propose(change) => match node.propose_change(change).await {
                    Ok(_) => continue,
                    Err(error) => tracing::debug!(%error, "the members are not changed yet"),
                },
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    while own == plan.new && !disarm(&node, &reader, &plan, &config) {
        tokio::time::sleep(config.election_timeout).await;
    }
    if let Err(error) = forget(&layout) {
        tracing::warn!(%error, "cannot remove the plan of a replacement that is done");
    }
    if own == plan.new {
        tracing::info!("this member has caught up, with all data from the others");
    }
}

/// Proposes to disarm the alarms of the replaced member, whose files are gone. Returns true once it has none.
///
/// An alarm for member 0 blames no particular member, so only an operator may disarm it.
fn disarm(node: &NodeHandle, reader: &Reader, plan: &Plan, config: &Config) -> bool {
    let mut alarms = reader.alarms();
    alarms.retain(|alarm| plan.old != 0 && alarm.member_id == plan.old);
    if config.auto_disarm_after.is_none() {
        alarms.retain(|alarm| alarm.alarm() != pb::AlarmType::Nospace);
    }
    for alarm in &alarms {
        let request = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Deactivate as i32,
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        let _ = node.propose_unattended(Request::Alarm, &request, None);
    }
    alarms.is_empty()
}
