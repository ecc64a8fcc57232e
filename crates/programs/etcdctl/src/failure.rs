//! Errors of requests as failures of the program.

use retcd_client::{Error, Interruption, RpcError};
use retcd_command_line::{Exit, Failure};

use crate::diagnosis::cause;
use crate::log;

/// A request that failed.
pub(crate) fn request(error: &Error) -> Failure {
    request_with(Exit::Error, error)
}

pub(crate) fn request_with(exit: Exit, error: &Error) -> Failure {
    let failure = Failure::new(exit, error.message());
    caused_by(failure.with_log_line(last_attempt(error).map(log::retry_line)), error)
}

/// The failure with what an error tells about its cause. The rest is left to [`crate::diagnosis::explain`].
pub(crate) fn caused_by(mut failure: Failure, error: &Error) -> Failure {
    failure.is_unanswered = is_unanswered(error);
    failure.with_cause(cause::of(error))
}

/// Whether a request has failed because members are down or have no leader, or may have.
pub(crate) fn is_unanswered(error: &Error) -> bool {
    matches!(
        error,
        Error::DeadlineExceeded { .. }
            | Error::ConnectionLost(_)
            | Error::Rpc(
                RpcError::NoLeader
                    | RpcError::LeaderChanged
                    | RpcError::Timeout
                    | RpcError::TimeoutDueToLeaderFail
                    | RpcError::TimeoutDueToConnectionLost
                    | RpcError::DeadlineExceeded
                    | RpcError::ContextDeadlineExceeded
                    | RpcError::ProposalDropped
            )
    )
}

/// Whether the member lacks the method, as etcd lacks those of retcd.
pub(crate) fn is_unimplemented(error: &Error) -> bool {
    error.rpc().is_some_and(|error| error.code() == retcd_client::Code::Unimplemented)
}

/// Why no attempt has succeeded, for a call that has timed out.
pub(crate) fn last_attempt(error: &Error) -> Option<&Interruption> {
    match error {
        Error::DeadlineExceeded { last_attempt } => last_attempt.as_ref(),
        _ => None,
    }
}
