//! The rows of the gRPC methods, which also cover their paths in the JSON gateway.

use retcd_api::error::{Code, RpcError};

use crate::policy::{Effect, Permission, Policy};

/// Whether a method takes one message or a stream, in each direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RpcType {
    Unary,
    ServerStream,
    BidiStream,
}

impl RpcType {
    /// The value of the label `grpc_type`.
    pub fn label(self) -> &'static str {
        match self {
            RpcType::Unary => "unary",
            RpcType::ServerStream => "server_stream",
            RpcType::BidiStream => "bidi_stream",
        }
    }
}

/// A member that serves only the methods whose rows name it. A learner also serves serializable ranges, and a shadow all reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitedMember {
    Learner,
    Arbiter,
    Shadow,
}

/// A row is: name, service, method, type, limited members, gateway paths; then the permission with
/// those of request options, the effect, and the audit fields.
macro_rules! rpcs {
    ($(
        $name:ident: $service:literal $method:literal $kind:ident
        [$($member:ident)*] [$($gateway_path:literal)*]
        ($permission:ident $(, $option:literal $option_permission:ident)*)
        $effect:ident [$($field:ident)*];
    )*) => {
        /// Every method that a client may call.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Rpc { $($name,)* }

        impl Rpc {
            pub const ALL: &'static [Rpc] = &[$(Rpc::$name,)*];

            /// Parses `/package.Service/Method`.
            pub fn from_path(path: &str) -> Option<Rpc> {
                match path {
                    $(concat!("/", $service, "/", $method) => Some(Rpc::$name),)*
                    _ => None,
                }
            }

            /// Parses a path of the JSON gateway, without its prefix such as `/v3/`.
            pub fn from_gateway_path(path: &str) -> Option<Rpc> {
                match path {
                    $($($gateway_path => Some(Rpc::$name),)*)*
                    _ => None,
                }
            }

            pub fn gateway_paths(self) -> &'static [&'static str] {
                match self { $(Rpc::$name => &[$($gateway_path),*],)* }
            }

            pub fn policy(self) -> Policy {
                match self {
                    $(Rpc::$name => Policy {
                        permission: Permission::$permission,
                        options: &[$(($option, Permission::$option_permission)),*],
                        effect: Effect::$effect,
                        audit_fields: &[$(stringify!($field)),*],
                    },)*
                }
            }

            pub fn path(self) -> &'static str {
                match self { $(Rpc::$name => concat!("/", $service, "/", $method),)* }
            }

            pub fn service(self) -> &'static str {
                match self { $(Rpc::$name => $service,)* }
            }

            #[inline]
            pub fn method(self) -> &'static str {
                match self { $(Rpc::$name => $method,)* }
            }

            pub fn kind(self) -> RpcType {
                match self { $(Rpc::$name => RpcType::$kind,)* }
            }

            #[inline]
            pub fn effect(self) -> Effect {
                match self { $(Rpc::$name => Effect::$effect,)* }
            }

            pub fn is_served_by(self, member: LimitedMember) -> bool {
                match self { $(Rpc::$name => [$(LimitedMember::$member),*].contains(&member),)* }
            }
        }
    };
}

