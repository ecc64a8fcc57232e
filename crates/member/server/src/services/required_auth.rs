//! `--auth-file`: a member that never serves without authentication.
//!
//! While authentication is off, the member refuses all calls and is not ready. It proposes the users and roles of the file, and enables
//! authentication last. A crash in between leaves it off, so the next start repeats the work.
//!
//! Several members may do this at once. Each step can be repeated, and moves the state towards the file. The proposals have no user, so
//! those that are applied after authentication was enabled are rejected: a slow member cannot undo what an administrator does later.

mod comparison;

use prost::Message;
use retcd_api::authpb::{Permission, UserAddOptions};
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_routes::Rpc;
use retcd_startup::auth_file;
use retcd_state_machine::auth::{Identity, ROOT};
use retcd_telemetry::reminder::Reminder;
use retcd_tokens::auth_file::{AuthFile, GrantRule, Role, Step, User};

use super::{Services, auth};
use crate::calls::decode;
use crate::node::Request;

/// Enables authentication again if it was disabled through a member without the flag. Runs until it is dropped.
/// Also reports once how the stored users differ from the file.
pub(crate) async fn keep_enabled(services: &Services) {
    let Some(path) = &services.config.auth_file else { return };
    tokio::join!(comparison::report(services, path), async {
        loop {
            tokio::time::sleep(services.config.election_timeout).await;
            enable(services).await;
        }
    });
}

/// Returns when authentication is on, or at once if it is not required.
pub(crate) async fn enable(services: &Services) {
    let Some(path) = &services.config.auth_file else { return };
    let mut warning = Reminder::default();
    while !services.reader.auth_is_enabled() {
        // The passwords may have changed since the start.
        let outcome = match auth_file::read(path, &services.config) {
            Ok(file) => apply(services, &file).await.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        match outcome {
            Ok(()) => tracing::info!(path = %path.display(), "enabled authentication"),
            // Another member was faster.
            Err(_) if services.reader.auth_is_enabled() => {}
            Err(error) => {
                if warning.is_due() {
                    tracing::warn!(error, "clients are refused until authentication is enabled");
                }
                tokio::time::sleep(services.config.heartbeat_interval).await;
            }
        }
    }
}

async fn apply(services: &Services, file: &AuthFile) -> Result<(), RpcError> {
    let proposer = Proposer { services, caller: None };
    proposer.change(Request::AuthRoleAdd, &pb::AuthRoleAddRequest { name: ROOT.into() }).await?;
    for role in &file.roles {
        proposer.set_role(role).await?;
    }
    for user in &file.users {
        proposer.set_user(user).await?;
    }
    proposer.change(Request::AuthEnable, &pb::AuthEnableRequest {}).await
}

struct Proposer<'a> {
    services: &'a Services,
    caller: Option<Identity>,
}

