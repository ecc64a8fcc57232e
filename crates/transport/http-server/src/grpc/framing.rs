//! gRPC message framing: one byte of flags (1 = compressed), the length (4 bytes, big endian), the message.

use std::io::Read;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use retcd_api::error::{Code, RpcError};

use crate::memory_budget::SMALL_BYTES;

pub const FRAME_PREFIX_BYTES: usize = 5;
/// The most memory that is reserved for a message before it is there.
const RESERVED_BYTES_MAX: usize = 4 << 20;

/// The prefix of an uncompressed message.
pub fn frame_prefix(message_bytes: usize) -> [u8; FRAME_PREFIX_BYTES] {
    let len = u32::try_from(message_bytes).expect("responses are limited to less than 4 GiB");
    let [a, b, c, d] = len.to_be_bytes();
    [0, a, b, c, d]
}

/// Appends an uncompressed message with its prefix.
pub fn push_message(output: &mut BytesMut, message: &impl Message) {
    let len = message.encoded_len();
    output.reserve(FRAME_PREFIX_BYTES + len);
    output.extend_from_slice(&frame_prefix(len));
    message.encode(output).expect("the buffer grows as needed");
}

/// Splits a byte stream into messages.
pub struct MessageReader {
    /// Unread bytes. A message that arrives in one piece is a slice of it, without a copy.
    buffer: Bytes,
    /// The start of an incomplete message.
    partial: BytesMut,
    message_bytes_max: usize,
    is_gzip: bool,
}

impl MessageReader {
    /// `is_gzip`: the sender announced `grpc-encoding: gzip`. Messages above `message_bytes_max` are errors.
    pub fn new(message_bytes_max: usize, is_gzip: bool) -> Self {
        MessageReader { buffer: Bytes::new(), partial: BytesMut::new(), message_bytes_max, is_gzip }
    }

    /// Adds received bytes. Complete messages before them must have been taken with [`next`](Self::next_message).
    pub fn push(&mut self, data: Bytes) {
        if self.partial.is_empty() && self.buffer.is_empty() {
            self.buffer = data;
        } else {
            self.partial.extend_from_slice(&std::mem::take(&mut self.buffer));
            self.partial.extend_from_slice(&data);
        }
    }

    /// As [`push`](Self::push), for borrowed bytes.
    pub fn extend(&mut self, data: &[u8]) {
        self.partial.extend_from_slice(&std::mem::take(&mut self.buffer));
        if self.partial.is_empty()
            && let Some([_, a, b, c, d]) = data.first_chunk::<FRAME_PREFIX_BYTES>()
        {
            let len = u32::from_be_bytes([*a, *b, *c, *d]) as usize;
            let len = if len > self.message_bytes_max { 0 } else { len };
            self.partial.reserve((FRAME_PREFIX_BYTES + len).min(RESERVED_BYTES_MAX));
        }
        self.partial.extend_from_slice(data);
    }

    /// The length of the next message, once its prefix has arrived.
    pub fn next_len(&self) -> Option<usize> {
        let available: &[u8] = if self.partial.is_empty() { &self.buffer } else { &self.partial };
        let [_, length @ ..] = available.first_chunk::<FRAME_PREFIX_BYTES>()?;
        Some(u32::from_be_bytes(*length) as usize)
    }

    /// The next message, or `None` when it is incomplete.
    pub fn next_message(&mut self) -> Result<Option<Bytes>, RpcError> {
        let available: &[u8] = if self.partial.is_empty() { &self.buffer } else { &self.partial };
        let Some(prefix) = available.first_chunk::<FRAME_PREFIX_BYTES>() else { return Ok(None) };
        let is_compressed = match prefix[0] {
            0 => false,
            1 => true,
            flag => {
                return Err(RpcError::other(
                    Code::Internal,
                    format!("grpc: received unexpected payload format {flag}"),
                ));
            }
        };
        let len = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
        if len > self.message_bytes_max {
            return Err(too_large(len, self.message_bytes_max));
        }
        let end = FRAME_PREFIX_BYTES + len;
        if available.len() < end {
            if self.partial.is_empty() {
                self.partial.reserve(end.min(RESERVED_BYTES_MAX));
                self.partial.extend_from_slice(&std::mem::take(&mut self.buffer));
            }
            return Ok(None);
        }
        let mut message = if self.partial.is_empty() {
            self.buffer.split_to(end)
        } else {
            let message = self.partial.split_to(end).freeze();
            if self.partial.len() < end && end > SMALL_BYTES {
                // The rest would keep the whole buffer for as long as the stream lives.
                self.partial = BytesMut::from(&self.partial[..]);
            }
            message
        };
        message.advance(FRAME_PREFIX_BYTES);
        if is_compressed { self.decompress(&message).map(Some) } else { Ok(Some(message)) }
    }

    /// Checks that the stream has not ended within a message.
    pub fn finish(&self) -> Result<(), RpcError> {
        if self.buffer.is_empty() && self.partial.is_empty() {
            Ok(())
        } else {
            Err(RpcError::other(Code::Internal, "unexpected EOF"))
        }
    }

