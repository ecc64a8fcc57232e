//! Dispatch of gRPC methods to the functions of the services.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use retcd_api::error::{Code, RpcError};
use retcd_http_server::grpc::{Body, Metadata};
use retcd_ports::calls::{Call, Requests};
use retcd_routes::{LimitedMember, Rpc};
use retcd_telemetry::metrics::{Metrics, timeline};

use super::{
    Services, auth, cluster, election, grpc_health, inspection, kv, lease, limits, lock,
    maintenance, snapshot, values, watch,
};
use crate::calls::attribution::AttributedCall;
use crate::calls::logged_calls::{self, LoggedCall};
use crate::calls::{Answer, decode, guard, slow_calls};
use crate::health::{migration, overview, verdict};
use crate::membership::admission;

/// How often a call is executed while users or roles keep changing.
const ATTEMPTS_MAX: usize = 4;

/// Executes a unary call, and logs it if it was slow. `remote` is the client's address for the log.
pub(crate) async fn execute(
    services: &Services,
    call: &mut Call<&Metrics>,
    metadata: &Metadata,
    request: Bytes,
    remote: Option<SocketAddr>,
) -> Result<Answer, RpcError> {
    let mut logged =
        LoggedCall::begin(&services.calls, call.rpc, metadata, &request, call.started());
    let attributed = AttributedCall {
        calls: &services.calls,
        rpc: call.rpc,
        metadata,
        request: &request,
        started: call.started(),
    };
    let mut attempts = 1..ATTEMPTS_MAX;
    let outcome = loop {
        match execute_traced(services, call, metadata, request.clone()).await {
            // The call was refused without any effect, because users or roles changed meanwhile.
            Err(RpcError::AuthOldRevision)
                if guard::has_current_auth_revision(&services.calls, metadata)
                    && attempts.next().is_some() => {}
            outcome => break outcome,
        }
    };
    logged.iter().for_each(LoggedCall::prepare_end);
    let took = call.answered();
    if let Some(logged) = &mut logged {
        logged.end(outcome.as_ref().map(Some), took);
    }
    attributed.end(&outcome, took);
    if took > services.config.warning_unary_request_duration {
        slow_calls::warn(call.rpc, took, remote, &request, &outcome);
    }
    outcome
}

/// Executes a call. If it is traced, records its proposal id, which links the trace to the stages of the write path.
async fn execute_traced(
    services: &Services,
    call: &mut Call<&Metrics>,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let rpc = call.rpc;
    let Some(traced) = &mut call.traced else {
        return unary(rpc, services, metadata, message).await;
    };
    let mut work = Box::pin(unary(rpc, services, metadata, message));
    std::future::poll_fn(|context| {
        // Discard any id left by another call on this thread.
        timeline::take_proposed();
        let outcome = work.as_mut().poll(context);
        if let Some(id) = timeline::take_proposed() {
            traced.proposed(id);
        }
        outcome
    })
    .await
}

