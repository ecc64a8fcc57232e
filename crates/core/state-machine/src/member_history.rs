//! [`MemberHistory`]: computes the members from a Raft snapshot and the entries after it, without a database.
//!
//! Up to 3.6, etcd does the same at each start, so the copy in its database may be wrong without anybody noticing:
//!
//! | releases | the database |
//! |---|---|
//! | 3.4 | has no Raft configuration, and may be ahead of its own applied index |
//! | 3.5.1 to 3.5.19 | misses promotions; 3.5.1 misses every change of a member, also its name and client URLs |
//! | up to 3.5.23 | passes such records on to new members |
//! | up to 3.5.25 | may list members from before a restore or `--force-new-cluster` |
//! | up to 3.5.30 and 3.6.11 | lists a learner as a voter after `member update` |

use prost::Message;
use retcd_api::etcdserverpb as pb;
use retcd_api::raftpb::{ConfChange, ConfState, Entry, EntryType};

use crate::cluster::{Cluster, Member};
use crate::v2;

/// The membership as of some entry.
#[derive(Debug)]
pub struct MemberHistory(Cluster);

impl MemberHistory {
    /// The members of a snapshot: those of `conf_state`, each with its record if `record` has one.
    pub fn new(
        conf_state: &ConfState,
        record: impl Fn(u64) -> Option<Member>,
        removed: impl IntoIterator<Item = u64>,
    ) -> Self {
        let member = |&id: &u64| Member {
            id,
            is_learner: conf_state.learners.contains(&id),
            ..record(id).unwrap_or_default()
        };
        let members = conf_state.voters.iter().chain(&conf_state.learners).map(member);
        MemberHistory(Cluster::of(members, removed))
    }

    /// Applies the next entry. The log also has the changes that the cluster has refused.
    ///
    /// The limit of learners is a flag that the log does not name. So a further learner counts only if `was_member` knows its id.
    pub fn apply(&mut self, entry: &Entry, was_member: impl Fn(u64) -> bool) {
        let cluster = &mut self.0;
        if entry.r#type() == EntryType::EntryConfChange {
            let Ok(change) = ConfChange::decode(entry.data.clone()) else { return };
            let learners_max = if was_member(change.node_id) { usize::MAX } else { 1 };
            if matches!(cluster.check(&change, learners_max), Ok(Ok(()))) {
                cluster.apply(&change).expect("the check has read the change");
            }
        } else if let Some(v2::Request::Metadata { path, value }) = v2::Request::decode(&entry.data)
        {
            cluster.apply_v2(&path, &value);
        } else if let Ok(request) = pb::InternalRaftRequest::decode(entry.data.clone())
            && let Some(attributes) = &request.cluster_member_attr_set
        {
            cluster.set_attributes(attributes);
        }
    }

    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.0.members()
    }

    /// The ids that can never be used again.
    pub fn removed(&self) -> impl Iterator<Item = u64> {
        self.0.removed()
    }

    pub fn conf_state(&self) -> ConfState {
        let ids = |are_learners| {
            self.members().filter(|it| it.is_learner == are_learners).map(|it| it.id).collect()
        };
        ConfState { voters: ids(false), learners: ids(true), ..ConfState::default() }
    }
}
