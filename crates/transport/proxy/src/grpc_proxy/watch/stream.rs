//! The watch stream of a client: handles its requests, and sends the responses from its outbox.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use prost::Message as _;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_api::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use retcd_http_server::grpc::MessageStream;
use retcd_ports::calls::Requests;

use super::Watches;
use super::events::Options;
use super::outbox::Outbox;
use super::range::{KeyRange, Receiver, Start};
use crate::grpc_proxy::users::User;

// etcd's texts, which clients compare.
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

pub(crate) struct Stream {
    watches: Arc<Watches>,
    user: Arc<User>,
    needs_leader: bool,
    requests: Requests,
    /// No more requests are read, after the last or a failed one. Events are still sent.
    is_half_closed: bool,
    /// The create request whose permission check is in flight. No further request is read meanwhile.
    checked: Option<PendingCreate>,
    /// By watch id: the range, and the receiver id in that range.
    receivers: BTreeMap<i64, (KeyRange, u64)>,
    next_watch_id: i64,
    outbox: Arc<Outbox>,
}

struct PendingCreate {
    request: WatchCreateRequest,
    range: KeyRange,
    result: Pin<Box<dyn Future<Output = Result<ResponseHeader, RpcError>> + Send>>,
}

impl Stream {
    pub(crate) fn open(
        watches: &Arc<Watches>,
        user: Arc<User>,
        needs_leader: bool,
        requests: Requests,
    ) -> Self {
        Stream {
            watches: watches.clone(),
            user,
            needs_leader,
            requests,
            is_half_closed: false,
            checked: None,
            receivers: BTreeMap::new(),
            next_watch_id: 0,
            outbox: Arc::new(Outbox::new(watches.memory.clone())),
        }
    }

    /// Reads requests until none is ready, a permission check is pending, or the outbox is full.
    fn read_requests(&mut self, context: &mut Context<'_>) -> Result<(), RpcError> {
        while self.outbox.accepts_requests() {
            if self.poll_checked(context)?.is_pending() || self.is_half_closed {
                break;
            }
            match self.requests.poll_next(context) {
                Poll::Pending => break,
                Poll::Ready(None) => self.is_half_closed = true,
                Poll::Ready(Some(message)) => {
                    let request = WatchRequest::decode(message?);
                    self.receive(request.map_err(|error| RpcError::malformed(&error))?);
                }
            }
        }
        Ok(())
    }

    fn receive(&mut self, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.check(request),
            Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })) => {
                self.cancel(watch_id);
            }
            Some(RequestUnion::ProgressRequest(_)) => self.request_progress(),
            None => {}
        }
    }

    /// Validates a create request, and starts its permission check.
    fn check(&mut self, request: WatchCreateRequest) {
        if request.start_revision < 0 {
            return self.outbox.refuse(None, RpcError::Compacted.message());
        }
        let range = KeyRange::of_request(request.key.clone(), request.range_end.clone());
        let Some(range) = range else { return self.outbox.refuse(None, EMPTY_RANGE) };
        let result = self.user.clone().may_watch(
            range.key.clone(),
            range.end.clone(),
            request.start_revision,
            self.needs_leader,
        );
        self.checked = Some(PendingCreate { request, range, result: Box::pin(result) });
    }

    /// Polls the pending permission check, if any, and then creates or refuses the watch.
    fn poll_checked(&mut self, context: &mut Context<'_>) -> Result<Poll<()>, RpcError> {
        let Some(checked) = &mut self.checked else { return Ok(Poll::Ready(())) };
        let Poll::Ready(result) = checked.result.as_mut().poll(context) else {
            return Ok(Poll::Pending);
        };
        let Some(PendingCreate { request, range, .. }) = self.checked.take() else {
            return Ok(Poll::Ready(()));
        };
        match result {
            Ok(header) => self.create(&request, range, header),
            // A transient error ends the stream, so that the client retries.
            Err(error) if error.code() == Code::Unavailable => return Err(error),
            Err(error) => {
                let reason =
                    format!("rpc error: code = {} desc = {}", error.code(), error.message());
                self.outbox.refuse(None, &reason);
            }
        }
        Ok(Poll::Ready(()))
    }

    fn create(&mut self, request: &WatchCreateRequest, range: KeyRange, header: ResponseHeader) {
        let watch_id = match request.watch_id {
            0 => self.choose_watch_id(),
            id if self.receivers.contains_key(&id) => {
                return self.outbox.refuse(Some(header), DUPLICATE_ID);
            }
            id => id,
        };
        let receiver = Receiver {
            watch_id,
            outbox: self.outbox.clone(),
            user: self.user.clone(),
            needs_leader: self.needs_leader,
            options: Options::of(request),
            next: request.start_revision,
            header,
        };
        self.join(
            range,
            receiver,
            if request.start_revision == 0 { Start::Now } else { Start::At },
        );
    }

    fn join(&mut self, range: KeyRange, receiver: Receiver, start: Start) {
        let watch_id = receiver.watch_id;
        let awaits_progress = self.outbox.also_await(watch_id);
        let receiver_id = self.watches.join(&range, receiver, start);
        if awaits_progress {
            self.watches.request_progress(&range, receiver_id);
        }
        self.receivers.insert(watch_id, (range, receiver_id));
    }

    /// Allocates the next watch id, skipping ids that are in use.
    fn choose_watch_id(&mut self) -> i64 {
        while self.receivers.contains_key(&self.next_watch_id) {
            self.next_watch_id += 1;
        }
        self.next_watch_id += 1;
        self.next_watch_id - 1
    }

    /// An unknown id gets no answer.
    fn cancel(&mut self, watch_id: i64) {
        let Some((range, receiver_id)) = self.receivers.remove(&watch_id) else { return };
        self.watches.leave(&range, receiver_id);
        self.outbox.forget(watch_id);
        let header = Some(ResponseHeader::default());
        let answer = WatchResponse { header, watch_id, canceled: true, ..Default::default() };
        self.outbox.put_control(&answer);
    }

    fn request_progress(&self) {
        self.outbox.await_progress(self.receivers.keys().copied());
        for (range, receiver_id) in self.receivers.values() {
            self.watches.request_progress(range, *receiver_id);
        }
    }

    /// Resumes the parked watches.
    fn resume(&mut self) {
        for (range, receiver) in self.outbox.unpark() {
            self.join(range, receiver, Start::Again);
        }
    }
}

impl MessageStream for Stream {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        if let Err(error) = self.read_requests(context) {
            self.is_half_closed = true;
            return Poll::Ready(Some(Err(error)));
        }
        self.resume();
        let output = ready!(self.outbox.poll_take(context));
        Poll::Ready(Some(output))
    }

    fn poll_ending(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.outbox.poll_ending(context)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        for (range, receiver_id) in self.receivers.values() {
            self.watches.leave(range, *receiver_id);
        }
        self.outbox.close();
    }
}
