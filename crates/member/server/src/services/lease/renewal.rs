//! Renewal of a batch of leases, from the client's request to a TTL for each.
//!
//! An attempt, at this leader or forwarded, either renews a lease or says nothing about it. Whether a lease is gone is decided
//! here, by this member's own state as of a [`Confirmation`]. A lease that is neither renewed nor gone is tried again: it has expired
//! and waits for its revocation, its grant is not applied yet, or the leader changes.

use std::sync::Arc;

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_http_server::grpc::Credentials;
use retcd_replica::leases::revoke_if_expired;
use retcd_replica::{Confirmation, LeaseState};
use retcd_state_machine::auth::{Action, Identity};
use retcd_state_machine::{NoStoreLock, Rejection};

use super::attempts::Attempts;
use super::forwarder;
use crate::calls::guard;
use crate::node::Request;
use crate::services::{Services, legacy_access};

/// The TTLs for a prefix of a batch, and the error, if any, for the first lease after that prefix.
pub(super) struct Outcome {
    /// In seconds; 0 for a lease that is gone.
    pub(super) ttls: Vec<i64>,
    pub(super) error: Option<RpcError>,
}

impl From<RpcError> for Outcome {
    fn from(error: RpcError) -> Self {
        Outcome { ttls: Vec::new(), error: Some(error) }
    }
}

/// Renews a client's leases, up to the first one for which it has no permission.
pub(super) async fn for_client(
    services: &Arc<Services>,
    credentials: &Credentials,
    leases: &[i64],
) -> Outcome {
    if !services.reader.auth_is_enabled() || services.config.allows_legacy_access {
        return until_decided(services, leases, None, Route::Any).await;
    }
    // Boxed, to keep the future small while authentication is off.
    match Box::pin(authorize(services, credentials, leases)).await {
        Ok((confirmation, denial)) => {
            let permitted = &leases[..denial.as_ref().map_or(leases.len(), |(at, _)| *at)];
            let outcome = until_decided(services, permitted, Some(confirmation), Route::Any).await;
            let denial = denial.map(|(_, rejection)| RpcError::from(&rejection));
            Outcome { error: outcome.error.or(denial), ..outcome }
        }
        Err(error) => {
            legacy_access::log_refusal(services, &error, "LeaseKeepAlive", None);
            error.into()
        }
    }
}

/// Renews one lease for a follower that does not check itself whether the lease is gone. Returns its TTL, or 0 if it is gone.
///
/// # Errors
/// [`RpcError::NotLeader`], or a timeout.
pub(in crate::services) async fn for_trusting_follower(
    services: &Arc<Services>,
    lease: i64,
) -> Result<i64, RpcError> {
    let Outcome { ttls, error } = until_decided(services, &[lease], None, Route::Local).await;
    error.map_or_else(|| Ok(ttls[0]), Err)
}

/// Tries once to renew the leases as the leader. Returns the TTL of each lease, 0 if it was not renewed. `confirmation` is reused if
/// this member obtained it as the leader of the current term, and replaced otherwise.
pub(in crate::services) async fn as_leader(
    services: &Services,
    leases: &[i64],
    confirmation: &mut Option<Confirmation>,
) -> Result<Vec<i64>, RpcError> {
    let node = &services.node;
    let term = node.status.leading_term().ok_or(RpcError::NotLeader)?;
    let confirmed = match confirmation.filter(|confirmed| confirmed.is_of_leader(term)) {
        Some(confirmed) => confirmed,
        None => *confirmation.insert(node.renewals.confirm().await?),
    };
    retcd_failpoints::hit("beforeCheckpointInLeaseRenew");
    let mut renewed = node.renewals.renew_leases(confirmed, leases);
    let refused = leases.iter().zip(&renewed).filter(|(_, renewed)| renewed.is_none());
    revoke_if_expired(&services.reader, refused.map(|(id, _)| *id), node.local.now(), |revoke| {
        node.proposer.propose_expiry(term, revoke);
    });
    let checkpointed = leases.iter().zip(&renewed).filter_map(|(&id, renewed)| {
        let is_checkpointed = renewed.is_some_and(|renewed| renewed.needs_checkpoint_clear);
        is_checkpointed.then_some(pb::LeaseCheckpoint { id, remaining_ttl: 0 })
    });
    let checkpoints: Vec<_> = checkpointed.collect();
    if !checkpoints.is_empty() {
        let is_cleared = Box::pin(clear_checkpoints(services, checkpoints)).await.is_ok();
        for renewed in &mut renewed {
            renewed.take_if(|renewed| renewed.needs_checkpoint_clear && !is_cleared);
        }
    }
    node.local.metrics().lease_renewed_total.add(renewed.iter().flatten().count() as u64);
    Ok(renewed.into_iter().map(|renewed| renewed.map_or(0, |renewed| renewed.ttl_secs)).collect())
}

