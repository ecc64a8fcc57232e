//! Checks before a call is served: leader, kind of member, quota, authentication and authorization.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb as pb;
use retcd_api::retcdpb::stamp::Kind;
use retcd_http_server::grpc::{Body, Credentials, MessageStream, Metadata, Origin};
use retcd_routes::{Effect, LimitedMember, Rpc};
use retcd_state_machine::auth::{Action, Identity};
use retcd_state_machine::stamps::Author;
use retcd_tokens::{Signer, Tokens};
use sha2::{Digest, Sha256};

use super::CallContext;
use crate::node::Status;

/// Refuses a call that requires a leader when this member knows none, and does not learn of one soon.
pub(crate) async fn require_leader(
    calls: &CallContext,
    metadata: &Metadata,
) -> Result<(), RpcError> {
    if metadata.requires_leader && calls.status.leader().is_none() {
        return Box::pin(calls.status.next_leader()).await;
    }
    Ok(())
}

/// Refuses a call that this member does not serve because it is an arbiter, a learner or a shadow, or waits for authentication to be
/// enabled.
pub(crate) fn check_member(calls: &CallContext, rpc: Rpc, request: &[u8]) -> Result<(), RpcError> {
    check_required_auth(calls)?;
    if !calls.local.profile().holds_keys && !rpc.is_served_by(LimitedMember::Arbiter) {
        return Err(no_keys());
    }
    let is_serializable = || pb::RangeRequest::decode(request).is_ok_and(|it| it.serializable);
    let is_served = match (&calls.shadow, rpc) {
        (None, _) => {
            !calls.status.is_promotable()
                || rpc.is_served_by(LimitedMember::Learner)
                || (rpc == Rpc::Range && is_serializable())
        }
        // Health checks of all members need these two. After a difference, a read cannot be linearizable.
        (Some(shadow), Rpc::Range | Rpc::RangeStream) => {
            shadow.problem().is_none() || is_serializable()
        }
        (Some(_), Rpc::Alarm) => pb::AlarmRequest::decode(request)
            .is_ok_and(|it| it.action == pb::alarm_request::AlarmAction::Get as i32),
        (Some(_), Rpc::MemberRemove) => pb::MemberRemoveRequest::decode(request)
            .is_ok_and(|it| it.id == calls.local.member_id()),
        (Some(_), _) => rpc.effect() == Effect::Read || rpc.is_served_by(LimitedMember::Shadow),
    };
    if is_served { Ok(()) } else { Err(RpcError::NotSupportedForLearner) }
}

/// An arbiter's error for calls that need keys. `Unavailable` makes clients retry a read at another endpoint.
pub(crate) fn no_keys() -> RpcError {
    RpcError::other(Code::Unavailable, "etcdserver: this member is an arbiter and holds no keys")
}

/// Ends a watch at a member that cannot apply entries. Go's client resumes the watch at another
/// endpoint after this error, but not after `NoLeader`.
pub(crate) fn no_entries() -> RpcError {
    let text = "etcdserver: this member's disk stalls or is full, try another endpoint";
    RpcError::other(Code::Unavailable, text)
}

/// A stream that requires a leader: ends with an error when there has been none for a while, or
/// when a disk keeps this member from applying the leader's entries.
pub(crate) struct RequireLeader {
    stream: Box<dyn MessageStream>,
    /// Set while the stream waits for a leader at its start.
    leader: Option<NextLeader>,
    /// `None` once the error is returned. The rest of an incomplete message may follow it.
    end: Option<BoxFuture<'static, RpcError>>,
}

type NextLeader = Pin<Box<dyn Future<Output = Result<(), RpcError>> + Send>>;

/// Waits for the error that ends a stream. `needs_entries` is true for a watch; a blocked member
/// can still forward lease renewals, for example.
async fn leader_error(status: Arc<Status>, needs_entries: bool) -> RpcError {
    loop {
        if status.has_lost_leader() {
            return RpcError::NoLeader;
        }
        if needs_entries && status.is_blocked() {
            return no_entries();
        }
        status.leader_problem().await;
    }
}

