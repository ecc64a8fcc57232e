//! `auth apply`: makes users and roles what a file says. It changes only what differs, so it can be repeated, and tokens stay valid.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use retcd_api::authpb::{Permission, UserAddOptions};
use retcd_api::etcdserverpb as pb;
use retcd_client::{Client, Error, RpcError};
use retcd_command_line::{Action, Command, Exit, Failure, Flag, Invocation};
use retcd_tokens::auth_file::{AuthFile, GrantRule, Role, Step, User, describe};

use super::{ROOT, enable_with_role};
use crate::print::write_out;
use crate::session::Session;
use crate::{connector, failure};

pub(super) const COMMAND: Command = Command {
    operands: "<file>",
    short: "Applies users and roles from a file",
    long: r#"Brings users and roles in line with a JSON file, and prints each change. Fails if the result differs.

  {"enabled": true,
   "roles": [{"name": "app", "permissions": [
               {"type": "readwrite", "key": "app/", "prefix": true}]}],
   "users": [{"name": "root", "passwordFile": "root.txt"},
             {"name": "web", "passwordFile": "web.txt", "roles": ["app"]}]}

The named roles and users are added, and lose the permissions and roles that the file lacks. Others are unchanged.

A permission has "prefix", "fromKey", "rangeEnd" or none of them. Paths are relative to the file's directory.

A new user without "passwordFile" can authenticate only by certificate. Without "enabled", authentication stays on or off."#,
    flags: &[Flag::text(
        "prune-holders-of",
        "",
        "users with this role, except root, are deleted if the file lacks them, and lose their password if it has none",
    )],
    ..Command::new("apply", "", Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let [path] = invocation.args.as_slice() else {
        return Err(Failure::bad_args("auth apply command requires a file as its argument"));
    };
    let plan = AuthFile::read(Path::new(OsStr::from_bytes(path)));
    let mut plan = plan.map_err(|error| Failure::bad_args(error.to_string()))?;
    let marker = marker_role(invocation, &plan)?;
    let session = Session::open(invocation)?;
    // A new password ends the caller's own login.
    plan.users.sort_by_key(|user| Some(user.name.as_str()) == session.user());
    let client = session.client_without_default_timeout();
    let roles = session.call(client.role_list(pb::AuthRoleListRequest {}))?.roles;
    if let Some((user, role)) = plan.missing_role(&roles) {
        return Err(Failure::bad_args(format!("user {user:?}: there is no role {role:?}")));
    }
    let unlisted = match marker {
        Some(role) => session.block_on(unlisted_users(&client, &plan, role)),
        None => Ok(Vec::new()),
    };
    let unlisted = unlisted.map_err(|error| failure::request(&error))?;
    let without_password = plan.users.iter().filter(|user| loses_password(user, marker));
    // A user who logs in by certificate is deleted too, if it still has a password.
    let caller = crate::commands::console::user(&session);
    let mut deleted = unlisted.iter().chain(without_password.map(|user| &user.name));
    if let Some(caller) = deleted.find(|name| Some(*name) == caller.as_ref()) {
        return Err(Failure::bad_args(format!(
            "user {caller:?} could delete itself: log in as root, or as a user without the pruned role"
        )));
    }
    let connector = session.connector();
    let logins = connector::build(&connector.config, connector.tls.as_ref());
    let mut logins = logins.map_err(|error| failure::request(&error))?;
    if session.is_timeout_given() {
        logins = logins.with_timeout(session.command_timeout());
    }
    let mut applier = Applier { client, logins, report: String::new(), differences: Vec::new() };
    let applied = session.block_on(async {
        // First, so that an error in another change does not leave these users their access.
        applier.delete_users(&unlisted).await?;
        applier.apply(&plan, &roles, marker).await
    });
    write_out(applier.report.as_bytes())?;
    applied.map_err(|error| failure::request(&error))?;
    if applier.differences.is_empty() {
        return Ok(());
    }
    let differences = applier.differences.join("; ");
    Err(Failure::new(Exit::Error, format!("the result differs from the file: {differences}")))
}

/// The role of `--prune-holders-of`. The file must define it, because a mistyped name would
/// delete nobody and succeed.
fn marker_role<'a>(
    invocation: &'a Invocation,
    plan: &AuthFile,
) -> Result<Option<&'a str>, Failure> {
    if !invocation.flags.is_changed("prune-holders-of") {
        return Ok(None);
    }
    let name = invocation.flags.text("prune-holders-of");
    if plan.roles.iter().any(|role| role.name == name) {
        return Ok(Some(name));
    }
    Err(Failure::bad_args(format!("--prune-holders-of: the file defines no role {name:?}")))
}

