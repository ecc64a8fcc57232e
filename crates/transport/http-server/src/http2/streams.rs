//! Streams of a connection: a table of slots, which are found by the numbers of the streams.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use tokio::time::Instant;

use super::request_body::Incoming;
use super::service::{Call, Response};
use super::wakeups::{Slot, SlotWaker, Wakeups};
use crate::grpc::{Body, MessageLengths};
use crate::memory_budget::Reservation;
use crate::received_message::OnlyMessage;

/// A connection that has no streams any more keeps the memory of this many: busy ones often have none for a moment.
const KEPT_SLOTS: usize = 64;

pub(super) struct Stream<H> {
    pub(super) id: u32,
    pub(super) head: H,
    pub(super) stage: Stage,
    /// What the client may still send before the next `WINDOW_UPDATE`.
    pub(super) receive_window: i64,
    /// What the client still takes.
    pub(super) send_window: i64,
    /// The client has sent everything.
    pub(super) is_received: bool,
    /// The stream waits for its turn to send.
    pub(super) is_queued: bool,
    /// Its response could not be sent at the last stall check, nor since.
    pub(super) is_blocked: bool,
    /// Of the announced length, if there is one, what has not arrived yet.
    pub(super) announced: Option<u64>,
    pub(super) deadline: Option<Instant>,
    /// The body of a request that its call reads itself.
    pub(super) incoming: Option<Incoming>,
    /// The memory of a small response that could not be sent at once.
    pub(super) unsent: Option<Box<Reservation>>,
}

pub(super) enum Stage {
    /// The only message of the request has not begun to arrive.
    Announced,
    Receiving(Box<OnlyMessage>),
    Calling(Call),
    /// The response waits until the client has read earlier ones.
    Ready(Box<Response>),
    /// The response waits for the end of the request.
    Early(Box<http::Response<Body>>),
    Responding(Responding),
    /// The response is sent, and the request has not ended.
    Answered,
}

/// A response whose header fields are sent.
pub(super) struct Responding {
    pub(super) body: Body,
    /// Taken from the body, not sent yet.
    pub(super) data: Bytes,
    /// The position in the gRPC messages that are sent. `None` for plain HTTP.
    pub(super) sent: Option<MessageLengths>,
    /// The stream's deadline is the one for reading the rest before an error, not the client's.
    pub(super) is_ending: bool,
}

pub(super) struct Streams<H> {
    slots: Vec<Option<Stream<H>>>,
    wakers: Vec<(Arc<SlotWaker>, Waker)>,
    free: Vec<Slot>,
    by_id: HashMap<u32, Slot, BuildHasherDefault<IdHasher>>,
    wakeups: Arc<Wakeups>,
}

impl<H> Streams<H> {
    pub(super) fn new(wakeups: Arc<Wakeups>) -> Self {
        Streams {
            slots: Vec::new(),
            wakers: Vec::new(),
            free: Vec::new(),
            by_id: HashMap::default(),
            wakeups,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Slots, in use or not.
    pub(super) fn capacity(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn insert(&mut self, stream: Stream<H>) -> Slot {
        let slot = self.free.pop().unwrap_or_else(|| {
            let slot = self.slots.len() as Slot;
            if slot == 0 {
                // Many connections have one watch and nothing else.
                self.slots.reserve_exact(1);
                self.wakers.reserve_exact(1);
            }
            self.slots.push(None);
            let waker = SlotWaker::new(slot, &self.wakeups);
            self.wakers.push((waker.clone(), waker.into()));
            slot
        });
        self.by_id.insert(stream.id, slot);
        self.slots[slot as usize] = Some(stream);
        slot
    }

    pub(super) fn remove(&mut self, slot: Slot) {
        let Some(stream) = self.slots.get_mut(slot as usize).and_then(Option::take) else { return };
        self.by_id.remove(&stream.id);
        if self.by_id.is_empty() && self.slots.len() > KEPT_SLOTS {
            *self = Streams::new(self.wakeups.clone());
        } else {
            self.free.push(slot);
        }
    }

    pub(super) fn find(&self, id: u32) -> Option<Slot> {
        self.by_id.get(&id).copied()
    }

    pub(super) fn get(&mut self, slot: Slot) -> Option<&mut Stream<H>> {
        self.slots.get_mut(slot as usize)?.as_mut()
    }

    /// A stream to be polled with its waker.
    pub(super) fn with_waker(&mut self, slot: Slot) -> Option<(&mut Stream<H>, &Waker)> {
        let stream = self.slots.get_mut(slot as usize)?.as_mut()?;
        let (armed, waker) = &self.wakers[slot as usize];
        armed.rearm();
        Some((stream, waker))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (Slot, &mut Stream<H>)> {
        let slots = self.slots.iter_mut().enumerate();
        slots.filter_map(|(slot, stream)| Some((slot as Slot, stream.as_mut()?)))
    }
}

/// Numbers of streams ascend, so their lower bits are spread well enough.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("only numbers of streams are hashed")
    }

    fn write_u32(&mut self, id: u32) {
        self.0 = u64::from(id).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
