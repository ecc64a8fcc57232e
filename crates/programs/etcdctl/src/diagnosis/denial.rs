//! Errors of authentication and authorization. A member that returns one is up.

use retcd_client::{Error, RpcError};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Denial {
    NoLogin,
    BadToken,
    BadPassword,
    /// Also for a client certificate whose common name is no user.
    NoPermission,
}

impl Denial {
    pub(crate) fn of(error: &Error) -> Option<Self> {
        // etcd 3.5 returns the errors of its auth store unconverted from maintenance calls.
        let is_raw = |text: &str| error.message().ends_with(&format!("auth: {text}"));
        match error.rpc() {
            Some(RpcError::UserEmpty) => Some(Denial::NoLogin),
            Some(RpcError::InvalidAuthToken | RpcError::AuthOldRevision) => Some(Denial::BadToken),
            Some(RpcError::AuthFailed) => Some(Denial::BadPassword),
            Some(RpcError::PermissionDenied | RpcError::UserNotFound) => Some(Denial::NoPermission),
            _ if is_raw("user name is empty") => Some(Denial::NoLogin),
            _ if is_raw("invalid auth token") || is_raw("revision in header is old") => {
                Some(Denial::BadToken)
            }
            _ if is_raw("permission denied") || is_raw("user not found") => {
                Some(Denial::NoPermission)
            }
            _ => None,
        }
    }

    pub(crate) fn summary(self) -> &'static str {
        match self {
            Denial::NoLogin => "login required",
            Denial::BadToken | Denial::BadPassword => "login refused",
            Denial::NoPermission => "permission denied",
        }
    }

    /// The summary, and what to do. `lack` says which permission the request needs.
    pub(crate) fn explain(self, lack: &str) -> String {
        let detail = match self {
            Denial::NoLogin => "pass --user, --auth-jwt-token, or a user's --cert and --key",
            Denial::BadToken => "the token is invalid or has expired; pass a new one, or --user",
            Denial::BadPassword => "the user name or the password is wrong; check --user",
            Denial::NoPermission => lack,
        };
        format!("{}: {detail}", self.summary())
    }
}
