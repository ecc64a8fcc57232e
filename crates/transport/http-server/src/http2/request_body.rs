//! Body of a request that is read while it arrives: requests of streaming calls, and those other than gRPC.
//!
//! The connection appends, the call takes. What was taken is announced to the client as new room, so a call that does not
//! read stops its client, and no other.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body::{Body, Frame};
use parking_lot::Mutex;

/// The client has cancelled the request, or disconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the request broke off")]
pub struct BrokenOff;

/// The reading side.
#[derive(Debug)]
pub struct RequestBody(Arc<Mutex<State>>);

/// The connection's side.
#[derive(Debug)]
pub(super) struct Incoming(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    unread: Vec<u8>,
    /// Bytes that were taken since the connection last asked.
    taken: usize,
    end: Option<Result<(), BrokenOff>>,
    reader: Option<Waker>,
    /// Nobody will read what comes.
    is_dropped: bool,
}

pub(super) fn channel() -> (Incoming, RequestBody) {
    let state = Arc::<Mutex<State>>::default();
    (Incoming(state.clone()), RequestBody(state))
}

impl Incoming {
    pub(super) fn push(&self, data: &[u8]) {
        let mut state = self.0.lock();
        if state.is_dropped {
            state.taken += data.len();
        } else {
            state.unread.extend_from_slice(data);
            state.wake();
        }
    }

    /// The client has sent everything.
    pub(super) fn end(&self) {
        self.finish(Ok(()));
    }

    fn finish(&self, end: Result<(), BrokenOff>) {
        let mut state = self.0.lock();
        state.end.get_or_insert(end);
        state.wake();
    }

    /// Bytes that were taken since the last call, if they are at least `bytes_min`.
    pub(super) fn take_read(&self, bytes_min: usize) -> Option<usize> {
        let mut state = self.0.lock();
        (state.taken >= bytes_min).then(|| std::mem::take(&mut state.taken))
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.finish(Err(BrokenOff));
    }
}

impl State {
    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

impl RequestBody {
    /// What has arrived; `None` after all of it.
    pub fn poll_data(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, BrokenOff>>> {
        let mut state = self.0.lock();
        if !state.unread.is_empty() {
            state.taken += state.unread.len();
            return Poll::Ready(Some(Ok(std::mem::take(&mut state.unread).into())));
        }
        match state.end {
            Some(Ok(())) => Poll::Ready(None),
            Some(Err(error)) => Poll::Ready(Some(Err(error))),
            None => {
                state.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_dropped = true;
        state.taken += std::mem::take(&mut state.unread).len();
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BrokenOff;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BrokenOff>>> {
        self.poll_data(context).map(|data| data.map(|data| data.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        let state = self.0.lock();
        state.unread.is_empty() && state.end == Some(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll(body: &mut RequestBody) -> Poll<Option<Result<Bytes, BrokenOff>>> {
        body.poll_data(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn what_was_taken_is_room_for_more() {
        let (incoming, mut body) = channel();
        assert_eq!(poll(&mut body), Poll::Pending);
        incoming.push(b"ab");
        incoming.push(b"c");
        assert_eq!(incoming.take_read(1), None);
        assert_eq!(poll(&mut body), Poll::Ready(Some(Ok("abc".into()))));
        assert_eq!((incoming.take_read(4), incoming.take_read(3)), (None, Some(3)));
        incoming.push(b"d");
        incoming.end();
        assert!(!body.is_end_stream());
        assert_eq!(poll(&mut body), Poll::Ready(Some(Ok("d".into()))));
        drop(incoming);
        assert_eq!(poll(&mut body), Poll::Ready(None));
    }

    #[test]
    fn either_side_may_go_first() {
        let (incoming, mut body) = channel();
        incoming.push(b"ab");
        drop(incoming);
        assert_eq!(poll(&mut body), Poll::Ready(Some(Ok("ab".into()))));
        assert_eq!(poll(&mut body), Poll::Ready(Some(Err(BrokenOff))));

        let (incoming, body) = channel();
        incoming.push(b"ab");
        drop(body);
        incoming.push(b"c");
        assert_eq!(incoming.take_read(1), Some(3), "nobody reads it, so there is room");
    }
}
