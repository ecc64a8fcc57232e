//! Access log: one JSON line per call.
//!
//! The thread that serves a call finds out what its request is about (`subject.rs`), and copies that (`calls.rs`) into a buffer
//! (`queue.rs`). Another thread formats the lines (`line.rs`) and writes them. So a call never waits for the disk: if the
//! buffer is full, the line is dropped and counted.
//!
//! Only keys, names and ids are taken from requests, and only revisions and ids from answers.

mod calls;
mod line;
mod prefetch;
mod queue;
mod subject;

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::WatchCreateRequest;
use retcd_config::logging::{self, LineOutput};
use retcd_http_server::grpc::{Body, MessageStream, Metadata};
use retcd_telemetry::rpc::Rpc;

use self::line::Line;
use self::queue::Queue;
use self::subject::{Class, Subject};
use crate::services::{Answer, HeaderKind, Services, known_user};

/// The most bytes of keys in a line, before escaping. The limit is lower for failed calls, which need no login.
const KEYS_BYTES_MAX: usize = 32 << 10;
const FAILED_KEYS_BYTES_MAX: usize = 1 << 10;

pub(crate) struct AccessLog {
    settings: retcd_config::AccessLog,
    queue: Arc<Queue>,
    /// `None` once the writer thread has taken the output.
    output: Mutex<Option<LineOutput>>,
}

impl AccessLog {
    pub(crate) fn open(settings: &retcd_config::AccessLog) -> Result<Self, logging::Error> {
        let output = Mutex::new(Some(LineOutput::open(&settings.output)?));
        Ok(AccessLog { settings: settings.clone(), queue: Arc::default(), output })
    }

    /// Starts the thread that writes.
    pub(crate) fn start(&self) -> io::Result<()> {
        let Some(mut output) = self.output.lock().take() else { return Ok(()) };
        let queue = self.queue.clone();
        let write = move || queue.write_to(&mut |lines| output.write(lines));
        std::thread::Builder::new().name("access-log".to_owned()).spawn(write).map(drop)
    }

    /// Stops the writer thread after it has written the queued lines.
    pub(crate) fn finish(&self) {
        self.queue.finish();
    }

    /// Lines that were not written.
    pub(crate) fn dropped(&self) -> u64 {
        self.queue.dropped()
    }

    #[inline]
    fn wants(&self, rpc: Rpc, request: &Bytes) -> bool {
        match subject::class(rpc, request) {
            Class::Change => true,
            Class::Read => self.settings.has_reads,
            Class::Probe => false,
        }
    }
}

/// A call that is to be logged. Dropped before its end, it is logged as cancelled: a change may be applied all the same.
pub(crate) struct Entry<'a> {
    services: &'a Services,
    rpc: Rpc,
    metadata: &'a Metadata,
    request: &'a Bytes,
    started: Instant,
    /// The user at the start of the call, which may itself invalidate the token.
    user: Option<String>,
    is_ended: bool,
}

impl<'a> Entry<'a> {
    /// `None` if such a call is not logged.
    #[inline]
    pub(crate) fn begin(
        services: &'a Services,
        rpc: Rpc,
        metadata: &'a Metadata,
        request: &'a Bytes,
        started: Instant,
    ) -> Option<Self> {
        services.access_log.as_ref().filter(|log| log.wants(rpc, request))?;
        let user = known_user(services, metadata);
        Some(Entry { services, rpc, metadata, request, started, user, is_ended: false })
    }

    /// Prefetches the request, shortly before [`end`](Self::end).
    #[inline]
    pub(crate) fn prepare_end(&self) {
        prefetch::prefetch(self.request.as_ptr());
    }

    /// Logs the call. Must be called only once. For a stream, `outcome` has no answer.
    pub(crate) fn end(&mut self, outcome: Result<Option<&Answer>, &RpcError>, took: Duration) {
        self.is_ended = true;
        let Some(log) = &self.services.access_log else { return };
        let answer = outcome.ok().flatten();
        let mut subject = Subject::of(self.rpc, self.request, answer.map(|answer| &*answer.body));
        if !subject.concerns(&log.settings.prefixes) {
            return;
        }
        subject.truncate(if outcome.is_ok() { KEYS_BYTES_MAX } else { FAILED_KEYS_BYTES_MAX });
        // A new token may have reached this member only during the call.
        let user = self.user.take().or_else(|| known_user(self.services, self.metadata));
        let origin = self.metadata.origin.as_deref();
        let user = user.as_deref().or_else(|| Some(&origin?.certificate)).unwrap_or_default();
        log.queue.push(&Line {
            started: self.started,
            took,
            user: user.as_bytes(),
            address: origin.map_or("", |origin| &origin.address).as_bytes(),
            rpc: self.rpc,
            subject: &subject,
            revision: match answer.map(|answer| answer.header) {
                Some(HeaderKind::Full { revision }) => revision,
                _ => 0,
            },
            error: outcome.err().map(|error| (error.code(), error.message().as_bytes())),
        });
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        if !self.is_ended {
            self.end(Err(&RpcError::ContextCanceled), self.started.elapsed());
        }
    }
}

/// Logs the creation of a watcher.
pub(crate) fn note_watch(
    services: &Services,
    metadata: &Metadata,
    create: &WatchCreateRequest,
    error: Option<&RpcError>,
) {
    if services.access_log.is_none() {
        return;
    }
    let request = create.encode_to_vec().into();
    if let Some(mut entry) = Entry::begin(services, Rpc::Watch, metadata, &request, Instant::now())
    {
        entry.end(error.map_or(Ok(None), Err), Duration::ZERO);
    }
}

/// Wraps a response stream, so that the call is logged when the stream ends.
pub(crate) fn wrap(
    body: Result<Body, RpcError>,
    services: &Arc<Services>,
    rpc: Rpc,
    metadata: &Metadata,
    request: Bytes,
) -> Result<Body, RpcError> {
    match body {
        Ok(Body::Stream(stream))
            if services.access_log.as_ref().is_some_and(|log| log.wants(rpc, &request)) =>
        {
            let (services, metadata, started) =
                (services.clone(), metadata.clone(), Instant::now());
            let outcome = Err(RpcError::ContextCanceled);
            Ok(Body::Stream(Box::new(LoggedStream {
                user: known_user(&services, &metadata),
                stream,
                services,
                rpc,
                metadata,
                request,
                started,
                outcome,
            })))
        }
        Err(error) => {
            if let Some(mut entry) = Entry::begin(services, rpc, metadata, &request, Instant::now())
            {
                entry.end(Err(&error), Duration::ZERO);
            }
            Err(error)
        }
        body => body,
    }
}

struct LoggedStream {
    stream: Box<dyn MessageStream>,
    services: Arc<Services>,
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
                self.user = known_user(&self.services, &self.metadata);
            }
            Some(Ok(_)) => {}
            Some(Err(error)) => self.outcome = Err(error.clone()),
            None => self.outcome = Ok(()),
        }
        Poll::Ready(next)
    }
}

impl Drop for LoggedStream {
    fn drop(&mut self) {
        let LoggedStream { services, rpc, metadata, request, started, user, outcome, .. } = &*self;
        if let Some(mut entry) = Entry::begin(services, *rpc, metadata, request, *started) {
            entry.user.clone_from(user);
            entry.end(outcome.as_ref().map(|()| None), started.elapsed());
        }
    }
}
