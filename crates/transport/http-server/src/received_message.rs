//! Messages from clients, with the memory that they take.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use retcd_api::error::{Code, RpcError};
use tokio::time::Instant;

use crate::grpc::{FRAME_PREFIX_BYTES, MessageReader};
use crate::memory_budget::{self, MemoryBudget, Reservation, SMALL_BYTES, Use};

/// How long a message waits for its memory: etcd's default time limit of a request.
const WAIT_TIMEOUT: Duration = Duration::from_secs(7);

/// The memory that a message from a client takes. Small messages are not counted, and cost nothing here.
#[derive(Debug, Default)]
pub struct ReceivedMemory {
    /// Given back when the message is dropped.
    reserved: Option<Reservation>,
    bytes: usize,
}

impl ReceivedMemory {
    /// Makes room for a message of this length, of which a part may have been received already.
    ///
    /// # Errors
    /// The refusal of the memory budget.
    pub fn reserve(&mut self, bytes: usize, budget: &Arc<MemoryBudget>) -> Result<(), RpcError> {
        if bytes <= self.bytes.max(SMALL_BYTES) {
            return Ok(());
        }
        *self = ReceivedMemory::default();
        self.reserved = Some(budget.reserve(Use::Requests, bytes)?);
        self.bytes = bytes;
        Ok(())
    }

    /// Makes room as a message grows whose length is unknown: in steps, so that the budget is seldom looked at.
    ///
    /// # Errors
    /// As [`reserve`](Self::reserve).
    pub fn grow(&mut self, bytes: usize, budget: &Arc<MemoryBudget>) -> Result<(), RpcError> {
        if bytes <= self.bytes { Ok(()) } else { self.reserve(bytes.next_power_of_two(), budget) }
    }
}

/// The only message of a unary or server-streaming call. It stays in memory until the call ends.
#[derive(Debug)]
pub struct ReceivedMessage {
    pub bytes: Bytes,
    /// Given back with the message.
    _memory: ReceivedMemory,
}

impl ReceivedMessage {
    /// The message of a whole body, if it is small and not compressed: what nearly all calls send.
    pub fn small(body: &[u8], message_bytes_max: usize) -> Option<Self> {
        let (prefix, message) = body.split_first_chunk::<FRAME_PREFIX_BYTES>()?;
        let is_whole = *prefix == crate::grpc::frame_prefix(message.len());
        let is_small = message.len() <= SMALL_BYTES.min(message_bytes_max);
        (is_whole && is_small).then(|| ReceivedMessage {
            bytes: Bytes::copy_from_slice(message),
            _memory: ReceivedMemory::default(),
        })
    }
}

/// Collects the only message of a call.
pub struct OnlyMessage {
    reader: MessageReader,
    budget: Arc<MemoryBudget>,
    memory: ReceivedMemory,
    received: usize,
    /// The value of `received` at the last [check](Self::check_stalled) with a reservation.
    checked: usize,
    message: Option<Bytes>,
    /// The length with the prefix; 0 while it is unknown.
    announced: usize,
    /// How much the client may send before it is asked for more. Only such a message can wait.
    window_bytes: Option<usize>,
    waiting: Option<BoxFuture<'static, Result<Reservation, RpcError>>>,
}

impl OnlyMessage {
    pub fn new(reader: MessageReader, budget: Arc<MemoryBudget>) -> Self {
        OnlyMessage {
            reader,
            budget,
            memory: ReceivedMemory::default(),
            received: 0,
            checked: 0,
            message: None,
            announced: 0,
            window_bytes: None,
            waiting: None,
        }
    }

    /// Lets the message wait for its memory. The caller accepts only `window_bytes` of it until
    /// [`poll_memory`](Self::poll_memory) is ready.
    pub(crate) fn with_window(self, window_bytes: usize) -> Self {
        OnlyMessage { window_bytes: Some(window_bytes), ..self }
    }

