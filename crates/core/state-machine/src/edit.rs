//! One difference between two [inventories](crate::inventory).

use std::collections::BTreeMap;

use retcd_api::authpb::permission::Type;
use retcd_api::retcdpb;

use crate::cluster::Member;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Edit {
    Add,
    Update,
    Remove,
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
