//! Members that join a cluster by themselves, with `--join`.

use retcd_api::etcdserverpb::cluster_client::ClusterClient;
use retcd_api::etcdserverpb::{Member, MemberListRequest};

use crate::wait::Deadline;

use super::node::{Node, State};
use super::{CLUSTER_TIMEOUT, Cluster, MemberPlan, with_timeout};

impl Cluster {
    /// Starts a machine that joins by itself. Returns its slot at once: see [`Self::joined`].
    pub fn join(&mut self, plan: MemberPlan) -> usize {
        let slot = self.nodes.len();
        let mut node = Node::new(slot, plan, &self.network);
        node.bootstrap_flags = self.join_flags();
        node.start(&self.network);
        self.nodes.push(node);
        slot
    }

    /// Waits until a member has done all that belongs to joining, and has applied all that was committed before.
    pub async fn joined(&mut self, slot: usize) {
        let deadline = Deadline::after(CLUSTER_TIMEOUT);
        while !self.has_joined(slot).await {
            self.check(&deadline, &[slot], || format!("member {slot} does not join"));
            tokio::time::sleep(deadline.pause()).await;
        }
    }

    async fn has_joined(&mut self, slot: usize) -> bool {
        let (Ok(_), Some(members)) = (self.status(slot).await, self.members(slot).await) else {
            return false;
        };
        let node = &self.nodes[slot];
        let is_done = |member: &Member| {
            member.peer_ur_ls == [node.advertised_peer_url()]
                && member.is_learner == node.plan.has_flag("--observer")
                && member.name == node.name()
        };
        members.iter().any(|member| member.id == node.id && is_done(member))
            && !node.data_dir().join("replacement.json").exists()
    }

    /// The members, by a linearizable call to one of them.
    pub async fn members(&self, slot: usize) -> Option<Vec<Member>> {
        let mut cluster = ClusterClient::new(self.channel(slot));
        let list = cluster.member_list(MemberListRequest { linearizable: true });
        with_timeout(list).await.ok().map(|list| list.members)
    }

    /// Kills a member and deletes all its files.
    ///
    /// # Panics
    /// They cannot be deleted.
    pub fn destroy(&mut self, slot: usize) {
        self.kill(slot);
        std::fs::remove_dir_all(self.data_dir(slot)).expect("the files can be deleted");
    }

    /// Forgets a member that the cluster has removed by itself, or never admitted.
    pub fn forget(&mut self, slot: usize) {
        self.nodes[slot].state = State::Removed;
    }

    /// `--join` with all current members.
    pub(super) fn join_flags(&self) -> Vec<String> {
        let urls: Vec<String> = self.slots().into_iter().map(|slot| self.peer_url(slot)).collect();
        vec!["--join".to_owned(), urls.join(",")]
    }
}