impl RequireLeader {
    /// Wraps the stream if its client requires a leader.
    pub(crate) fn wrap(body: Body, rpc: Rpc, calls: &CallContext, metadata: &Metadata) -> Body {
        match body {
            Body::Stream(stream) if metadata.requires_leader => {
                let status = calls.status.clone();
                let is_leaderless = status.leader().is_none();
                let leader = is_leaderless.then(|| -> NextLeader {
                    let status = status.clone();
                    Box::pin(async move { status.next_leader().await })
                });
                let end = Box::pin(leader_error(status, rpc == Rpc::Watch));
                Body::Stream(Box::new(RequireLeader { stream, leader, end: Some(end) }))
            }
            body => body,
        }
    }
}

impl MessageStream for RequireLeader {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        if let Some(leader) = &mut self.leader {
            if let Err(error) = ready!(leader.as_mut().poll(context)) {
                return Poll::Ready(Some(Err(error)));
            }
            self.leader = None;
        }
        if let Some(end) = &mut self.end
            && let Poll::Ready(error) = end.as_mut().poll(context)
        {
            self.end = None;
            return Poll::Ready(Some(Err(error)));
        }
        self.stream.poll_messages(context)
    }

    fn poll_ending(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(end) = &mut self.end {
            let Poll::Ready(error) = end.as_mut().poll(context) else {
                return self.stream.poll_ending(context);
            };
            *end = Box::pin(std::future::ready(error));
        }
        Poll::Ready(())
    }
}

/// Refuses a call while authentication is required, but off. `Unavailable` makes clients try again.
pub(crate) fn check_required_auth(calls: &CallContext) -> Result<(), RpcError> {
    if calls.config.auth_file.is_none() || calls.reader.auth_is_enabled() {
        return Ok(());
    }
    let text = "etcdserver: this member serves only when authentication is enabled";
    Err(RpcError::other(Code::Unavailable, text))
}

/// Refuses a write that exceeds the backend quota, and raises the NOSPACE alarm for this member. On a full disk it
/// refuses, too, without an alarm. Delays a write while the database lags far behind the log.
///
/// `charge`: the bytes that the request counts against the quota. It is 0 for a request without a put, which always passes.
pub(crate) async fn check_quota(calls: &CallContext, charge: u64) -> Result<(), RpcError> {
    if charge == 0 {
        return Ok(());
    }
    if is_database_lagging(calls) {
        Box::pin(wait_for_database(calls)).await;
    }
    calls.database.disk_space().check()?;
    if calls.reader.fits_quota(charge) || !calls.proposer.enforces_quota(charge) {
        return Ok(());
    }
    calls.proposer.raise_no_space_alarm().await;
    Err(RpcError::NoSpace)
}

