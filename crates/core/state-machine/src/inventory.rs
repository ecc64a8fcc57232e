//! [`Inventory`]: the members, users, roles and limits at one index, and the difference of two.

use std::collections::BTreeMap;
use std::sync::Arc;

use retcd_api::authpb::permission::Type;
use retcd_api::retcdpb;

use crate::auth::Auth;
use crate::cluster::{Cluster, Member};
use crate::limits::LimitTable;

/// Shares its data with the state machine, so it is cheap to take and to keep.
#[derive(Clone)]
pub struct Inventory {
    pub index: u64,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) limits: Arc<LimitTable>,
}

/// One element of an inventory. It contains no password or hash.
#[derive(Debug, Clone, Copy)]
pub enum Item<'a> {
    Member(&'a Member),
    Role(&'a str),
    /// Several permissions of a role for the same keys count as their union.
    Permission {
        role: &'a str,
        key: &'a [u8],
        range_end: &'a [u8],
        kind: Type,
    },
    /// An update is a change of the password.
    User {
        name: &'a str,
        is_certificate_only: bool,
    },
    UserRole {
        user: &'a str,
        role: &'a str,
    },
    /// Exists while authentication is enabled.
    Authentication,
    Limit(&'a retcdpb::Limit),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Edit {
    Add,
    Update,
    Remove,
}

impl Inventory {
    /// True if nothing has changed. False does not imply a difference.
    pub fn shares_data_with(&self, other: &Inventory) -> bool {
        Arc::ptr_eq(&self.cluster, &other.cluster)
            && Arc::ptr_eq(&self.auth, &other.auth)
            && Arc::ptr_eq(&self.limits, &other.limits)
    }

    /// Reports the edits that turn `before` into this inventory. `None` is an empty inventory.
    pub fn diff(&self, before: Option<&Inventory>, report: &mut dyn FnMut(Edit, Item<'_>)) {
        let sides = [before, Some(self)];
        let members = sides.map(|side| {
            let members = side.into_iter().flat_map(|side| side.cluster.members());
            members.map(|member| (member.id, member)).collect()
        });
        diff_maps(&members, |edit, _, member| report(edit, Item::Member(member)));
        self.auth.diff(&before.map_or_default(|before| before.auth.clone()), report);
        let limits = sides.map(|side| {
            let limits = side.into_iter().flat_map(|side| side.limits.stored().limits);
            limits.map(|limit| ((limit.user.clone(), limit.prefix.clone()), limit)).collect()
        });
        diff_maps(&limits, |edit, _, limit| report(edit, Item::Limit(limit)));
    }
}

/// Reports the removals first, each with its last value.
pub(crate) fn diff_maps<K: Ord, V: PartialEq>(
    [before, after]: &[BTreeMap<K, V>; 2],
    mut report: impl FnMut(Edit, &K, &V),
) {
    for (key, value) in before.iter().filter(|(key, _)| !after.contains_key(key)) {
        report(Edit::Remove, key, value);
    }
    for (key, value) in after {
        match before.get(key) {
            None => report(Edit::Add, key, value),
            Some(old) if old != value => report(Edit::Update, key, value),
            Some(_) => {}
        }
    }
}