/// Calls the function of a unary method.
///
/// The futures of rare or large methods are boxed: the largest unboxed one determines the size of every call's future,
/// which is moved when HTTP/2 spawns the call. As trait objects they are not inlined here either.
async fn unary(
    rpc: Rpc,
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    guard::require_leader(&services.calls, metadata).await?;
    guard::check_member(&services.calls, rpc, &message)?;
    if services.reader.is_reloading() && !rpc.is_served_by(LimitedMember::Arbiter) {
        Box::pin(guard::wait_for_index(&services.calls)).await?;
    }
    match rpc {
        Rpc::Put => kv::put(services, metadata, message).await,
        Rpc::Range => kv::range(services, metadata, message).await,
        Rpc::Txn => kv::txn(services, metadata, message).await,
        Rpc::DeleteRange => kv::delete_range(services, metadata, message).await,
        Rpc::Compact => kv::compact(services, metadata, message).boxed().await,
        Rpc::LeaseGrant => lease::grant(services, metadata, message).await,
        Rpc::LeaseRevoke => lease::revoke(services, metadata, message).await,
        Rpc::LeaseTimeToLive => lease::time_to_live(services, metadata, message).boxed().await,
        Rpc::LeaseLeases => lease::leases(services, metadata).boxed().await,
        Rpc::MemberAdd => cluster::member_add(services, metadata, message).boxed().await,
        Rpc::AddObserver => cluster::add_observer(services, metadata, message).boxed().await,
        Rpc::JoinToken => {
            admission::join_token(&services.calls, &services.join_tokens, metadata, message)
                .boxed()
                .await
        }
        Rpc::Conditions => verdict::conditions(&services.health, metadata, message).boxed().await,
        Rpc::ClusterHealth => verdict::health(&services.health, metadata).boxed().await,
        Rpc::Migration => migration::state(&services.health, metadata).boxed().await,
        Rpc::Overview => overview::overview(&services.health, metadata, message).boxed().await,
        Rpc::Kinds => inspection::kinds(services, metadata).boxed().await,
        Rpc::Search => inspection::search(services, metadata, message).boxed().await,
        Rpc::Decode => values::decode(services, metadata, message).boxed().await,
        Rpc::Limits => limits::list(services, metadata).boxed().await,
        Rpc::SetLimit => limits::set(services, metadata, message).boxed().await,
        Rpc::MemberRemove => cluster::member_remove(services, metadata, message).boxed().await,
        Rpc::MemberUpdate => cluster::member_update(services, metadata, message).boxed().await,
        Rpc::MemberList => cluster::member_list(services, metadata, message).boxed().await,
        Rpc::MemberPromote => cluster::member_promote(services, metadata, message).boxed().await,
        Rpc::Alarm => maintenance::alarm(services, metadata, message).boxed().await,
        Rpc::Status => maintenance::status(services, metadata).await,
        Rpc::Hash => maintenance::hash(services, metadata).boxed().await,
        Rpc::HashKv => maintenance::hash_kv(services, metadata, message).boxed().await,
        Rpc::MoveLeader => maintenance::move_leader(services, metadata, message).boxed().await,
        Rpc::TransferLeadership => {
            maintenance::transfer_leadership(services, metadata, message).boxed().await
        }
        Rpc::Downgrade => maintenance::downgrade(services, metadata, message).boxed().await,
        Rpc::Defragment => maintenance::defragment(services, metadata).boxed().await,
        Rpc::HealthCheck => grpc_health::check(services, message).boxed().await,
        Rpc::Children => inspection::children(services, metadata, message).boxed().await,
        Rpc::Usage => inspection::usage(services, metadata, message).boxed().await,
        Rpc::Changes => inspection::changes(services, metadata, message).boxed().await,
        Rpc::History => inspection::history(services, metadata, message).boxed().await,
        Rpc::Locks => inspection::locks(services, metadata, message).boxed().await,
        Rpc::Rules => inspection::rules(services, metadata).await,
        Rpc::HealthList => Ok(services.grpc_health.list()),
        Rpc::Lock => lock::lock(services, metadata, message).boxed().await,
        Rpc::Unlock => lock::unlock(services, metadata, message).boxed().await,
        Rpc::Campaign => election::campaign(services, metadata, message).boxed().await,
        Rpc::Proclaim => election::proclaim(services, metadata, message).boxed().await,
        Rpc::Leader => election::leader(services, metadata, message).boxed().await,
        Rpc::Resign => election::resign(services, metadata, message).boxed().await,
        Rpc::AuthEnable
        | Rpc::AuthDisable
        | Rpc::AuthStatus
        | Rpc::Authenticate
        | Rpc::UserAdd
        | Rpc::UserGet
        | Rpc::UserList
        | Rpc::UserDelete
        | Rpc::UserChangePassword
        | Rpc::UserGrantRole
        | Rpc::UserRevokeRole
        | Rpc::RoleAdd
        | Rpc::RoleGet
        | Rpc::RoleList
        | Rpc::RoleDelete
        | Rpc::RoleGrantPermission
        | Rpc::RoleRevokePermission => auth::unary(rpc, services, metadata, message).boxed().await,
        Rpc::RangeStream
        | Rpc::Watch
        | Rpc::LeaseKeepAlive
        | Rpc::Snapshot
        | Rpc::Observe
        | Rpc::HealthWatch => {
            unreachable!("streaming methods have functions of their own")
        }
    }
}

pub(crate) fn server_stream(
    rpc: Rpc,
    services: &Arc<Services>,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Body, RpcError> {
    let body = open_server_stream(rpc, services, metadata, message.clone());
    logged_calls::wrap(body, &services.calls, rpc, metadata, message)
}

fn open_server_stream(
    rpc: Rpc,
    services: &Arc<Services>,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Body, RpcError> {
    guard::check_member(&services.calls, rpc, &[])?;
    let body = match rpc {
        Rpc::RangeStream => {
            Ok(Body::Stream(Box::new(kv::RangeStream::open(services, metadata, message)?)))
        }
        Rpc::HealthWatch => {
            Ok(Body::Stream(Box::new(services.grpc_health.watch(&decode(message)?))))
        }
        Rpc::Observe => {
            Ok(Body::Stream(Box::new(election::Observe::open(services, metadata, message)?)))
        }
        Rpc::Snapshot => {
            Ok(Body::Stream(Box::new(snapshot::Snapshot::open(services, metadata, message)?)))
        }
        _ => Err(not_available(rpc)),
    }?;
    Ok(guard::RequireLeader::wrap(body, rpc, &services.calls, metadata))
}

pub(crate) fn bidi_stream(
    rpc: Rpc,
    services: &Arc<Services>,
    metadata: &Metadata,
    requests: Requests,
) -> Result<Body, RpcError> {
    guard::check_member(&services.calls, rpc, &[])?;
    let body = match rpc {
        Rpc::Watch => Ok(Body::Stream(Box::new(watch::Stream::open(services, metadata, requests)))),
        Rpc::LeaseKeepAlive => {
            Ok(Body::Stream(Box::new(lease::KeepAlive::open(services, metadata, requests))))
        }
        _ => Err(not_available(rpc)),
    }?;
    Ok(guard::RequireLeader::wrap(body, rpc, &services.calls, metadata))
}

fn not_available(rpc: Rpc) -> RpcError {
    RpcError::other(
        Code::Unimplemented,
        format!("{}/{} is not available in this release", rpc.service(), rpc.method()),
    )
}
