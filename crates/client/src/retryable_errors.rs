//! The errors after which the same call may succeed.

use retcd_api::error::{Code, RpcError};

use crate::Error;

impl Error {
    /// Whether the same call may succeed later: after a timeout, a broken connection, a rate limit, or
    /// a member that could not serve. Repeat a write only if it
    /// [cannot have happened](Self::may_have_happened), or is harmless to repeat.
    pub fn is_transient(&self) -> bool {
        let is_timeout =
            matches!(self, Error::DeadlineExceeded { .. } | Error::Rpc(RpcError::DeadlineExceeded));
        let is_permanent = self.connect_failure().is_some_and(|it| it.kind.is_permanent());
        !is_permanent && (is_timeout || self.is_throttled() || self.is_of_one_member())
    }

    /// Whether another member, or the same one a little later, may not return this error.
    pub(crate) fn is_of_one_member(&self) -> bool {
        match self {
            Error::Rpc(RpcError::ContextDeadlineExceeded) | Error::ConnectionLost(_) => true,
            Error::Rpc(error) => is_unavailable(error) || error.code() == Code::Internal,
            Error::DeadlineExceeded { .. }
            | Error::WatchRefused(_)
            | Error::BadEndpoint(_)
            | Error::BadTls(_)
            | Error::NoGreaterRevision
            | Error::NoEndpoints => false,
        }
    }

    /// Whether a rate limit has refused the call. Not a stable API.
    #[doc(hidden)]
    pub fn is_throttled(&self) -> bool {
        // A member ends this refusal with the time to wait. That by a quota begins in the same way.
        let plain = RpcError::RequestTooManyRequests;
        let reason = self.rpc().and_then(|error| error.message().strip_prefix(plain.message()));
        reason.is_some_and(|reason| reason.is_empty() || reason.ends_with("ms"))
    }
}

/// Whether an error means that its member cannot serve calls at the moment.
pub(crate) fn is_unavailable(error: &RpcError) -> bool {
    match error {
        // etcd returns these with other codes during an election or a shutdown.
        RpcError::NotPrimaryLessor
        | RpcError::ProposalDropped
        | RpcError::RaftStopped
        | RpcError::Canceled
        | RpcError::ContextCanceled => true,
        error => error.code() == Code::Unavailable,
    }
}
