//! Service discovery: finding services by name, as etcd's Go packages `naming/endpoints` and `naming/resolver` do.
//!
//! An instance of service `my-service` is a key below `my-service/` whose value is
//! `{"Op":0,"Addr":"10.0.0.7:80","Metadata":…}`; under the lease of the instance, so that it disappears with its
//! host. [`Endpoints`] registers, lists and watches such keys; [`resolve`] makes a channel that follows them, for any tonic
//! client stub, with gRPC's policies round-robin and pick-first.
//!
//! While the cluster cannot be reached the last known endpoints stay in use.

use std::fmt;

mod call;
mod connection;
mod endpoints;
mod policy;
mod pool;
mod registration;
mod resolver;

pub use endpoints::{Endpoint, EndpointWatch, Endpoints, Update};
pub use policy::Policy;
pub use registration::Registration;
pub use resolver::{BalancedChannel, Resolver, ServiceChannel, resolve, resolve_with};

/// Errors of service discovery.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// A call failed.
    Client(crate::Error),
    /// The name of the service is empty.
    InvalidTarget,
    /// The key of an endpoint is not below the name of its service.
    ForeignKey {
        /// The name of the service.
        target: String,
        /// The key that is not below it.
        key: String,
    },
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Client(error) => error.fmt(formatter),
            Error::InvalidTarget => formatter.write_str("invalid target"),
            Error::ForeignKey { target, key } => write!(
                formatter,
                "endpoints: endpoint key should be prefixed with '{target}/' got: '{key}'"
            ),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        if let Error::Client(error) = self { error.source() } else { None }
    }
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Self {
        Error::Client(error)
    }
}
#[doc(hidden)]
pub use {connection::fuzz_frames, endpoints::fuzz_record};