    fn decompress(&self, message: &[u8]) -> Result<Bytes, RpcError> {
        if !self.is_gzip {
            let text = "grpc: compressed flag set with identity or empty encoding";
            return Err(RpcError::other(Code::Internal, text));
        }
        let mut plain = Vec::new();
        // One byte above the limit shows that a message is too large, without inflating all of it.
        let limit = self.message_bytes_max as u64 + 1;
        flate2::read::GzDecoder::new(message).take(limit).read_to_end(&mut plain).map_err(
            |error| {
                RpcError::other(
                    Code::Internal,
                    format!("grpc: failed to decompress the message: {error}"),
                )
            },
        )?;
        if plain.len() > self.message_bytes_max {
            return Err(too_large(plain.len(), self.message_bytes_max));
        }
        Ok(plain.into())
    }
}

fn too_large(len: usize, max: usize) -> RpcError {
    RpcError::other(
        Code::ResourceExhausted,
        format!("grpc: received message larger than max ({len} vs. {max})"),
    )
}

/// Finds the lengths of the messages in a stream that is cut anywhere, without keeping them.
#[derive(Debug, Default, Clone)]
pub struct MessageLengths {
    prefix: [u8; FRAME_PREFIX_BYTES],
    prefix_len: usize,
    /// The bytes of the current message that are still to come.
    remaining: usize,
}

impl MessageLengths {
    /// Calls `found` for each message whose prefix ends in these bytes.
    pub fn read(&mut self, mut bytes: &[u8], mut found: impl FnMut(usize)) {
        while let Some([byte, rest @ ..]) = bytes.get(self.remaining..) {
            (self.prefix[self.prefix_len], self.remaining, bytes) = (*byte, 0, rest);
            self.prefix_len = (self.prefix_len + 1) % FRAME_PREFIX_BYTES;
            if self.prefix_len == 0 {
                let [_, length @ ..] = self.prefix;
                self.remaining = u32::from_be_bytes(length) as usize;
                found(self.remaining);
            }
        }
        self.remaining -= bytes.len();
    }

    /// Whether the bytes so far end with a whole message.
    pub fn is_between_messages(&self) -> bool {
        self.prefix_len == 0 && self.remaining == 0
    }

    /// How many of the next `bytes` belong to the incomplete message.
    pub fn rest_of_message(&self, bytes: &[u8]) -> usize {
        let (mut lengths, mut end) = (self.clone(), 0);
        while !lengths.is_between_messages() && end < bytes.len() {
            let start = end;
            end = bytes.len().min(start + lengths.remaining.max(1));
            lengths.read(&bytes[start..end], drop);
        }
        end
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn framed(messages: &[&[u8]]) -> Vec<u8> {
        messages
            .iter()
            .flat_map(|message| [&frame_prefix(message.len())[..], message].concat())
            .collect()
    }

    #[test]
    fn messages_are_reassembled_from_pieces_of_any_size() {
        let messages: &[&[u8]] = &[b"first", b"", b"third message"];
        let bytes = framed(messages);
        for size in 1..=bytes.len() {
            let mut reader = MessageReader::new(100, false);
            let mut seen = Vec::new();
            for chunk in bytes.chunks(size) {
                reader.push(Bytes::copy_from_slice(chunk));
                while let Some(message) = reader.next_message().unwrap() {
                    seen.push(message);
                }
            }
            assert_eq!(seen, messages, "cut every {size} bytes");
            reader.finish().unwrap();
        }
    }

    #[test]
    fn a_message_above_the_limit_is_refused_by_its_prefix() {
        let mut reader = MessageReader::new(3, false);
        reader.push(Bytes::copy_from_slice(&frame_prefix(4)));
        let error = reader.next_message().unwrap_err();
        assert_eq!(error.code(), Code::ResourceExhausted);
        assert_eq!(error.message(), "grpc: received message larger than max (4 vs. 3)");
    }

    #[test]
    fn half_a_message_at_the_end_is_an_error() {
        let mut reader = MessageReader::new(100, false);
        reader.push(Bytes::copy_from_slice(&framed(&[b"whole"])[..7]));
        assert_eq!(reader.next_message(), Ok(None));
        assert!(reader.finish().is_err());
    }

    #[test]
    fn gzip_is_inflated_up_to_the_limit() {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&[b'a'; 1000]).unwrap();
        let compressed = encoder.finish().unwrap();
        let mut frame = framed(&[&compressed]);
        frame[0] = 1;
        let read = |limit, is_gzip| {
            let mut reader = MessageReader::new(limit, is_gzip);
            reader.push(Bytes::from(frame.clone()));
            reader.next_message()
        };
        assert_eq!(read(1000, true).unwrap().unwrap(), vec![b'a'; 1000]);
        assert_eq!(read(999, true).unwrap_err().code(), Code::ResourceExhausted);
        assert_eq!(read(1000, false).unwrap_err().code(), Code::Internal);
    }

    #[test]
    fn lengths_are_found_wherever_the_stream_is_cut() {
        let stream =
            [3, 0, 20].map(|len| [&frame_prefix(len)[..], &vec![9; len]].concat()).concat();
        for size in 1..=stream.len() {
            let (mut lengths, mut found) = (MessageLengths::default(), Vec::new());
            stream.chunks(size).for_each(|piece| lengths.read(piece, |len| found.push(len)));
            assert_eq!(found, [3, 0, 20]);
        }
    }
}
