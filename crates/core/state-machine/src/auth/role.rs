//! Roles: a name, and permissions on ranges of keys.

use std::sync::Arc;

use prost::Message;
use retcd_api::authpb::{self, permission::Type};
use retcd_api::etcdserverpb as pb;

use super::{Auth, Changes, ROOT, change};
use crate::backend::Change;
use crate::check;
use crate::etcd_release::EtcdRelease;
use crate::rejection::Rejection;
use crate::schema::Bucket;

impl Auth {
    pub(crate) fn role(&self, name: &str) -> Result<&authpb::Role, Rejection> {
        self.roles
            .get(name)
            .map(Arc::as_ref)
            .ok_or_else(|| Rejection::RoleNotFound(name.to_owned()))
    }

    /// The permissions of a role, sorted by key. The role root has one for all keys, whatever was granted to it.
    pub(crate) fn role_permissions(
        &self,
        name: &str,
    ) -> Result<Vec<authpb::Permission>, Rejection> {
        let role = self.role(name)?;
        if name == ROOT {
            let everything = authpb::Permission {
                perm_type: Type::Readwrite.into(),
                key: bytes::Bytes::new(),
                range_end: bytes::Bytes::from_static(b"\0"),
            };
            return Ok(vec![everything]);
        }
        Ok(role.key_permission.clone())
    }

    pub(crate) fn add_role(&mut self, name: &str) -> Changes {
        if name.is_empty() {
            return Err(Rejection::RoleNameEmpty);
        }
        check::name(name)?;
        if self.roles.contains_key(name) {
            return Err(Rejection::RoleExists(name.to_owned()));
        }
        let role = authpb::Role { name: name.to_owned().into(), key_permission: Vec::new() };
        let change = stored_role(name, Some(&role));
        self.roles.insert(name.into(), role.into());
        Ok(self.with_revision([change]))
    }

    pub(crate) fn delete_role(&mut self, name: &str) -> Changes {
        if self.is_enabled && name == ROOT {
            return Err(Rejection::InvalidAuthManagement);
        }
        self.role(name)?;
        self.roles.remove(name);
        // Before the role is removed from its users, while `has_role` still finds them.
        self.merge_permissions(|user| user.has_role(name));
        let mut changes = vec![stored_role(name, None)];
        changes.extend(self.remove_role_from_users(name));
        Ok(self.with_revision(changes))
    }

    /// Replaces the permission for the same keys, or adds one. As etcd does, rules level 0 only looks at the first permission
    /// with the same beginning; so several for the same keys may be stored.
    pub(crate) fn grant_permission(
        &mut self,
        request: &pb::AuthRoleGrantPermissionRequest,
        rules_level: u32,
        release: Option<EtcdRelease>,
    ) -> Changes {
        let granted = request.perm.as_ref().ok_or(Rejection::PermissionNotGiven)?;
        if release.is_none_or(EtcdRelease::validates_permissions) {
            check::permission(granted)?;
        }
        self.role(&request.name)?;
        let role = self
            .roles
            .get_mut(request.name.as_str())
            .map(Arc::make_mut)
            .expect("it was found above");
        let permissions = &mut role.key_permission;
        if rules_level >= 1 {
            permissions
                .retain(|held| held.key != granted.key || held.range_end != granted.range_end);
        }
        let first = permissions.partition_point(|held| held.key < granted.key);
        match permissions.get_mut(first) {
            Some(held) if held.key == granted.key && held.range_end == granted.range_end => {
                held.perm_type = granted.perm_type;
            }
            _ => {
                let behind = permissions.partition_point(|held| held.key <= granted.key);
                permissions.insert(behind, granted.clone());
            }
        }
        Ok(self.permissions_changed(&request.name))
    }

    /// etcd sorts a role's permissions by key, and its sort is stable only for a few. So members
    /// may disagree on which of several with one key is the first, and can be changed by a grant.
    pub(crate) fn is_ambiguous_grant(&self, request: &pb::AuthRoleGrantPermissionRequest) -> bool {
        const STABLE_MAX: usize = 6;
        let (Some(granted), Ok(role)) = (&request.perm, self.role(&request.name)) else {
            return false;
        };
        let mut rivals = role.key_permission.iter().filter(|held| held.key == granted.key);
        role.key_permission.len() > STABLE_MAX
            && granted.perm_type != Type::Readwrite as i32
            && rivals.clone().count() > 1
            && rivals.any(|held| held.range_end == granted.range_end && held != granted)
    }

    /// Removes the permissions of this range, whatever their kind.
    pub(crate) fn revoke_permission(
        &mut self,
        request: &pb::AuthRoleRevokePermissionRequest,
    ) -> Changes {
        self.role(&request.role)?;
        let role = self
            .roles
            .get_mut(request.role.as_str())
            .map(Arc::make_mut)
            .expect("it was found above");
        let before = role.key_permission.len();
        role.key_permission
            .retain(|held| held.key != request.key || held.range_end != request.range_end);
        if role.key_permission.len() == before {
            return Err(Rejection::PermissionNotGranted);
        }
        Ok(self.permissions_changed(&request.role))
    }

    fn permissions_changed(&mut self, role: &str) -> Vec<Change> {
        self.merge_permissions(|user| user.has_role(role));
        let change = stored_role(role, self.role(role).ok());
        self.with_revision([change])
    }

    pub(crate) fn role_names(&self) -> Vec<String> {
        self.roles.keys().map(ToString::to_string).collect()
    }
}

fn stored_role(name: &str, role: Option<&authpb::Role>) -> Change {
    change(Bucket::AuthRoles, name.as_bytes(), role.map(Message::encode_to_vec))
}
