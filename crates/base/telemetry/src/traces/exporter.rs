//! Exporter of spans to the trace collector: OTLP over gRPC, without TLS.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use retcd_client::{Client, Error};
use tokio_util::sync::CancellationToken;

use super::{QUEUE_MAX, Span, Tracer, otlp};

const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
/// The interval of exports while the queue has less than a batch.
const EXPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Time limit to connect and to send a batch.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit of the last export, which delays the shutdown of the member.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// The task that empties the queue of a [`Tracer`].
pub struct Exporter {
    tracer: Arc<Tracer>,
    /// The error of an address that is none is logged as a failed export.
    collector: Result<Client, Error>,
    /// Whether the last export failed. Only the first failure in a row is logged.
    is_failing: bool,
}

impl Exporter {
    pub fn new(tracer: Arc<Tracer>) -> Self {
        let collector = Client::builder([format!("http://{}", tracer.settings.address)])
            .size_limits(usize::MAX, 0)
            .build()
            // What cannot be sent now waits for the next export.
            .map(|client| client.with_reach_timeout(Duration::ZERO));
        Self { tracer, collector, is_failing: false }
    }

    /// Exports the queue at intervals, or once it has a batch, until `stop` is cancelled; then the rest.
    pub async fn run(mut self, stop: CancellationToken) {
        loop {
            tokio::select! {
                () = tokio::time::sleep(EXPORT_INTERVAL) => self.send_all(EXPORT_TIMEOUT).await,
                () = self.tracer.has_batch.notified() => self.send_all(EXPORT_TIMEOUT).await,
                () = stop.cancelled() => return self.send_all(SHUTDOWN_TIMEOUT).await,
            }
        }
    }

    async fn send_all(&mut self, limit: Duration) {
        let spans = std::mem::take(&mut *self.tracer.queue.lock());
        if spans.is_empty() {
            return;
        }
        match self.send(&spans, limit).await {
            Ok(()) => {
                if std::mem::take(&mut self.is_failing) {
                    tracing::info!(address = self.address(), "the trace collector is back");
                }
            }
            Err(error) => {
                if !std::mem::replace(&mut self.is_failing, true) {
                    tracing::warn!(%error, address = self.address(), "could not export traces");
                }
                self.put_back(spans);
            }
        }
    }

    /// Returns unsent spans to the front of the queue and drops those beyond its limit.
    fn put_back(&self, mut spans: Vec<Span>) {
        let mut queue = self.tracer.queue.lock();
        spans.append(&mut queue);
        self.tracer.count_dropped(spans.len().saturating_sub(QUEUE_MAX));
        spans.truncate(QUEUE_MAX);
        *queue = spans;
    }

    async fn send(&self, spans: &[Span], limit: Duration) -> Result<(), Error> {
        let request = otlp::export_request(&self.tracer.settings, spans).encode_to_vec();
        let collector = self.collector.clone()?.with_timeout(limit);
        // Repeated, the collector could have the spans twice.
        collector.call_encoded(EXPORT, &request, false).await.map(drop)
    }

    fn address(&self) -> &str {
        &self.tracer.settings.address
    }
}
