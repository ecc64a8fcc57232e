//! Lookup of the gRPC method for an HTTP path.

use retcd_api::json::Method;
use retcd_routes::Rpc;

/// The path prefixes of the gateway. The two older ones are those of etcd 3.3 and earlier.
const PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

/// A path without its prefix, and its gRPC method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    pub path: &'static str,
    /// `/package.Service/Method`.
    pub method: &'static str,
}

/// Every route.
pub fn all() -> Vec<Route> {
    let routes = |rpc: &'static Rpc| {
        rpc.gateway_paths().iter().map(|path| Route { path, method: rpc.path() })
    };
    Rpc::ALL.iter().flat_map(routes).collect()
}

/// Whether a path has a prefix of the gateway.
pub(crate) fn is_below_prefix(path: &str) -> bool {
    PREFIXES.iter().any(|prefix| path.starts_with(prefix))
}

/// The method for a path with its prefix: its gRPC path, and its message types.
pub(crate) fn find(path: &str) -> Option<(&'static str, &'static Method)> {
    let rest = PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix))?;
    let method = Rpc::from_gateway_path(rest)?.path();
    Some((method, Method::from_path(method).expect("every route has a method of the API")))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_prefix_has_every_route() {
        for route in all() {
            for prefix in PREFIXES {
                let found = find(&format!("{prefix}{}", route.path)).map(|(method, _)| method);
                assert_eq!(found, Some(route.method));
            }
        }
    }

    #[test]
    fn only_methods_without_a_route_in_etcd_have_none() {
        let routed: BTreeSet<&str> = all().iter().map(|route| route.method).collect();
        let without: BTreeSet<&str> =
            Method::all().map(|(path, _)| path).filter(|path| !routed.contains(path)).collect();
        let expected = [
            "/etcdserverpb.KV/RangeStream",
            "/grpc.health.v1.Health/Check",
            "/grpc.health.v1.Health/List",
            "/grpc.health.v1.Health/Watch",
        ];
        assert_eq!(without, expected.into());
    }

    #[test]
    fn other_paths_have_no_method() {
        for path in ["/v3/", "/v3/kv", "/v3/kv/put/", "/v3/kv//put", "/v2/kv/put", "/v3kv/put"] {
            assert!(find(path).is_none(), "{path}");
        }
        assert!(is_below_prefix("/v3/nothing") && is_below_prefix("/v3alpha/kv/put"));
        assert!(!is_below_prefix("/v3") && !is_below_prefix("/version"));
    }
}
