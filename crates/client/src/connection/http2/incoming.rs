//! The messages of a response, cut out of its data.
//!
//! A message is sent in gRPC's frame: `compressed: u8 = 0 | length: u32 big endian | message`.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};
use retcd_api::error::{Code, RpcError};

use crate::error::{Failure, internal};

/// How a response is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reading {
    /// It is one message.
    Whole { size_max: usize },
    /// Message by message.
    Messages { size_max: usize },
    /// As it comes: messages with their frames, cut anywhere.
    Pieces,
}

/// Flag and length.
pub(crate) const HEAD_BYTES: usize = 5;
/// What is reserved for a message at once, whatever length it announces.
const RESERVED_MAX: usize = 16 << 20;

#[derive(Debug)]
pub(super) struct Incoming {
    reading: Reading,
    /// The beginning of a message, with its head.
    partial: Vec<u8>,
    /// The next message to be read, and those behind it. Most responses have one.
    next: Option<Bytes>,
    others: VecDeque<Bytes>,
    /// Bytes that wait to be read.
    unread: usize,
}

impl Incoming {
    pub(super) fn new(reading: Reading) -> Self {
        Incoming { reading, partial: Vec::new(), next: None, others: VecDeque::new(), unread: 0 }
    }

    /// Whether the call wants to know of each message, and not only of the end.
    pub(super) fn is_read_early(&self) -> bool {
        match self.reading {
            Reading::Whole { .. } => false,
            Reading::Messages { .. } | Reading::Pieces => true,
        }
    }

    /// Bytes that wait to be read. The beginning of a message does not count: more has to come before it can be read.
    pub(super) fn unread(&self) -> usize {
        self.unread
    }

    pub(super) fn is_inside_message(&self) -> bool {
        !self.partial.is_empty()
    }

    pub(super) fn push(&mut self, mut data: &[u8]) -> Result<(), Failure> {
        let size_max = match self.reading {
            Reading::Whole { size_max } | Reading::Messages { size_max } => size_max,
            Reading::Pieces => {
                if !data.is_empty() {
                    self.deliver(Bytes::copy_from_slice(data));
                }
                return Ok(());
            }
        };
        while !data.is_empty() {
            if self.partial.is_empty() {
                // Usually it is all here. A copy of its own does not keep what else has arrived in memory.
                let whole = message_len(data, size_max)?;
                let whole = whole.and_then(|len| data.split_at_checked(HEAD_BYTES + len));
                if let Some((message, rest)) = whole {
                    self.deliver(Bytes::copy_from_slice(&message[HEAD_BYTES..]));
                    data = rest;
                    continue;
                }
            }
            let len = message_len(&self.partial, size_max)?;
            let wanted = HEAD_BYTES + len.unwrap_or(0) - self.partial.len();
            let (part, rest) = data.split_at(wanted.min(data.len()));
            self.partial.extend_from_slice(part);
            data = rest;
            let Some(len) = message_len(&self.partial, size_max)? else { continue };
            let missing = HEAD_BYTES + len - self.partial.len();
            if missing == 0 {
                let mut message = Bytes::from(std::mem::take(&mut self.partial));
                message.advance(HEAD_BYTES);
                self.deliver(message);
            } else {
                self.partial.reserve_exact(missing.min(RESERVED_MAX));
            }
        }
        Ok(())
    }

    fn deliver(&mut self, message: Bytes) {
        self.unread += message.len();
        if self.next.is_none() && self.others.is_empty() {
            self.next = Some(message);
        } else {
            self.others.push_back(message);
        }
    }

    pub(super) fn pop(&mut self) -> Option<Bytes> {
        let message = self.next.take().or_else(|| self.others.pop_front())?;
        self.unread -= message.len();
        Some(message)
    }

    /// Whether the response has broken off within a message.
    pub(super) fn is_cut(&self) -> bool {
        !self.partial.is_empty()
    }
}

/// The length of the message that begins here, once its head is there.
fn message_len(data: &[u8], size_max: usize) -> Result<Option<usize>, Failure> {
    let Some((&[is_compressed, len @ ..], _)) = data.split_first_chunk::<HEAD_BYTES>() else {
        return Ok(None);
    };
    let len = u32::from_be_bytes(len) as usize;
    if is_compressed != 0 {
        return Err(internal("the answer is compressed, although the request did not allow it"));
    }
    if len > size_max {
        let text = format!("grpc: received message larger than max ({len} vs. {size_max})");
        return Err(Failure::Answered(RpcError::other(Code::ResourceExhausted, text)));
    }
    Ok(Some(len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_may_come_in_any_pieces() {
        let data = [&b"\0\0\0\0\x03abc"[..], b"\0\0\0\0\0", b"\0\0\0\0\x01d"].concat();
        for piece in 1..=data.len() {
            let mut incoming = Incoming::new(Reading::Messages { size_max: 3 });
            for part in data.chunks(piece) {
                incoming.push(part).unwrap();
            }
            assert_eq!((incoming.unread(), incoming.is_cut()), (4, false));
            let messages: Vec<_> = std::iter::from_fn(|| incoming.pop()).collect();
            assert_eq!(messages, ["abc", "", "d"], "in pieces of {piece}");
            assert_eq!(incoming.unread(), 0);
            incoming.push(&data[..2]).unwrap();
            assert!(incoming.is_cut());
        }
    }

    #[test]
    fn large_and_compressed_messages_are_refused() {
        let push = |data| Incoming::new(Reading::Messages { size_max: 2 }).push(data);
        let error = push(b"\0\0\0\0\x03abc").unwrap_err().to_string();
        assert!(error.contains("larger than max (3 vs. 2)"), "{error}");
        push(b"\x01\0\0\0\0").unwrap_err();
    }

    #[test]
    fn pieces_are_passed_on_as_they_come() {
        let mut incoming = Incoming::new(Reading::Pieces);
        for piece in ["\0\0", "", "\0"] {
            incoming.push(piece.as_bytes()).unwrap();
        }
        assert_eq!(incoming.pop().unwrap(), "\0\0");
        assert_eq!(incoming.pop().unwrap(), "\0");
        assert_eq!(incoming.pop(), None);
    }
}
