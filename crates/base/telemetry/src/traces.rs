//! Distributed tracing with OpenTelemetry: `--enable-distributed-tracing`.
//!
//! A sampled call carries a [`TracedCall`], which collects its spans; other calls carry nothing. As in etcd, the client
//! decides on sampling with the metadata `traceparent`; without it, `--distributed-tracing-sampling-rate` does.
//! Finished spans wait in a bounded queue until [`Exporter`] sends them. When the collector is slow or unreachable,
//! they are dropped and counted; calls never wait for it.
//!
//! `context` has ids and the sampling decision, `attributes` the attributes of a request's span, `otlp` the protocol's
//! messages, `exporter` the connection to the collector.

mod attributes;
mod context;
mod exporter;
mod otlp;

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::HeaderMap;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::attributes::{Attribute, describe};
use self::context::{Context, SpanId, random_id};
pub use self::exporter::Exporter;
use retcd_config::DistributedTracing;

use crate::metrics::Metrics;
use crate::metrics::timeline::HopInterval;
use retcd_routes::Rpc;

/// Limit of finished spans in the queue: the default of OpenTelemetry's SDKs. Further ones are dropped.
const QUEUE_MAX: usize = 2048;
/// With this many spans in the queue, the exporter sends them at once.
const BATCH: usize = 512;

/// Starts the spans of sampled calls and queues finished ones for the exporter.
pub struct Tracer {
    settings: DistributedTracing,
    queue: Mutex<Vec<Span>>,
    /// Notified when the queue has [`BATCH`] spans.
    has_batch: Notify,
    metrics: Arc<Metrics>,
}

/// A running or finished span.
#[derive(Debug)]
struct Span {
    context: Context,
    parent: Option<SpanId>,
    id: SpanId,
    name: &'static str,
    kind: otlp::SpanKind,
    start: u64,
    /// 0 while the span runs.
    end: u64,
    attributes: Vec<Attribute>,
    error: Option<String>,
}

/// The spans of a sampled call: one of the call, and one of its current request.
pub struct TracedCall {
    tracer: Arc<Tracer>,
    span: Span,
    request: Option<Span>,
    /// The finished spans of its requests and their hops.
    finished: Vec<Span>,
    /// The ids of the request's proposals.
    proposed: Vec<u64>,
}

impl Tracer {
    pub fn new(settings: DistributedTracing, metrics: Arc<Metrics>) -> Self {
        let queue = Mutex::new(Vec::new());
        metrics.timeline.enable();
        Self { settings, queue, has_batch: Notify::new(), metrics }
    }

    /// Starts the span of a call with these headers, if it is sampled. `path` is `/package.Service/Method`.
    pub fn begin(
        self: &Arc<Self>,
        path: &'static str,
        headers: &HeaderMap,
    ) -> Option<Box<TracedCall>> {
        let (context, parent) = Context::from_headers(headers, self.settings.samples_per_million)?;
        let name = path.strip_prefix('/').unwrap_or(path);
        let (service, method) = name.split_once('/').unwrap_or((name, ""));
        let attributes = vec![
            Attribute::text("rpc.system", "grpc"),
            Attribute::text("rpc.service", service),
            Attribute::text("rpc.method", method),
        ];
        let span = Span {
            context,
            parent,
            id: random_id(),
            name,
            kind: otlp::SpanKind::Server,
            start: now(),
            end: 0,
            attributes,
            error: None,
        };
        Some(Box::new(TracedCall {
            tracer: self.clone(),
            span,
            request: None,
            finished: Vec::new(),
            proposed: Vec::new(),
        }))
    }

    fn enqueue(&self, spans: Vec<Span>) {
        let mut queue = self.queue.lock();
        let room = QUEUE_MAX.saturating_sub(queue.len());
        self.count_dropped(spans.len().saturating_sub(room));
        queue.extend(spans.into_iter().take(room));
        if queue.len() >= BATCH {
            self.has_batch.notify_one();
        }
    }

    fn count_dropped(&self, spans: usize) {
        self.metrics.traces_dropped_spans_total.add(spans as u64);
    }
}

impl std::fmt::Debug for Tracer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tracer").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl TracedCall {
    /// Starts the span of a request, and finishes that of the previous one on the stream.
    pub fn received(&mut self, rpc: Rpc, message: &Bytes) {
        self.answered(None);
        if let Some((name, attributes)) = describe(rpc, message) {
            self.request = Some(self.span.child(name, attributes));
        }
    }

    /// Records the id of a proposal of the current request.
    pub fn proposed(&mut self, id: u64) {
        self.proposed.push(id);
    }

    /// Finishes the span of the current request, with the hops of its proposals.
    pub fn answered(&mut self, error: Option<&str>) {
        if let Some(request) = self.request.take() {
            for id in self.proposed.drain(..) {
                for HopInterval { hop, start, end } in self.tracer.metrics.timeline.hops_of(id) {
                    self.finished.push(Span {
                        start,
                        end,
                        ..request.child(hop.name(), Vec::new())
                    });
                }
            }
            self.finished.push(request.finish(error));
        }
    }

    /// Finishes the call and queues its spans for the exporter.
    pub fn end(mut self, code: i64, error: Option<&str>) {
        self.answered(error);
        self.span.attributes.push(Attribute::number("rpc.grpc.status_code", code));
        self.finished.push(self.span.finish(error));
        self.tracer.enqueue(self.finished);
    }
}

impl Span {
    fn child(&self, name: &'static str, attributes: Vec<Attribute>) -> Span {
        Span {
            context: self.context,
            parent: Some(self.id),
            id: random_id(),
            name,
            kind: otlp::SpanKind::Internal,
            start: now(),
            end: 0,
            attributes,
            error: None,
        }
    }

    fn finish(self, error: Option<&str>) -> Span {
        Span { end: now(), error: error.map(str::to_owned), ..self }
    }
}

/// Nanoseconds since 1970.
fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
