//! Log entries about authentication: users, roles and logins.

use std::sync::Arc;

use prost::Message;
use retcd_api::etcdserverpb as pb;

use crate::apply::Applier;
use crate::auth::Changes;
use crate::outcome::Response;
use crate::rejection::Rejection;

impl Applier<'_, '_> {
    /// Executes a request about authentication; `None` when it is another request.
    pub(crate) fn auth(
        &mut self,
        request: &pb::InternalRaftRequest,
        index: u64,
    ) -> Option<Result<Response, Rejection>> {
        Some(if request.auth_status.is_some() {
            Ok(self.auth_status())
        } else if let Some(login) = &request.authenticate {
            self.authenticate(login, index)
        } else if let Some(get) = &request.auth_user_get {
            self.user_get(&get.name)
        } else if let Some(get) = &request.auth_role_get {
            self.role_get(&get.role)
        } else if request.auth_user_list.is_some() {
            let users = self.store.auth.user_names();
            Ok(self.answer(&pb::AuthUserListResponse { header: None, users }))
        } else if request.auth_role_list.is_some() {
            let roles = self.store.auth.role_names();
            Ok(self.answer(&pb::AuthRoleListResponse { header: None, roles }))
        } else {
            let changes = self.change_auth(request)?;
            changes.map(|changes| self.queue_changes(changes))
        })
    }

    fn change_auth(&mut self, request: &pb::InternalRaftRequest) -> Option<Changes> {
        let rules_level = self.store.cluster.rules_level();
        let release = self.peer_release();
        let auth = Arc::make_mut(&mut self.store.auth);
        Some(if request.auth_enable.is_some() {
            auth.enable()
        } else if request.auth_disable.is_some() {
            let changes = Ok(auth.disable());
            self.revoke_tokens(changes, |_| true)
        } else if let Some(add) = &request.auth_user_add {
            auth.add_user(add)
        } else if let Some(delete) = &request.auth_user_delete {
            let changes = auth.delete_user(&delete.name);
            self.revoke_tokens(changes, |user| user == delete.name)
        } else if let Some(change) = &request.auth_user_change_password {
            let changes = auth.change_password(change);
            self.revoke_tokens(changes, |user| user == change.name)
        } else if let Some(grant) = &request.auth_user_grant_role {
            auth.grant_role(&grant.user, &grant.role)
        } else if let Some(revoke) = &request.auth_user_revoke_role {
            auth.revoke_role(&revoke.name, &revoke.role)
        } else if let Some(add) = &request.auth_role_add {
            auth.add_role(&add.name)
        } else if let Some(delete) = &request.auth_role_delete {
            auth.delete_role(&delete.role)
        } else if let Some(grant) = &request.auth_role_grant_permission {
            auth.grant_permission(grant, rules_level, release)
        } else if let Some(revoke) = &request.auth_role_revoke_permission {
            auth.revoke_permission(revoke)
        } else {
            return None;
        })
    }

    /// Revokes the tokens of some users, unless the change was refused. The change is published
    /// under the same lock, so that no reader sees one without the other.
    fn revoke_tokens(&self, changes: Changes, is_revoked: impl Fn(&str) -> bool) -> Changes {
        if changes.is_ok() {
            let mut tokens = self.shared.tokens.write();
            tokens.retain(|user| !is_revoked(user));
            self.shared.publish(self.store);
        }
        changes
    }

    fn auth_status(&self) -> Response {
        let auth = &self.store.auth;
        let (enabled, auth_revision) = (auth.is_enabled(), auth.revision());
        self.answer(&pb::AuthStatusResponse { header: None, enabled, auth_revision })
    }

    /// A login. The server has checked the password before the proposal; without letters it makes a token of another
    /// kind.
    fn authenticate(
        &self,
        login: &pb::InternalAuthenticateRequest,
        index: u64,
    ) -> Result<Response, Rejection> {
        self.store.auth.check_login(&login.name)?;
        let mut token = String::new();
        if !login.simple_token.is_empty() {
            // As etcd does, since a token must be the same on members of both kinds.
            token = format!("{}.{}", login.simple_token, index - 1);
            self.shared.tokens.write().assign(&login.name, token.clone(), self.now);
        }
        Ok(self.answer(&pb::AuthenticateResponse { header: None, token }))
    }

    fn user_get(&self, name: &str) -> Result<Response, Rejection> {
        let roles = self.store.auth.user(name)?.stored.roles.clone();
        Ok(self.answer(&pb::AuthUserGetResponse { header: None, roles }))
    }

    fn role_get(&self, name: &str) -> Result<Response, Rejection> {
        let perm = self.store.auth.role_permissions(name)?;
        Ok(self.answer(&pb::AuthRoleGetResponse { header: None, perm }))
    }

    fn answer(&self, message: &impl Message) -> Response {
        Response { revision: self.store.revision, body: message.encode_to_vec() }
    }
}
