//! Attempts of a call: deadline, login, and what is sent again after a failure.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse, LeaseRevokeResponse};
use tokio::time::Instant;

use crate::backoff::{BACKOFF, jittered};
use crate::connection::balancer::{Pick, Route};
use crate::connection::http2::{
    Call, Connection, FRAME_BYTES, Failover, First, Metadata, Payload, Reading, Request,
};
use crate::connection::responses::{Responses, decode};
use crate::error::Failure;
use crate::identity::{Credentials, TOKEN_SPREAD, is_about_token};
use crate::retryable_errors::is_unavailable;
use crate::timer::within;
use crate::{Client, Error, Outcome};

/// Answers of `Unavailable` after which a call fails; as in etcd's client.
const UNAVAILABLE_MAX: usize = 100;
/// The pause between attempts at a single address. All attempts together then outlast the search
/// for another member behind it.
const SOLE_BACKOFF: Duration = Duration::from_millis(40);
/// Lost attempts after which a read stays at its member. The read itself may stall members.
const FAILOVERS_MAX: usize = 3;
/// Retries of a call that was refused because users or roles have changed (`AuthOldRevision`).
const REPEATS_MAX: usize = 10;
/// Logins of one call after which a refused token is an error.
const LOGINS_MAX: usize = 3;

pub(crate) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// When a call is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    /// Only if the request was certainly not sent. Otherwise it might have been applied.
    Once,
    /// Also after `NoLeader`, which a member returns for a KV write only before it proposes it.
    Write,
    /// Also after a lost response or `Unavailable`.
    Idempotent,
    /// Also while the call is still pending at an unhealthy member, which may run it much later.
    Repeatable,
    /// As `Repeatable`, for a write that is harmless to run again at any later time.
    Proposal,
    /// As `Repeatable`, for a stream whose reader reopens it whenever it breaks.
    Watch,
}

/// The connection and the options of one attempt.
pub(crate) struct Attempt {
    pub(crate) connection: Arc<Connection>,
    /// See [`Route::position`].
    pub(crate) position: usize,
    /// Whether an earlier attempt of this write may have been applied.
    pub(crate) is_repetition: bool,
    failover: Failover,
    needs_leader: bool,
}

impl Attempt {
    /// An attempt on this very connection.
    pub(crate) fn pinned(connection: Arc<Connection>) -> Self {
        let (failover, needs_leader) = (Failover::Never, false);
        Attempt { connection, position: 0, is_repetition: false, failover, needs_leader }
    }
}

impl Client {
    /// Calls the method at `path` until there is an answer, or none can be expected.
    pub(crate) async fn unary<Resp: Message + Default>(
        &self,
        retry: Retry,
        path: &'static str,
        request: &impl Message,
    ) -> Result<Resp, Error> {
        Ok(decode(self.exchange(retry, path, request).await?)?)
    }

    /// As [`Self::unary`], with an encoded answer.
    pub(crate) async fn exchange(
        &self,
        retry: Retry,
        path: &'static str,
        message: &dyn Payload,
    ) -> Result<Bytes, Error> {
        self.check_size(message.size() - FRAME_BYTES)?;
        self.attempt(retry, None, |attempt| self.send(attempt, path, message)).await
    }

    /// Makes one attempt of a unary call.
    pub(crate) async fn send(
        &self,
        attempt: Attempt,
        path: &'static str,
        message: &dyn Payload,
    ) -> Result<Bytes, Failure> {
        let (metadata, failover) = (&self.metadata(&attempt, self.timeout), attempt.failover);
        let reading = Reading::Whole { size_max: self.response_bytes_max };
        let request = Request { path, metadata, message, is_complete: true, reading, failover };
        let response = attempt.connection.open(request).await?.end().await?;
        if failover == Failover::Proposal && self.balancer.slots.first_term.get().is_none() {
            // All responses start with a header, and this type has nothing else.
            if let Ok(LeaseRevokeResponse { header: Some(header) }) = decode(response.clone()) {
                let _ = self.balancer.slots.first_term.set(header.raft_term);
            }
        }
        Ok(response)
    }

