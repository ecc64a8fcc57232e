//! `--allow-legacy-access`: opens the member list, the status and lease renewals to all clients.
//!
//! Patroni 4.0 needs the first to start. It never logs in again for a renewal, and demotes its
//! primary when one is refused.

use retcd_api::error::RpcError;
use retcd_http_server::grpc::Metadata;

use super::Services;
use crate::calls::guard;

const HIDDEN_ERROR: &str = "etcdserver: this member is unfit to serve; log in to see why";

/// Requires a login, unless the flag is set. Then an expired token is accepted too, as in etcd
/// 3.5.1. `call` is for the log.
pub(super) async fn check(
    services: &Services,
    metadata: &Metadata,
    call: &'static str,
) -> Result<(), RpcError> {
    if services.config.allows_legacy_access {
        return Ok(());
    }
    let outcome = guard::require_authenticated(&services.calls, metadata).await;
    let client = metadata.origin.as_ref().map(|origin| &*origin.host);
    outcome.map(drop).inspect_err(|error| log_refusal(services, error, call, client))
}

/// Names the flag if a call has failed for the lack of a login.
pub(super) fn log_refusal(
    services: &Services,
    error: &RpcError,
    call: &'static str,
    client: Option<&str>,
) {
    if matches!(error, RpcError::UserEmpty | RpcError::InvalidAuthToken)
        && services.legacy_refusals.lock().is_due()
    {
        tracing::warn!(
            call,
            client,
            "refused a call without a valid login; if the client relies on an older etcd, which \
             serves this call to anyone, set --allow-legacy-access"
        );
    }
}

/// Leaves a client without a login only the errors that etcd has: alarms and a missing leader.
/// The others may name files and keys.
pub(super) async fn hide_details(
    services: &Services,
    metadata: &Metadata,
    errors: &mut Vec<String>,
) {
    if services.config.allows_legacy_access
        && !errors.iter().all(|error| is_public(error))
        && guard::require_authenticated(&services.calls, metadata).await.is_err()
    {
        errors.retain(|error| is_public(error));
        errors.push(HIDDEN_ERROR.to_owned());
    }
}

fn is_public(error: &str) -> bool {
    error == RpcError::NoLeader.message()
        || error.starts_with("memberID:")
        || error.starts_with("alarm:")
}
