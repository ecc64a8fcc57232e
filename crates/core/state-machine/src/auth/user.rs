//! Users: a name, the hash of a password, and roles.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use prost::Message;
use retcd_api::authpb;
use retcd_api::etcdserverpb as pb;
use retcd_mutants::{Mutant, is_on};
use sha1::{Digest, Sha1};

use super::permission::Permissions;
use super::{Auth, Changes, ROOT, User, change};
use crate::backend::Change;
use crate::check;
use crate::rejection::Rejection;
use crate::schema::Bucket;

impl Auth {
    pub(crate) fn user(&self, name: &str) -> Result<&User, Rejection> {
        self.users
            .get(name)
            .map(Arc::as_ref)
            .ok_or_else(|| Rejection::UserNotFound(name.to_owned()))
    }

    /// The hash that a password is compared with.
    ///
    /// # Errors
    /// There is no such user, or one that has no password.
    pub(crate) fn password_hash(&self, name: &str) -> Result<Bytes, Rejection> {
        let user = self.users.get(name).ok_or(Rejection::AuthFailed)?;
        if has_no_password(&user.stored) {
            return Err(Rejection::NoPassword);
        }
        Ok(user.stored.password.clone())
    }

    pub(crate) fn has_same_password(&self, other: &Auth, name: &str) -> bool {
        self.password_hash(name).is_ok() && self.password_hash(name) == other.password_hash(name)
    }

    /// Checks that a user may get a token. The server has compared the password before.
    pub(crate) fn check_login(&self, name: &str) -> Result<(), Rejection> {
        if !self.is_enabled {
            return Err(Rejection::AuthNotEnabled);
        }
        self.password_hash(name).map(drop).map_err(|_| Rejection::AuthFailed)
    }

    pub(crate) fn add_user(&mut self, request: &pb::AuthUserAddRequest) -> Changes {
        if request.name.is_empty() {
            return Err(Rejection::UserNameEmpty);
        }
        check::name(&request.name)?;
        if self.users.contains_key(request.name.as_str()) {
            return Err(Rejection::UserExists(request.name.clone()));
        }
        let options = request.options.unwrap_or_default();
        let password = if options.no_password {
            Bytes::new()
        } else {
            hash(&request.hashed_password, &request.password, (&request.name, self.revision))?
        };
        let name = request.name.clone().into();
        let stored = authpb::User { name, password, roles: Vec::new(), options: Some(options) };
        let change = stored_user(&request.name, Some(&stored));
        self.users.insert(
            request.name.as_str().into(),
            User { stored, permissions: Permissions::default() }.into(),
        );
        Ok(self.with_revision([change]))
    }

    pub(crate) fn delete_user(&mut self, name: &str) -> Changes {
        if self.is_enabled && name == ROOT {
            return Err(Rejection::InvalidAuthManagement);
        }
        self.user(name)?;
        self.users.remove(name);
        Ok(self.with_revision([stored_user(name, None)]))
    }

    /// Sets a new password hash. A user without a password does not get one; no password matches an empty hash.
    pub(crate) fn change_password(
        &mut self,
        request: &pb::AuthUserChangePasswordRequest,
    ) -> Changes {
        let user = self.users.get_mut(request.name.as_str()).map(Arc::make_mut);
        let user = user.ok_or_else(|| Rejection::UserNotFound(request.name.clone()))?;
        user.stored.password = if has_no_password(&user.stored) {
            Bytes::new()
        } else {
            hash(&request.hashed_password, &request.password, (&request.name, self.revision))?
        };
        let change = stored_user(&request.name, Some(&user.stored));
        Ok(self.with_revision([change]))
    }

    /// Grants a role, which must exist unless it is root.
    pub(crate) fn grant_role(&mut self, name: &str, role: &str) -> Changes {
        self.user(name)?;
        if role != ROOT {
            self.role(role)?;
        }
        let user = self.users.get_mut(name).map(Arc::make_mut).expect("it was found above");
        if user.has_role(role) {
            return Ok(Vec::new());
        }
        let place = user.stored.roles.partition_point(|held| held.as_str() < role);
        user.stored.roles.insert(place, role.to_owned());
        if is_on(Mutant::ForgetRoleOfUser) {
            return Ok(Vec::new());
        }
        Ok(self.roles_changed(name))
    }

