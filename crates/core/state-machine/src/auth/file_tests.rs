//! The steps of `etcdctl auth apply` and `--auth-file`, from random roles to random files.

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use retcd_api::authpb::{Permission, permission::Type};
use retcd_api::etcdserverpb as pb;
use retcd_tokens::auth_file::{GrantRule, Role, Step};

use super::Auth;

const NAME: &str = "role";

fn permission((range, perm_type): (usize, i32)) -> Permission {
    let (key, end) = (["a", "b", "c"][range / 3], ["", "d", "\0"][range % 3]);
    Permission { perm_type, key: key.into(), range_end: end.into() }
}

fn grant(permission: &Permission) -> pb::AuthRoleGrantPermissionRequest {
    pb::AuthRoleGrantPermissionRequest { name: NAME.into(), perm: Some(permission.clone()) }
}

/// The ranges that may be read, and those that may be written.
fn access(permissions: &[Permission]) -> BTreeSet<(Type, Bytes, Bytes)> {
    let of_type = |kind| {
        let all = permissions.iter();
        all.filter(move |it| [kind, Type::Readwrite].contains(&it.perm_type()))
            .map(move |it| (kind, it.key.clone(), it.range_end.clone()))
    };
    of_type(Type::Read).chain(of_type(Type::Write)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn a_role_gets_exactly_the_access_of_the_file(
        earlier in vec((0..9_usize, 0..3), 0..12),
        file in btree_map(0..9_usize, 0..3, 0..7),
        (assumed_level, level) in prop_oneof![Just((0, 0)), Just((0, 1)), Just((1, 1))],
    ) {
        let mut auth = Auth::default();
        auth.add_role(NAME).unwrap();
        for granted in earlier.into_iter().map(permission) {
            auth.grant_permission(&grant(&granted), 0, None).unwrap();
        }
        let permissions = file.into_iter().map(permission).collect();
        let role = Role { name: NAME.into(), permissions };
        let rule = GrantRule::at_level(assumed_level);
        let mut stored = auth.role_permissions(NAME).unwrap();
        let (before, after) = (access(&stored), access(&role.permissions));
        prop_assert_eq!(role.differences(&stored).is_empty(), before == after);
        for step in role.steps(&stored, rule) {
            prop_assert!(assumed_level == 0 || !matches!(step, Step::Replace(_)));
            if let Step::Replace(held) | Step::Revoke(held) = &step {
                let (role, Permission { key, range_end, .. }) = (NAME.into(), held.clone());
                let revoke = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
                auth.revoke_permission(&revoke).unwrap();
            }
            if let Step::Replace(wanted) | Step::Grant(wanted) = &step {
                prop_assert!(level > 0 || !auth.is_ambiguous_grant(&grant(wanted)));
                auth.grant_permission(&grant(wanted), level, None).unwrap();
            }
            stored = auth.role_permissions(NAME).unwrap();
            let now = access(&stored);
            prop_assert!(now.is_superset(&(&before & &after)));
            prop_assert!(now.is_subset(&(&before | &after)));
        }
        prop_assert_eq!(access(&stored), after);
        prop_assert!(role.differences(&stored).is_empty() && role.steps(&stored, rule).is_empty());
    }
}
