//! Confirms that a member has all acknowledged writes, before its snapshot is requested.
//!
//! A linearizable read at the member proves that. A learner refuses such a read, and so does any
//! member during a CORRUPT alarm. So a member also counts as current once it has applied as many
//! entries as a member that has served one.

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
    let mut needed = None;
    loop {
        match client.range(Get::key("health").count_only()).await {
            Ok(_) => return Ok(true),
            Err(error) if Denial::of(&error).is_some() => return Err(refused(&error)),
            Err(_) => {}
        }
        let survey = survey::quick(connector).await;
        needed = needed.or(current_index(&survey).await);
        if let Some(index) = needed
            && client.status().await.is_ok_and(|own| own.raft_applied_index >= index)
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

/// The applied index of a member after it has served a linearizable read.
async fn current_index(survey: &Survey) -> Option<u64> {
    // etcd 3.4 answers the survey's read without asking a quorum.
    let is_reliable = |status: &StatusResponse| !status.version.starts_with("3.4.");
    let reply = survey.replies.iter().find(|reply| {
        let is_member =
            |it: &MemberFacts| it.seen.endpoint == reply.endpoint() && it.serves_reads();
        reply.status.as_ref().is_ok_and(is_reliable) && survey.facts.members.iter().any(is_member)
    })?;
    Some(reply.client.as_ref()?.status().await.ok()?.raft_applied_index)
}