    pub(crate) fn revoke_role(&mut self, name: &str, role: &str) -> Changes {
        if self.is_enabled && name == ROOT && role == ROOT {
            return Err(Rejection::InvalidAuthManagement);
        }
        if !self.user(name)?.has_role(role) {
            return Err(Rejection::RoleNotGranted);
        }
        let user = self.users.get_mut(name).map(Arc::make_mut).expect("it was found above");
        user.stored.roles.retain(|held| held != role);
        Ok(self.roles_changed(name))
    }

    fn roles_changed(&mut self, name: &str) -> Vec<Change> {
        self.merge_permissions(|user| user.stored.name == name.as_bytes());
        let change = stored_user(name, self.users.get(name).map(|user| &user.stored));
        self.with_revision([change])
    }

    /// Removes a deleted role from all users.
    pub(crate) fn remove_role_from_users(&mut self, role: &str) -> Vec<Change> {
        let mut changes = Vec::new();
        let holders = self.users.iter_mut().filter(|(_, user)| user.has_role(role));
        for (name, user) in holders {
            Arc::make_mut(user).stored.roles.retain(|held| held != role);
            changes.push(stored_user(name, Some(&user.stored)));
        }
        changes
    }

    pub(crate) fn user_names(&self) -> Vec<String> {
        self.users.keys().map(ToString::to_string).collect()
    }
}

pub(crate) fn has_no_password(user: &authpb::User) -> bool {
    user.options.is_some_and(|options| options.no_password)
}

/// The password hash of an entry. Entries of etcd 3.4 have the password itself, and a new member or a recovery replays them. All members
/// must compute the same hash, so the salt follows from the user and the auth revision, and the cost is etcd's default.
fn hash(base64: &str, password: &str, (name, revision): (&str, u64)) -> Result<Bytes, Rejection> {
    const COST: u32 = 10;
    if password.is_empty() || !base64.is_empty() {
        return BASE64_STANDARD.decode(base64).map(Bytes::from).map_err(|_| Rejection::NoPassword);
    }
    let digest = Sha1::new().chain_update(revision.to_be_bytes()).chain_update(name).finalize();
    let parts = bcrypt::hash_with_salt(password, COST, std::array::from_fn(|at| digest[at]));
    Ok(parts.map_err(|_| Rejection::NoPassword)?.format_for_version(bcrypt::Version::TwoA).into())
}

fn stored_user(name: &str, user: Option<&authpb::User>) -> Change {
    change(Bucket::AuthUsers, name.as_bytes(), user.map(Message::encode_to_vec))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::KEY_BYTES_MAX;

    #[test]
    fn passwords_in_entries_of_etcd_3_4_get_the_same_hash_on_all_members() {
        let [one, other] = [(); 2].map(|()| {
            let (mut auth, name) = (Auth::default(), "web".to_owned());
            auth.add_user(&pb::AuthUserAddRequest {
                name,
                password: "secret".to_owned(),
                ..Default::default()
            })
            .unwrap();
            auth.password_hash("web").unwrap()
        });
        assert_eq!(one, other);
        assert!(bcrypt::verify("secret", std::str::from_utf8(&one).unwrap()).unwrap());
    }

    #[test]
    fn names_fit_into_a_database_file() {
        let mut auth = Auth::default();
        let mut added = |len| {
            let name = "n".repeat(len);
            let options = Some(authpb::UserAddOptions { no_password: true });
            let role = auth.add_role(&name).err();
            let user =
                auth.add_user(&pb::AuthUserAddRequest { name, options, ..Default::default() });
            (role, user.err())
        };
        assert_eq!(added(KEY_BYTES_MAX), (None, None));
        let too_long = Some(Rejection::NameTooLong);
        assert_eq!(added(KEY_BYTES_MAX + 1), (too_long.clone(), too_long));
    }
}