impl Proposer<'_> {
    async fn set_role(&self, role: &Role) -> Result<(), RpcError> {
        let name = || role.name.clone();
        self.change(Request::AuthRoleAdd, &pb::AuthRoleAddRequest { name: name() }).await?;
        let held: pb::AuthRoleGetResponse =
            self.propose(Request::AuthRoleGet, &pb::AuthRoleGetRequest { role: name() }).await?;
        let rule = GrantRule::at_level(self.services.reader.rules_level());
        for step in role.steps(&held.perm, rule) {
            match step {
                Step::Grant(wanted) => self.grant(role, &wanted).await?,
                Step::Replace(wanted) => {
                    self.revoke(role, &wanted).await?;
                    // Another member may enable authentication now, so root grants it again.
                    loop {
                        match self.as_root().grant(role, &wanted).await {
                            Err(RpcError::AuthOldRevision) => {}
                            granted => break granted?,
                        }
                    }
                }
                Step::Revoke(held) => self.revoke(role, &held).await?,
            }
        }
        Ok(())
    }

    async fn grant(&self, role: &Role, permission: &Permission) -> Result<(), RpcError> {
        let (name, perm) = (role.name.clone(), Some(permission.clone()));
        let grant = pb::AuthRoleGrantPermissionRequest { name, perm };
        self.change(Request::AuthRoleGrantPermission, &grant).await
    }

    async fn revoke(&self, role: &Role, permission: &Permission) -> Result<(), RpcError> {
        let Permission { key, range_end, .. } = permission.clone();
        let revoke =
            pb::AuthRoleRevokePermissionRequest { role: role.name.clone(), key, range_end };
        self.change(Request::AuthRoleRevokePermission, &revoke).await
    }

    fn as_root(&self) -> Self {
        let root = Identity { user: ROOT.into(), revision: self.services.reader.auth_revision() };
        Proposer { services: self.services, caller: Some(root) }
    }

    async fn set_user(&self, user: &User) -> Result<(), RpcError> {
        let name = || user.name.clone();
        let hash = match user.password.clone() {
            Some(password) => Some(auth::hash(self.services, password).await?),
            None => None,
        };
        if hash.is_some() && self.services.reader.is_user_without_password(&user.name) {
            // Such a user ignores a new password. Another member may enable authentication right after the deletion, so root adds it again.
            self.change(Request::AuthUserDelete, &pb::AuthUserDeleteRequest { name: name() })
                .await?;
            self.as_root().add_user(user, hash).await?;
        } else {
            let is_new = self.add_user(user, hash.clone()).await?;
            if let Some(hashed_password) = hash.filter(|_| !is_new) {
                let change = pb::AuthUserChangePasswordRequest {
                    name: name(),
                    hashed_password,
                    ..Default::default()
                };
                self.change(Request::AuthUserChangePassword, &change).await?;
            }
        }
        let held: pb::AuthUserGetResponse =
            self.propose(Request::AuthUserGet, &pb::AuthUserGetRequest { name: name() }).await?;
        for role in held.roles.into_iter().filter(|role| !user.roles.contains(role)) {
            let revoke = pb::AuthUserRevokeRoleRequest { name: name(), role };
            self.change(Request::AuthUserRevokeRole, &revoke).await?;
        }
        Ok(())
    }

    /// Adds a user unless it exists, and grants its roles. Returns true if it was added.
    async fn add_user(&self, user: &User, hash: Option<String>) -> Result<bool, RpcError> {
        let add = pb::AuthUserAddRequest {
            name: user.name.clone(),
            options: Some(UserAddOptions { no_password: hash.is_none() }),
            hashed_password: hash.unwrap_or_default(),
            ..Default::default()
        };
        let is_new = self.try_change(Request::AuthUserAdd, &add).await?;
        for role in &user.roles {
            let grant =
                pb::AuthUserGrantRoleRequest { user: user.name.clone(), role: role.clone() };
            self.change(Request::AuthUserGrantRole, &grant).await?;
        }
        Ok(is_new)
    }

    /// Proposes a change. It is no error if the change has been made already.
    async fn change(&self, request: Request, message: &impl Message) -> Result<(), RpcError> {
        self.try_change(request, message).await.map(drop)
    }

    /// Like [`change`](Self::change). Returns false if the change has been made already.
    async fn try_change(&self, request: Request, message: &impl Message) -> Result<bool, RpcError> {
        use RpcError::{PermissionNotGranted, RoleAlreadyExist, RoleNotGranted, UserAlreadyExist};
        match self.propose::<()>(request, message).await {
            Err(RoleAlreadyExist | UserAlreadyExist | RoleNotGranted | PermissionNotGranted) => {
                Ok(false)
            }
            outcome => outcome.map(|()| {
                if let Some(log) = &self.services.calls.access_log {
                    log.note_own_change("--auth-file", method_of(request), message);
                }
                true
            }),
        }
    }

    async fn propose<R: Message + Default>(
        &self,
        request: Request,
        message: &impl Message,
    ) -> Result<R, RpcError> {
        let node = &self.services.node;
        let response = node.proposer.propose(request, message, self.caller.as_ref())?.await?;
        decode(response.body.into())
    }
}

/// The call that makes the same change.
fn method_of(request: Request) -> Rpc {
    match request {
        Request::AuthEnable => Rpc::AuthEnable,
        Request::AuthUserAdd => Rpc::UserAdd,
        Request::AuthUserDelete => Rpc::UserDelete,
        Request::AuthUserChangePassword => Rpc::UserChangePassword,
        Request::AuthUserGrantRole => Rpc::UserGrantRole,
        Request::AuthUserRevokeRole => Rpc::UserRevokeRole,
        Request::AuthRoleAdd => Rpc::RoleAdd,
        Request::AuthRoleGrantPermission => Rpc::RoleGrantPermission,
        Request::AuthRoleRevokePermission => Rpc::RoleRevokePermission,
        other => unreachable!("a file of users causes no {other:?}"),
    }
}
