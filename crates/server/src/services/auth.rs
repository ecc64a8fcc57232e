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
use retcd_telemetry::rpc::Rpc;
use retcd_tokens::{Tokens, random_letters};

use super::Services;
use super::kv::encoded;
use crate::calls::{Answer, decode, guard};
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
        Rpc::AuthEnable => call.propose::<pb::AuthEnableRequest>(To::AuthEnable, message).await,
        Rpc::AuthDisable => {
            check_disable(services)?;
            call.propose::<pb::AuthDisableRequest>(To::AuthDisable, message).await
        }
        Rpc::AuthStatus => call.propose::<pb::AuthStatusRequest>(To::AuthStatus, message).await,
        Rpc::UserGet => call.propose::<pb::AuthUserGetRequest>(To::AuthUserGet, message).await,
        Rpc::UserList => call.propose::<pb::AuthUserListRequest>(To::AuthUserList, message).await,
        Rpc::UserDelete => {
            call.propose::<pb::AuthUserDeleteRequest>(To::AuthUserDelete, message).await
        }
        Rpc::UserGrantRole => {
            call.propose::<pb::AuthUserGrantRoleRequest>(To::AuthUserGrantRole, message).await
        }
        Rpc::UserRevokeRole => {
            call.propose::<pb::AuthUserRevokeRoleRequest>(To::AuthUserRevokeRole, message).await
        }
        Rpc::RoleAdd => call.propose::<pb::AuthRoleAddRequest>(To::AuthRoleAdd, message).await,
        Rpc::RoleGet => call.propose::<pb::AuthRoleGetRequest>(To::AuthRoleGet, message).await,
        Rpc::RoleList => call.propose::<pb::AuthRoleListRequest>(To::AuthRoleList, message).await,
        Rpc::RoleDelete => {
            call.propose::<pb::AuthRoleDeleteRequest>(To::AuthRoleDelete, message).await
        }
        Rpc::RoleGrantPermission => {
            let to = To::AuthRoleGrantPermission;
            call.propose::<pb::AuthRoleGrantPermissionRequest>(to, message).await
        }
        Rpc::RoleRevokePermission => {
            let to = To::AuthRoleRevokePermission;
            call.propose::<pb::AuthRoleRevokePermissionRequest>(to, message).await
        }
        other => unreachable!("{other:?} is of another service"),
    }
}

struct Call<'a> {
    services: &'a Services,
    metadata: &'a Metadata,
}

impl Call<'_> {
    /// Proposes a request unchanged, after checking that it is a valid `M`.
    async fn propose<M: Message + Default>(
        &self,
        request: Request,
        message: Bytes,
    ) -> Result<Answer, RpcError> {
        decode::<M>(message.clone())?;
        let caller = guard::authenticate(&self.services.calls, self.metadata).await?;
        let pending = self.services.node.proposer.propose(request, &message, caller.as_ref())?;
        pending.await.map(Answer::from)
    }

    async fn user_add(&self, mut request: pb::AuthUserAddRequest) -> Result<Answer, RpcError> {
        let caller = guard::authenticate(&self.services.calls, self.metadata).await?;
        if !request.options.is_some_and(|options| options.no_password) {
            request.hashed_password =
                hash(self.services, std::mem::take(&mut request.password)).await?;
        }
        let node = &self.services.node;
        let pending =
            node.proposer.propose(Request::AuthUserAdd, &encoded(&request), caller.as_ref())?;
        pending.await.map(Answer::from)
    }

    /// An empty password removes the user's password.
    async fn user_change_password(
        &self,
        mut request: pb::AuthUserChangePasswordRequest,
    ) -> Result<Answer, RpcError> {
        let caller = guard::authenticate(&self.services.calls, self.metadata).await?;
        if !request.password.is_empty() {
            request.hashed_password =
                hash(self.services, std::mem::take(&mut request.password)).await?;
        }
        let node = &self.services.node;
        let message = encoded(&request);
        let pending =
            node.proposer.propose(Request::AuthUserChangePassword, &message, caller.as_ref())?;
        pending.await.map(Answer::from)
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
    let simple_token = if matches!(services.calls.tokens, Tokens::Simple)
        || services.node.local.shadow().is_some()
    {
        random_letters()
    } else {
        String::new()
    };
    let login = pb::InternalAuthenticateRequest { name, password: String::new(), simple_token };
    loop {
        let found = services.reader.password_hash(&login.name);
        let (hash, revision) = found.map_err(|rejection| {
            tracing::warn!(user = login.name, error = %rejection, "invalid authentication was requested");
            RpcError::from(&rejection)
        })?;
        if !services.password_hasher.is_password(password.clone(), hash).await? {
            tracing::warn!(user = login.name, "invalid authentication was requested");
            return Err(RpcError::AuthFailed);
        }
        let pending =
            services.node.proposer.propose(Request::Authenticate, &encoded(&login), None)?;
        let response = pending.await?;
        // The password or the user may have changed since the check.
        if services.reader.auth_revision() != revision {
            continue;
        }
        let token = match &services.calls.tokens {
            Tokens::Simple => return Ok(response.into()),
            Tokens::None => return Err(RpcError::AuthFailed),
            Tokens::Signed(signer) => signer.sign(&login.name, revision),
        };
        let token = token.map_err(|error| RpcError::other(Code::Unknown, error.to_string()))?;
        let answer = pb::AuthenticateResponse { header: None, token };
        return Ok(Answer::at(response.revision, answer.encode_to_vec()));
    }
}

/// Refuses `auth disable`, which a member with `--auth-file` would undo.
fn check_disable(services: &Services) -> Result<(), RpcError> {
    if services.config.auth_file.is_none() {
        return Ok(());
    }
    let text = "etcdserver: authentication is required; to disable it, first restart all members without --auth-file";
    Err(RpcError::other(Code::FailedPrecondition, text))
}
