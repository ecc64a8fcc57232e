//! The methods of the gRPC API: one table of their names, their effects, and the members that serve them.

use retcd_api::error::{Code, RpcError};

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

/// The class of a method in the access log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// A state change, a login, or a snapshot, which exposes all data.
    Change,
    Read,
    /// Never logged.
    Probe,
}

/// A member that serves only the methods whose rows name it. A learner also serves serializable ranges, and a shadow all reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitedMember {
    Learner,
    Arbiter,
    Shadow,
}

macro_rules! rpcs {
    ($($name:ident: $service:literal $method:literal $kind:ident $effect:ident [$($member:ident)*];)*) => {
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

            pub fn path(self) -> &'static str {
                match self { $(Rpc::$name => concat!("/", $service, "/", $method),)* }
            }

            pub fn service(self) -> &'static str {
                match self { $(Rpc::$name => $service,)* }
            }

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
    Put: "etcdserverpb.KV" "Put" Unary Change [];
    Range: "etcdserverpb.KV" "Range" Unary Read [];
    Txn: "etcdserverpb.KV" "Txn" Unary Change [];
    DeleteRange: "etcdserverpb.KV" "DeleteRange" Unary Change [];
    Compact: "etcdserverpb.KV" "Compact" Unary Change [];
    RangeStream: "etcdserverpb.KV" "RangeStream" ServerStream Read [];
    Watch: "etcdserverpb.Watch" "Watch" BidiStream Read [];
    LeaseGrant: "etcdserverpb.Lease" "LeaseGrant" Unary Change [];
    LeaseRevoke: "etcdserverpb.Lease" "LeaseRevoke" Unary Change [];
    LeaseKeepAlive: "etcdserverpb.Lease" "LeaseKeepAlive" BidiStream Probe [];
    LeaseTimeToLive: "etcdserverpb.Lease" "LeaseTimeToLive" Unary Read [];
    LeaseLeases: "etcdserverpb.Lease" "LeaseLeases" Unary Read [];
    MemberAdd: "etcdserverpb.Cluster" "MemberAdd" Unary Change [];
    MemberRemove: "etcdserverpb.Cluster" "MemberRemove" Unary Change [];
    MemberUpdate: "etcdserverpb.Cluster" "MemberUpdate" Unary Change [];
    MemberList: "etcdserverpb.Cluster" "MemberList" Unary Read [Arbiter];
    MemberPromote: "etcdserverpb.Cluster" "MemberPromote" Unary Change [];
    Alarm: "etcdserverpb.Maintenance" "Alarm" Unary Change [];
    Status: "etcdserverpb.Maintenance" "Status" Unary Read [Learner Arbiter];
    Defragment: "etcdserverpb.Maintenance" "Defragment" Unary Change [Shadow];
    Hash: "etcdserverpb.Maintenance" "Hash" Unary Read [];
    HashKv: "etcdserverpb.Maintenance" "HashKV" Unary Read [];
    Snapshot: "etcdserverpb.Maintenance" "Snapshot" ServerStream Change [Learner Shadow];
    MoveLeader: "etcdserverpb.Maintenance" "MoveLeader" Unary Change [];
    Downgrade: "etcdserverpb.Maintenance" "Downgrade" Unary Change [];
    AuthEnable: "etcdserverpb.Auth" "AuthEnable" Unary Change [];
    AuthDisable: "etcdserverpb.Auth" "AuthDisable" Unary Change [];
    AuthStatus: "etcdserverpb.Auth" "AuthStatus" Unary Read [];
    Authenticate: "etcdserverpb.Auth" "Authenticate" Unary Change [Arbiter Shadow];
    UserAdd: "etcdserverpb.Auth" "UserAdd" Unary Change [];
    UserGet: "etcdserverpb.Auth" "UserGet" Unary Read [];
    UserList: "etcdserverpb.Auth" "UserList" Unary Read [];
    UserDelete: "etcdserverpb.Auth" "UserDelete" Unary Change [];
    UserChangePassword: "etcdserverpb.Auth" "UserChangePassword" Unary Change [];
    UserGrantRole: "etcdserverpb.Auth" "UserGrantRole" Unary Change [];
    UserRevokeRole: "etcdserverpb.Auth" "UserRevokeRole" Unary Change [];
    RoleAdd: "etcdserverpb.Auth" "RoleAdd" Unary Change [];
    RoleGet: "etcdserverpb.Auth" "RoleGet" Unary Read [];
    RoleList: "etcdserverpb.Auth" "RoleList" Unary Read [];
    RoleDelete: "etcdserverpb.Auth" "RoleDelete" Unary Change [];
    RoleGrantPermission: "etcdserverpb.Auth" "RoleGrantPermission" Unary Change [];
    RoleRevokePermission: "etcdserverpb.Auth" "RoleRevokePermission" Unary Change [];
    Lock: "v3lockpb.Lock" "Lock" Unary Change [];
    Unlock: "v3lockpb.Lock" "Unlock" Unary Change [];
    Campaign: "v3electionpb.Election" "Campaign" Unary Change [];
    Proclaim: "v3electionpb.Election" "Proclaim" Unary Change [];
    Leader: "v3electionpb.Election" "Leader" Unary Read [];
    Observe: "v3electionpb.Election" "Observe" ServerStream Read [];
    Resign: "v3electionpb.Election" "Resign" Unary Change [];
    HealthCheck: "grpc.health.v1.Health" "Check" Unary Probe [Arbiter Shadow];
    HealthList: "grpc.health.v1.Health" "List" Unary Probe [Arbiter Shadow];
    HealthWatch: "grpc.health.v1.Health" "Watch" ServerStream Probe [Arbiter Shadow];
    Children: "retcdpb.Inspection" "Children" Unary Read [];
    Usage: "retcdpb.Inspection" "Usage" Unary Read [];
    History: "retcdpb.Inspection" "History" Unary Read [];
    Locks: "retcdpb.Inspection" "Locks" Unary Read [];
    Members: "retcdpb.Inspection" "Members" Unary Read [Learner Arbiter];
    Load: "retcdpb.Inspection" "Load" Unary Read [Learner Arbiter];
    Rules: "retcdpb.Inspection" "Rules" Unary Read [Learner Arbiter];
    Kinds: "retcdpb.Inspection" "Kinds" Unary Read [Learner Arbiter];
    Redundancy: "retcdpb.Inspection" "Redundancy" Unary Read [Learner Arbiter];
    Migration: "retcdpb.Inspection" "Migration" Unary Read [Learner Arbiter];
    Limits: "retcdpb.Inspection" "Limits" Unary Read [Learner];
    Search: "retcdpb.Inspection" "Search" Unary Read [];
    Decode: "retcdpb.Inspection" "Decode" Unary Read [];
    TransferLeadership: "retcdpb.Operations" "TransferLeadership" Unary Change [];
    AddObserver: "retcdpb.Operations" "AddObserver" Unary Change [];
    JoinToken: "retcdpb.Operations" "JoinToken" Unary Change [];
    SetLimit: "retcdpb.Operations" "SetLimit" Unary Change [];
    Overview: "retcdpb.Inspection" "Overview" Unary Read [Learner Arbiter];
    Conditions: "retcdpb.Inspection" "Conditions" Unary Read [Learner Arbiter];
    ClusterHealth: "retcdpb.Inspection" "Health" Unary Read [Learner Arbiter];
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
