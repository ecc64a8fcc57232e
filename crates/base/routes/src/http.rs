//! The rows of HTTP paths other than gRPC and the JSON gateway.

use crate::policy::{Effect, Permission, Policy};

/// A row is: name, HTTP method, paths, permission, effect, audit fields. `*` matches any suffix.
macro_rules! routes {
    (
        $(#[$doc:meta])* $table:ident;
        $($name:ident: $method:ident $($path:literal)+ $permission:ident
            $effect:ident [$($field:ident)*];)*
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $table { $($name,)* }

        impl $table {
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            pub fn from_path(path: &str) -> Option<Self> {
                let mut routes = Self::ALL.iter().copied();
                routes.find(|route| route.patterns().iter().any(|it| is_match(it, path)))
            }

            /// The `method` of an audit line.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }

            pub fn method(self) -> &'static str {
                match self { $(Self::$name => stringify!($method),)* }
            }

            pub fn patterns(self) -> &'static [&'static str] {
                match self { $(Self::$name => &[$($path),+],)* }
            }

            /// The first pattern, without its `*`.
            pub fn path(self) -> &'static str {
                self.patterns()[0].trim_end_matches('*')
            }

            pub fn policy(self) -> Policy {
                match self {
                    $(Self::$name => Policy {
                        permission: Permission::$permission,
                        options: &[],
                        effect: Effect::$effect,
                        audit_fields: &[$(stringify!($field)),*],
                    },)*
                }
            }
        }
    };
}

routes! {
    /// A path of the client port.
    AdminRoute;
    Health: GET "/health" Anyone Probe [];
    Livez: GET "/livez" "/livez/*" Anyone Probe [];
    Readyz: GET "/readyz" "/readyz/*" Anyone Probe [];
    Metrics: GET "/metrics" Anyone Probe [];
    Version: GET "/version" Anyone Probe [];
    OpenApi: GET "/openapi.json" Anyone Probe [];
    Vars: GET "/debug/vars" Anyone Probe [];
    Profiles: GET "/debug/pprof/*" Anyone Probe [];
    Console: GET "/console/*" "/console" "/" Anyone Probe [];
}

impl AdminRoute {
    /// Whether `--listen-metrics-urls` serves the route too.
    pub fn is_on_metrics_port(self) -> bool {
        matches!(self, Self::Health | Self::Livez | Self::Readyz | Self::Metrics)
    }
}

routes! {
    /// A path of the peer port. Those outside `/retcd/` are etcd's.
    PeerRoute;
    Message: POST "/raft" Anyone Probe [];
    Stream: GET "/raft/stream/*" Anyone Probe [];
    Snapshot: POST "/raft/snapshot" Anyone Probe [];
    Probing: GET "/raft/probing" Anyone Probe [];
    Version: GET "/version" Anyone Probe [];
    Members: GET "/members" Anyone Probe [];
    HashKv: GET "/members/hashkv" Anyone Probe [];
    ForwardedPromote: POST "/members/promote/*" RootOrMember Change [member];
    RenewLease: POST "/leases" Anyone Probe [];
    LeaseTimeToLive: POST "/leases/internal" Anyone Probe [];
    Downgrade: GET "/downgrade/enabled" Anyone Probe [];
    // A joining host is not a member yet.
    Applicant: GET "/retcd/applicant" Anyone Probe [];
    Join: POST "/retcd/admission" JoinToken Change [names peer_urls kind];
    Vacancy: POST "/retcd/place" Anyone Probe [];
    // A lagging receiver may not know its leader as a member. The response has only its progress.
    DatabaseOffer: POST "/retcd/database/offer" Anyone Probe [];
    DatabaseOpen: POST "/retcd/database/open" Member Change [member];
    DatabaseRead: POST "/retcd/database/read" TransferId Probe [];
    DatabaseClose: POST "/retcd/database/close" TransferId Probe [];
    Overview: POST "/retcd/overview" Member Probe [];
    State: GET "/retcd/state" Member Probe [];
    Redundancy: POST "/retcd/redundancy" Member Probe [];
    ReadNotices: POST "/retcd/reads" Member Probe [];
    RenewLeases: POST "/retcd/leases" Member Probe [];
}

fn is_match(pattern: &str, path: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == path, |prefix| path.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_row_hides_another() {
        for route in AdminRoute::ALL {
            assert!(route.patterns().iter().all(|it| AdminRoute::from_path(it) == Some(*route)));
        }
        for route in PeerRoute::ALL {
            assert!(route.patterns().iter().all(|it| PeerRoute::from_path(it) == Some(*route)));
        }
        assert_eq!(PeerRoute::from_path("/retcd/overview/"), None);
        assert_eq!(AdminRoute::from_path("/consoles"), None);
    }
}
