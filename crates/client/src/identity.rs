//! How a client authenticates: not at all, by a given token, or by logging in as a user, whose tokens are renewed.
//!
//! A user's token is fetched before the first call, again whenever the cluster refuses it, and before each long-lived
//! stream: servers check the token of a watch only when it begins, and older ones return no specific error for an
//! invalid one. Calls that are refused for their token were certainly not carried out, so even writes are sent again
//! with the next one.

use std::sync::{Mutex, PoisonError};

use http::HeaderValue;
use retcd_api::error::RpcError;

use crate::Error;

/// A name and its password. Passwords are not shown.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) name: String,
    pub(crate) password: String,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Credentials").field("name", &self.name).finish_non_exhaustive()
    }
}

#[derive(Debug)]
pub(crate) enum Identity {
    Anonymous,
    Token(HeaderValue),
    User(User),
}

/// A user and the token of the present login.
#[derive(Debug)]
pub(crate) struct User {
    pub(crate) credentials: Credentials,
    login: Mutex<Login>,
    /// Held during a login, so that a thousand refused calls cause one login.
    pub(crate) login_lock: tokio::sync::Mutex<()>,
}

/// Guarded by `User::login`, never across a call.
#[derive(Debug, Default)]
struct Login {
    /// `None` before the first login, and when the cluster has no authentication.
    token: Option<HeaderValue>,
    /// How many logins there have been.
    count: u64,
}

impl Identity {
    /// Reads a token.
    ///
    /// # Errors
    /// `InvalidAuthToken` for one that no header can carry.
    pub(crate) fn with_token(token: &str) -> Result<Self, Error> {
        let mut token: HeaderValue =
            token.parse().map_err(|_| Error::Rpc(RpcError::InvalidAuthToken))?;
        token.set_sensitive(true);
        Ok(Identity::Token(token))
    }

    pub(crate) fn with_credentials(credentials: Credentials) -> Self {
        let (login, login_lock) = (Mutex::default(), tokio::sync::Mutex::default());
        Identity::User(User { credentials, login, login_lock })
    }

    /// The token that requests carry now.
    pub(crate) fn token(&self) -> Option<HeaderValue> {
        match self {
            Identity::Anonymous => None,
            Identity::Token(token) => Some(token.clone()),
            Identity::User(user) => user.login().token.clone(),
        }
    }

    pub(crate) fn user(&self) -> Option<&User> {
        match self {
            Identity::User(user) => Some(user),
            Identity::Anonymous | Identity::Token(_) => None,
        }
    }
}

impl User {
    /// How many logins there have been.
    pub(crate) fn logins(&self) -> u64 {
        self.login().count
    }

    /// Records a login; no token means that the cluster has no authentication.
    pub(crate) fn logged_in(&self, token: Option<&str>) -> Result<(), Error> {
        let token = match token.map(Identity::with_token).transpose()? {
            Some(Identity::Token(token)) => Some(token),
            Some(Identity::Anonymous | Identity::User(_)) | None => None,
        };
        let mut login = self.login();
        login.token = token;
        login.count += 1;
        Ok(())
    }

    fn login(&self) -> std::sync::MutexGuard<'_, Login> {
        self.login.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether another token could help against this error.
pub(crate) fn is_about_token(error: &Error) -> bool {
    // etcd 3.5 returns the errors of its auth store unconverted from maintenance calls.
    const RAW: [&str; 3] =
        ["auth: invalid auth token", "auth: revision in header is old", "auth: user name is empty"];
    match error {
        Error::Rpc(
            RpcError::InvalidAuthToken | RpcError::AuthOldRevision | RpcError::UserEmpty,
        ) => true,
        Error::Rpc(error) => RAW.iter().any(|text| error.message().ends_with(text)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unconverted_errors_of_etcd_3_5_lead_to_a_login() {
        let error = |text: &'static str| Error::Rpc(RpcError::other(crate::Code::Unknown, text));
        assert!(is_about_token(&error("auth: invalid auth token")));
        assert!(!is_about_token(&error("auth: permission denied")));
    }

    #[test]
    fn secrets_are_not_shown() {
        let credentials = Credentials { name: "me".into(), password: "hush".into() };
        let identity = Identity::with_credentials(credentials);
        identity.user().unwrap().logged_in(Some("token.7")).unwrap();
        let text = format!("{identity:?}");
        assert!(text.contains("me"), "{text}");
        assert!(!text.contains("hush") && !text.contains("token.7"), "{text}");
    }

    #[test]
    fn each_login_counts() {
        let identity =
            Identity::with_credentials(Credentials { name: "me".into(), password: String::new() });
        let user = identity.user().unwrap();
        assert_eq!((user.logins(), identity.token()), (0, None));
        user.logged_in(Some("one")).unwrap();
        assert_eq!(identity.token().unwrap(), "one");
        user.logged_in(None).unwrap();
        assert_eq!((user.logins(), identity.token()), (2, None));
    }
}
