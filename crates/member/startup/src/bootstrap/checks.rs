//! Checks that a member may take part in its cluster.

use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_config::Config;
use retcd_net::Dialer;
use retcd_state_machine::cluster::Member;
use retcd_telemetry::reminder::Reminder;

use super::error::Error;
use crate::context::StartContext;
use crate::etcd_members::{Survey, VERSION_TIMEOUT, survey};
use crate::member_profile::own_id;
use crate::replacement::waiting_host_at;
use crate::waiting_ports::WaitingPorts;

/// Fails if one of these members answers as etcd 3.4 or older.
pub async fn refuse_old_members(
    members: &[Member],
    own: Option<u64>,
    dialer: &Dialer,
) -> Result<(), Error> {
    match survey(members, own, dialer, VERSION_TIMEOUT).await {
        Survey::Old { url, version } => Err(Error::OldMember { url, version }),
        Survey::Inconclusive | Survey::NoneFound => Ok(()),
    }
}

/// As [`refuse_old_members`], but waits while silent voters could run etcd 3.4. For a member that
/// is about to convert its data, and that no peer has answered yet.
pub(super) async fn rule_out_old_members(
    members: &[Member],
    config: &Config,
    context: &StartContext<'_>,
) -> Result<(), Error> {
    const PAUSE: Duration = Duration::from_millis(200);
    const WAITING: &str = "this member waits until a quorum confirms a version newer than etcd \
                           3.4; start the other members, or use --force-new-cluster if they are lost";
    if members.is_empty() {
        return Ok(());
    }
    // A restart does not need --initial-advertise-peer-urls, so only the files identify this member.
    let own = own_id(&context.profile.layout);
    let ports = WaitingPorts::new(config, context.client_listeners);
    let (mut answers, mut warning, mut limit) = (None, Reminder::default(), VERSION_TIMEOUT);
    loop {
        match survey(members, own, context.dialer, limit).await {
            Survey::Old { url, version } => return Err(Error::OldMember { url, version }),
            Survey::NoneFound => return Ok(()),
            Survey::Inconclusive => limit = config.peer_timeout().max(limit),
        }
        // Members that migrate together would otherwise wait for each other.
        if answers.is_none() {
            let sign = Some("it has the data of an etcd member".to_owned());
            // The flag has the new URLs of a member that has moved while it was down.
            let mut urls = config.initial_advertise_peer_urls.to_strings();
            let listed = members.iter().filter(|member| Some(member.id) == own);
            urls.extend(listed.flat_map(|member| member.peer_urls.clone()));
            let host = waiting_host_at(urls, context.profile.kind, sign);
            answers = Some(context.serve_as(Some(&host), config).map_err(Error::Listen)?);
        }
        ports.set_reason(WAITING, RpcError::NoLeader);
        if warning.is_due() {
            tracing::warn!("{WAITING}");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

pub fn check_pin(config: &Config, found: u64) -> Result<(), Error> {
    let other = config.joining.cluster_id.filter(|pinned| *pinned != found);
    other.map_or(Ok(()), |pinned| Err(Error::NotPinnedCluster { pinned, found }))
}
