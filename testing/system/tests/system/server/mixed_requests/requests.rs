//! [`Generator`]: random requests over few keys, leases, users and roles.

use std::fmt;

use bytes::Bytes;
use prost::Message;
use retcd_api::etcdserverpb::compare::TargetUnion;
use retcd_api::etcdserverpb::request_op::Request as Op;
use retcd_api::{authpb, etcdserverpb as pb};
use retcd_checkers::Rng;

use super::grpc::PASSWORD;

/// The users that make calls. They keep their passwords.
pub(super) const USERS: [&str; 2] = ["u0", "u1"];
pub(super) const SETUP: &[&str] = &[
    "user add root:p",
    "user add u0:p",
    "user add u1:p",
    "role add base",
    "role grant-permission base readwrite b e",
    "user grant-role u0 base",
    "user grant-role u1 base",
];
const KEYS: [&str; 10] = ["a", "b", "b1", "c", "c1", "c2", "d", "d1", "e", "f"];
const ROLES: [&str; 3] = ["r0", "r1", "r2"];
const ROOT: usize = 0;
const NOBODY: usize = 1 + USERS.len();

pub(super) struct Request {
    pub(super) method: &'static str,
    pub(super) bytes: Vec<u8>,
    text: String,
}

impl Request {
    fn new(method: &'static str, message: &(impl Message + fmt::Debug)) -> Self {
        Request { method, bytes: message.encode_to_vec(), text: format!("{message:?}") }
    }

    /// A transaction has one result per operation.
    pub(super) fn check_response(&self, response: &[u8]) {
        if self.method == "KV/Txn" {
            let txn = pb::TxnRequest::decode(&*self.bytes).unwrap();
            let response = pb::TxnResponse::decode(response).unwrap();
            let branch = if response.succeeded { txn.success } else { txn.failure };
            assert_eq!(response.responses.len(), branch.len(), "{self}");
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3000}", self.text)
    }
}

pub(super) struct Generator<'a> {
    pub(super) rng: &'a mut Rng,
    /// A recent revision.
    pub(super) revision: i64,
    /// etcd would propose requests that crash it, and a password hash that only Go decodes.
    pub(super) is_for_etcd: bool,
    /// etcd 3.5 checks no permissions during an alarm, until it restarts. So permissions must not
    /// change then, and only root calls the etcd member.
    pub(super) has_alarm: bool,
}

