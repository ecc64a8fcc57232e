//! The auth service: logins, users, roles. All requests are proposed to the log, including reads.
//!
//! Passwords do not go into the log, only their hashes. For a login, the password is verified before the proposal; if
//! the auth revision has changed when the entry is applied, it is verified again.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use prost::Message;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb as pb;
use retcd_http_server::grpc::Metadata;
use retcd_routes::Rpc;
use retcd_state_machine::auth::Action;
use retcd_state_machine::{EtcdRelease, Rejection, check};
use retcd_tokens::{Tokens, random_letters};

use super::Services;
use crate::calls::logged_calls::without_password;
use crate::calls::{Answer, decode, guard, mixed_cluster};
use crate::node::Request;

/// Executes any call of this service.
pub(super) async fn unary(
    rpc: Rpc,
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    use Request as To;
    let call = Call { services, metadata };
    match rpc {
        Rpc::Authenticate => authenticate(services, decode(message)?).await,
        Rpc::UserAdd => call.user_add(decode(message)?).await,
        Rpc::UserChangePassword => call.user_change_password(decode(message)?).await,
        Rpc::AuthEnable => call.change::<pb::AuthEnableRequest>(To::AuthEnable, message).await,
        Rpc::AuthDisable => {
            check_disable(services)?;
            call.change::<pb::AuthDisableRequest>(To::AuthDisable, message).await
        }
        Rpc::AuthStatus => call.read::<pb::AuthStatusRequest>(To::AuthStatus, message).await,
        Rpc::UserGet => call.read::<pb::AuthUserGetRequest>(To::AuthUserGet, message).await,
        Rpc::UserList => call.read::<pb::AuthUserListRequest>(To::AuthUserList, message).await,
        Rpc::UserDelete => {
            call.change::<pb::AuthUserDeleteRequest>(To::AuthUserDelete, message).await
        }
        Rpc::UserGrantRole => {
            call.change::<pb::AuthUserGrantRoleRequest>(To::AuthUserGrantRole, message).await
        }
        Rpc::UserRevokeRole => {
            call.change::<pb::AuthUserRevokeRoleRequest>(To::AuthUserRevokeRole, message).await
        }
        Rpc::RoleAdd => {
            let add: pb::AuthRoleAddRequest = decode(message)?;
            call.checked_change(To::AuthRoleAdd, &add, || check_name(&add.name)).await
        }
        Rpc::RoleGet => call.read::<pb::AuthRoleGetRequest>(To::AuthRoleGet, message).await,
        Rpc::RoleList => call.read::<pb::AuthRoleListRequest>(To::AuthRoleList, message).await,
        Rpc::RoleDelete => {
            call.change::<pb::AuthRoleDeleteRequest>(To::AuthRoleDelete, message).await
        }
        Rpc::RoleGrantPermission => {
            let grant = decode(message)?;
            let check = || mixed_cluster::check_grant(&services.reader, &grant);
            call.checked_change(To::AuthRoleGrantPermission, &grant, check).await
        }
        Rpc::RoleRevokePermission => {
            let to = To::AuthRoleRevokePermission;
            call.change::<pb::AuthRoleRevokePermissionRequest>(to, message).await
        }
        other => unreachable!("{other:?} is of another service"),
    }
}

struct Call<'a> {
    services: &'a Services,
    metadata: &'a Metadata,
}

