//! The selection of one member by its Raft role.

use anyhow::{Context as _, Result, bail};
use retcd_api::etcdserverpb::{StatusRequest, StatusResponse};

use crate::client::{Method, call};
use crate::endpoint::Endpoint;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Role {
    Leader,
    Follower,
}

impl Role {
    /// The first endpoint whose member has this role now.
    pub(crate) fn find(self, endpoints: Vec<Endpoint>) -> Result<Endpoint> {
        for endpoint in endpoints {
            let status = call(&endpoint, Method::Status, &StatusRequest::default())
                .with_context(|| format!("cannot get the status of {}", endpoint.address))?;
            if Role::of(&status) == Some(self) {
                return Ok(endpoint);
            }
        }
        match self {
            Role::Leader => bail!("none of the endpoints is the leader"),
            Role::Follower => bail!("none of the endpoints is a follower"),
        }
    }

    /// `None` for a learner, and during an election.
    fn of(status: &StatusResponse) -> Option<Role> {
        if status.leader == 0 || status.is_learner {
            return None;
        }
        let is_leader = status.header.as_ref()?.member_id == status.leader;
        Some(if is_leader { Role::Leader } else { Role::Follower })
    }
}
