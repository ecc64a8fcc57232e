//! Authorization: checks whether a user may execute a request.
//!
//! The order of the checks is etcd's. Users with the role root may do everything, and the auth revision of an identity
//! is not checked for actions that only administrators may do.

use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;

use super::empty_ranges::Order;
use super::permission::{Access, Permissions};
use super::{Auth, ROOT, User};
use crate::entry::changes_permissions;
use crate::etcd_release::EtcdRelease;
use crate::lease::Lessor;
use crate::mvcc::KeyRange;
use crate::rejection::Rejection;

/// An authenticated user, and the auth revision at which the server authenticated it by a token or a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub user: String,
    pub revision: u64,
}

/// An action that needs a permission.
#[derive(Debug, Clone, Copy)]
pub enum Action<'a> {
    /// Reading or watching keys.
    Read {
        key: &'a [u8],
        range_end: &'a [u8],
    },
    Put(&'a pb::PutRequest),
    DeleteRange(&'a pb::DeleteRangeRequest),
    /// All compares and both branches, whichever is taken.
    Txn(&'a pb::TxnRequest),
    /// Renewing or revoking a lease, which needs write permission for all of its keys.
    ChangeLease(i64),
    /// Reading the keys of a lease.
    ReadLease(i64),
    /// Listing all leases.
    ReadAllLeases,
    ReadUser(&'a str),
    ReadRole(&'a str),
    /// Anything that only an administrator may do.
    Administer,
}

impl Action<'_> {
    /// Whether the check may depend on the keys of a lease.
    pub(crate) fn concerns_leases(&self) -> bool {
        match self {
            Action::Put(put) => put.lease != 0,
            Action::Txn(txn) => {
                txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
                    Some(Request::RequestPut(put)) => put.lease != 0,
                    Some(Request::RequestTxn(nested)) => Action::Txn(nested).concerns_leases(),
                    Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => false,
                })
            }
            Action::ChangeLease(_) | Action::ReadLease(_) | Action::ReadAllLeases => true,
            Action::Read { .. }
            | Action::DeleteRange(_)
            | Action::ReadUser(_)
            | Action::ReadRole(_)
            | Action::Administer => false,
        }
    }

    /// Whether a write names a range whose end is not after its key.
    pub fn has_empty_range(&self) -> bool {
        let is_empty = |key: &[u8], end: &[u8]| KeyRange::new(key, end).is_empty();
        let in_operation = |op: &pb::RequestOp| match &op.request {
            Some(Request::RequestRange(range)) => is_empty(&range.key, &range.range_end),
            Some(Request::RequestDeleteRange(it)) => Action::DeleteRange(it).has_empty_range(),
            Some(Request::RequestTxn(nested)) => Action::Txn(nested).has_empty_range(),
            Some(Request::RequestPut(_)) | None => false,
        };
        if let Action::DeleteRange(delete) = self {
            return is_empty(&delete.key, &delete.range_end);
        }
        let Action::Txn(txn) = self else { return false };
        txn.compare.iter().any(|compare| is_empty(&compare.key, &compare.range_end))
            || txn.success.iter().chain(&txn.failure).any(in_operation)
    }
}

/// Which program's checks are made.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Rules {
    /// Those of etcd 3.7.
    Etcd,
    /// For entries from [rules level](crate::rules) 1 on: a range whose end is not after its key is
    /// checked as its first key.
    Level1,
    /// Such a release checks the top-level ranges of a transaction only at the proposing member.
    OlderEtcd { release: EtcdRelease, is_proposer: bool },
}

/// The user of a request. Without authentication the name is empty and the revision 0, as in the header of an entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) user: &'a str,
    pub(crate) revision: u64,
}

impl<'a> From<Option<&'a Identity>> for Caller<'a> {
    fn from(identity: Option<&'a Identity>) -> Self {
        identity.map_or(Caller { user: "", revision: 0 }, |identity| Caller {
            user: &identity.user,
            revision: identity.revision,
        })
    }
}

