//! Repair of member lists that an earlier restore, recovery or refused membership change has left inconsistent.
//!
//! | what is wrong | cause | repair |
//! |---|---|---|
//! | a record that is not in Raft's configuration | a restore or `--force-new-cluster` on an older etcd | its removal is proposed |
//! | another member lacks a member, or a promotion | wrong learner flags made it refuse the change | the change is proposed again |
//! | the only member has a peer URL that it does not advertise | a restore or recovery without that flag | an update is proposed |
//!
//! Each repair is an entry, so all members apply it at the same index. A member with a correct list rejects it as a no-op: an id
//! that exists or was removed is never added, and a voter is never promoted. The repair of a member that only lags is therefore harmless.

use std::collections::BTreeMap;
use std::time::Duration;

use retcd_api::raftpb::{ConfChange, ConfChangeType};
use retcd_config::Config;
use retcd_peer::client::Client;
use retcd_startup::announced_urls::DEFAULT_PEER_URL;
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;

use crate::node::Node;

/// The pause doubles after each round.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Compares the member list with that of each other member that was known at the start, until each has agreed once.
pub(crate) async fn run(node: &Node, reader: &Reader) {
    let others =
        reader.members().into_iter().map(|it| it.id).filter(|id| *id != node.local.member_id());
    // The changes that each member lacked in the last round.
    let mut pending: BTreeMap<u64, Vec<ConfChange>> = others.map(|id| (id, Vec::new())).collect();
    let mut pause = PAUSE_MIN;
    while !pending.is_empty() {
        tokio::time::sleep(pause).await;
        if node.status.serving_leader().is_none() || node.reads.read_barrier().await.is_err() {
            continue;
        }
        pause = PAUSE_MAX.min(2 * pause);
        let strays = reader.stray_members();
        let mut members = reader.members();
        pending.retain(|id, _| members.iter().any(|member| member.id == *id));
        members.retain(|member| !strays.contains(&member.id));
        let mut changes = Vec::new();
        for member in reader.members() {
            let Some(earlier) = pending.get_mut(&member.id) else { continue };
            let list = fetch_list(node, &member).await;
            if strays.contains(&member.id) {
                // A host that answers as this member is left to the operator.
                let removal = change(ConfChangeType::ConfChangeRemoveNode, member.id, Vec::new());
                let is_reused = members.iter().any(|it| it.peer_urls == member.peer_urls);
                changes.extend((list.is_none() || is_reused).then_some(removal));
            } else if let Some(list) = list {
                let missing = missing_changes(&members, &list);
                changes.extend(missing.iter().filter(|it| earlier.contains(it)).cloned());
                *earlier = missing;
                if earlier.is_empty() {
                    pending.remove(&member.id);
                }
            }
        }
        changes.dedup();
        for change in changes {
            tracing::warn!(
                member_id = %format!("{:x}", change.node_id),
                change = change.r#type().as_str_name(),
                "member lists differ from the Raft configuration; proposing a change that repairs them"
            );
            // The next round shows whether it has worked.
            let _ = node.proposer.propose_change(change).await;
        }
    }
}

/// Fetches a member's member list, which must contain that member.
async fn fetch_list(node: &Node, member: &Member) -> Option<Vec<Member>> {
    let list =
        node.membership.client_of(member).ask(node.local.peer_timeout(), Client::members).await;
    Some(list.ok()?.members).filter(|list| list.iter().any(|listed| listed.id == member.id))
}

/// The additions and promotions that are in the list `own` but missing from `other`.
fn missing_changes(own: &[Member], other: &[Member]) -> Vec<ConfChange> {
    let missing = |member: &Member| {
        let is_promotion = match other.iter().find(|listed| listed.id == member.id) {
            None => false,
            Some(listed) if listed.is_learner && !member.is_learner => true,
            Some(_) => return None,
        };
        let kind = if member.is_learner {
            ConfChangeType::ConfChangeAddLearnerNode
        } else {
            ConfChangeType::ConfChangeAddNode
        };
        Some(change(kind, member.id, member.to_addition_context(is_promotion)))
    };
    own.iter().filter_map(missing).collect()
}

/// Gives the only member the peer URLs of `--initial-advertise-peer-urls`, if it has the default URL or starts for the first time.
/// No other host could join it otherwise.
pub(super) async fn adopt_advertised_urls(node: &Node, reader: &Reader, config: &Config) {
    let mut peer_urls = config.initial_advertise_peer_urls.to_strings();
    peer_urls.sort();
    let [own] = &reader.members()[..] else { return };
    let is_provisional = own.peer_urls == [DEFAULT_PEER_URL] || !own.is_published();
    if !is_provisional || own.peer_urls == peer_urls || peer_urls == [DEFAULT_PEER_URL] {
        return;
    }
    // The log may still have a membership change that is not applied.
    if node.reads.read_barrier().await.is_err() || reader.members() != [own.clone()] {
        return;
    }
    let (from, to) = (own.peer_urls.join(","), peer_urls.join(","));
    let context = Member { id: own.id, peer_urls, ..Member::default() }.to_json();
    let update = change(ConfChangeType::ConfChangeUpdateNode, own.id, context);
    match node.proposer.propose_change(update).await {
        Ok(_) => tracing::info!(from, to, "the only member has taken the advertised peer URLs"),
        Err(error) => {
            tracing::warn!(%error, from, to, "could not update the peer URLs; use `etcdctl member update`");
        }
    }
}

fn change(kind: ConfChangeType, node_id: u64, context: Vec<u8>) -> ConfChange {
    ConfChange { r#type: kind.into(), node_id, context: context.into(), id: 0 }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use retcd_api::raftpb::{ConfState, Entry, EntryType};
    use retcd_state_machine::member_history::MemberHistory;

    use super::*;

    /// Member 1 is a voter. Each digit of `states` in base 4 makes another one absent, a learner, a voter or removed.
    fn history(states: u32) -> MemberHistory {
        let with = |state| (2..5).filter(move |id| (states >> (2 * (id - 2))) & 3 == state);
        let voters = with(2).chain([1]).collect();
        let conf_state = ConfState { voters, learners: with(1).collect(), ..Default::default() };
        let record =
            |id| Some(Member { peer_urls: vec![format!("http://{id}:1")], ..Default::default() });
        MemberHistory::new(&conf_state, record, with(3))
    }

    #[test]
    fn repairs_only_add_what_a_member_lacks_whatever_the_lists_are() {
        let list = |history: &MemberHistory| history.members().cloned().collect::<Vec<_>>();
        for (own, other) in (0..64).flat_map(|own| (0..64).map(move |other| (own, other))) {
            let (mut own, mut other) = (history(own), history(other));
            let (own_before, other_before) = (list(&own), list(&other));
            for change in missing_changes(&own_before, &other_before) {
                let (r#type, data) =
                    (EntryType::EntryConfChange.into(), change.encode_to_vec().into());
                let entry = Entry { r#type, data, ..Entry::default() };
                own.apply(&entry, |_| true);
                other.apply(&entry, |_| true);
            }
            assert_eq!(list(&own), own_before);
            assert!(missing_changes(&other_before, &list(&other)).is_empty());
            let left = missing_changes(&own_before, &list(&other));
            assert!(left.iter().all(|change| other.removed().any(|id| id == change.node_id)));
            assert!(other.members().all(|member| other.removed().all(|id| id != member.id)));
        }
    }
}