impl Generator<'_> {
    /// Returns the request, and its caller: root, one of [`USERS`], or nobody.
    pub(super) fn next(&mut self) -> (usize, Request) {
        let mut caller = if self.rng.one_in(30) { NOBODY } else { self.rng.index(NOBODY) };
        if self.has_alarm && self.is_for_etcd {
            caller = ROOT;
        }
        let request = match self.rng.below(40) {
            0..10 => Request::new("KV/Put", &self.put(true)),
            10..13 => Request::new("KV/DeleteRange", &self.delete()),
            13..16 => {
                let (id, ttl) = (self.lease(), self.pick(&[100_000, 100_000, i64::MAX]));
                Request::new("Lease/LeaseGrant", &pb::LeaseGrantRequest { id, ttl })
            }
            16 if !self.has_alarm => {
                Request::new("Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id: self.lease() })
            }
            17 if self.rng.one_in(3) => {
                let revision = self.revision().max(1);
                Request::new("KV/Compact", &pb::CompactionRequest { revision, physical: false })
            }
            18..24 if !self.has_alarm || caller != ROOT => {
                if !self.has_alarm && self.rng.chance(70) {
                    caller = ROOT;
                }
                self.auth_change()
            }
            _ => Request::new("KV/Txn", &self.txn(2)),
        };
        (caller, request)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.index(choices.len())]
    }

    fn key(&mut self) -> Bytes {
        self.pick(&KEYS).into()
    }

    fn range_end(&mut self) -> Bytes {
        match self.rng.below(12) {
            0 => "\0".into(),
            1..4 => self.key(),
            _ => Bytes::new(),
        }
    }

    fn lease(&mut self) -> i64 {
        self.pick(&[1, 2, 3, -4])
    }

    fn revision(&mut self) -> i64 {
        let near = self.revision + self.rng.below(100).cast_signed() - 30;
        self.pick(&[near, near, near, 1, -1, -2, i64::MAX])
    }

    /// A value of an enum with `count` values, or rarely an unknown one.
    fn variant(&mut self, count: u64) -> i32 {
        if !self.is_for_etcd && self.rng.one_in(40) {
            return self.pick(&[-1, 9]);
        }
        self.rng.below(count).try_into().unwrap()
    }

    fn put(&mut self, may_ignore: bool) -> pb::PutRequest {
        let [ignore_value, ignore_lease] = [(); 2].map(|()| may_ignore && self.rng.one_in(12));
        pb::PutRequest {
            key: self.key(),
            value: if ignore_value { "" } else { self.pick(&["", "x", "y"]) }.into(),
            lease: if !ignore_lease && self.rng.one_in(4) { self.lease() } else { 0 },
            prev_kv: self.rng.one_in(4),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete(&mut self) -> pb::DeleteRangeRequest {
        let prev_kv = self.rng.one_in(4);
        pb::DeleteRangeRequest { key: self.key(), range_end: self.range_end(), prev_kv }
    }

    fn range(&mut self) -> pb::RangeRequest {
        pb::RangeRequest {
            key: self.key(),
            range_end: self.range_end(),
            revision: if self.rng.one_in(3) { self.revision() } else { 0 },
            limit: self.pick(&[0, 1, -1]),
            sort_order: self.variant(3),
            sort_target: self.variant(5),
            count_only: self.rng.one_in(5),
            ..Default::default()
        }
    }

    fn compare(&mut self) -> pb::Compare {
        let target_union = match self.rng.below(6) {
            0 => Some(TargetUnion::Version(self.pick(&[0, 1, 2]))),
            1 => Some(TargetUnion::CreateRevision(self.revision())),
            2 => Some(TargetUnion::ModRevision(self.revision())),
            3 => Some(TargetUnion::Value(self.pick(&["", "x"]).into())),
            4 => Some(TargetUnion::Lease(self.lease())),
            _ => None,
        };
        let (result, target) = (self.variant(4), self.variant(5));
        pb::Compare { result, target, key: self.key(), range_end: self.range_end(), target_union }
    }

    fn txn(&mut self, depth: u32) -> pb::TxnRequest {
        pb::TxnRequest {
            compare: (0..self.rng.below(2)).map(|_| self.compare()).collect(),
            success: (0..self.rng.below(4)).map(|_| self.operation(depth)).collect(),
            failure: (0..self.rng.below(2)).map(|_| self.operation(depth)).collect(),
        }
    }

    fn operation(&mut self, depth: u32) -> pb::RequestOp {
        let request = match self.rng.below(6) {
            0 if depth > 0 => Op::RequestTxn(self.txn(depth - 1)),
            1 => Op::RequestDeleteRange(self.delete()),
            2 => Op::RequestRange(self.range()),
            _ => Op::RequestPut(self.put(!self.is_for_etcd)),
        };
        pb::RequestOp { request: Some(request) }
    }

    /// A role and a permission. The permissions of a role have different keys, since etcd's order
    /// of equal ones is arbitrary. No user gets a backward range, which breaks etcd's search tree.
    fn permission(&mut self) -> (String, authpb::Permission) {
        let (role, start) = (self.rng.index(ROLES.len()), self.rng.index(KEYS.len()));
        let end = KEYS.get(start + (start + role) % 4).unwrap_or(&"\0");
        let (role, key, end) = match self.rng.below(12) {
            0 => ("unused", "", "\0"),
            1 => ("unused", "d", "b"),
            _ => (ROLES[role], KEYS[start], if role == 0 { "" } else { end }),
        };
        let perm_type = self.variant(3);
        (role.into(), authpb::Permission { perm_type, key: key.into(), range_end: end.into() })
    }

    /// Rarely replaces a name by one that no database can store.
    fn new_name(&mut self, name: String) -> String {
        if !self.is_for_etcd && self.rng.one_in(20) { "n".repeat(40_000) } else { name }
    }

    fn auth_change(&mut self) -> Request {
        let (role, permission) = self.permission();
        let (name, password) =
            (self.pick(&["v0", "v1"]).into(), self.pick(&[PASSWORD, "q", ""]).into());
        let (user, held) = (self.pick(&["u0", "u1", "v0"]).into(), self.pick(&ROLES).into());
        match self.rng.below(22) {
            0 | 1 => {
                let options = self.pick(&[None, Some(false), Some(true)]);
                let options = options.map(|no_password| authpb::UserAddOptions { no_password });
                let name = self.new_name(name);
                Request::new(
                    "Auth/UserAdd",
                    &pb::AuthUserAddRequest { name, password, options, ..Default::default() },
                )
            }
            2 => Request::new("Auth/UserDelete", &pb::AuthUserDeleteRequest { name }),
            3 | 4 => {
                let lenient = if self.is_for_etcd { "" } else { "QR\n==" };
                let hashed_password = self.pick(&["", "QQ==", "?", lenient]).into();
                Request::new(
                    "Auth/UserChangePassword",
                    &pb::AuthUserChangePasswordRequest { name, password, hashed_password },
                )
            }
            5..8 => Request::new(
                "Auth/UserGrantRole",
                &pb::AuthUserGrantRoleRequest { user, role: held },
            ),
            8 => Request::new(
                "Auth/UserRevokeRole",
                &pb::AuthUserRevokeRoleRequest { name: user, role: held },
            ),
            9..12 => {
                Request::new("Auth/RoleAdd", &pb::AuthRoleAddRequest { name: self.new_name(role) })
            }
            12 if self.rng.one_in(2) => {
                Request::new("Auth/RoleDelete", &pb::AuthRoleDeleteRequest { role })
            }
            13 | 14 => {
                let authpb::Permission { key, range_end, .. } = permission;
                Request::new(
                    "Auth/RoleRevokePermission",
                    &pb::AuthRoleRevokePermissionRequest { role, key, range_end },
                )
            }
            _ => {
                let perm = Some(permission).filter(|_| !self.rng.one_in(30));
                Request::new(
                    "Auth/RoleGrantPermission",
                    &pb::AuthRoleGrantPermissionRequest { name: role, perm },
                )
            }
        }
    }
}
