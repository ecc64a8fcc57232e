//! [`StreamAccess`]: checks an open stream again whenever users, roles or authentication change.
//!
//! The check is by user, not by token, so a token that expires ends nothing. A change is published
//! before any later revision, so a stream that is checked between reading its data and sending it
//! sends nothing that was written after its right ended.

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_http_server::grpc::Credentials;
use retcd_state_machine::Rejection;
use retcd_state_machine::auth::{Action, Identity};

use super::{CallContext, guard};

pub(crate) struct StreamAccess {
    user: Option<Identity>,
    /// For a token, the hash of the password that it stands for.
    password: Option<Bytes>,
    /// The member's metadata version at the last check that passed.
    checked_version: Option<u64>,
}

impl StreamAccess {
    /// For a stream that is opened while authentication is off, when no token is valid.
    pub(crate) fn unauthenticated(credentials: &Credentials) -> Self {
        let user = match credentials {
            Credentials::CommonName(name) => Some(name.to_string()),
            Credentials::Token(_) | Credentials::None => None,
        };
        Self::of(user, None)
    }

    fn of(user: Option<String>, password: Option<Bytes>) -> Self {
        // No auth revision outdates the user.
        let user = user.map(|user| Identity { user, revision: u64::MAX });
        StreamAccess { user, password, checked_version: None }
    }

    /// As [`guard::authorize_with`], and also returns the access for later checks.
    pub(crate) async fn authorize(
        calls: &CallContext,
        credentials: &Credentials,
        action: Action<'_>,
    ) -> Result<(Option<Identity>, Self), RpcError> {
        loop {
            let before = calls.reader.auth_revision();
            let caller = guard::authorize_with(calls, credentials, action).await?;
            let (Some(Identity { user, .. }), Credentials::Token(_)) = (&caller, credentials)
            else {
                return Ok((caller, Self::unauthenticated(credentials)));
            };
            let password = calls.reader.password_hash(user).ok();
            // Otherwise the password may be newer than the token.
            if password.as_ref().is_none_or(|(_, revision)| *revision == before) {
                let access = Self::of(Some(user.clone()), password.map(|(hash, _)| hash));
                return Ok((caller, access));
            }
        }
    }

    /// Checks that the user may still do all `actions`. Reads one atomic while nothing changes.
    pub(crate) fn check<'a>(
        &mut self,
        calls: &CallContext,
        actions: impl IntoIterator<Item = Action<'a>>,
    ) -> Result<(), RpcError> {
        let (reader, user) = (&calls.reader, self.user.as_ref());
        let version = Some(reader.metadata_version());
        if version == self.checked_version {
            return Ok(());
        }
        guard::check_required_auth(calls)?;
        if let Some((user, password)) = user.zip(self.password.as_ref()) {
            match reader.password_hash(&user.user) {
                Ok((current, _)) if current == password => {}
                Err(Rejection::AuthNotEnabled) => {}
                Ok(_) | Err(_) => return Err(RpcError::InvalidAuthToken),
            }
        }
        for action in actions {
            reader.permit(user, action).map_err(|rejection| RpcError::from(&rejection))?;
        }
        self.checked_version = version;
        Ok(())
    }
}