/// Clears the stored remaining time of renewed leases. This must be applied before the client gets the response, or a new leader
/// could expire a lease too early. It fails if one of them was revoked meanwhile.
async fn clear_checkpoints(
    services: &Services,
    checkpoints: Vec<pb::LeaseCheckpoint>,
) -> Result<(), RpcError> {
    let request = pb::LeaseCheckpointRequest { checkpoints };
    services.node.proposer.propose(Request::LeaseCheckpoint, &request, None)?.await.map(drop)
}

/// Whether a renewal may be forwarded to the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Any,
    /// The request was forwarded already.
    Local,
}

async fn until_decided(
    services: &Arc<Services>,
    leases: &[i64],
    mut confirmation: Option<Confirmation>,
    route: Route,
) -> Outcome {
    let node = &services.node;
    let mut ttls = vec![0; leases.len()];
    // The undecided leases, and their positions.
    let mut open = leases.to_vec();
    let mut positions: Vec<usize> = (0..leases.len()).collect();
    let decide = async {
        let mut attempts = Attempts::new(services);
        while !open.is_empty() {
            let renewed = match as_leader(services, &open, &mut confirmation).await {
                Err(RpcError::NotLeader) if route == Route::Any => {
                    forwarder::renew(services, &open).await
                }
                renewed => Some(renewed?),
            };
            // As in etcd, a client waits for a revocation as long as it takes. An error would end the renewals of its other leases.
            if renewed.is_some() && route == Route::Any {
                attempts.extend_deadline();
            }
            for (position, ttl) in positions.iter().zip(renewed.unwrap_or_default()) {
                ttls[*position] = ttl;
            }
            positions.retain(|position| ttls[*position] == 0);
            if positions.is_empty() {
                break;
            }
            let confirmed = match confirmation {
                Some(confirmed) => confirmed,
                None => *confirmation.insert(node.renewals.confirm().await?),
            };
            open = positions.iter().map(|position| leases[*position]).collect();
            let mut states = node.replica.lease_states(confirmed, &open).into_iter();
            positions.retain(|_| states.next() != Some(LeaseState::Gone));
            open = positions.iter().map(|position| leases[*position]).collect();
            if !open.is_empty() {
                attempts.pause().await?;
            }
        }
        Ok(())
    };
    let error = decide.await.err();
    ttls.truncate(positions.first().copied().unwrap_or(leases.len()));
    Outcome { ttls, error }
}

/// Checks that the client may write all keys of each lease, taking into account every entry committed before its request.
/// Returns the confirmation used, and the position and rejection of the first denied lease.
async fn authorize(
    services: &Services,
    credentials: &Credentials,
    leases: &[i64],
) -> Result<(Confirmation, Option<(usize, Rejection)>), RpcError> {
    let (node, reader) = (&services.node, &services.reader);
    let mut attempts = Attempts::new(services);
    let mut caller = guard::authenticate_with(&services.calls, credentials).await?;
    guard::check_authenticated(&services.calls, caller.as_ref())?;
    let confirmation = node.renewals.confirm().await?;
    loop {
        let is_applied = reader.applied_index() >= confirmation.index();
        if let Some(keys) = node.replica.unapplied_keys(confirmation, leases) {
            if caller.as_ref().is_some_and(|caller| caller.revision != reader.auth_revision()) {
                caller = guard::authenticate_with(&services.calls, credentials).await?;
            }
            let may_write = |key| {
                let put = pb::PutRequest { key, ..Default::default() };
                reader.permit(caller.as_ref(), Action::Put(&put)).is_ok()
            };
            let denial = first_denial(services, caller.as_ref(), leases);
            // Deny only from applied state: an unapplied entry may detach the forbidden key, or fail to attach it.
            if is_applied || denial.is_none() && keys.into_iter().all(may_write) {
                return Ok((confirmation, denial));
            }
        }
        attempts.pause().await?;
    }
}

fn first_denial(
    services: &Services,
    caller: Option<&Identity>,
    leases: &[i64],
) -> Option<(usize, Rejection)> {
    let _no_store = NoStoreLock::enter();
    leases.iter().enumerate().find_map(|(position, lease)| {
        Some((position, services.reader.permit(caller, Action::ChangeLease(*lease)).err()?))
    })
}