    /// Calls a method whose answer is a stream, once the server has begun to answer.
    pub(crate) async fn responses<Resp: Message + Default>(
        &self,
        retry: Retry,
        path: &'static str,
        message: &impl Message,
    ) -> Result<Responses<Resp>, Error> {
        let reading = Reading::Messages { size_max: self.response_bytes_max };
        let call = self.begin(retry, path, message, self.timeout, reading).await?;
        Ok(Responses::new(call))
    }

    /// Begins a call with one request whose answer is a stream. Returns once the server has begun to answer.
    pub(crate) async fn begin(
        &self,
        retry: Retry,
        path: &'static str,
        message: &dyn Payload,
        timeout: Option<Duration>,
        reading: Reading,
    ) -> Result<Call, Error> {
        self.check_size(message.size() - FRAME_BYTES)?;
        let send = |attempt: Attempt| async move {
            let (metadata, failover) = (&self.metadata(&attempt, timeout), attempt.failover);
            let request = Request { path, metadata, message, is_complete: true, reading, failover };
            let call = attempt.connection.open(request).await?;
            call.head().await?;
            Ok(call)
        };
        self.attempt(retry, None, send).await
    }

    /// Makes one attempt to open a bidirectional stream with these first requests. Returns once the
    /// server has sent its headers. The stream has no deadline.
    pub(crate) async fn open_streams<Req: Message, Resp: Message + Default>(
        &self,
        attempt: &Attempt,
        path: &'static str,
        first: &[Req],
    ) -> Result<Responses<Resp>, Failure> {
        let (metadata, failover) = (&self.metadata(attempt, None), attempt.failover);
        let message = &First(first);
        let reading = Reading::Messages { size_max: self.response_bytes_max };
        let request = Request { path, metadata, message, is_complete: false, reading, failover };
        let call = attempt.connection.open(request).await?;
        call.head().await?;
        Ok(Responses::new(call))
    }

    /// Makes attempts until one succeeds, may not be retried, or the timeout expires. The first one
    /// prefers the endpoint at `position`, by default the next in turn.
    pub(crate) async fn attempt<Resp, Sending>(
        &self,
        retry: Retry,
        position: Option<usize>,
        mut send: impl FnMut(Attempt) -> Sending,
    ) -> Result<Resp, Error>
    where
        Sending: Future<Output = Result<Resp, Failure>>,
    {
        let mut progress = Progress::at(position.unwrap_or_else(|| self.balancer.next_position()));
        let answered = {
            // Pinned here instead of moved: these futures have kilobytes.
            let work = pin!(async {
                if self.has_login() {
                    // Boxed, so that the futures of calls without a login stay small.
                    return Box::pin(self.attempts_as_user(retry, &mut send, &mut progress)).await;
                }
                // Users or roles have changed since the server checked the request, which was not
                // carried out. Without a login there is no newer token to get.
                let mut repeats = 0;
                loop {
                    match self.attempts(retry, &mut send, &mut progress).await {
                        Err(Error::Rpc(RpcError::AuthOldRevision)) if repeats < REPEATS_MAX => {
                            repeats += 1;
                        }
                        answered => break answered,
                    }
                }
            });
            within(self.timeout, work).await
        };
        match answered {
            None => Err(progress.deadline_exceeded()),
            Some(result) => result.map_err(|error| progress.after_lost_write(error)),
        }
    }

    /// Makes attempts as a user, with another token when the cluster wants one.
    async fn attempts_as_user<Resp, Sending>(
        &self,
        retry: Retry,
        send: &mut impl FnMut(Attempt) -> Sending,
        progress: &mut Progress,
    ) -> Result<Resp, Error>
    where
        Sending: Future<Output = Result<Resp, Failure>>,
    {
        let mut logins = 0;
        loop {
            let (seen, needs_login) = self.identity.login();
            if !needs_login {
                match self.attempts(retry, send, progress).await {
                    Err(Error::Rpc(RpcError::InvalidAuthToken)) if self.identity.is_token_new() => {
                        tokio::time::sleep(TOKEN_SPREAD / 4).await;
                        continue;
                    }
                    Err(error) if is_about_token(&error) && logins < LOGINS_MAX => {
                        logins += 1;
                        tracing::debug!(%error, "logging in again");
                    }
                    answered => return answered,
                }
            }
            self.log_in(seen, progress).await?;
        }
    }

