//! One client call from its start to its status: requests, responses, metrics and the trace span.
//!
//! gRPC and the JSON gateway share this, so a call is counted, timed and traced the same way over both. When the client
//! cancels a call, or its deadline passes, it is dropped and counted with that status.

use std::ops::Deref;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use retcd_api::error::{Code, RpcError};
use retcd_http_server::grpc::{MessageLengths, MessageReader, MessageStream, Metadata};
use retcd_http_server::http2::RequestBody;
use retcd_http_server::memory_budget::MemoryBudget;
use retcd_http_server::received_message::ReceivedMemory;
use retcd_routes::{Rpc, RpcType};
use retcd_telemetry::metrics::{Metrics, RequestKind, is_read_only_txn};
use retcd_telemetry::traces::TracedCall;

/// The clock of a call starts a moment after the one that ends it at its deadline.
const STARTED_LATE_MAX: Duration = Duration::from_millis(10);

/// A running call. A unary call borrows the metrics, a streaming call shares them in an `Arc`: `M` is either.
pub struct Call<M: Deref<Target = Metrics>> {
    metrics: M,
    pub rpc: Rpc,
    started: Instant,
    timeout: Option<Duration>,
    /// Until the answer was there.
    took: Option<Duration>,
    is_read_only_txn: bool,
    is_go_client: bool,
    is_ended: bool,
    pub traced: Option<Box<TracedCall>>,
}

/// A streaming call, shared by the reader of its requests and the writer of its responses.
pub type SharedCall = Arc<Mutex<Call<Arc<Metrics>>>>;

impl<M: Deref<Target = Metrics>> Call<M> {
    pub fn begin(
        metrics: M,
        rpc: Rpc,
        metadata: &Metadata,
        traced: Option<Box<TracedCall>>,
    ) -> Self {
        metrics.grpc.method(rpc).start();
        metrics.count_client_request(rpc.kind() == RpcType::Unary, metadata.client_api_version());
        Self {
            metrics,
            rpc,
            started: Instant::now(),
            timeout: metadata.timeout,
            took: None,
            is_read_only_txn: false,
            is_go_client: metadata.is_go_client,
            is_ended: false,
            traced,
        }
    }

    pub fn started(&self) -> Instant {
        self.started
    }

    /// The answer is there. Returns how long it took.
    pub fn answered(&mut self) -> Duration {
        *self.took.insert(self.started.elapsed())
    }

