//! The differences between stored users and roles and the file, and the steps that remove them.
//!
//! A role may store several permissions for one range. It then has their union.

use std::collections::BTreeMap;

use retcd_api::authpb::{Permission, permission::Type};

use super::{ROOT, Role, User, ZERO};

/// etcd sorts a role's permissions by key. Up to this many, those with one key keep their order.
const STABLE_SORT_MAX: usize = 6;

/// Which stored permissions a grant for the same range replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantRule {
    /// Only the first permission with the key. Otherwise the grant adds a duplicate.
    ReplacesFirst,
    ReplacesAll,
}

impl GrantRule {
    /// The rule at a feature level. etcd has level 0.
    pub fn at_level(level: u32) -> Self {
        if level == 0 { GrantRule::ReplacesFirst } else { GrantRule::ReplacesAll }
    }
}

/// A change of a role.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    Grant(Permission),
    /// Revoke the range, then grant the permission. The role lacks it in between.
    Replace(Permission),
    Revoke(Permission),
}

impl Role {
    /// The steps from the `stored` permissions to those of the file. Access is added before any is
    /// removed, so that clients keep what they have both before and after.
    pub fn steps(&self, stored: &[Permission], rule: GrantRule) -> Vec<Step> {
        if self.name == ROOT {
            return Vec::new();
        }
        let (held, wanted) = (by_range(stored), by_range(&self.permissions));
        let (raised, lowered): (Vec<_>, Vec<_>) =
            self.permissions.iter().filter(|it| held.get(&range(it)) != Some(it)).partition(|it| {
                it.perm_type() == Type::Readwrite || !held.contains_key(&range(it))
            });
        let is_replaced_by_grant = |granted: &Permission| {
            let all = stored.iter().chain(raised.iter().copied());
            let mut rivals = all.filter(|it| it.key == granted.key);
            let is_stable = stored.len() + raised.len() <= STABLE_SORT_MAX;
            rule == GrantRule::ReplacesAll
                || rivals.next().is_some_and(|first| first.range_end == granted.range_end)
                    && rivals.all(|other| is_stable && other.range_end != granted.range_end)
        };
        let (direct, replaced): (Vec<_>, Vec<_>) =
            lowered.into_iter().partition(|it| is_replaced_by_grant(it));
        let grants = raised.into_iter().chain(direct).cloned().map(Step::Grant);
        let surplus = held.into_values().filter(|it| !wanted.contains_key(&range(it)));
        grants
            .chain(replaced.into_iter().cloned().map(Step::Replace))
            .chain(surplus.map(Step::Revoke))
            .collect()
    }

    /// How the `stored` permissions differ from the file, one phrase each.
    pub fn differences(&self, stored: &[Permission]) -> Vec<String> {
        let name = &self.name;
        if name == ROOT {
            let is_all =
                |it: &Permission| it.perm_type() == Type::Readwrite && range(it) == (ZERO, ZERO);
            if self.permissions.is_empty() || self.permissions.iter().any(is_all) {
                return Vec::new();
            }
            return vec![format!("role {name:?} always has all permissions")];
        }
        let (held, wanted) = (by_range(stored), by_range(&self.permissions));
        let surplus = held.values().filter(|it| wanted.get(&range(it)) != Some(it));
        let missing = wanted.values().filter(|it| !held.contains_key(&range(it)));
        surplus
            .map(|it| format!("role {name:?} has {}", describe(it)))
            .chain(missing.map(|it| format!("role {name:?} lacks {}", describe(it))))
            .collect()
    }
}

impl User {
    /// How the `stored` roles differ from the file, one phrase each.
    pub fn differences(&self, stored: &[String]) -> Vec<String> {
        let name = &self.name;
        let surplus = stored.iter().filter(|role| !self.roles.contains(role));
        let missing = self.roles.iter().filter(|role| !stored.contains(role));
        surplus
            .map(|role| format!("user {name:?} has role {role:?}"))
            .chain(missing.map(|role| format!("user {name:?} lacks role {role:?}")))
            .collect()
    }
}

/// Such as `read on [a, c)`.
pub fn describe(permission: &Permission) -> String {
    let kind = permission.perm_type().as_str_name().to_lowercase();
    let (key, end) = (permission.key.escape_ascii(), permission.range_end.escape_ascii());
    if permission.range_end.is_empty() {
        format!("{kind} on {key}")
    } else {
        format!("{kind} on [{key}, {end})")
    }
}

type Range<'a> = (&'a [u8], &'a [u8]);

fn range(permission: &Permission) -> Range<'_> {
    (&permission.key, &permission.range_end)
}

/// The union of the permissions for each range.
fn by_range(permissions: &[Permission]) -> BTreeMap<Range<'_>, Permission> {
    let mut unions = BTreeMap::new();
    for permission in permissions {
        let union = unions.entry(range(permission)).or_insert_with(|| permission.clone());
        if union.perm_type != permission.perm_type {
            union.perm_type = Type::Readwrite.into();
        }
    }
    unions
}