    /// Gets another token, unless there is one that is newer than version `seen`.
    async fn log_in(&self, seen: u64, progress: &mut Progress) -> Result<(), Error> {
        let _guard = self.identity.login_lock.lock().await;
        let anonymous =
            Client { identity: Arc::default(), needs_leader: false, ..self.without_timeout() };
        // Repeats if the credentials are replaced during the login.
        while let Some((Credentials { name, password }, version)) = self.identity.login_after(seen)
        {
            let message = &AuthenticateRequest { name, password };
            self.check_size(message.encoded_len())?;
            let mut send = |attempt| anonymous.send(attempt, AUTHENTICATE, message);
            progress.is_logging_in = true;
            let reply = self.attempts(Retry::Proposal, &mut send, progress).await;
            progress.is_logging_in = false;
            match reply.and_then(|reply| Ok(decode::<AuthenticateResponse>(reply)?)) {
                Ok(reply) => self.identity.logged_in(version, Some(&reply.token))?,
                Err(Error::Rpc(RpcError::AuthNotEnabled)) => {
                    self.identity.logged_in(version, None)?;
                }
                Err(error) if self.identity.login().0 == version => return Err(error),
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Whether the client logs in, so that it can get a new token.
    pub(crate) fn has_login(&self) -> bool {
        self.identity.has_credentials()
    }

    /// Logs in now, if the client has [credentials](Client::with_credentials), and not only when a call needs it. So wrong
    /// ones are an error here.
    ///
    /// # Errors
    /// The cluster refuses the login, or cannot be reached in time.
    #[doc(hidden)]
    pub async fn log_in_now(&self) -> Result<(), Error> {
        if !self.has_login() {
            return Ok(());
        }
        let mut progress = Progress::at(self.balancer.next_position());
        let login = within(self.timeout, self.log_in(self.identity.login().0, &mut progress)).await;
        login.unwrap_or_else(|| Err(progress.deadline_exceeded()))
    }

    async fn attempts<Resp, Sending>(
        &self,
        retry: Retry,
        send: &mut impl FnMut(Attempt) -> Sending,
        progress: &mut Progress,
    ) -> Result<Resp, Error>
    where
        Sending: Future<Output = Result<Resp, Failure>>,
    {
        let (mut lost, mut unavailable, mut skipped) = (0, 0, 0);
        loop {
            let route = match self.balancer.pick_healthy(progress.position) {
                Some(route) => route,
                None => Box::pin(self.wait_for_route(retry, progress)).await?,
            };
            // A login and its call use the same member: members may refuse each other's tokens.
            progress.position = route.position;
            let failover = match retry {
                Retry::Watch => Failover::Watch,
                Retry::Repeatable if lost < FAILOVERS_MAX => Failover::UntilAnswered,
                Retry::Proposal if lost < FAILOVERS_MAX => Failover::Proposal,
                Retry::Once
                | Retry::Write
                | Retry::Idempotent
                | Retry::Repeatable
                | Retry::Proposal => Failover::Never,
            };
            // A member without a leader would otherwise hold the write until its timeout.
            let needs_leader = retry == Retry::Write && route.has_fallback;
            let (connection, position) = (route.connection.clone(), route.position);
            let is_repetition = progress.lost_write.is_some();
            progress.is_in_flight = true;
            let answered =
                send(Attempt { connection, position, is_repetition, failover, needs_leader }).await;
            progress.is_in_flight = false;
            self.balancer.has_connected.get_or_init(|| ());
            route.record(answered.as_ref().err());
            let failure = match answered {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            let is_idempotent = !matches!(retry, Retry::Once | Retry::Write);
            match &failure {
                Failure::Unconnected(_) | Failure::Unsent(_) => {
                    progress.last_attempt = Some(failure.clone());
                }
                Failure::Answered(RpcError::NotSupportedForLearner)
                    if skipped < self.balancer.len() && self.balancer.len() > 1 =>
                {
                    skipped += 1;
                }
                _ if unavailable == UNAVAILABLE_MAX => return Err(failure.into()),
                Failure::Answered(RpcError::NoLeader) if needs_leader => unavailable += 1,
                _ if is_idempotent && is_interrupted(&failure) => {
                    unavailable += 1;
                    if matches!(retry, Retry::Idempotent | Retry::Proposal)
                        && !progress.is_logging_in
                    {
                        progress.lost_write = Some(failure.to_string());
                    }
                }
                Failure::Lost(_) | Failure::Answered(_) => return Err(failure.into()),
            }
            tracing::debug!(endpoint = route.endpoint(), error = %failure, "retrying a call");
            lost += usize::from(matches!(failure, Failure::Lost(_)));
            progress.position += 1;
            progress.retries += 1;
            if progress.retries >= self.balancer.len() {
                let pause = if self.balancer.len() == 1 { SOLE_BACKOFF } else { BACKOFF };
                tokio::time::sleep(jittered(pause)).await;
            }
        }
    }

    /// Waits for a connection, unless the client's settings say to give up.
    async fn wait_for_route(&self, retry: Retry, progress: &mut Progress) -> Result<Route, Error> {
        let (started, mut changes) = (Instant::now(), self.balancer.slots.changes.subscribe());
        loop {
            // Most of the timeout is left for the write itself.
            let is_patient = self.timeout.is_none_or(|timeout| started.elapsed() < timeout / 4);
            let holds_write = retry == Retry::Write && is_patient;
            let wake_up = match self.balancer.pick(progress.position, holds_write) {
                Pick::Route(route) => return Ok(route),
                Pick::Wait(wake_up) => wake_up,
            };
            if let Some(outage) = self.balancer.outage(started) {
                let is_over = self.unconnected_max().is_some_and(|max| started.elapsed() >= max);
                let is_over = is_over && outage.is_confirmed;
                if is_over && self.reach_timeout.is_some() {
                    return Err(outage.failure.into());
                }
                progress.last_attempt = Some(outage.failure);
                let fails_fast = self.balancer.settings.fails_fast && !self.has_connected();
                if is_over && !outage.is_pending || fails_fast && outage.is_permanent {
                    return Err(progress.deadline_exceeded());
                }
            }
            let pause = wake_up.map(|time| time.saturating_duration_since(Instant::now()));
            let patience = self.timeout.filter(|_| holds_write);
            let patience = patience.map(|timeout| (timeout / 4).saturating_sub(started.elapsed()));
            let left = self.unconnected_max().and_then(|max| max.checked_sub(started.elapsed()));
            let limits = [pause, patience, left.filter(|left| !left.is_zero())];
            within(limits.into_iter().flatten().min(), changes.changed()).await;
        }
    }

    /// Applies the client's timeout to work that consists of several calls.
    pub(crate) async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        within(self.timeout, work).await.unwrap_or_else(|| {
            let outage = self.balancer.outage(Instant::now());
            let last_attempt = outage.map(|outage| outage.failure.into_interruption());
            Err(Error::DeadlineExceeded { last_attempt }.maybe_sent())
        })
    }

    /// How long a call looks for an endpoint that can be reached; `None` for as long as its own time lasts.
    fn unconnected_max(&self) -> Option<Duration> {
        let is_first = self.timeout.is_none() && !self.has_connected();
        self.reach_timeout.or(if is_first { Some(self.connect_timeout) } else { None })
    }

    /// What a request says besides its message.
    fn metadata(&self, attempt: &Attempt, timeout: Option<Duration>) -> Metadata {
        Metadata {
            token: self.identity.token(),
            needs_leader: self.needs_leader || attempt.needs_leader,
            timeout,
            custom: self.custom_metadata.clone(),
        }
    }

    /// Refuses requests that are too large.
    fn check_size(&self, size: usize) -> Result<(), Error> {
        let max = self.request_bytes_max;
        if size <= max {
            return Ok(());
        }
        let text = format!("trying to send message larger than max ({size} vs. {max})");
        Err(Error::Rpc(RpcError::other(Code::ResourceExhausted, text)))
    }
}

/// The state of a call across its attempts and logins.
#[derive(Default)]
struct Progress {
    /// The endpoint that the next attempt prefers.
    position: usize,
    retries: usize,
    /// Why the request could not be sent so far.
    last_attempt: Option<Failure>,
    is_in_flight: bool,
    is_logging_in: bool,
    /// How an earlier attempt of a write has failed that may have been applied.
    lost_write: Option<String>,
}

impl Progress {
    fn at(position: usize) -> Self {
        Progress { position, ..Progress::default() }
    }

    fn deadline_exceeded(&mut self) -> Error {
        let last_attempt = self.last_attempt.take().map(Failure::into_interruption);
        let error = Error::DeadlineExceeded { last_attempt };
        if self.is_in_flight || self.lost_write.is_some() { error.maybe_sent() } else { error }
    }

    /// A refusal says nothing about an earlier attempt, which may even be its cause.
    fn after_lost_write(&self, error: Error) -> Error {
        match &self.lost_write {
            Some(lost) if error.outcome() != Outcome::Unknown => error.after_lost(lost),
            Some(_) | None => error,
        }
    }
}

fn is_interrupted(failure: &Failure) -> bool {
    match failure {
        Failure::Lost(_) => true,
        Failure::Answered(error) => is_unavailable(error),
        Failure::Unconnected(_) | Failure::Unsent(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use retcd_api::etcdserverpb::PutRequest;
    use retcd_testkit::Port;

    use super::*;

    #[tokio::test]
    async fn a_call_is_repeated_when_the_auth_revision_is_old() {
        let client = Client::builder(["member:1"]).dial_with(|_| {
            let (near, far) = tokio::io::duplex(1024);
            tokio::spawn(async { h2::server::handshake(far).await.unwrap().accept().await });
            Some(async { Ok(near) })
        });
        let client = client.build().unwrap();
        let calls_until = async |changes: usize| {
            let mut calls = 0;
            let result = client
                .attempt(Retry::Once, None, |_| {
                    calls += 1;
                    let old = Failure::Answered(RpcError::AuthOldRevision);
                    let answer = if calls > changes { Ok(()) } else { Err(old) };
                    std::future::ready(answer)
                })
                .await;
            (calls, result)
        };
        let (calls, result) = calls_until(3).await;
        assert!(calls == 4 && result.is_ok(), "{calls}, {result:?}");
        let (calls, result) = calls_until(usize::MAX).await;
        assert_eq!(calls, 1 + REPEATS_MAX);
        assert!(matches!(result, Err(Error::Rpc(RpcError::AuthOldRevision))), "{result:?}");
    }

    #[tokio::test]
    async fn too_large_requests_are_not_sent() {
        let client = Client::builder(["member:1"]).size_limits(10, 0).build().unwrap();
        let put = PutRequest { value: vec![b'x'; 100].into(), ..Default::default() };
        let error = client.put(put).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "rpc error: code = ResourceExhausted desc = trying to send message larger than max (102 vs. 10)"
        );
    }

    #[tokio::test]
    async fn the_error_of_a_deadline_says_why_the_last_attempt_failed() {
        let unused = Port::reserve();
        let client = Client::builder([unused.url()])
            .build()
            .unwrap()
            .with_timeout(Duration::from_millis(100));
        let Err(Error::DeadlineExceeded { last_attempt: Some(text) }) =
            client.put(PutRequest::default()).await
        else {
            panic!("nothing listens on the port");
        };
        assert!(text.to_string().contains("onnection refused"), "{text}");
    }

    #[tokio::test]
    async fn without_a_timeout_only_the_first_connection_has_a_limit() {
        let unused = Port::reserve();
        let client = Client::builder([unused.address()])
            .connect_timeout(Duration::from_millis(300))
            .build()
            .unwrap();
        let error = client.put(PutRequest::default()).await.unwrap_err();
        let expected = format!("dial tcp {}: connect: connection refused", unused.address());
        assert_eq!(error.to_string(), format!("context deadline exceeded: {expected}"));
        client.balancer.has_connected.get_or_init(|| ());
        assert_eq!(client.unconnected_max(), None);
    }
}