    pub fn shared(self) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(self))
    }

    /// Records a message from the client.
    pub fn received(&mut self, message: &Bytes) {
        let metrics = &*self.metrics;
        metrics.grpc.method(self.rpc).received();
        metrics.network_client_grpc_received_bytes_total.add(message.len() as u64);
        if self.rpc == Rpc::Defragment {
            metrics.disk_defrag_inflight.set(1.0);
        }
        self.is_read_only_txn = self.rpc == Rpc::Txn && is_read_only_txn(message);
        if let Some(traced) = &mut self.traced {
            traced.received(self.rpc, message);
        }
    }

    /// Records a message of this size to the client.
    pub fn sent(&mut self, message_bytes: usize) {
        let metrics = &*self.metrics;
        metrics.grpc.method(self.rpc).sent();
        metrics.network_client_grpc_sent_bytes_total.add(message_bytes as u64);
        if let Some(traced) = &mut self.traced {
            traced.answered(None);
        }
    }

    /// Records the status of the call. Only the first status counts.
    pub fn end(&mut self, error: Option<&RpcError>) {
        if std::mem::replace(&mut self.is_ended, true) {
            return;
        }
        let code = error.map_or(Code::Ok, RpcError::code);
        let took = self.took.unwrap_or_else(|| self.started.elapsed());
        self.metrics.grpc.method(self.rpc).finish(code as usize, took);
        if self.rpc.kind() == RpcType::Unary {
            let kind = if self.is_read_only_txn {
                RequestKind::ReadonlyTxn
            } else {
                RequestKind::Call(self.rpc)
            };
            self.metrics.request_took(kind, error.is_none(), took);
            self.metrics.call_ended(kind, error, took);
        } else if let Some(error) = error {
            self.count_broken_stream(error);
        }
        if let Some(traced) = self.traced.take() {
            traced.end(code as i64, error.map(RpcError::message));
        }
    }

    /// The error as the client gets it. etcd's client for Go knows errors by their whole text, and programs wait and try again on
    /// its `ErrTooManyRequests`. So for them the refusal by a limited rate loses what follows etcd's text.
    pub(crate) fn for_client(&self, error: RpcError) -> RpcError {
        let plain = RpcError::RequestTooManyRequests;
        let reason = error.message().strip_prefix(plain.message()).filter(|_| self.is_go_client);
        if reason.is_some_and(|reason| reason.ends_with("ms")) {
            return RpcError::other(error.code(), plain.message().to_owned());
        }
        error
    }

    /// A client that waits no more and a member that stops are no stream failures.
    fn count_broken_stream(&self, error: &RpcError) {
        let api = match self.rpc {
            Rpc::Watch => "watch",
            Rpc::LeaseKeepAlive => "lease-keepalive",
            _ => return,
        };
        let is_client = matches!(
            error,
            RpcError::ContextCanceled | RpcError::ContextDeadlineExceeded | RpcError::Stopped
        );
        if !is_client {
            self.metrics.network_server_stream_failures_total.with(["receive", api]).increment();
        }
    }
}

impl<M: Deref<Target = Metrics>> Drop for Call<M> {
    fn drop(&mut self) {
        if self.is_ended {
            return;
        }
        let waited = self.started.elapsed() + STARTED_LATE_MAX;
        let is_late = self.timeout.is_some_and(|timeout| waited >= timeout);
        self.end(Some(if is_late {
            &RpcError::ContextDeadlineExceeded
        } else {
            &RpcError::ContextCanceled
        }));
    }
}

/// The response stream of a call, which records each message and the status. An error that
/// occurs inside a message is held back until that message is complete.
pub struct CountedStream {
    lengths: MessageLengths,
    stream: Box<dyn MessageStream>,
    call: SharedCall,
    /// Boxed, since most streams are idle and have none.
    error: Option<Box<RpcError>>,
}

impl CountedStream {
    pub fn new(stream: Box<dyn MessageStream>, call: SharedCall) -> Self {
        Self { stream, call, lengths: MessageLengths::default(), error: None }
    }
}

impl MessageStream for CountedStream {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        while self.error.is_none() || !self.lengths.is_between_messages() {
            let output = ready!(self.stream.poll_messages(context));
            let mut call = self.call.lock();
            match output {
                Some(Ok(mut frames)) => {
                    if self.error.is_some() {
                        frames.truncate(self.lengths.rest_of_message(&frames));
                    }
                    self.lengths.read(&frames, |bytes| call.sent(bytes));
                    return Poll::Ready(Some(Ok(frames)));
                }
                // The rest of the message is lost.
                Some(Err(_)) | None if self.error.is_some() => break,
                Some(Err(error)) => {
                    call.end(Some(&error));
                    self.error = Some(Box::new(call.for_client(error)));
                }
                None => {
                    call.end(None);
                    break;
                }
            }
        }
        Poll::Ready(self.error.as_deref().cloned().map(Err))
    }

    fn poll_ending(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.error.is_some() { Poll::Ready(()) } else { self.stream.poll_ending(context) }
    }
}

/// The request stream of a call.
pub enum Requests {
    Grpc {
        body: RequestBody,
        reader: MessageReader,
        call: SharedCall,
        budget: Arc<MemoryBudget>,
        memory: ReceivedMemory,
        /// What was received since the last whole message.
        partial_bytes: usize,
    },
    /// Requests from the JSON gateway.
    Gateway(Box<dyn MessageSource>),
}

