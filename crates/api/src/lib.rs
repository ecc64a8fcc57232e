//! etcd's API as wire types without behaviour, and the errors that clients know by their text.
//!
//! The types are generated from `proto/`; `tests/generated.rs` says how. Field and message names are etcd's, in Rust's case.

#![warn(missing_docs)]

pub mod error;

// What both ends of a connection do in the same way. Only retcd's own crates use these modules.
#[cfg(feature = "certificates")]
#[doc(hidden)]
pub mod certificates;
#[cfg(feature = "dns")]
#[doc(hidden)]
pub mod dns;
#[doc(hidden)]
pub mod http2;
#[cfg(feature = "json")]
#[doc(hidden)]
pub mod json;
#[cfg(feature = "tcp")]
#[doc(hidden)]
pub mod resolver;
#[cfg(feature = "tcp")]
#[doc(hidden)]
pub mod tcp;

use std::sync::OnceLock;

/// Includes one generated package. Its code is not ours to lint.
macro_rules! package {
    ($(#[$attribute:meta])* $name:ident, $path:literal) => {
        $(#[$attribute])*
        #[allow(
            clippy::all,
            clippy::allow_attributes_without_reason,
            clippy::pedantic,
            missing_docs,
            rustdoc::all,
            unreachable_pub,
            unused_qualifications,
            elided_lifetimes_in_paths,
            reason = "generated code"
        )]
        pub mod $name {
            include!(concat!("generated/", $path, ".rs"));
        }
    };
}

package!(
    /// The gRPC API.
    etcdserverpb,
    "etcdserverpb"
);
package!(
    /// Keys with their revisions, and events.
    mvccpb,
    "mvccpb"
);
package!(
    /// Users, roles and permissions.
    authpb,
    "authpb"
);
package!(
    /// The lock service.
    v3lockpb,
    "v3lockpb"
);
package!(
    /// The election service.
    v3electionpb,
    "v3electionpb"
);
package!(
    /// The standard gRPC health service.
    health,
    "grpc.health.v1"
);
package!(
    /// What retcd tells beyond etcd's API.
    retcdpb,
    "retcdpb"
);

// What only members store and exchange.
package!(
    /// Member attributes in the Raft log.
    #[doc(hidden)]
    membershippb,
    "membershippb"
);
package!(
    /// Leases as stored.
    #[doc(hidden)]
    leasepb,
    "leasepb"
);
package!(
    /// Raft messages and entries.
    #[doc(hidden)]
    raftpb,
    "raftpb"
);
package!(
    /// Records of the write-ahead log.
    #[doc(hidden)]
    walpb,
    "walpb"
);
package!(
    /// The envelope of a `.snap` file.
    #[doc(hidden)]
    snappb,
    "snappb"
);

/// The release of etcd whose contract this project keeps.
pub const ETCD_VERSION: &str = "3.7.4";
/// The cluster and storage version that goes with [`ETCD_VERSION`].
pub const CLUSTER_VERSION: &str = "3.7.0";
/// The API version that goes with [`ETCD_VERSION`].
pub const API_VERSION: &str = "3.7";
/// The service name for which a member's gRPC health check confirms that it can serve linearizable
/// calls. etcd members return `NotFound`.
pub const QUORUM_SERVICE: &str = "retcd.quorum";
/// With a revision appended, the service whose health check gives `NOT_SERVING` if a restore or a
/// recovery has raised the revision past that one. etcd members return `NotFound`.
pub const HISTORY_SERVICE: &str = "retcd.history.";
/// The cancel reason of a watch whose history the cluster no longer has.
pub const RESTORED_REASON: &str = "the cluster was restored or replaced";
/// The release of this project.
pub const RETCD_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit and its date, which only programs know.
static BUILD: OnceLock<&str> = OnceLock::new();

/// Names the commit that a program is built from, and its date; empty if unknown. For the first line of `main`.
#[doc(hidden)]
pub fn set_build(build: &'static str) {
    // The first one stays.
    let _ = BUILD.set(build);
}

/// The release of this project with its commit and date, as far as known: `0.2.0 (8f0b21c3a7, 2026-01-31)`.
#[doc(hidden)]
pub fn retcd_version() -> String {
    match BUILD.get() {
        Some(build) if !build.is_empty() => format!("{RETCD_VERSION} ({build})"),
        _ => RETCD_VERSION.to_owned(),
    }
}

/// What the command `version` of a tool prints: etcd's two lines, and ours.
#[doc(hidden)]
pub fn tool_versions(tool: &str) -> String {
    let retcd = retcd_version();
    format!("{tool} version: {ETCD_VERSION}\nAPI version: {API_VERSION}\nretcd version: {retcd}\n")
}

/// The first key behind all that begin with `prefix`. `None`: there is no end.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_where_a_byte_can_grow() {
        assert_eq!(prefix_end(b"a/"), Some(b"a0".to_vec()));
        assert_eq!(prefix_end(b"a\xff"), Some(b"b".to_vec()));
        assert_eq!((prefix_end(b"\xff"), prefix_end(b"")), (None, None));
    }
}