fn loses_password(user: &User, marker: Option<&str>) -> bool {
    let is_marked = user.roles.iter().any(|role| Some(role.as_str()) == marker);
    is_marked && user.password.is_none() && user.name != ROOT
}

/// The stored users that have `role` and are not in the file, except root.
async fn unlisted_users(
    client: &Client,
    plan: &AuthFile,
    role: &str,
) -> Result<Vec<String>, Error> {
    let mut unlisted = Vec::new();
    for name in client.user_list(pb::AuthUserListRequest {}).await?.users {
        if name == ROOT || plan.users.iter().any(|user| user.name == name) {
            continue;
        }
        let roles = match client.user_get(pb::AuthUserGetRequest { name: name.clone() }).await {
            // Another run has deleted it meanwhile.
            Err(Error::Rpc(RpcError::UserNotFound)) => continue,
            stored => stored?.roles,
        };
        if roles.iter().any(|held| held == role) {
            unlisted.push(name);
        }
    }
    Ok(unlisted)
}

struct Applier {
    client: Client,
    /// Tests passwords without the caller's own, which may have changed.
    logins: Client,
    /// A line for each change so far.
    report: String,
    /// What was read back and is not as in the file. Each part is read right after its changes,
    /// because later ones may end the caller's permission to read it.
    differences: Vec<String>,
}

impl Applier {
    async fn apply(
        &mut self,
        plan: &AuthFile,
        roles: &[String],
        marker: Option<&str>,
    ) -> Result<(), Error> {
        let mut is_enabled = self.client.auth_status(pb::AuthStatusRequest {}).await?.enabled;
        let needs_root = plan.users.iter().any(|user| user.roles.iter().any(|role| role == ROOT));
        let names =
            plan.roles.iter().map(|role| role.name.as_str()).chain(needs_root.then_some(ROOT));
        for name in names.filter(|name| !roles.iter().any(|role| role == name)) {
            let added =
                self.client.role_add(pb::AuthRoleAddRequest { name: name.to_owned() }).await;
            self.note(added, &format!("Role {name} created"))?;
        }
        // etcd lacks this call. The steps for level 0 are correct at every level.
        let level = self.client.inspection().rules().await.map_or(0, |rules| rules.level);
        for role in &plan.roles {
            self.set_permissions(role, GrantRule::at_level(level)).await?;
        }
        for role in &plan.roles {
            let stored = self.permissions(role).await?;
            self.differences.extend(role.differences(&stored));
        }
        let users = self.client.user_list(pb::AuthUserListRequest {}).await?.users;
        for user in &plan.users {
            if !users.contains(&user.name) {
                let added = self.add_user(user).await;
                self.note(added, &format!("User {} created", user.name))?;
            }
            self.set_roles(user).await?;
            self.verify_roles(user).await?;
        }
        if is_enabled && plan.is_enabled == Some(false) {
            let disabled = self.client.auth_disable(pb::AuthDisableRequest {}).await;
            self.note(disabled, "Authentication Disabled")?;
            self.verify_status(false).await?;
            is_enabled = false;
        }
        for user in plan.users.iter().filter(|user| users.contains(&user.name)) {
            self.set_password(user, is_enabled).await?;
            if loses_password(user, marker) {
                self.remove_password(user).await?;
            }
        }
        if !is_enabled && plan.is_enabled == Some(true) {
            let enabled = enable_with_role(&self.client).await;
            self.note(enabled, "Authentication Enabled")?;
            is_enabled = self.verify_status(true).await?;
        }
        if is_enabled {
            for user in &plan.users {
                self.verify_password(user).await?;
            }
        }
        Ok(())
    }