impl Call<'_> {
    async fn read<M: Message + Default>(
        &self,
        request: Request,
        message: Bytes,
    ) -> Result<Answer, RpcError> {
        let message: M = decode(message)?;
        let caller = guard::authenticate(&self.services.calls, self.metadata).await?;
        let pending = self.services.node.proposer.propose(request, &message, caller.as_ref())?;
        pending.await.map(Answer::from)
    }

    async fn change<M: Message + Default>(
        &self,
        request: Request,
        message: Bytes,
    ) -> Result<Answer, RpcError> {
        self.checked_change(request, &decode::<M>(message)?, || Ok(())).await
    }

    /// Proposes a change. `check_for_etcd` refuses one that etcd members would apply differently.
    async fn checked_change(
        &self,
        request: Request,
        message: &impl Message,
        check_for_etcd: impl FnOnce() -> Result<(), RpcError>,
    ) -> Result<Answer, RpcError> {
        let calls = &self.services.calls;
        let caller = guard::authenticate(calls, self.metadata).await?;
        if calls.reader.follows_etcd_rules() {
            mixed_cluster::check(calls, caller.as_ref(), Action::Administer).await?;
            check_for_etcd()?;
        }
        calls.proposer.propose(request, message, caller.as_ref())?.await.map(Answer::from)
    }

    async fn user_add(&self, mut request: pb::AuthUserAddRequest) -> Result<Answer, RpcError> {
        let password = std::mem::take(&mut request.password);
        if !request.options.is_some_and(|options| options.no_password) {
            request.hashed_password = self.hash(password).await?;
        }
        self.checked_change(Request::AuthUserAdd, &request, || check_name(&request.name)).await
    }

    /// An empty password removes the user's password.
    async fn user_change_password(
        &self,
        mut request: pb::AuthUserChangePasswordRequest,
    ) -> Result<Answer, RpcError> {
        if !request.password.is_empty() {
            request.hashed_password = self.hash(std::mem::take(&mut request.password)).await?;
        }
        let change = self.checked_change(Request::AuthUserChangePassword, &request, || {
            // Go also decodes base64 with line breaks or stray bits.
            let hash = BASE64_STANDARD.decode(&request.hashed_password);
            hash.map(drop).map_err(|_| RpcError::from(&Rejection::NoPassword))
        });
        let answer = change.await?;
        // As in etcd, the entry succeeds without storing the password.
        if !request.hashed_password.is_empty()
            && self.services.reader.is_user_without_password(&request.name)
        {
            return Err(RpcError::NoPasswordUser);
        }
        Ok(answer)
    }

    /// Hashes a password, unless the call's token is invalid.
    async fn hash(&self, password: String) -> Result<String, RpcError> {
        guard::authenticate(&self.services.calls, self.metadata).await?;
        hash(self.services, password).await
    }
}

/// Hashes a password. The log has the hash in base64.
pub(super) async fn hash(services: &Services, password: String) -> Result<String, RpcError> {
    Ok(BASE64_STANDARD.encode(services.password_hasher.hash(password).await?))
}

async fn authenticate(
    services: &Services,
    request: pb::AuthenticateRequest,
) -> Result<Answer, RpcError> {
    services.node.reads.read_barrier().await?;
    let pb::AuthenticateRequest { name, password } = request;
    // The voters may use simple tokens although a shadow does not. They must not register an empty one.
    let simple_token =
        if matches!(services.calls.tokens, Tokens::Simple) || services.node.local.is_shadow() {
            random_letters()
        } else {
            String::new()
        };
    let login = pb::InternalAuthenticateRequest { name, password: String::new(), simple_token };
    loop {
        let found = services.reader.password_hash(&login.name);
        let (hash, revision) = found.map_err(|rejection| {
            let user =
                String::from_utf8_lossy(without_password(&services.calls, login.name.as_bytes()));
            tracing::warn!(%user, error = %rejection, "invalid authentication was requested");
            RpcError::from(&rejection)
        })?;
        if !services.password_hasher.is_password(password.clone(), hash).await? {
            tracing::warn!(user = login.name, "invalid authentication was requested");
            return Err(RpcError::AuthFailed);
        }
        let pending = services.node.proposer.propose(Request::Authenticate, &login, None)?;
        let response = pending.await?;
        // The password or the user may have changed since the check.
        if services.reader.auth_revision() != revision {
            continue;
        }
        let token = match &services.calls.tokens {
            Tokens::Simple => {
                let issued: pb::AuthenticateResponse = decode(response.body.into())?;
                Ok(token_for_early_etcd(services, &issued.token).unwrap_or(issued.token))
            }
            Tokens::None => return Err(RpcError::AuthFailed),
            Tokens::Signed(signer) => signer.sign(&login.name, revision),
        };
        let token = token.map_err(|error| RpcError::other(Code::Unknown, error.to_string()))?;
        let answer = pb::AuthenticateResponse { header: None, token };
        return Ok(Answer::at(response.revision, answer.encode_to_vec()));
    }
}

/// The form of a simple token that early releases of etcd 3.5 know. retcd accepts both forms.
fn token_for_early_etcd(services: &Services, token: &str) -> Option<String> {
    let (letters, index) = token.split_once('.')?;
    let index = index.parse::<u64>().ok()? + 1;
    let is_needed =
        services.reader.etcd_release().is_some_and(EtcdRelease::has_own_index_in_tokens)
            && services.reader.cluster_version()?.starts_with("3.5.");
    is_needed.then(|| format!("{letters}.{index}"))
}

/// etcd exits when it applies a name that is too long.
fn check_name(name: &str) -> Result<(), RpcError> {
    check::name(name).map_err(|rejection| RpcError::from(&rejection))
}

/// Refuses `auth disable`, which a member with `--auth-file` would undo.
fn check_disable(services: &Services) -> Result<(), RpcError> {
    if services.config.auth_file.is_none() {
        return Ok(());
    }
    let text = "etcdserver: authentication is required; to disable it, first restart all members without --auth-file";
    Err(RpcError::other(Code::FailedPrecondition, text))
}