impl<'a> From<Option<&'a pb::RequestHeader>> for Caller<'a> {
    fn from(header: Option<&'a pb::RequestHeader>) -> Self {
        header.map_or(Caller { user: "", revision: 0 }, |header| Caller {
            user: &header.username,
            revision: header.auth_revision,
        })
    }
}

impl Auth {
    /// Checks whether `caller` may do an action. Every caller may while authentication is off.
    /// `lessor` is required if the action [concerns leases](Action::concerns_leases).
    pub(crate) fn check(
        &self,
        caller: Caller<'_>,
        action: Action<'_>,
        lessor: Option<&Lessor>,
        rules: Rules,
    ) -> Result<(), Rejection> {
        if !self.is_enabled() {
            return Ok(());
        }
        let check = Check { auth: self, caller, lessor, rules };
        match action {
            Action::Read { key, range_end } => {
                check.keys(Access::Read, KeyRange::new(key, range_end))
            }
            Action::Put(put) => check.put(put),
            Action::DeleteRange(delete) => check.delete_range(delete),
            Action::Txn(txn) => {
                check.txn(txn, !matches!(rules, Rules::OlderEtcd { is_proposer: false, .. }))
            }
            Action::ChangeLease(id) => check.lease(Access::Write, id),
            Action::ReadLease(id) => check.lease(Access::Read, id),
            Action::ReadAllLeases => check.all_leases(),
            Action::ReadUser(name) if name == caller.user => Ok(()),
            Action::ReadRole(role) if check.holds(role) => Ok(()),
            Action::ReadUser(_) | Action::ReadRole(_) | Action::Administer => check.admin(),
        }
    }

    /// The identity under which the member itself acts: an administrator, while authentication is on.
    pub(crate) fn own_identity(&self) -> Option<Identity> {
        self.is_enabled().then(|| Identity { user: ROOT.to_owned(), revision: self.revision })
    }
}

#[derive(Clone, Copy)]
struct Check<'a> {
    auth: &'a Auth,
    caller: Caller<'a>,
    lessor: Option<&'a Lessor>,
    rules: Rules,
}

