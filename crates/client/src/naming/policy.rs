//! Load balancing policies.

/// Which endpoint gets the next call; gRPC's names for the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Policy {
    /// Each in turn, of those that are connected.
    #[default]
    RoundRobin,
    /// The first that can be reached, in the order of the keys, until its connection is lost or it is removed.
    PickFirst,
}
