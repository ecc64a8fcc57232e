//! The keep-alive stream: one response per request, in order.
//!
//! A client pipelines the renewals of all its leases on one stream. The requests that have arrived form a batch, and batches are
//! renewed concurrently. A batch that has to wait delays only the later responses, not the later renewals.
//!
//! A cluster's only member needs no leadership confirmation, and renews a lease inline, while the connection is polled.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use prost::Message as _;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_http_server::grpc::{
    Credentials, FRAME_PREFIX_BYTES, MessageStream, Metadata, frame_prefix,
};
use retcd_mutants::{Mutant, is_on};
use retcd_ports::calls::Requests;

use super::renewal::{self, Outcome};
use crate::calls::{HeaderKind, decode};
use crate::services::Services;

/// The maximum of unanswered requests, about a megabyte. Beyond it the stream is not read, and HTTP/2 flow control blocks the client.
const UNANSWERED_MAX: usize = 16_384;
/// The maximum of concurrent batches. Requests that arrive at the limit accumulate into a larger batch.
const RUNNING_MAX: usize = 32;
/// Leases in a batch: about a millisecond of work.
const BATCH_MAX: usize = 4096;

pub(in crate::services) struct KeepAlive {
    services: Arc<Services>,
    credentials: Credentials,
    requests: Requests,
    /// The running batches. Each future returns its batch number.
    running: FuturesUnordered<BoxFuture<'static, (usize, Renewed)>>,
    /// The batches without responses, oldest first; `None` while one is running.
    batches: VecDeque<Option<Renewed>>,
    /// The batch number of the first element of `batches`.
    first_number: usize,
    unanswered: usize,
    /// How the stream ends after the responses to these batches; `None` while requests are read.
    end: Option<Result<(), RpcError>>,
}

struct Renewed {
    /// Encoded, with the revision before the renewals, as in etcd.
    header: Vec<u8>,
    leases: Vec<i64>,
    outcome: Outcome,
}

impl KeepAlive {
    pub(in crate::services) fn open(
        services: &Arc<Services>,
        metadata: &Metadata,
        requests: Requests,
    ) -> Self {
        KeepAlive {
            services: services.clone(),
            credentials: metadata.credentials(),
            requests,
            running: FuturesUnordered::new(),
            batches: VecDeque::new(),
            first_number: 0,
            unanswered: 0,
            end: None,
        }
    }

    /// Writes the responses that are next in order.
    fn write_responses(&mut self, context: &mut Context<'_>, output: &mut BytesMut) {
        while let Poll::Ready(Some((number, renewed))) = self.running.poll_next_unpin(context) {
            self.batches[number - self.first_number] = Some(renewed);
        }
        while let Some(renewed) = self.batches.front_mut().and_then(Option::take) {
            let Renewed { header, leases, outcome } = renewed;
            self.batches.pop_front();
            self.first_number += 1;
            self.unanswered -= leases.len();
            for (id, ttl) in leases.into_iter().zip(outcome.ttls) {
                write_response(&header, id, ttl, output);
            }
            if let Some(error) = outcome.error {
                self.end = Some(Err(error));
                self.running.clear();
                self.batches.clear();
            }
        }
    }

    /// Reads the requests that have arrived, as far as the limits allow. Returns the leases that need a batch.
    fn read_requests(&mut self, context: &mut Context<'_>, output: &mut BytesMut) -> Vec<i64> {
        let unanswered_max = if is_on(Mutant::RenewOneAtATime) { 1 } else { UNANSWERED_MAX };
        let count_max = BATCH_MAX.min(unanswered_max - self.unanswered);
        let mut leases = Vec::new();
        while self.end.is_none() && self.running.len() < RUNNING_MAX && leases.len() < count_max {
            let Poll::Ready(message) = self.requests.poll_next(context) else { break };
            let request = message.map(|message| decode::<pb::LeaseKeepAliveRequest>(message?));
            match request.transpose() {
                Ok(Some(pb::LeaseKeepAliveRequest { id })) => {
                    let is_next = self.batches.is_empty() && leases.is_empty();
                    if !(is_next && self.renew_inline(id, output)) {
                        leases.push(id);
                    }
                }
                end => self.end = Some(end.map(drop)),
            }
        }
        leases
    }

    /// Fast path: renews a lease and writes the response. Returns false if that needs other members, a log entry or a permission check.
    fn renew_inline(&self, id: i64, output: &mut BytesMut) -> bool {
        let Services { node, reader, .. } = &*self.services;
        if !node.replica.is_linearizable() || reader.auth_is_enabled() {
            return false;
        }
        let header = self.header();
        retcd_failpoints::hit("beforeCheckpointInLeaseRenew");
        let renewed = reader.lessor().keep_alive(id, node.local.now());
        let Some(renewed) = renewed.ok().filter(|renewed| !renewed.needs_checkpoint_clear) else {
            return false;
        };
        node.local.metrics().lease_renewed_total.increment();
        write_response(&header, id, renewed.ttl_secs, output);
        true
    }

    fn start_batch(&mut self, leases: Vec<i64>) {
        let number = self.first_number + self.batches.len();
        self.batches.push_back(None);
        self.unanswered += leases.len();
        let (services, credentials, header) =
            (self.services.clone(), self.credentials.clone(), self.header());
        self.running.push(Box::pin(async move {
            let outcome = {
                let renewal = pin!(renewal::for_client(&services, &credentials, &leases));
                services.node.status.unless_blocked(renewal).await.unwrap_or_else(Outcome::from)
            };
            (number, Renewed { header, leases, outcome })
        }));
    }

    fn header(&self) -> Vec<u8> {
        self.services.encode_header(HeaderKind::Full { revision: self.services.reader.revision() })
    }
}

/// Appends a framed `LeaseKeepAliveResponse`.
fn write_response(header: &[u8], id: i64, ttl: i64, output: &mut BytesMut) {
    let rest = pb::LeaseKeepAliveResponse { header: None, id, ttl };
    let len = header.len() + rest.encoded_len();
    output.reserve(FRAME_PREFIX_BYTES + len);
    output.extend_from_slice(&frame_prefix(len));
    output.extend_from_slice(header);
    rest.encode(output).expect("the buffer grows as needed");
}

impl MessageStream for KeepAlive {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        let mut output = BytesMut::new();
        loop {
            self.write_responses(context, &mut output);
            let leases = self.read_requests(context, &mut output);
            if leases.is_empty() {
                break;
            }
            self.start_batch(leases);
        }
        if !output.is_empty() {
            return Poll::Ready(Some(Ok(output.freeze())));
        }
        match &mut self.end {
            Some(end) if self.batches.is_empty() => {
                Poll::Ready(std::mem::replace(end, Ok(())).err().map(Err))
            }
            Some(_) | None => Poll::Pending,
        }
    }
}
