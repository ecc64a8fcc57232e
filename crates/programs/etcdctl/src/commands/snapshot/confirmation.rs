//! Confirms that a member has all acknowledged writes, before its snapshot is requested.
//!
//! A linearizable read at the member proves that. A learner refuses such a read, and so does any
//! member during a CORRUPT alarm. So a member also counts as current once it has applied as many
//! entries of the same log as a member that has served one.

use std::time::{Duration, Instant};

use retcd_api::etcdserverpb::StatusResponse;
use retcd_client::{Client, Get};
use retcd_command_line::Failure;
use retcd_health::facts::MemberFacts;

use super::{interrupted, refused};
use crate::connector::Connector;
use crate::diagnosis::Denial;
use crate::survey::{self, Survey};

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Returns false if no quorum can be found. `client` has the member as its only endpoint.
///
/// # Errors
/// The member is not confirmed although another one has a leader; it refuses the user.
pub(super) async fn is_current(connector: &Connector, client: &Client) -> Result<bool, Failure> {
    // This waits for the connection as the snapshot would, so a late member is not taken for cut off.
    let own = client.status().await.map_err(|error| refused(&error))?;
    let own_id = own.header.unwrap_or_default().member_id;
    let client = client.with_timeout(survey::time_limit(connector));
    let began = Instant::now();
    let mut needed: Option<StatusResponse> = None;
    loop {
        match client.range(Get::key("health").count_only()).await {
            Ok(_) => return Ok(true),
            Err(error) if Denial::of(&error).is_some() => return Err(refused(&error)),
            Err(_) => {}
        }
        let survey = survey::quick(connector).await;
        // Within a term the first position stays the target, so that writes cannot outrun a member.
        if let Some(current) = current_status(&survey).await
            && needed.as_ref().is_none_or(|it| it.raft_term != current.raft_term)
        {
            needed = Some(current);
        }
        if let Some(needed) = &needed
            && client.status().await.is_ok_and(|own| has_reached(&own, needed))
        {
            return Ok(true);
        }
        let is_led = |it: &&MemberFacts| it.id() != own_id && it.has_leader() == Some(true);
        let Some(other) = survey.facts.members.iter().find(is_led) else { return Ok(false) };
        // An election may have just ended, or the other member may be about to notice a lost quorum.
        if began.elapsed() >= connector.command_timeout {
            return Err(interrupted(format!(
                "this member may lack acknowledged writes, and {} has a leader: save the snapshot \
                 there, or accept stale data with --consistency=s",
                other.name
            )));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Indexes are comparable only under one leader: a forced or restored cluster has another log.
fn has_reached(own: &StatusResponse, current: &StatusResponse) -> bool {
    own.leader != 0
        && (own.leader, own.raft_term) == (current.leader, current.raft_term)
        && own.raft_applied_index >= current.raft_applied_index
}

/// The status of a member after it has served a linearizable read.
async fn current_status(survey: &Survey) -> Option<StatusResponse> {
    // etcd 3.4 answers the survey's read without asking a quorum.
    let is_reliable = |status: &StatusResponse| !status.version.starts_with("3.4.");
    let reply = survey.replies.iter().find(|reply| {
        let is_member =
            |it: &MemberFacts| it.seen.endpoint == reply.endpoint() && it.serves_reads();
        reply.status.as_ref().is_ok_and(is_reliable) && survey.facts.members.iter().any(is_member)
    })?;
    reply.link.quick_client().ok()?.status().await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_log_of_another_leader_confirms_nothing() {
        let at = |leader, raft_term, raft_applied_index| StatusResponse {
            leader,
            raft_term,
            raft_applied_index,
            ..StatusResponse::default()
        };
        let owns = [at(1, 3, 15), at(1, 3, 14), at(0, 2, 38), at(2, 3, 38), at(1, 2, 38)];
        let reached = owns.map(|own| has_reached(&own, &at(1, 3, 15)));
        assert_eq!(reached, [true, false, false, false, false]);
    }
}
