//! Authentication and authorization: users, roles, permissions and simple tokens.
//!
//! ```text
//!   token, certificate ──(server)──► Identity: user, auth revision ──► header of the log entry
//!                                                                            │
//!   Auth: users ─► roles ─► permissions ──(merged per user)──► Action permitted? ◄┘  apply, reads, watches
//! ```
//!
//! Everything here is replicated: it changes by log entries, is stored in the buckets `auth`, `authUsers` and
//! `authRoles`, and is the same on all members. Secrets are made before the proposal: an entry has the hash of a
//! password, and the random letters of a token. Only `Tokens` are local, since each member measures their lifetime
//! itself.
//!
//! The *auth revision* counts the changes. An identity has the auth revision at which it was authenticated; a request
//! with an older one than the store's is refused, since the user may have lost permissions meanwhile. The client then
//! authenticates again.
//!
//! The key permissions of a user are merged when its roles change, so a check is a binary search.
//!
//! | module | content |
//! |---|---|
//! | `user`, `role` | changes of users and roles |
//! | `permission` | the key ranges that a user may read and write |
//! | `empty_ranges` | etcd's verdict on a range without keys |
//! | `action` | the permission check of a request |
//! | `requests` | log entries about authentication |
//! | `diff` | the difference of two states |
//! | `token` | simple tokens and their users |

mod action;
mod diff;
mod empty_ranges;
#[cfg(test)]
mod file_tests;
mod permission;
mod range;
mod role;
mod token;
mod user;

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use retcd_api::authpb;

pub(crate) use self::action::required_action;
pub use self::action::{Action, Identity};
pub(crate) use self::action::{Caller, Rules};
pub(crate) use self::token::Tokens;
use crate::auth::permission::Permissions;
use crate::backend::{Change, Failure};
use crate::rejection::Rejection;
use crate::schema::{Bucket, auth as keys};

/// The user that must exist before authentication can be enabled, and the role that may do everything.
pub const ROOT: &str = "root";

/// The replicated users and roles.
#[derive(Debug, Clone, Default)]
pub(crate) struct Auth {
    is_enabled: bool,
    /// 1 in a fresh cluster.
    revision: u64,
    /// Whether the revision is in the backend, or queued for it.
    is_revision_stored: bool,
    /// Each change copies these maps for the readers, but not the users and roles in them.
    users: BTreeMap<Arc<str>, Arc<User>>,
    roles: BTreeMap<Arc<str>, Arc<authpb::Role>>,
}

#[derive(Debug, Clone)]
pub(crate) struct User {
    /// Its roles are sorted.
    pub(crate) stored: authpb::User,
    permissions: Permissions,
}

impl User {
    fn has_role(&self, role: &str) -> bool {
        self.stored.roles.binary_search_by(|held| held.as_str().cmp(role)).is_ok()
    }

    /// Whether the user may do everything.
    fn is_admin(&self) -> bool {
        self.has_role(ROOT)
    }
}

/// The changes to store, or a refusal, which has changed nothing.
pub(crate) type Changes = Result<Vec<Change>, Rejection>;

impl Auth {
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) fn users(&self) -> BTreeMap<String, authpb::User> {
        self.users.iter().map(|(name, user)| (name.to_string(), user.stored.clone())).collect()
    }

    pub(crate) fn roles(&self) -> BTreeMap<String, authpb::Role> {
        self.roles.iter().map(|(name, role)| (name.to_string(), role.as_ref().clone())).collect()
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        let users = self.users.iter().map(|(name, it)| name.len() + it.stored.encoded_len());
        let roles = self.roles.iter().map(|(name, it)| name.len() + it.encoded_len());
        users.chain(roles).sum::<usize>() as u64
    }

    /// Loads one stored entry. Call [`restored`](Self::restored) after the last one.
    pub(crate) fn restore(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), Failure> {
        let name = || {
            str::from_utf8(key)
                .map(Arc::from)
                .map_err(|error| Failure::because("the name of a stored user or role", error))
        };
        match bucket {
            Bucket::Auth if key == keys::ENABLED => self.is_enabled = value == [1],
            Bucket::Auth if key == keys::REVISION => {
                let bytes = value
                    .try_into()
                    .map_err(|_| Failure::new("the stored auth revision has not 8 bytes"))?;
                self.revision = u64::from_be_bytes(bytes);
                self.is_revision_stored = true;
            }
            Bucket::AuthUsers => {
                let stored = authpb::User::decode(value)
                    .map_err(|error| Failure::because("a stored user", error))?;
                self.users
                    .insert(name()?, User { stored, permissions: Permissions::default() }.into());
            }
            Bucket::AuthRoles => {
                let role = authpb::Role::decode(value)
                    .map_err(|error| Failure::because("a stored role", error))?;
                self.roles.insert(name()?, role.into());
            }
            _ => {}
        }
        Ok(())
    }

    /// Ends loading: computes the merged permissions.
    pub(crate) fn restored(&mut self) {
        if self.revision == 0 {
            self.revision = 1;
            self.is_revision_stored = false;
        }
        self.merge_permissions(|_| true);
    }

    /// The auth revision of a new cluster, once: it is stored with the first entry.
    pub(crate) fn take_first_revision(self: &mut Arc<Self>) -> Option<Change> {
        if self.is_revision_stored {
            return None;
        }
        Arc::make_mut(self).is_revision_stored = true;
        Some(self.revision_change())
    }

    /// Turns authentication on.
    pub(crate) fn enable(&mut self) -> Changes {
        if self.is_enabled {
            return Ok(Vec::new());
        }
        let root = self.users.get(ROOT).ok_or(Rejection::RootUserNotFound)?;
        if !root.is_admin() {
            return Err(Rejection::RootRoleNotGranted);
        }
        self.is_enabled = true;
        Ok(vec![change(Bucket::Auth, keys::ENABLED, Some(vec![1]))])
    }

    /// Turns authentication off.
    pub(crate) fn disable(&mut self) -> Vec<Change> {
        if !self.is_enabled {
            return Vec::new();
        }
        self.is_enabled = false;
        self.with_revision([change(Bucket::Auth, keys::ENABLED, Some(vec![0]))])
    }

    /// Increments the auth revision, and adds it to the changes.
    fn with_revision(&mut self, changes: impl IntoIterator<Item = Change>) -> Vec<Change> {
        self.revision += 1;
        changes.into_iter().chain([self.revision_change()]).collect()
    }

    fn revision_change(&self) -> Change {
        change(Bucket::Auth, keys::REVISION, Some(self.revision.to_be_bytes().to_vec()))
    }

    /// Recomputes the merged permissions of the affected users.
    fn merge_permissions(&mut self, is_affected: impl Fn(&User) -> bool) {
        let Auth { users, roles, .. } = self;
        for user in users.values_mut().filter(|user| is_affected(user)).map(Arc::make_mut) {
            // A role that does not exist permits nothing; the role root needs no permissions.
            let roles = user.stored.roles.iter().filter_map(|role| roles.get(role.as_str()));
            user.permissions = Permissions::merge(roles.flat_map(|role| &role.key_permission));
        }
    }
}

fn change(bucket: Bucket, key: &[u8], value: Option<Vec<u8>>) -> Change {
    Change { bucket, key: key.to_vec(), value }
}
