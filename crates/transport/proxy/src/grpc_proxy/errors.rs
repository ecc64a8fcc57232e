//! Conversion of client library errors to gRPC errors for the proxy's clients.

use retcd_api::error::{Code, RpcError};
use retcd_client::Error;

/// Errors from a member are passed on unchanged.
pub(super) fn rpc(error: Error) -> RpcError {
    match error {
        Error::Rpc(error) => error,
        Error::DeadlineExceeded { .. } => RpcError::ContextDeadlineExceeded,
        Error::ConnectionLost(text) => RpcError::other(Code::Unavailable, text.to_string()),
        Error::WatchRefused(text) => RpcError::other(Code::FailedPrecondition, text),
        _ => RpcError::other(Code::Unknown, error.to_string()),
    }
}