/// Waits while the index of a received database is built, so that the call does not block its
/// thread on the store's lock.
pub(crate) async fn wait_for_index(calls: &CallContext) -> Result<(), RpcError> {
    const POLL: Duration = Duration::from_millis(10);
    let deadline = calls.local.now() + calls.local.request_timeout();
    while calls.reader.is_reloading() {
        if calls.local.now() >= deadline {
            return Err(RpcError::Timeout);
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// Whether the applied changes that the database lacks take much of the memory budget.
fn is_database_lagging(calls: &CallContext) -> bool {
    const BYTES_MAX: usize = 128 << 20;
    calls.reader.unwritten_bytes() > BYTES_MAX.min(calls.local.memory().limit() / 3)
}

/// Slows a bulk load down to the speed of the database, before its writes would be refused. A
/// database that hangs delays nothing, since the other members can go on without it.
async fn wait_for_database(calls: &CallContext) {
    const POLL: Duration = Duration::from_millis(5);
    let limit = calls.config.election_timeout;
    let deadline = calls.local.now() + limit;
    while is_database_lagging(calls)
        && calls.local.now() < deadline
        && calls.database.storage().is_committing(limit)
    {
        tokio::time::sleep(POLL).await;
    }
}

/// The user of a call. `None` while authentication is off, and for a client without credentials, whose permissions are
/// checked later.
///
/// # Errors
/// The auth token is invalid.
pub(crate) async fn authenticate(
    calls: &CallContext,
    metadata: &Metadata,
) -> Result<Option<Identity>, RpcError> {
    if !calls.reader.auth_is_enabled() {
        return Ok(None);
    }
    // Boxed, to keep the future of calls small while authentication is off.
    Box::pin(async { authenticate_with(calls, &metadata.credentials()).await }).await
}

/// The author of a call, for stamps and limits.
pub(crate) fn author<'a>(origin: Option<&'a Origin>, caller: Option<&'a Identity>) -> Author<'a> {
    let (kind, name) = match (caller, origin) {
        (Some(caller), _) => (Kind::User, &caller.user),
        (None, Some(origin)) if origin.certificate.is_empty() => (Kind::Address, &origin.host),
        (None, Some(origin)) => (Kind::Certificate, &origin.certificate),
        (None, None) => return Author::UNKNOWN,
    };
    Author { kind, name: name.as_bytes() }
}

/// The user of the call's token, by this member's current state. Does not wait for a new token to be applied.
#[inline]
pub(crate) fn known_user(calls: &CallContext, metadata: &Metadata) -> Option<String> {
    user_of_token(calls, &metadata.token()?)
}

pub(crate) fn user_of_token(calls: &CallContext, token: &str) -> Option<String> {
    let found = match &calls.tokens {
        _ if !calls.reader.auth_is_enabled() => None,
        Tokens::None => None,
        Tokens::Simple => token_user(calls, token, calls.local.now()),
        Tokens::Signed(signer) => signed_token(signer, token),
    };
    found.map(|identity| identity.user)
}

/// Checks that the user of a call may do `action`, by this member's current state. Returns the user, for
/// [`check_auth_revision`].
pub(crate) async fn authorize(
    calls: &CallContext,
    metadata: &Metadata,
    action: Action<'_>,
) -> Result<Option<Identity>, RpcError> {
    if !calls.reader.auth_is_enabled() {
        return Ok(None);
    }
    Box::pin(async { authorize_with(calls, &metadata.credentials(), action).await }).await
}

/// As [`authorize`], for a stream, which keeps its credentials.
pub(crate) async fn authorize_with(
    calls: &CallContext,
    credentials: &Credentials,
    action: Action<'_>,
) -> Result<Option<Identity>, RpcError> {
    if !calls.reader.auth_is_enabled() {
        // The stream may be older than an `auth disable`.
        return check_required_auth(calls).map(|()| None);
    }
    let caller = authenticate_with(calls, credentials).await?;
    calls.reader.permit(caller.as_ref(), action).map_err(|rejection| RpcError::from(&rejection))?;
    Ok(caller)
}

/// Fails a read if users or roles have changed since it was authorized, or authentication has been enabled.
pub(crate) fn check_auth_revision(
    calls: &CallContext,
    caller: Option<&Identity>,
) -> Result<(), RpcError> {
    match caller {
        Some(caller) if caller.revision != calls.reader.auth_revision() => {
            Err(RpcError::AuthOldRevision)
        }
        Some(_) => Ok(()),
        None => check_authenticated(calls, None),
    }
}

/// Whether a call that has failed with `AuthOldRevision` gets the current auth revision when it is
/// repeated. Only a JWT contains the revision; otherwise it was this member's that was old.
pub(crate) fn has_current_auth_revision(calls: &CallContext, metadata: &Metadata) -> bool {
    !matches!(calls.tokens, Tokens::Signed(_)) || metadata.token().is_none()
}

/// Refuses users without the root role while authentication is on.
pub(crate) async fn require_administrator(
    calls: &CallContext,
    metadata: &Metadata,
) -> Result<(), RpcError> {
    authorize(calls, metadata, Action::Administer).await.map(drop)
}

/// Like [`require_administrator`], but after a read barrier: this member may not yet know that the user has lost the role.
/// For changes whose permissions are not checked again at apply.
pub(crate) async fn require_administrator_linearizable(
    calls: &CallContext,
    metadata: &Metadata,
) -> Result<(), RpcError> {
    if calls.reader.auth_is_enabled() {
        calls.reads.read_barrier().await?;
    }
    require_administrator(calls, metadata).await
}

/// Refuses clients without credentials while authentication is on. Returns the user.
pub(crate) async fn require_authenticated(
    calls: &CallContext,
    metadata: &Metadata,
) -> Result<Option<Identity>, RpcError> {
    let caller = authenticate(calls, metadata).await?;
    check_authenticated(calls, caller.as_ref())?;
    Ok(caller)
}

pub(crate) fn check_authenticated(
    calls: &CallContext,
    caller: Option<&Identity>,
) -> Result<(), RpcError> {
    if caller.is_none() && calls.reader.auth_is_enabled() {
        return Err(RpcError::UserEmpty);
    }
    Ok(())
}

/// The user with these credentials. `None` for a client without any.
pub(crate) async fn authenticate_with(
    calls: &CallContext,
    credentials: &Credentials,
) -> Result<Option<Identity>, RpcError> {
    let token = match credentials {
        Credentials::None => return Ok(None),
        Credentials::CommonName(name) => {
            let revision = calls.reader.auth_revision();
            return Ok(Some(Identity { user: name.as_ref().to_owned(), revision }));
        }
        Credentials::Token(token) => token,
    };
    let found = match &calls.tokens {
        Tokens::None => None,
        Tokens::Simple => calls.status.unless_blocked(pin!(simple_token(calls, token))).await?,
        Tokens::Signed(signer) => signed_token(signer, token),
    };
    if found.is_none() && !calls.reader.auth_is_enabled() {
        // Disabling authentication has just revoked the token.
        return check_required_auth(calls).map(|()| None);
    }
    if found.is_none() {
        // The fingerprint finds the same token in other log lines without revealing it.
        let digest: [u8; 32] = Sha256::digest(token.as_bytes()).into();
        let head = digest[..6].iter().fold(0_u64, |head, byte| head << 8 | u64::from(*byte));
        let fingerprint = format!("{head:012x}");
        tracing::warn!(token_fingerprint = fingerprint, "invalid auth token");
    }
    found.map(Some).ok_or(RpcError::InvalidAuthToken)
}

fn signed_token(signer: &Signer, token: &str) -> Option<Identity> {
    signer.verify(token, SystemTime::now()).map(|(user, revision)| Identity { user, revision })
}

/// The user of a simple token. Early etcd 3.5 releases end a token with the index of its entry, later ones with the preceding index.
fn token_user(calls: &CallContext, token: &str, now: Duration) -> Option<Identity> {
    let reader = &calls.reader;
    reader.token_user(token, now).or_else(|| {
        reader.cluster_version().filter(|version| version.starts_with("3.5."))?;
        let (letters, index) = token.split_once('.')?;
        let before = index.parse::<u64>().ok()?.checked_sub(1)?;
        reader.token_user(&format!("{letters}.{before}"), now)
    })
}

/// First pause between checks whether the log entry that created a token is applied. It doubles each time.
const TOKEN_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The pause from which the member also asks the leader whether it lags at all.
const TOKEN_BARRIER_AFTER: Duration = Duration::from_millis(64);

/// Looks a simple token up. This member may not yet have applied the log entry that creates a new token, so it waits
/// until the index in the token is applied, at most for the request timeout.
async fn simple_token(calls: &CallContext, token: &str) -> Option<Identity> {
    let (_, index) = token.split_once('.')?;
    let index: u64 = index.parse().ok()?;
    let mut deadline = calls.local.now() + calls.config.request_timeout();
    let mut pause = TOKEN_POLL_INTERVAL;
    loop {
        let (now, applied) = (calls.local.now(), calls.reader.applied_index());
        if applied >= index {
            let found = token_user(calls, token, now);
            if found.is_some() || applied > index {
                return found;
            }
            // The token is created by entry `index` or the next one, which the leader has already sent, so a short wait is enough.
            deadline = deadline.min(now + calls.config.election_timeout / 2);
        }
        if now >= deadline {
            return None;
        }
        let is_ahead_of_log = async {
            calls.reads.read_barrier().await.is_ok() && calls.reader.applied_index() < index
        };
        tokio::select! {
            () = tokio::time::sleep(pause.min(deadline.saturating_sub(now))) => {}
            // After a restore, every client has such a token.
            true = Box::pin(is_ahead_of_log), if pause >= TOKEN_BARRIER_AFTER => return None,
        }
        pause *= 2;
    }
}