rpcs! {
    Put: "etcdserverpb.KV" "Put" Unary [] ["kv/put"]
        (Write, "`prev_kv`" ReadWrite, "`lease`" WriteLease) Change [keys lease ignore_lease];
    Range: "etcdserverpb.KV" "Range" Unary [] ["kv/range"]
        (Read) Read [keys range_ends];
    Txn: "etcdserverpb.KV" "Txn" Unary [] ["kv/txn"]
        (Read, "puts and deletes" Write, "`prev_kv`" ReadWrite, "`lease`" WriteLease)
        Change [keys range_ends operations leases omitted_keys succeeded];
    DeleteRange: "etcdserverpb.KV" "DeleteRange" Unary [] ["kv/deleterange"]
        (Write, "`prev_kv`" ReadWrite) Change [keys range_ends];
    Compact: "etcdserverpb.KV" "Compact" Unary [] ["kv/compaction"]
        (Root) Change [compact_revision physical];
    RangeStream: "etcdserverpb.KV" "RangeStream" ServerStream [] []
        (Read) Read [keys range_ends];
    Watch: "etcdserverpb.Watch" "Watch" BidiStream [] ["watch"]
        (Read) Read [keys range_ends];
    LeaseGrant: "etcdserverpb.Lease" "LeaseGrant" Unary [] ["lease/grant"]
        (Login) Change [lease ttl];
    LeaseRevoke: "etcdserverpb.Lease" "LeaseRevoke" Unary [] ["lease/revoke" "kv/lease/revoke"]
        (WriteLease) Change [lease];
    LeaseKeepAlive: "etcdserverpb.Lease" "LeaseKeepAlive" BidiStream [] ["lease/keepalive"]
        (WriteLease) Probe [];
    LeaseTimeToLive: "etcdserverpb.Lease" "LeaseTimeToLive" Unary []
        ["lease/timetolive" "kv/lease/timetolive"]
        (Login, "`keys`" ReadLease) Read [lease];
    LeaseLeases: "etcdserverpb.Lease" "LeaseLeases" Unary [] ["lease/leases" "kv/lease/leases"]
        (ReadAllLeases) Read [];
    MemberAdd: "etcdserverpb.Cluster" "MemberAdd" Unary [] ["cluster/member/add"]
        (Root) Change [names member peer_urls kind];
    MemberRemove: "etcdserverpb.Cluster" "MemberRemove" Unary [] ["cluster/member/remove"]
        (Root) Change [member];
    MemberUpdate: "etcdserverpb.Cluster" "MemberUpdate" Unary [] ["cluster/member/update"]
        (Root) Change [member peer_urls];
    MemberList: "etcdserverpb.Cluster" "MemberList" Unary [Arbiter] ["cluster/member/list"]
        (Login) Read [];
    MemberPromote: "etcdserverpb.Cluster" "MemberPromote" Unary [] ["cluster/member/promote"]
        (Root) Change [member];
    Alarm: "etcdserverpb.Maintenance" "Alarm" Unary [] ["maintenance/alarm"]
        (Root, "listing" Login) Change [action alarm member];
    Status: "etcdserverpb.Maintenance" "Status" Unary [Learner Arbiter] ["maintenance/status"]
        (Login) Read [];
    Defragment: "etcdserverpb.Maintenance" "Defragment" Unary [Shadow] ["maintenance/defragment"]
        (Root) Change [];
    Hash: "etcdserverpb.Maintenance" "Hash" Unary [] ["maintenance/hash"]
        (Root) Read [];
    HashKv: "etcdserverpb.Maintenance" "HashKV" Unary [] ["maintenance/hashkv"]
        (Root) Read [];
    Snapshot: "etcdserverpb.Maintenance" "Snapshot" ServerStream [Learner Shadow]
        ["maintenance/snapshot"]
        (Root) Change [];
    MoveLeader: "etcdserverpb.Maintenance" "MoveLeader" Unary []
        ["maintenance/transfer-leadership"]
        (Root) Change [member];
    Downgrade: "etcdserverpb.Maintenance" "Downgrade" Unary [] ["maintenance/downgrade"]
        (Root) Change [action version];
    AuthEnable: "etcdserverpb.Auth" "AuthEnable" Unary [] ["auth/enable"]
        (Root) Change [];
    AuthDisable: "etcdserverpb.Auth" "AuthDisable" Unary [] ["auth/disable"]
        (Root) Change [];
    AuthStatus: "etcdserverpb.Auth" "AuthStatus" Unary [] ["auth/status"]
        (Anyone) Read [];
    Authenticate: "etcdserverpb.Auth" "Authenticate" Unary [Arbiter Shadow] ["auth/authenticate"]
        (Anyone) Change [names];
    UserAdd: "etcdserverpb.Auth" "UserAdd" Unary [] ["auth/user/add"]
        (Root) Change [names certificate_only];
    UserGet: "etcdserverpb.Auth" "UserGet" Unary [] ["auth/user/get"]
        (Owner) Read [names];
    UserList: "etcdserverpb.Auth" "UserList" Unary [] ["auth/user/list"]
        (Root) Read [];
    UserDelete: "etcdserverpb.Auth" "UserDelete" Unary [] ["auth/user/delete"]
        (Root) Change [names];
    UserChangePassword: "etcdserverpb.Auth" "UserChangePassword" Unary [] ["auth/user/changepw"]
        (Root) Change [names];
    UserGrantRole: "etcdserverpb.Auth" "UserGrantRole" Unary [] ["auth/user/grant"]
        (Root) Change [names];
    UserRevokeRole: "etcdserverpb.Auth" "UserRevokeRole" Unary [] ["auth/user/revoke"]
        (Root) Change [names];
    RoleAdd: "etcdserverpb.Auth" "RoleAdd" Unary [] ["auth/role/add"]
        (Root) Change [names];
    RoleGet: "etcdserverpb.Auth" "RoleGet" Unary [] ["auth/role/get"]
        (Owner) Read [names];
    RoleList: "etcdserverpb.Auth" "RoleList" Unary [] ["auth/role/list"]
        (Root) Read [];
    RoleDelete: "etcdserverpb.Auth" "RoleDelete" Unary [] ["auth/role/delete"]
        (Root) Change [names];
    RoleGrantPermission: "etcdserverpb.Auth" "RoleGrantPermission" Unary [] ["auth/role/grant"]
        (Root) Change [names key range_end type];
    RoleRevokePermission: "etcdserverpb.Auth" "RoleRevokePermission" Unary [] ["auth/role/revoke"]
        (Root) Change [names key range_end];
    Lock: "v3lockpb.Lock" "Lock" Unary [] ["lock/lock"]
        (ReadWrite, "`lease`" WriteLease) Change [keys lease];
    Unlock: "v3lockpb.Lock" "Unlock" Unary [] ["lock/unlock"]
        (Write) Change [keys];
    Campaign: "v3electionpb.Election" "Campaign" Unary [] ["election/campaign"]
        (ReadWrite, "`lease`" WriteLease) Change [keys lease];
    Proclaim: "v3electionpb.Election" "Proclaim" Unary [] ["election/proclaim"]
        (ReadWrite, "`lease`" WriteLease) Change [keys lease];
    Leader: "v3electionpb.Election" "Leader" Unary [] ["election/leader"]
        (Read) Read [keys];
    Observe: "v3electionpb.Election" "Observe" ServerStream [] ["election/observe"]
        (Read) Read [keys];
    Resign: "v3electionpb.Election" "Resign" Unary [] ["election/resign"]
        (ReadWrite) Change [keys];
    HealthCheck: "grpc.health.v1.Health" "Check" Unary [Arbiter Shadow] []
        (Anyone) Probe [];
    HealthList: "grpc.health.v1.Health" "List" Unary [Arbiter Shadow] []
        (Anyone) Probe [];
    HealthWatch: "grpc.health.v1.Health" "Watch" ServerStream [Arbiter Shadow] []
        (Anyone) Probe [];
    Children: "retcdpb.Inspection" "Children" Unary [] ["inspection/children"]
        (Read) Read [keys];
    Usage: "retcdpb.Inspection" "Usage" Unary [] ["inspection/usage"]
        (Read) Read [keys];
    History: "retcdpb.Inspection" "History" Unary [] ["inspection/history"]
        (Read) Read [keys];
    Changes: "retcdpb.Inspection" "Changes" Unary [] ["inspection/changes"]
        (Read) Read [keys];
    Locks: "retcdpb.Inspection" "Locks" Unary [] ["inspection/locks"]
        (Read) Read [keys];
    Rules: "retcdpb.Inspection" "Rules" Unary [Learner Arbiter] ["inspection/rules"]
        (Login) Read [];
    Kinds: "retcdpb.Inspection" "Kinds" Unary [Learner Arbiter] ["inspection/kinds"]
        (Login) Read [];
    Migration: "retcdpb.Inspection" "Migration" Unary [Learner Arbiter] ["inspection/migration"]
        (Login) Read [];
    Limits: "retcdpb.Inspection" "Limits" Unary [Learner] ["inspection/limits"]
        (Login) Read [];
    Search: "retcdpb.Inspection" "Search" Unary [] ["inspection/search"]
        (Read) Read [keys];
    Decode: "retcdpb.Inspection" "Decode" Unary [] ["inspection/decode"]
        (Login) Read [];
    TransferLeadership: "retcdpb.Operations" "TransferLeadership" Unary []
        ["operations/transfer-leadership"]
        (Root) Change [member];
    AddObserver: "retcdpb.Operations" "AddObserver" Unary [] ["operations/add-observer"]
        (Root) Change [names member peer_urls kind];
    JoinToken: "retcdpb.Operations" "JoinToken" Unary [] ["operations/join-token"]
        (Root) Change [ttl];
    SetLimit: "retcdpb.Operations" "SetLimit" Unary [] ["operations/set-limit"]
        (Root) Change [names scope limits];
    Overview: "retcdpb.Inspection" "Overview" Unary [Learner Arbiter] ["inspection/overview"]
        (Login, "`clients`" Root) Read [];
    Conditions: "retcdpb.Inspection" "Conditions" Unary [Learner Arbiter] ["inspection/conditions"]
        (Login) Read [];
    ClusterHealth: "retcdpb.Inspection" "Health" Unary [Learner Arbiter] ["inspection/health"]
        (Login) Read [];
}

/// The error for a path that is not in the table.
pub fn unknown_method(path: &str) -> RpcError {
    let text = match path.trim_start_matches('/').rsplit_once('/') {
        Some((service, method)) if Rpc::ALL.iter().any(|rpc| rpc.service() == service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    };
    RpcError::other(Code::Unimplemented, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_is_found_by_its_path() {
        for rpc in Rpc::ALL {
            assert_eq!(Rpc::from_path(&format!("/{}/{}", rpc.service(), rpc.method())), Some(*rpc));
        }
    }

    #[test]
    fn the_error_names_the_unknown_method_or_service() {
        assert_eq!(
            unknown_method("/etcdserverpb.KV/Nope").message(),
            "unknown method Nope for service etcdserverpb.KV"
        );
        assert_eq!(unknown_method("/no.Such/Put").message(), "unknown service no.Such");
    }
}
