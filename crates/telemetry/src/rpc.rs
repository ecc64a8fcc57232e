//! The methods of the gRPC API: one table of names, paths and kinds.

use retcd_api::error::{Code, RpcError};

/// Whether a method takes one message or a stream, in each direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Unary,
    ServerStream,
    BidiStream,
}

impl Kind {
    /// The value of the label `grpc_type`.
    pub fn label(self) -> &'static str {
        match self {
            Kind::Unary => "unary",
            Kind::ServerStream => "server_stream",
            Kind::BidiStream => "bidi_stream",
        }
    }
}

macro_rules! rpcs {
    ($($name:ident: $service:literal $method:literal $kind:ident;)*) => {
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

            pub fn kind(self) -> Kind {
                match self { $(Rpc::$name => Kind::$kind,)* }
            }
        }
    };
}

rpcs! {
    Put: "etcdserverpb.KV" "Put" Unary;
    Range: "etcdserverpb.KV" "Range" Unary;
    Txn: "etcdserverpb.KV" "Txn" Unary;
    DeleteRange: "etcdserverpb.KV" "DeleteRange" Unary;
    Compact: "etcdserverpb.KV" "Compact" Unary;
    RangeStream: "etcdserverpb.KV" "RangeStream" ServerStream;
    Watch: "etcdserverpb.Watch" "Watch" BidiStream;
    LeaseGrant: "etcdserverpb.Lease" "LeaseGrant" Unary;
    LeaseRevoke: "etcdserverpb.Lease" "LeaseRevoke" Unary;
    LeaseKeepAlive: "etcdserverpb.Lease" "LeaseKeepAlive" BidiStream;
    LeaseTimeToLive: "etcdserverpb.Lease" "LeaseTimeToLive" Unary;
    LeaseLeases: "etcdserverpb.Lease" "LeaseLeases" Unary;
    MemberAdd: "etcdserverpb.Cluster" "MemberAdd" Unary;
    MemberRemove: "etcdserverpb.Cluster" "MemberRemove" Unary;
    MemberUpdate: "etcdserverpb.Cluster" "MemberUpdate" Unary;
    MemberList: "etcdserverpb.Cluster" "MemberList" Unary;
    MemberPromote: "etcdserverpb.Cluster" "MemberPromote" Unary;
    Alarm: "etcdserverpb.Maintenance" "Alarm" Unary;
    Status: "etcdserverpb.Maintenance" "Status" Unary;
    Defragment: "etcdserverpb.Maintenance" "Defragment" Unary;
    Hash: "etcdserverpb.Maintenance" "Hash" Unary;
    HashKv: "etcdserverpb.Maintenance" "HashKV" Unary;
    Snapshot: "etcdserverpb.Maintenance" "Snapshot" ServerStream;
    MoveLeader: "etcdserverpb.Maintenance" "MoveLeader" Unary;
    Downgrade: "etcdserverpb.Maintenance" "Downgrade" Unary;
    AuthEnable: "etcdserverpb.Auth" "AuthEnable" Unary;
    AuthDisable: "etcdserverpb.Auth" "AuthDisable" Unary;
    AuthStatus: "etcdserverpb.Auth" "AuthStatus" Unary;
    Authenticate: "etcdserverpb.Auth" "Authenticate" Unary;
    UserAdd: "etcdserverpb.Auth" "UserAdd" Unary;
    UserGet: "etcdserverpb.Auth" "UserGet" Unary;
    UserList: "etcdserverpb.Auth" "UserList" Unary;
    UserDelete: "etcdserverpb.Auth" "UserDelete" Unary;
    UserChangePassword: "etcdserverpb.Auth" "UserChangePassword" Unary;
    UserGrantRole: "etcdserverpb.Auth" "UserGrantRole" Unary;
    UserRevokeRole: "etcdserverpb.Auth" "UserRevokeRole" Unary;
    RoleAdd: "etcdserverpb.Auth" "RoleAdd" Unary;
    RoleGet: "etcdserverpb.Auth" "RoleGet" Unary;
    RoleList: "etcdserverpb.Auth" "RoleList" Unary;
    RoleDelete: "etcdserverpb.Auth" "RoleDelete" Unary;
    RoleGrantPermission: "etcdserverpb.Auth" "RoleGrantPermission" Unary;
    RoleRevokePermission: "etcdserverpb.Auth" "RoleRevokePermission" Unary;
    Lock: "v3lockpb.Lock" "Lock" Unary;
    Unlock: "v3lockpb.Lock" "Unlock" Unary;
    Campaign: "v3electionpb.Election" "Campaign" Unary;
    Proclaim: "v3electionpb.Election" "Proclaim" Unary;
    Leader: "v3electionpb.Election" "Leader" Unary;
    Observe: "v3electionpb.Election" "Observe" ServerStream;
    Resign: "v3electionpb.Election" "Resign" Unary;
    HealthCheck: "grpc.health.v1.Health" "Check" Unary;
    HealthList: "grpc.health.v1.Health" "List" Unary;
    HealthWatch: "grpc.health.v1.Health" "Watch" ServerStream;
    Children: "retcdpb.Inspection" "Children" Unary;
    Usage: "retcdpb.Inspection" "Usage" Unary;
    History: "retcdpb.Inspection" "History" Unary;
    Locks: "retcdpb.Inspection" "Locks" Unary;
    Members: "retcdpb.Inspection" "Members" Unary;
    Load: "retcdpb.Inspection" "Load" Unary;
    Rules: "retcdpb.Inspection" "Rules" Unary;
    Kinds: "retcdpb.Inspection" "Kinds" Unary;
    Redundancy: "retcdpb.Inspection" "Redundancy" Unary;
    Limits: "retcdpb.Inspection" "Limits" Unary;
    Search: "retcdpb.Inspection" "Search" Unary;
    Decode: "retcdpb.Inspection" "Decode" Unary;
    TransferLeadership: "retcdpb.Operations" "TransferLeadership" Unary;
    AddObserver: "retcdpb.Operations" "AddObserver" Unary;
    JoinToken: "retcdpb.Operations" "JoinToken" Unary;
    SetLimit: "retcdpb.Operations" "SetLimit" Unary;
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
