//! Clients, users and assertions that many tests need.
//!
//! [`etcdctl`] and [`etcdctl_of`] run a program of another package, so only the system tier may
//! call them.

use std::fmt::Debug;

use retcd_client::{Client, Error, RpcError};

use crate::wait::{ensure, until_blocking};
use crate::{CLUSTER_TIMEOUT, Cluster, TIMEOUT, Tool, binary};

/// A client whose calls may take [`TIMEOUT`].
pub fn client(endpoint: &str) -> Client {
    Client::builder([endpoint]).timeout(TIMEOUT).build().expect("the endpoint is well formed")
}

/// A client of one member of a cluster.
pub fn client_of(cluster: &Cluster, slot: usize) -> Client {
    client(&cluster.endpoint(slot))
}

/// This workspace's `etcdctl`.
pub fn etcdctl(endpoint: &str) -> Tool {
    Tool::new(&binary("etcdctl"), endpoint)
}

/// This workspace's `etcdctl`, for one member of a cluster.
pub fn etcdctl_of(cluster: &Cluster, slot: usize) -> Tool {
    etcdctl(&cluster.endpoint(slot))
}

/// Enables authentication with a user `ci` that may read and write under `ci/`. Returns etcdctl for
/// root and for that user.
pub fn enable_auth(etcdctl: &Tool) -> (Tool, Tool) {
    let setup = [
        "user add root:root-password",
        "user add ci:ci-password",
        "role add ci",
        "role grant-permission ci readwrite ci/ --prefix",
        "user grant-role ci ci",
    ];
    enable_auth_with(etcdctl, &setup);
    let as_user = |user| etcdctl.with_env("ETCDCTL_USER", user);
    (as_user("root:root-password"), as_user("ci:ci-password"))
}

/// Runs command lines that add users and roles, and enables authentication.
pub fn enable_auth_with(etcdctl: &Tool, setup: &[&str]) {
    for line in setup.iter().chain(&["auth enable"]) {
        let args: Vec<_> = ["--command-timeout=1h"].into_iter().chain(line.split(' ')).collect();
        etcdctl.expect(&args);
    }
}

/// Waits until there are `count` keys under a prefix.
#[track_caller]
pub fn until_keys(etcdctl: &Tool, prefix: &str, count: usize) {
    until_blocking(CLUSTER_TIMEOUT, || {
        let keys = etcdctl.expect(&["get", "--prefix", prefix, "--keys-only"]);
        let found = keys.lines().filter(|key| !key.is_empty()).count();
        ensure(found == count, &format!("not {count} keys under {prefix}:\n{keys}"))
    });
}

/// Asserts that the server has refused a call of the client library with this code and message.
#[track_caller]
pub fn assert_refused<T: Debug>(result: Result<T, Error>, expected: &RpcError) {
    let error = result.expect_err("the call is refused");
    let Some(refusal) = error.rpc() else { panic!("{error} is not an error of the server") };
    assert_eq!((refusal.code(), refusal.message()), (expected.code(), expected.message()));
}

/// Asserts that a call of a gRPC stub has failed with this status.
#[track_caller]
pub fn assert_status<T: Debug>(result: Result<T, tonic::Status>, code: tonic::Code, text: &str) {
    let status = result.expect_err("the call is refused");
    assert_eq!((status.code(), status.message()), (code, text));
}

/// Pseudo-random numbers from a seed. Tests with fixed seeds depend on the sequence.
#[derive(Debug)]
pub struct Numbers(pub u64);

impl Numbers {
    /// A number in `0..end`, of at most 31 bits.
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }

    /// An index into something of this length.
    pub fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).expect("it is below a length")
    }
}