    pub(crate) fn poll_memory(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RpcError>> {
        if let Some(waiting) = &mut self.waiting {
            let reserved = ready!(waiting.as_mut().poll(context));
            self.waiting = None;
            self.memory = ReceivedMemory { reserved: Some(reserved?), bytes: self.announced };
        }
        Poll::Ready(Ok(()))
    }

    /// Whether the message has held memory since the last call, and nothing of it has arrived.
    pub(crate) fn check_stalled(&mut self) -> bool {
        self.memory.reserved.is_some()
            && std::mem::replace(&mut self.checked, self.received) == self.received
    }

    /// The announced bytes that have not arrived.
    pub(crate) fn missing_bytes(&self) -> usize {
        self.announced.saturating_sub(self.received)
    }

    /// Adds a part of the body.
    ///
    /// # Errors
    /// The message is invalid, or there is no memory for it.
    pub fn push(&mut self, data: &[u8]) -> Result<(), RpcError> {
        // The length stands at the begin.
        let is_first = self.received == 0;
        if is_first {
            self.announced = frame_bytes(data);
        }
        self.received += data.len();
        self.reader.extend(data);
        match self.message {
            None => self.message = self.reader.next_message()?,
            // There is one message: what follows is not kept.
            Some(_) => self.reader.finish()?,
        }
        if self.message.is_some() || self.waiting.is_some() {
            return Ok(());
        }
        match self.window_bytes {
            Some(window_bytes) if is_first && self.announced > SMALL_BYTES => {
                self.reserve_or_wait(window_bytes)
            }
            _ => self.memory.reserve(self.announced.max(self.received), &self.budget),
        }
    }

    /// The parts of waiting messages may take a quarter of the budget. Further ones are refused.
    fn reserve_or_wait(&mut self, window_bytes: usize) -> Result<(), RpcError> {
        let (budget, bytes) = (self.budget.clone(), self.announced);
        let waiting_bytes = budget.held(Use::Waiting);
        if waiting_bytes == 0 && self.memory.reserve(bytes, &budget).is_ok() {
            return Ok(());
        }
        if waiting_bytes >= budget.largest_request() {
            return Err(memory_budget::refusal());
        }
        let part = budget.take(Use::Waiting, bytes.min(window_bytes));
        self.waiting = Some(Box::pin(async move {
            let _part = part;
            budget.wait_for(Use::Requests, bytes, Instant::now() + WAIT_TIMEOUT).await
        }));
        Ok(())
    }

    /// The message, after all of the body.
    ///
    /// # Errors
    /// There is none, or more than one.
    pub fn finish(&mut self) -> Result<ReceivedMessage, RpcError> {
        self.reader.finish()?;
        let bytes = self.message.take().ok_or_else(|| {
            RpcError::other(Code::Internal, "the call brought no request message")
        })?;
        // A compressed message has grown.
        self.memory.reserve(bytes.len(), &self.budget)?;
        Ok(ReceivedMessage { bytes, _memory: std::mem::take(&mut self.memory) })
    }
}

/// The length of a message with its prefix, by its first bytes.
fn frame_bytes(start: &[u8]) -> usize {
    let prefix = start.first_chunk::<FRAME_PREFIX_BYTES>();
    prefix.map_or(0, |[_, a, b, c, d]| {
        FRAME_PREFIX_BYTES + u32::from_be_bytes([*a, *b, *c, *d]) as usize
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 1 << 20;

    fn collect(parts: &[&[u8]]) -> Result<Bytes, RpcError> {
        let budget = Arc::new(MemoryBudget::new(MAX));
        let mut message = OnlyMessage::new(MessageReader::new(MAX, false), budget.clone());
        let collected = parts
            .iter()
            .try_for_each(|part| message.push(part))
            .and_then(|()| message.finish())
            .map(|message| message.bytes.clone());
        drop(message);
        assert_eq!(budget.held(Use::Requests), 0);
        collected
    }

    #[test]
    fn a_message_is_collected_from_its_parts() {
        let body = b"\0\0\0\0\x03abc";
        for cut in 0..=body.len() {
            assert_eq!(collect(&[&body[..cut], &body[cut..]]).unwrap(), "abc", "cut at {cut}");
        }
        assert_eq!(ReceivedMessage::small(body, 3).unwrap().bytes, "abc");
        assert!(ReceivedMessage::small(body, 2).is_none());
        assert!(ReceivedMessage::small(&body[..7], 3).is_none());
        assert!(ReceivedMessage::small(b"\x01\0\0\0\x03abc", 3).is_none());
    }

    #[test]
    fn there_is_exactly_one_message() {
        let none: [&[&[u8]]; 4] =
            [&[], &[b"\0\0\0\0"], &[b"\0\0\0\0\x01", b"ab"], &[b"\0\0\0\0\0", b"\0"]];
        for parts in none {
            assert_eq!(collect(parts).unwrap_err().code(), Code::Internal, "{parts:?}");
        }
        let refused = collect(&[b"\0\0\x0c\0\0", b"a"]).unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted, "three quarters of the budget");
    }
}
