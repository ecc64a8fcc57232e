//! How a client authenticates: not at all, by a given token, or by logging in as a user, whose tokens are renewed.
//!
//! A user's token is fetched before the first call, again whenever the cluster refuses it, and before each long-lived
//! stream: servers check the token of a watch only when it begins, and older ones return no specific error for an
//! invalid one. Calls that are refused for their token were certainly not carried out, so even writes are sent again
//! with the next one.

use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use http::HeaderValue;
use retcd_api::error::RpcError;
use tokio::time::Instant;

use crate::Error;

/// How long a new token may take to reach all members. An etcd member refuses it until then, and a
/// proxy may send a login and its call to different members.
pub(crate) const TOKEN_SPREAD: Duration = Duration::from_millis(400);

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

/// The credentials and the token that a client shares with its clones. The default is anonymous.
#[derive(Debug, Default)]
pub(crate) struct Identity {
    state: RwLock<State>,
    /// Held during a login, so that a thousand refused calls cause one login.
    pub(crate) login_lock: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    credentials: Option<Credentials>,
    /// `None` before the first login, and when the cluster has no authentication.
    token: Option<HeaderValue>,
    /// When the last login returned.
    issued: Option<Instant>,
    /// Whether `token` is not from a login with `credentials`.
    needs_login: bool,
    /// Counts the changes of this state.
    version: u64,
    /// Counts how often the application has replaced the credentials or the token.
    replacements: u64,
}

impl Identity {
    pub(crate) fn with_token(token: &str) -> Result<Self, Error> {
        let identity = Identity::default();
        identity.set_token(token)?;
        Ok(identity)
    }

    pub(crate) fn with_credentials(credentials: Credentials) -> Self {
        let identity = Identity::default();
        identity.set_credentials(credentials);
        identity
    }

    /// # Errors
    /// `InvalidAuthToken` for a token that no header can carry.
    pub(crate) fn set_token(&self, token: &str) -> Result<(), Error> {
        let (token, mut state) = (header(token)?, self.write());
        (state.credentials, state.token, state.needs_login) = (None, Some(token), false);
        (state.version, state.replacements) = (state.version + 1, state.replacements + 1);
        Ok(())
    }

    /// The old token stays until the login, so that no call in between is sent without a user.
    pub(crate) fn set_credentials(&self, credentials: Credentials) {
        let mut state = self.write();
        (state.credentials, state.needs_login) = (Some(credentials), true);
        (state.version, state.replacements) = (state.version + 1, state.replacements + 1);
    }

    /// The token that requests carry now.
    pub(crate) fn token(&self) -> Option<HeaderValue> {
        self.read().token.clone()
    }

    pub(crate) fn has_credentials(&self) -> bool {
        self.read().credentials.is_some()
    }

    pub(crate) fn is_token_new(&self) -> bool {
        self.read().issued.is_some_and(|issued| issued.elapsed() < TOKEN_SPREAD)
    }

    pub(crate) fn replacements(&self) -> u64 {
        self.read().replacements
    }

    /// The version of the token, and whether a call must log in first.
    pub(crate) fn login(&self) -> (u64, bool) {
        let state = self.read();
        (state.version, state.needs_login)
    }

    /// The credentials to log in with and the current version, unless a usable token is newer than
    /// version `seen`.
    pub(crate) fn login_after(&self, seen: u64) -> Option<(Credentials, u64)> {
        let state = self.read();
        let is_needed = state.needs_login || state.version == seen;
        Some((state.credentials.clone().filter(|_| is_needed)?, state.version))
    }

    /// Records a login that began at `version`, unless the credentials were replaced meanwhile. No
    /// token means that the cluster has no authentication.
    pub(crate) fn logged_in(&self, version: u64, token: Option<&str>) -> Result<(), Error> {
        let (token, mut state) = (token.map(header).transpose()?, self.write());
        if state.version == version {
            (state.token, state.needs_login, state.version) = (token, false, version + 1);
            state.issued = Some(Instant::now());
        }
        Ok(())
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

fn header(token: &str) -> Result<HeaderValue, Error> {
    let mut token: HeaderValue =
        token.parse().map_err(|_| Error::Rpc(RpcError::InvalidAuthToken))?;
    token.set_sensitive(true);
    Ok(token)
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
        identity.logged_in(1, Some("token.7")).unwrap();
        let text = format!("{identity:?}");
        assert!(text.contains("me"), "{text}");
        assert!(!text.contains("hush") && !text.contains("token.7"), "{text}");
    }

    #[test]
    fn a_login_with_replaced_credentials_does_not_count() {
        let credentials = |name: &str| Credentials { name: name.into(), password: String::new() };
        let identity = Identity::with_credentials(credentials("old"));
        let (_, version) = identity.login_after(0).unwrap();
        identity.logged_in(version, Some("one")).unwrap();
        assert!(identity.login_after(version).is_none(), "another call has logged in");

        let (_, version) = identity.login_after(identity.login().0).unwrap();
        identity.set_credentials(credentials("new"));
        identity.logged_in(version, Some("two")).unwrap();
        assert_eq!(identity.token().unwrap(), "one");
        let (credentials, version) = identity.login_after(version).unwrap();
        assert_eq!(credentials.name, "new");
        identity.logged_in(version, None).unwrap();
        assert_eq!((identity.login().1, identity.token()), (false, None));
    }
}
