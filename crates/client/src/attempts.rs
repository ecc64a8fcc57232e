//! Attempts of a call: deadline, login, and what is sent again after a failure.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use tokio::time::Instant;

use crate::balancer::Connection;
use crate::channel::Channel;
use crate::error::{Failure, internal};
use crate::http2::{Call, FRAME_BYTES, First, Metadata, Payload, Reading, Request};
use crate::identity::{Credentials, User, is_about_token};
use crate::responses::Responses;
use crate::{Client, ConnectFailureKind, Error};

/// Answers of `Unavailable` after which a call fails; as in etcd's client.
const UNAVAILABLE_MAX: usize = 100;
/// Pause before a call is repeated, plus or minus a tenth, so that many clients do not repeat at once.
pub(crate) const BACKOFF: Duration = Duration::from_millis(25);
/// Pause once every endpoint has refused the connection.
const UNCONNECTED_BACKOFF: Duration = Duration::from_millis(250);

/// Whether a call may be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    /// Idempotent: repeated also when the answer was lost.
    Repeatable,
    /// Repeated only while the request certainly was not sent: it might have been applied.
    Once,
}

/// Repeats of a call that was refused because users or roles have changed meanwhile (`AuthOldRevision`).
const REPEATS_MAX: usize = 10;
/// Logins of one call after which a refused token is an error.
const LOGINS_MAX: usize = 3;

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
        let reading = Reading::Whole { size_max: self.response_bytes_max };
        let send = |channel: Channel| {
            let metadata = self.metadata(self.timeout);
            async move {
                let metadata = &metadata;
                let request = Request { path, metadata, message, is_complete: true, reading };
                channel.open(request).await?.end().await
            }
        };
        self.attempt(retry, send).await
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
        let send = |channel: Channel| {
            let metadata = self.metadata(timeout);
            async move {
                let metadata = &metadata;
                let request = Request { path, metadata, message, is_complete: true, reading };
                let call = channel.open(request).await?;
                call.head().await?;
                Ok(call)
            }
        };
        self.attempt(retry, send).await
    }

    /// Opens a stream in both directions, which begins with these requests. Returns once the server has begun to answer.
    /// There is no deadline: streams outlive the call that opens them.
    pub(crate) async fn exchange_streams<Req: Message, Resp: Message + Default>(
        &self,
        path: &'static str,
        first: &[Req],
    ) -> Result<Responses<Resp>, Error> {
        self.attempt(Retry::Repeatable, |channel| self.open_streams(channel, path, first)).await
    }

    /// Makes one attempt to open a stream in both directions.
    pub(crate) async fn open_streams<Req: Message, Resp: Message + Default>(
        &self,
        channel: Channel,
        path: &'static str,
        first: &[Req],
    ) -> Result<Responses<Resp>, Failure> {
        let (metadata, message) = (&self.metadata(None), &First(first));
        let reading = Reading::Messages { size_max: self.response_bytes_max };
        let request = Request { path, metadata, message, is_complete: false, reading };
        let call = channel.open(request).await?;
        call.head().await?;
        Ok(Responses::new(call))
    }

    /// Makes attempts until one succeeds, may not be repeated, or the time limit is over.
    pub(crate) async fn attempt<Resp, Attempt>(
        &self,
        retry: Retry,
        mut send: impl FnMut(Channel) -> Attempt,
    ) -> Result<Resp, Error>
    where
        Attempt: Future<Output = Result<Resp, Failure>>,
    {
        let mut progress = Progress::default();
        let answered = {
            // Pinned here instead of moved: these futures have kilobytes.
            let work = pin!(async {
                match self.identity.user() {
                    // Users or roles have changed since the server checked the request, which was not carried out.
                    // Without a login there is no newer token to get.
                    None => {
                        let mut repeats = 0;
                        loop {
                            match self.attempts(retry, &mut send, &mut progress).await {
                                Err(Error::Rpc(RpcError::AuthOldRevision))
                                    if repeats < REPEATS_MAX =>
                                {
                                    repeats += 1;
                                }
                                answered => break answered,
                            }
                        }
                    }
                    // Boxed, so that the futures of calls without a login stay small.
                    Some(user) => {
                        Box::pin(self.attempts_as(user, retry, &mut send, &mut progress)).await
                    }
                }
            });
            within(self.timeout, work).await
        };
        match answered {
            None => Err(progress.deadline_exceeded()),
            Some(result) => result,
        }
    }

    /// Makes attempts as a user, with another token when the cluster wants one.
    async fn attempts_as<Resp, Attempt>(
        &self,
        user: &User,
        retry: Retry,
        send: &mut impl FnMut(Channel) -> Attempt,
        progress: &mut Progress,
    ) -> Result<Resp, Error>
    where
        Attempt: Future<Output = Result<Resp, Failure>>,
    {
        if user.logins() == 0 {
            self.log_in(user, 0, progress).await?;
        }
        let mut logins = 0;
        loop {
            let seen = user.logins();
            match self.attempts(retry, send, progress).await {
                Err(error) if is_about_token(&error) && logins < LOGINS_MAX => {
                    logins += 1;
                    self.log_in(user, seen, progress).await?;
                    // Members may refuse each other's tokens, but not their own.
                    self.balancer.repeat_pick();
                }
                answered => return answered,
            }
        }
    }

    /// Gets another token, unless another call has done so since there were `seen` logins.
    async fn log_in(&self, user: &User, seen: u64, progress: &mut Progress) -> Result<(), Error> {
        let _guard = user.login_lock.lock().await;
        if user.logins() != seen {
            return Ok(());
        }
        let Credentials { name, password } = user.credentials.clone();
        let message = &AuthenticateRequest { name, password };
        self.check_size(message.encoded_len())?;
        let reading = Reading::Whole { size_max: self.response_bytes_max };
        let metadata = &Metadata::default();
        let mut send = |channel: Channel| async move {
            let path = "/etcdserverpb.Auth/Authenticate";
            let request = Request { path, metadata, message, is_complete: true, reading };
            channel.open(request).await?.end().await
        };
        let reply = self.attempts(Retry::Repeatable, &mut send, progress).await;
        match reply.and_then(|reply| Ok(decode::<AuthenticateResponse>(reply)?)) {
            Ok(reply) => user.logged_in(Some(&reply.token)),
            Err(Error::Rpc(RpcError::AuthNotEnabled)) => user.logged_in(None),
            Err(error) => Err(error),
        }
    }

    /// Whether the client logs in, so that it can get a new token.
    pub(crate) fn has_login(&self) -> bool {
        self.identity.user().is_some()
    }

    /// Logs in now, if the client has [credentials](Client::with_credentials), and not only when a call needs it. So wrong
    /// ones are an error here.
    ///
    /// # Errors
    /// The cluster refuses the login, or cannot be reached in time.
    pub async fn log_in_now(&self) -> Result<(), Error> {
        let Some(user) = self.identity.user() else {
            return Ok(());
        };
        let mut progress = Progress::default();
        let login = within(self.timeout, self.log_in(user, user.logins(), &mut progress)).await;
        login.unwrap_or_else(|| Err(progress.deadline_exceeded()))
    }

    async fn attempts<Resp, Attempt>(
        &self,
        retry: Retry,
        send: &mut impl FnMut(Channel) -> Attempt,
        progress: &mut Progress,
    ) -> Result<Resp, Error>
    where
        Attempt: Future<Output = Result<Resp, Failure>>,
    {
        let (mut refused, mut unavailable, mut learners) = (0, 0, 0);
        let mut unusable = Vec::new();
        let started = self.unconnected_max().map(|_| Instant::now());
        let is_over = || started.map(|started| started.elapsed()) > self.unconnected_max();
        loop {
            let connection = self.balancer.pick();
            progress.pending = Some(connection.clone());
            let answered = send(connection.channel()).await;
            progress.pending = None;
            if !matches!(answered, Err(Failure::Unconnected(_))) {
                self.balancer.record_connection();
            }
            let failure = match answered {
                Ok(response) => {
                    connection.record(true);
                    return Ok(response);
                }
                Err(failure) => failure,
            };
            connection.record(failure.is_fault_of_request());
            match failure {
                Failure::Unconnected(_) if is_over() && self.reach_timeout.is_some() => {
                    return Err(failure.into());
                }
                Failure::Unconnected(ref reason) => {
                    refused += 1;
                    progress.last_attempt = Some(failure.to_string());
                    if is_over() || self.gives_up(&mut unusable, connection, reason) {
                        return Err(std::mem::take(progress).deadline_exceeded());
                    }
                    if refused % self.balancer.len() == 0 {
                        tokio::time::sleep(UNCONNECTED_BACKOFF).await;
                    }
                }
                Failure::Unsent(_) => {
                    progress.last_attempt = Some(failure.to_string());
                    tokio::time::sleep(jittered(BACKOFF)).await;
                }
                // A learner refuses most calls. The members that vote do not.
                Failure::Answered(RpcError::NotSupportedForLearner)
                    if learners + 1 < self.balancer.len() =>
                {
                    learners += 1;
                }
                failure => {
                    let is_repeatable = retry == Retry::Repeatable && is_unavailable(&failure);
                    if !is_repeatable || unavailable == UNAVAILABLE_MAX {
                        return Err(failure.into());
                    }
                    unavailable += 1;
                    tokio::time::sleep(jittered(BACKOFF)).await;
                }
            }
        }
    }

    /// Notes an endpoint that has failed for a permanent reason. Returns whether all have, in a client that fails fast.
    fn gives_up(
        &self,
        unusable: &mut Vec<Arc<Connection>>,
        failed: Arc<Connection>,
        reason: &str,
    ) -> bool {
        if !self.balancer.fails_fast || self.balancer.has_connected() {
            return false;
        }
        unusable.retain(|other| !Arc::ptr_eq(other, &failed));
        if ConnectFailureKind::of(reason).is_permanent() {
            unusable.push(failed);
        }
        unusable.len() >= self.balancer.len()
    }

    /// How long a call looks for an endpoint that can be reached; `None` for as long as its own time lasts.
    fn unconnected_max(&self) -> Option<Duration> {
        let is_first = self.timeout.is_none() && !self.balancer.has_connected();
        self.reach_timeout.or(if is_first { Some(self.connect_timeout) } else { None })
    }

    /// What a request says besides its message.
    fn metadata(&self, timeout: Option<Duration>) -> Metadata {
        Metadata { token: self.identity.token(), needs_leader: self.needs_leader, timeout }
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

/// Decodes the message of an answer.
pub(crate) fn decode<T: Message + Default>(message: Bytes) -> Result<T, Failure> {
    T::decode(message).map_err(|error| internal(&format!("the answer cannot be decoded: {error}")))
}

/// What a call has tried so far, for the error when its time is over.
#[derive(Default)]
struct Progress {
    /// Why the attempts so far have failed.
    last_attempt: Option<String>,
    /// The endpoint that has not answered yet.
    pending: Option<Arc<Connection>>,
}

impl Progress {
    /// The error of a call whose time is over. An endpoint that has not answered by then counts as failed.
    fn deadline_exceeded(self) -> Error {
        if let Some(connection) = self.pending {
            connection.record(false);
        }
        Error::DeadlineExceeded { last_attempt: self.last_attempt }
    }
}

fn is_unavailable(failure: &Failure) -> bool {
    match failure {
        Failure::Lost(_) => true,
        Failure::Answered(error) => error.code() == Code::Unavailable,
        Failure::Unconnected(_) | Failure::Unsent(_) => false,
    }
}

/// Waits for `work`, or until `timeout` is over: then `None`.
pub(crate) async fn within<T>(
    timeout: Option<Duration>,
    work: impl Future<Output = T>,
) -> Option<T> {
    match timeout {
        Some(timeout) => tokio::time::timeout_at(Instant::now() + timeout, work).await.ok(),
        None => Some(work.await),
    }
}

/// `pause` plus or minus up to a tenth. Each `RandomState` hashes differently, which is random enough here.
pub(crate) fn jittered(pause: Duration) -> Duration {
    let percent = 90 + RandomState::new().build_hasher().finish() % 21;
    pause * u32::try_from(percent).expect("a percentage is small") / 100
}

#[cfg(test)]
mod tests {
    use retcd_api::etcdserverpb::PutRequest;
    use retcd_testkit::Port;

    use super::*;
    use crate::Config;

    #[test]
    fn jitter_stays_within_a_tenth() {
        for _ in 0..200 {
            let pause = jittered(BACKOFF);
            assert!(pause >= BACKOFF * 9 / 10 && pause <= BACKOFF * 11 / 10, "{pause:?}");
        }
    }

    #[tokio::test]
    async fn a_call_is_repeated_when_the_auth_revision_is_old() {
        let client = Client::new(&Config::default()).unwrap();
        let calls_until = async |changes: usize| {
            let mut calls = 0;
            let result = client
                .attempt(Retry::Once, |_| {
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
        let client = Client::new(&Config { request_bytes_max: 10, ..Config::default() }).unwrap();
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
        let config = Config { endpoints: vec![unused.url()], ..Config::default() };
        let client = Client::new(&config).unwrap().with_timeout(Duration::from_millis(100));
        let Err(Error::DeadlineExceeded { last_attempt: Some(text) }) =
            client.put(PutRequest::default()).await
        else {
            panic!("nothing listens on the port");
        };
        assert!(text.contains("onnection refused"), "{text}");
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
        client.balancer.record_connection();
        assert_eq!(client.unconnected_max(), None);
    }
}
