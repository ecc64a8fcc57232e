//! Records calls and streams in the [access log](retcd_audit_log), with their users.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::WatchCreateRequest;
use retcd_audit_log::{Details, KEYS_BYTES_MAX, Line, Subject, prefetch};
use retcd_http_server::grpc::{Body, MessageStream, Metadata};
use retcd_routes::{PeerRoute, Rpc};

use super::guard::known_user;
use super::{Answer, CallContext, HeaderKind};

/// Lower than [`KEYS_BYTES_MAX`], because unauthenticated clients can cause failed calls.
const FAILED_KEYS_BYTES_MAX: usize = 1 << 10;

/// A call to be logged. If dropped before [`end`](Self::end), it is logged as cancelled, although its write may still be applied.
pub(crate) struct LoggedCall<'a> {
    calls: &'a CallContext,
    rpc: Rpc,
    metadata: &'a Metadata,
    request: &'a Bytes,
    started: Instant,
    /// The user at the start of the call, which may itself invalidate the token.
    user: Option<String>,
    is_ended: bool,
}

impl<'a> LoggedCall<'a> {
    /// `None` if such a call is not logged.
    #[inline]
    pub(crate) fn begin(
        calls: &'a CallContext,
        rpc: Rpc,
        metadata: &'a Metadata,
        request: &'a Bytes,
        started: Instant,
    ) -> Option<Self> {
        calls.access_log.as_ref().filter(|log| log.wants(rpc, request))?;
        let user = known_user(calls, metadata);
        Some(LoggedCall { calls, rpc, metadata, request, started, user, is_ended: false })
    }

    /// Prefetches the request into the CPU cache, shortly before [`end`](Self::end).
    #[inline]
    pub(crate) fn prepare_end(&self) {
        prefetch(self.request.as_ptr());
    }

    /// Logs the call. Must be called only once. For a stream, `outcome` has no answer.
    pub(crate) fn end(&mut self, outcome: Result<Option<&Answer>, &RpcError>, took: Duration) {
        self.is_ended = true;
        let Some(log) = &self.calls.access_log else { return };
        let answer = outcome.ok().flatten();
        let body = answer.map(|answer| &*answer.body);
        let mut subject = Subject::of(self.rpc, self.request, body);
        if !subject.concerns(&log.settings.prefixes) {
            return;
        }
        let bytes_max = if outcome.is_ok() { KEYS_BYTES_MAX } else { FAILED_KEYS_BYTES_MAX };
        subject.truncate(bytes_max, &log.settings.prefixes);
        if outcome.is_err()
            && (self.rpc == Rpc::Authenticate || self.rpc.method().starts_with("User"))
            && let Some(name) = subject.names.first_mut()
        {
            *name = without_password(self.calls, name);
        }
        // A new token may have reached this member only during the call.
        let user = self.user.take().or_else(|| known_user(self.calls, self.metadata));
        let origin = self.metadata.origin.as_deref();
        let user = user.as_deref().or_else(|| Some(&origin?.certificate)).unwrap_or_default();
        log.queue.push(&Line {
            started: self.started,
            took,
            user: user.as_bytes(),
            address: origin.map_or("", |origin| &origin.address).as_bytes(),
            method: self.rpc.method(),
            subject: &subject,
            details: Details::of_call(self.rpc, self.request, body).as_bytes(),
            revision: match answer.map(|answer| answer.header) {
                Some(HeaderKind::Full { revision }) => revision,
                _ => 0,
            },
            error: outcome.err().map(|error| (error.code(), error.message().as_bytes())),
        });
    }
}

impl Drop for LoggedCall<'_> {
    fn drop(&mut self) {
        if !self.is_ended {
            self.end(Err(&RpcError::ContextCanceled), self.started.elapsed());
        }
    }
}

/// Cuts the name of an unknown user after its first colon, since it may be a `name:password`.
pub(crate) fn without_password<'a>(calls: &CallContext, name: &'a [u8]) -> &'a [u8] {
    if str::from_utf8(name).is_ok_and(|name| calls.reader.has_user(name)) {
        return name;
    }
    name.split_inclusive(|byte| *byte == b':').next().unwrap_or_default()
}

/// Logs a request at the peer port.
pub(crate) fn note_peer_request(
    calls: &CallContext,
    route: PeerRoute,
    (user, address): (&str, &str),
    details: &Details,
    error: Option<&RpcError>,
) {
    let Some(log) = &calls.access_log else { return };
    log.queue.push(&Line {
        user: user.as_bytes(),
        address: address.as_bytes(),
        error: error.map(|error| (error.code(), error.message().as_bytes())),
        ..Line::event(route.name(), details)
    });
}

/// Logs the creation of a watcher.
pub(crate) fn note_watch(
    calls: &CallContext,
    metadata: &Metadata,
    create: &WatchCreateRequest,
    error: Option<&RpcError>,
) {
    if calls.access_log.is_none() {
        return;
    }
    let request = create.encode_to_vec().into();
    if let Some(mut call) = LoggedCall::begin(calls, Rpc::Watch, metadata, &request, Instant::now())
    {
        call.end(error.map_or(Ok(None), Err), Duration::ZERO);
    }
}

/// Wraps a response stream, so that the call is logged when the stream ends.
pub(crate) fn wrap(
    body: Result<Body, RpcError>,
    calls: &Arc<CallContext>,
    rpc: Rpc,
    metadata: &Metadata,
    request: Bytes,
) -> Result<Body, RpcError> {
    match body {
        Ok(Body::Stream(stream))
            if calls.access_log.as_ref().is_some_and(|log| log.wants(rpc, &request)) =>
        {
            let (calls, metadata, started) = (calls.clone(), metadata.clone(), Instant::now());
            let outcome = Err(RpcError::ContextCanceled);
            Ok(Body::Stream(Box::new(LoggedStream {
                user: known_user(&calls, &metadata),
                stream,
                calls,
                rpc,
                metadata,
                request,
                started,
                outcome,
            })))
        }
        Err(error) => {
            if let Some(mut call) =
                LoggedCall::begin(calls, rpc, metadata, &request, Instant::now())
            {
                call.end(Err(&error), Duration::ZERO);
            }
            Err(error)
        }
        body => body,
    }
}

struct LoggedStream {
    stream: Box<dyn MessageStream>,
    calls: Arc<CallContext>,
    rpc: Rpc,
    metadata: Metadata,
    request: Bytes,
    started: Instant,
    /// The user at the start of the call: the token may expire before the stream ends.
    user: Option<String>,
    outcome: Result<(), RpcError>,
}

impl MessageStream for LoggedStream {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        let next = ready!(self.stream.poll_messages(context));
        match &next {
            // A new token may have reached this member only now.
            Some(Ok(_)) if self.user.is_none() => {
                self.user = known_user(&self.calls, &self.metadata);
            }
            Some(Ok(_)) => {}
            Some(Err(error)) => self.outcome = Err(error.clone()),
            None => self.outcome = Ok(()),
        }
        Poll::Ready(next)
    }

    fn poll_ending(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_ending(context)
    }
}

impl Drop for LoggedStream {
    fn drop(&mut self) {
        let LoggedStream { calls, rpc, metadata, request, started, user, outcome, .. } = &*self;
        if let Some(mut call) = LoggedCall::begin(calls, *rpc, metadata, request, *started) {
            call.user.clone_from(user);
            call.end(outcome.as_ref().map(|()| None), started.elapsed());
        }
    }
}
