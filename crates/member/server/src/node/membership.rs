//! [`Membership`]: the members of the cluster, and the connections to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use retcd_api::retcdpb::MemberConditions;
use retcd_config::logging;
use retcd_peer::{MemberClient, Network, client};
use retcd_replica::Replica;
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::local_member::LocalMember;
use super::mailbox::ReplyTo;

pub(crate) struct Membership {
    pub(super) local: Arc<LocalMember>,
    pub(super) replica: Arc<Replica<ReplyTo>>,
    pub(super) reader: Reader,
    pub(super) network: Network,
    /// Other members as the network knows them, with their URLs.
    pub(super) peers: Mutex<BTreeMap<u64, Vec<String>>>,
    /// The members as of the applied index, including this one.
    pub(super) members: Mutex<BTreeMap<u64, Member>>,
    /// Ids of removed members; they never come back.
    pub(super) removed: RwLock<BTreeSet<u64>>,
    /// This member was removed: it must stop.
    pub(super) is_removed: CancellationToken,
    pub(super) publications_changed: Notify,
}

impl Membership {
    pub(crate) fn network(&self) -> &Network {
        &self.network
    }

    /// Adds members to the network, or updates their URLs. At a start this comes before the log is applied.
    pub(crate) fn add_peers<'a>(&self, members: impl IntoIterator<Item = &'a Member>) {
        let mut peers = self.peers.lock();
        for member in members.into_iter().filter(|member| member.id != self.local.ids.member) {
            match peers.get(&member.id) {
                None => self.network.add_peer(member.id, &member.peer_urls),
                Some(urls) if *urls == member.peer_urls => continue,
                Some(_) => self.network.update_peer(member.id, &member.peer_urls),
            }
            peers.insert(member.id, member.peer_urls.clone());
        }
    }

    /// Initializes the peers and the cached member lists from the state machine at startup.
    pub(crate) fn load_members(&self) {
        let members = self.reader.members();
        self.add_peers(&members);
        *self.members.lock() = members.into_iter().map(|member| (member.id, member)).collect();
        self.removed.write().extend(self.reader.removed_members());
    }

    /// Updates everything that depends on the members after a membership change.
    pub(super) fn members_changed(&self) {
        let own = self.local.ids.member;
        let members = self.reader.members();
        self.add_peers(&members);
        self.log_changes(members);
        self.network.note_history_change();
        let removed = self.reader.removed_members();
        let mut peers = self.peers.lock();
        for id in removed.iter().filter(|id| peers.remove(id).is_some()) {
            self.network.remove_peer(*id);
        }
        drop(peers);
        let is_removed = removed.contains(&own);
        self.removed.write().extend(removed);
        if is_removed {
            self.note_removal();
        }
    }

    /// Logs how the members differ from those that were known before.
    fn log_changes(&self, members: Vec<Member>) {
        let cluster_id = format!("{:x}", self.local.ids.cluster);
        let local_member_id = format!("{:x}", self.local.ids.member);
        let mut known = self.members.lock();
        let now: BTreeMap<_, _> = members.into_iter().map(|member| (member.id, member)).collect();
        for member in known.values().filter(|member| !now.contains_key(&member.id)) {
            tracing::info!(
                cluster_id,
                local_member_id,
                removed_remote_peer_id = %format!("{:x}", member.id),
                removed_remote_peer_urls = %logging::strings(&member.peer_urls),
                removed_remote_peer_is_learner = member.is_learner,
                "removed member"
            );
        }
        for member in now.values() {
            let id = format!("{:x}", member.id);
            match known.get(&member.id) {
                None => tracing::info!(
                    cluster_id,
                    local_member_id,
                    added_peer_id = id,
                    added_peer_peer_urls = %logging::strings(&member.peer_urls),
                    added_peer_is_learner = member.is_learner,
                    "added member"
                ),
                Some(before) if before.is_learner && !member.is_learner => {
                    tracing::info!(
                        cluster_id,
                        local_member_id,
                        promoted_member_id = id,
                        "promote member"
                    );
                }
                Some(before) if before.peer_urls != member.peer_urls => tracing::info!(
                    cluster_id,
                    local_member_id,
                    updated_remote_peer_id = id,
                    updated_remote_peer_urls = %logging::strings(&member.peer_urls),
                    updated_remote_peer_is_learner = member.is_learner,
                    "updated member"
                ),
                Some(_) => {}
            }
        }
        *known = now;
    }

    pub(super) fn note_removal(&self) {
        if !self.is_removed.is_cancelled() {
            tracing::warn!(
                local_member_id = %format!("{:x}", self.local.ids.member),
                "the member has been permanently removed from the cluster"
            );
            self.is_removed.cancel();
        }
    }

    /// Fires when this member was removed from the cluster.
    pub(crate) fn removal(&self) -> &CancellationToken {
        &self.is_removed
    }

    /// A publication was applied, or a database installed.
    pub(super) fn note_publication(&self) {
        self.publications_changed.notify_one();
        self.network.note_history_change();
    }

    /// Completes when the members' published attributes may have changed since the last call. Only one task may wait.
    pub(crate) fn publications_changed(&self) -> impl Future<Output = ()> {
        self.publications_changed.notified()
    }

    /// How many members the network knows, this one included.
    pub(crate) fn members_known(&self) -> usize {
        self.peers.lock().len() + 1
    }

    /// A client for another member's peer port.
    pub(crate) fn client_of(&self, member: &Member) -> MemberClient {
        self.network.client(member.id, &member.peer_urls)
    }

    /// Requests another member's state. `None` from an etcd member.
    pub(crate) async fn state_of(
        &self,
        member: &Member,
        limit: Duration,
    ) -> Result<Option<MemberConditions>, client::Error> {
        let other = self.client_of(member);
        other.ask(limit, |client| client.state(self.network.credential(client.url))).await
    }

    /// A client for the leader's peer port. It has no URL without a leader, or when this member
    /// leads.
    pub(crate) fn leader_client(&self) -> MemberClient {
        let leader = self.replica.leader().unwrap_or_default();
        let peers = self.peers.lock();
        self.network.client(leader, peers.get(&leader).map_or(&[], Vec::as_slice))
    }

    /// How many members, this one included, have been in contact for at least `lasting`.
    pub(crate) fn connected_count(&self, lasting: Duration) -> usize {
        self.network.connected_count(lasting) + 1
    }

    /// Whether this member is connected with enough others to elect a leader.
    pub(crate) fn has_quorum(&self) -> bool {
        self.has_quorum_since(Duration::ZERO)
    }

    pub(super) fn has_quorum_since(&self, waited: Duration) -> bool {
        let mut voters = self.reader.members();
        voters.retain(|member| !member.is_learner);
        let is_connected = |voter: &&Member| {
            voter.id == self.local.member_id() || self.is_connected_since(voter.id, waited)
        };
        voters.is_empty() || voters.iter().filter(is_connected).count() > voters.len() / 2
    }

    pub(super) fn is_connected_since(&self, id: u64, waited: Duration) -> bool {
        let since = self.network.active_since(id);
        since.is_some_and(|since: Instant| since.elapsed() >= waited)
    }

    /// Whether the voters that this member is connected to are a quorum without it.
    pub(crate) fn others_have_quorum(&self) -> bool {
        let mut voters = self.reader.members();
        voters.retain(|member| !member.is_learner);
        let majority = voters.len() / 2 + 1;
        voters.retain(|voter| self.network.active_since(voter.id).is_some());
        voters.len() >= majority
    }
}
