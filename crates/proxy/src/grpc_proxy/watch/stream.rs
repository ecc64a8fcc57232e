//! The watch stream of a client: reads its requests, and hands out what has come for its watches.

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
    /// The client sends no more requests, but still receives events.
    is_half_closed: bool,
    /// The request that is being checked. The next one is read after it.
    checked: Option<Checked>,
    /// By watch id: the range, and the number of the receiver there.
    places: BTreeMap<i64, (KeyRange, u64)>,
    next_watch_id: i64,
    outbox: Arc<Outbox>,
}

struct Checked {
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
            places: BTreeMap::new(),
            next_watch_id: 0,
            outbox: Arc::new(Outbox::new(watches.memory.clone())),
        }
    }

    /// Reads requests until there are none, or the client has to read its answers first.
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

    /// Begins to check a request to watch.
    fn check(&mut self, request: WatchCreateRequest) {
        if request.start_revision < 0 {
            return self.outbox.refuse(None, RpcError::Compacted.message());
        }
        let range = KeyRange::of_request(request.key.clone(), request.range_end.clone());
        let Some(range) = range else { return self.outbox.refuse(None, EMPTY_RANGE) };
        let result = self.user.may_read(&range.key, &range.end, self.needs_leader);
        self.checked = Some(Checked { request, range, result: Box::pin(result) });
    }

    /// Carries out the request that is being checked, if there is one, once the result is known.
    fn poll_checked(&mut self, context: &mut Context<'_>) -> Result<Poll<()>, RpcError> {
        let Some(checked) = &mut self.checked else { return Ok(Poll::Ready(())) };
        let Poll::Ready(result) = checked.result.as_mut().poll(context) else {
            return Ok(Poll::Pending);
        };
        let Some(Checked { request, range, .. }) = self.checked.take() else {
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
            id if self.places.contains_key(&id) => {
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
        };
        let start =
            if request.start_revision == 0 { Start::Now(header) } else { Start::At(header) };
        let place = self.watches.join(&range, receiver, start);
        self.places.insert(watch_id, (range, place));
    }

    /// The lowest id that was not chosen before and that the client has not chosen itself.
    fn choose_watch_id(&mut self) -> i64 {
        while self.places.contains_key(&self.next_watch_id) {
            self.next_watch_id += 1;
        }
        self.next_watch_id += 1;
        self.next_watch_id - 1
    }

    /// An unknown id gets no answer.
    fn cancel(&mut self, watch_id: i64) {
        let Some((range, place)) = self.places.remove(&watch_id) else { return };
        self.watches.leave(&range, place);
        self.outbox.forget(watch_id);
        let header = Some(ResponseHeader::default());
        let answer = WatchResponse { header, watch_id, canceled: true, ..Default::default() };
        self.outbox.put_control(&answer);
    }

    fn request_progress(&self) {
        self.outbox.await_progress(self.places.keys().copied().collect());
        for (range, place) in self.places.values() {
            self.watches.request_progress(range, *place);
        }
    }

    /// Resumes the parked watches.
    fn resume(&mut self) {
        for (range, receiver) in self.outbox.unpark() {
            let watch_id = receiver.watch_id;
            let place = self.watches.join(&range, receiver, Start::Again);
            self.places.insert(watch_id, (range, place));
        }
    }
}

impl MessageStream for Stream {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        if let Err(error) = self.read_requests(context) {
            return Poll::Ready(Some(Err(error)));
        }
        self.resume();
        let output = ready!(self.outbox.poll_take(context));
        Poll::Ready(Some(output))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        for (range, place) in self.places.values() {
            self.watches.leave(range, *place);
        }
        self.outbox.close();
    }
}