impl Check<'_> {
    /// The caller's user, for actions on keys. An unknown user has no permissions.
    fn user(&self) -> Result<&User, Rejection> {
        let (given, current) = (self.caller.revision, self.auth.revision);
        if given == 0 {
            return Err(Rejection::UserNameEmpty);
        }
        if given < current {
            return Err(Rejection::OldAuthRevision { given, current });
        }
        self.auth.users.get(self.caller.user).map(AsRef::as_ref).ok_or(Rejection::PermissionDenied)
    }

    fn keys(&self, access: Access, range: KeyRange<'_>) -> Result<(), Rejection> {
        let user = self.user()?;
        let is_covered = || match self.rules {
            Rules::Etcd => user.permissions.cover_as_etcd(access, range),
            Rules::OlderEtcd { .. } if range.is_empty() => {
                let roles = user.stored.roles.iter().filter_map(|name| self.auth.role(name).ok());
                let permissions = roles.flat_map(|role| &role.key_permission);
                Permissions::merge_in(Order::Start, permissions).cover_as_etcd(access, range)
            }
            Rules::Level1 | Rules::OlderEtcd { .. } => user.permissions.cover(access, range),
        };
        if user.is_admin() || is_covered() {
            return Ok(());
        }
        Err(Rejection::PermissionDenied)
    }

    fn put(&self, put: &pb::PutRequest) -> Result<(), Rejection> {
        let key = KeyRange::new(&put.key, b"");
        self.keys(Access::Write, key)?;
        // A key may only be attached to a lease that the caller could revoke.
        self.lease(Access::Write, put.lease)?;
        if put.prev_kv { self.keys(Access::Read, key) } else { Ok(()) }
    }

    fn delete_range(&self, delete: &pb::DeleteRangeRequest) -> Result<(), Rejection> {
        let range = KeyRange::new(&delete.key, &delete.range_end);
        self.keys(Access::Write, range)?;
        if delete.prev_kv { self.keys(Access::Read, range) } else { Ok(()) }
    }

    /// Whether these are the rules of an older release without this behavior.
    fn lacks(&self, behavior: fn(EtcdRelease) -> bool) -> bool {
        matches!(self.rules, Rules::OlderEtcd { release, .. } if !behavior(release))
    }

    fn txn(&self, txn: &pb::TxnRequest, checks_ranges: bool) -> Result<(), Rejection> {
        for compare in &txn.compare {
            self.keys(Access::Read, KeyRange::new(&compare.key, &compare.range_end))?;
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Request::RequestRange(range)) if checks_ranges => {
                    self.keys(Access::Read, KeyRange::new(&range.key, &range.range_end))?;
                }
                Some(Request::RequestPut(put))
                    if self.lacks(EtcdRelease::authorizes_put_options) =>
                {
                    self.keys(Access::Write, KeyRange::new(&put.key, b""))?;
                }
                Some(Request::RequestPut(put)) => self.put(put)?,
                Some(Request::RequestDeleteRange(delete)) => self.delete_range(delete)?,
                Some(Request::RequestTxn(nested))
                    if !self.lacks(EtcdRelease::authorizes_nested_txns) =>
                {
                    self.txn(nested, true)?;
                }
                Some(Request::RequestRange(_) | Request::RequestTxn(_)) | None => {}
            }
        }
        Ok(())
    }

    /// Checks the permission for all keys of a lease. A lease without keys, or that does not exist, is permitted.
    fn lease(&self, access: Access, id: i64) -> Result<(), Rejection> {
        if id == 0 {
            return Ok(());
        }
        if self.admin().is_ok() {
            let checks_revision = self.lacks(EtcdRelease::exempts_administrators_from_lease_checks)
                && self.lessor().key_count(id) > 0;
            return if checks_revision { self.user().map(drop) } else { Ok(()) };
        }
        // One check covers all keys up to the end of the permitted range.
        let mut from = Some(&[][..]);
        while let Some(key) = from.and_then(|from| self.lessor().next_key(id, from)) {
            let range = self.user()?.permissions.range_of(access, key);
            from = range.ok_or(Rejection::PermissionDenied)?.end.as_deref();
        }
        Ok(())
    }

    fn lessor(&self) -> &Lessor {
        self.lessor.expect("the caller locks the lessor for an action that concerns leases")
    }

    fn all_leases(&self) -> Result<(), Rejection> {
        if self.admin().is_ok() {
            return Ok(());
        }
        self.lessor().leases().into_iter().try_for_each(|id| self.lease(Access::Read, id))
    }

    fn holds(&self, role: &str) -> bool {
        self.auth.users.get(self.caller.user).is_some_and(|user| user.has_role(role))
    }

    fn admin(&self) -> Result<(), Rejection> {
        if self.caller.user.is_empty() {
            return Err(Rejection::UserNameEmpty);
        }
        if self.auth.user(self.caller.user)?.is_admin() {
            return Ok(());
        }
        Err(Rejection::PermissionDenied)
    }
}

/// The action that a request about authentication must be permitted. `None` for all other requests, and for those that
/// every caller may make.
pub(crate) fn required_action(request: &pb::InternalRaftRequest) -> Option<Action<'_>> {
    if let Some(get) = &request.auth_user_get {
        return Some(Action::ReadUser(&get.name));
    }
    if let Some(get) = &request.auth_role_get {
        return Some(Action::ReadRole(&get.role));
    }
    let administers = changes_permissions(request)
        || request.auth_user_list.is_some()
        || request.auth_role_list.is_some();
    administers.then_some(Action::Administer)
}