/// A source of encoded requests without gRPC frames.
pub trait MessageSource: Send {
    /// See [`Requests::poll_next`].
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, RpcError>>>;
}

impl Requests {
    /// The next request; `None` after the last one.
    pub fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        let (body, reader, call, budget, memory, partial_bytes) = match self {
            Requests::Grpc { body, reader, call, budget, memory, partial_bytes } => {
                (body, reader, call, budget, memory, partial_bytes)
            }
            Requests::Gateway(source) => return source.poll_next(context),
        };
        loop {
            match reader.next_message() {
                Ok(Some(message)) => {
                    *memory = ReceivedMemory::default();
                    *partial_bytes = 0;
                    call.lock().received(&message);
                    return Poll::Ready(Some(Ok(message)));
                }
                Ok(None) => {}
                Err(error) => return Poll::Ready(Some(Err(error))),
            }
            match ready!(body.poll_data(context)) {
                Some(Ok(data)) => {
                    *partial_bytes += data.len();
                    if let Err(error) = memory.grow(*partial_bytes, budget) {
                        return Poll::Ready(Some(Err(error)));
                    }
                    reader.push(data);
                }
                Some(Err(_)) => return Poll::Ready(Some(Err(RpcError::ContextCanceled))),
                None => return Poll::Ready(reader.finish().err().map(Err)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use retcd_config::FeatureGates;

    use super::*;

    #[test]
    fn a_dropped_call_counts_by_its_deadline() {
        let metrics = Metrics::new(false, &FeatureGates::default());
        for timeout in [None, Some(Duration::ZERO), Some(Duration::from_secs(3_600))] {
            let mut metadata = Metadata::default();
            metadata.timeout = timeout;
            drop(Call::begin(&metrics, Rpc::Range, &metadata, None));
        }
        let handled = |code: Code| metrics.grpc.method(Rpc::Range).handled(code as usize);
        assert_eq!((handled(Code::Canceled), handled(Code::DeadlineExceeded)), (2, 1));
    }

    struct Scripted(std::vec::IntoIter<Result<Bytes, RpcError>>);

    impl MessageStream for Scripted {
        fn poll_messages(&mut self, _: &mut Context<'_>) -> Poll<Option<Result<Bytes, RpcError>>> {
            Poll::Ready(self.0.next())
        }
    }

    /// The bytes that a client gets before the error.
    fn until_error(outputs: Vec<Result<Bytes, RpcError>>) -> (Vec<u8>, RpcError) {
        let metrics = Arc::new(Metrics::new(false, &FeatureGates::default()));
        let call = Call::begin(metrics, Rpc::Watch, &Metadata::default(), None).shared();
        let mut stream = CountedStream::new(Box::new(Scripted(outputs.into_iter())), call);
        let mut received = Vec::new();
        loop {
            match stream.poll_messages(&mut Context::from_waker(std::task::Waker::noop())) {
                Poll::Ready(Some(Ok(bytes))) => received.extend(bytes),
                Poll::Ready(Some(Err(error))) => return (received, error),
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn an_error_waits_for_the_end_of_the_current_message() {
        const MESSAGE: &[u8] = b"\0\0\0\0\x03abc";
        let all = Bytes::from(MESSAGE.repeat(3));
        for cut in 0..=2 * MESSAGE.len() {
            let (before, error) = (Ok(all.slice(..cut)), Err(RpcError::NoLeader));
            let whole = all[..cut.next_multiple_of(MESSAGE.len())].to_vec();
            let outputs = vec![before.clone(), error.clone(), Ok(all.slice(cut..))];
            assert_eq!(until_error(outputs), (whole, RpcError::NoLeader));
            let outputs = vec![before, error, Err(RpcError::Stopped)];
            assert_eq!(until_error(outputs), (all[..cut].to_vec(), RpcError::NoLeader));
        }
    }
}