    async fn delete_users(&mut self, names: &[String]) -> Result<(), Error> {
        for name in names {
            match self.client.user_delete(pb::AuthUserDeleteRequest { name: name.clone() }).await {
                // Another run has deleted it meanwhile.
                Err(Error::Rpc(RpcError::UserNotFound)) => {}
                deleted => self.note(deleted, &format!("User {name} deleted"))?,
            }
        }
        Ok(())
    }

    /// Only a login tells whether a user has a password, and only a new user can be without one.
    async fn remove_password(&mut self, user: &User) -> Result<(), Error> {
        let login = pb::AuthenticateRequest { name: user.name.clone(), password: String::new() };
        match self.logins.authenticate(login).await {
            Err(Error::Rpc(RpcError::NoPasswordUser)) => Ok(()),
            Ok(_) | Err(Error::Rpc(RpcError::AuthFailed | RpcError::AuthNotEnabled)) => {
                let created = self.create_again(user).await;
                self.note(created, &format!("Password of user {} removed", user.name))
            }
            Err(error) => Err(error),
        }
    }

    async fn permissions(&self, role: &Role) -> Result<Vec<Permission>, Error> {
        Ok(self.client.role_get(pb::AuthRoleGetRequest { role: role.name.clone() }).await?.perm)
    }

    async fn set_permissions(&mut self, role: &Role, rule: GrantRule) -> Result<(), Error> {
        let name = &role.name;
        for step in role.steps(&self.permissions(role).await?, rule) {
            match step {
                Step::Grant(wanted) => self.grant(name, wanted).await?,
                Step::Replace(wanted) => {
                    match self.revoke(name, &wanted).await {
                        Err(Error::Rpc(RpcError::PermissionNotGranted)) => {}
                        revoked => revoked?,
                    }
                    let loss = format!("Role {name} may lack {}\n", describe(&wanted));
                    self.grant(name, wanted).await.inspect_err(|_| self.report.push_str(&loss))?;
                }
                Step::Revoke(held) => {
                    let revoked = self.revoke(name, &held).await;
                    self.note(revoked, &format!("Role {name} loses {}", describe(&held)))?;
                }
            }
        }
        Ok(())
    }

