//! The difference of two states of users and roles, for the [inventory](crate::inventory).

use std::collections::BTreeMap;
use std::sync::Arc;

use retcd_api::authpb::permission::Type;

use super::Auth;
use super::user::has_no_password;
use crate::edit::{Edit, Item, diff_maps};

impl Auth {
    pub(crate) fn diff(&self, before: &Auth, report: &mut dyn FnMut(Edit, Item<'_>)) {
        self.diff_roles(before, report);
        self.diff_users(before, report);
        if self.is_enabled != before.is_enabled {
            report(if self.is_enabled { Edit::Add } else { Edit::Remove }, Item::Authentication);
        }
    }

    fn diff_roles(&self, before: &Auth, report: &mut dyn FnMut(Edit, Item<'_>)) {
        let roles = unshared(&before.roles, &self.roles);
        let names = roles.each_ref().map(|side| side.iter().map(|(name, _)| (*name, ())).collect());
        diff_maps(&names, |edit, name, ()| report(edit, Item::Role(name)));
        let permissions = roles.map(|side| {
            let mut kinds = BTreeMap::new();
            for (name, role) in side {
                for held in &role.key_permission {
                    // An unknown type permits nothing.
                    let Ok(kind) = Type::try_from(held.perm_type) else { continue };
                    let union = kinds.entry((name, &held.key, &held.range_end)).or_insert(kind);
                    if *union != kind {
                        *union = Type::Readwrite;
                    }
                }
            }
            kinds
        });
        diff_maps(&permissions, |edit, (role, key, range_end), kind| {
            report(edit, Item::Permission { role, key, range_end, kind: *kind });
        });
    }

    fn diff_users(&self, before: &Auth, report: &mut dyn FnMut(Edit, Item<'_>)) {
        let users = unshared(&before.users, &self.users);
        let logins = users.each_ref().map(|side| {
            let users = side.iter().map(|(name, user)| (*name, &user.stored));
            users.map(|(name, user)| (name, (has_no_password(user), &user.password))).collect()
        });
        diff_maps(&logins, |edit, name, &(is_certificate_only, _)| {
            report(edit, Item::User { name, is_certificate_only });
        });
        let grants = users.map(|side| {
            let grants = side.into_iter().flat_map(|(name, user)| {
                user.stored.roles.iter().map(move |role| ((name, role), ()))
            });
            grants.collect()
        });
        diff_maps(&grants, |edit, (user, role), ()| report(edit, Item::UserRole { user, role }));
    }
}

/// The entries of each map that the other one does not share. Only these may differ.
fn unshared<'a, T>(
    before: &'a BTreeMap<Arc<str>, Arc<T>>,
    after: &'a BTreeMap<Arc<str>, Arc<T>>,
) -> [Vec<(&'a str, &'a T)>; 2] {
    [(before, after), (after, before)].map(|(own, other)| {
        let is_shared = |name, value| other.get(name).is_some_and(|it| Arc::ptr_eq(it, value));
        let entries = own.iter().filter(|(name, value)| !is_shared(*name, *value));
        entries.map(|(name, value)| (&**name, &**value)).collect()
    })
}