    async fn grant(&mut self, role: &str, permission: Permission) -> Result<(), Error> {
        let line = format!("Role {role} gets {}", describe(&permission));
        let request =
            pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm: Some(permission) };
        let granted = self.client.role_grant_permission(request).await;
        self.note(granted, &line)
    }

    async fn revoke(&self, role: &str, permission: &Permission) -> Result<(), Error> {
        let Permission { key, range_end, .. } = permission.clone();
        let request = pb::AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
        self.client.role_revoke_permission(request).await.map(drop)
    }

    async fn add_user(&self, user: &User) -> Result<(), Error> {
        let request = pb::AuthUserAddRequest {
            name: user.name.clone(),
            password: user.password.clone().unwrap_or_default(),
            options: Some(UserAddOptions { no_password: user.password.is_none() }),
            ..Default::default()
        };
        self.client.user_add(request).await.map(drop)
    }

    async fn set_roles(&mut self, user: &User) -> Result<(), Error> {
        let name = &user.name;
        let present =
            self.client.user_get(pb::AuthUserGetRequest { name: name.clone() }).await?.roles;
        for role in user.roles.iter().filter(|role| !present.contains(role)) {
            let request = pb::AuthUserGrantRoleRequest { user: name.clone(), role: role.clone() };
            let granted = self.client.user_grant_role(request).await;
            self.note(granted, &format!("Role {role} is granted to user {name}"))?;
        }
        for role in present.iter().filter(|role| !user.roles.contains(role)) {
            let request = pb::AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() };
            let revoked = self.client.user_revoke_role(request).await;
            self.note(revoked, &format!("Role {role} is revoked from user {name}"))?;
        }
        Ok(())
    }

    /// A user that was created without a password accepts a new one, and ignores it. Only a login shows that, and whether the
    /// password is right already. So while authentication is off, the user is created again.
    async fn set_password(&mut self, user: &User, is_enabled: bool) -> Result<(), Error> {
        let Some(password) = user.password.clone() else { return Ok(()) };
        let name = user.name.clone();
        let line = format!("Password of user {name} updated");
        if !is_enabled {
            let created = self.create_again(user).await;
            self.note(created, &line)?;
            return self.verify_roles(user).await;
        }
        let login = pb::AuthenticateRequest { name: name.clone(), password: password.clone() };
        match self.client.authenticate(login).await {
            Err(Error::Rpc(RpcError::AuthFailed)) => {}
            Err(Error::Rpc(error @ RpcError::NoPasswordUser)) => {
                let remedy =
                    if name == ROOT { "disable authentication" } else { "delete the user" };
                let text = format!(
                    "user {name:?} was created without a password and cannot get one: {remedy}, and apply the file again"
                );
                return Err(Error::Rpc(RpcError::other(error.code(), text)));
            }
            answer => return answer.map(drop),
        }
        let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
        let changed = self.client.user_change_password(request).await;
        self.note(changed, &line)
    }

    async fn create_again(&self, user: &User) -> Result<(), Error> {
        self.client.user_delete(pb::AuthUserDeleteRequest { name: user.name.clone() }).await?;
        self.add_user(user).await?;
        for role in &user.roles {
            let request =
                pb::AuthUserGrantRoleRequest { user: user.name.clone(), role: role.clone() };
            self.client.user_grant_role(request).await?;
        }
        Ok(())
    }

    async fn verify_roles(&mut self, user: &User) -> Result<(), Error> {
        let stored =
            self.client.user_get(pb::AuthUserGetRequest { name: user.name.clone() }).await?;
        self.differences.extend(user.differences(&stored.roles));
        Ok(())
    }

    /// Only a login can test a password, so authentication must be on.
    async fn verify_password(&mut self, user: &User) -> Result<(), Error> {
        let Some(password) = user.password.clone() else { return Ok(()) };
        let login = pb::AuthenticateRequest { name: user.name.clone(), password };
        match self.logins.authenticate(login).await {
            Err(Error::Rpc(RpcError::AuthFailed | RpcError::NoPasswordUser)) => {
                self.differences
                    .push(format!("user {:?} cannot log in with its password", user.name));
                Ok(())
            }
            answer => answer.map(drop),
        }
    }

    /// Returns whether authentication is on.
    async fn verify_status(&mut self, should_be_enabled: bool) -> Result<bool, Error> {
        use RpcError::{AuthFailed, NoPasswordUser, PermissionDenied, UserEmpty, UserNotFound};
        let is_enabled = match self.client.auth_status(pb::AuthStatusRequest {}).await {
            // Some releases answer only administrators once it is on.
            Err(Error::Rpc(
                AuthFailed | NoPasswordUser | PermissionDenied | UserEmpty | UserNotFound,
            )) => true,
            status => status?.enabled,
        };
        if is_enabled != should_be_enabled {
            let state = if is_enabled { "on" } else { "off" };
            self.differences.push(format!("authentication is {state}"));
        }
        Ok(is_enabled)
    }

    /// Reports a change. That another run has made it meanwhile is no error.
    fn note<T>(&mut self, outcome: Result<T, Error>, line: &str) -> Result<(), Error> {
        use RpcError::{PermissionNotGranted, RoleAlreadyExist, RoleNotGranted, UserAlreadyExist};
        match outcome {
            Ok(_) => self.report.extend([line, "\n"]),
            Err(Error::Rpc(
                RoleAlreadyExist | UserAlreadyExist | RoleNotGranted | PermissionNotGranted,
            )) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
