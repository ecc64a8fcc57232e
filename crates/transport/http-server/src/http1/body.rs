//! Decoder of HTTP/1.1 bodies with a length or in chunks: requests of clients, and streams of other members.
//!
//! ```text
//!   4\r\n            size in hexadecimal; ;extensions may follow and are ignored
//!   data\r\n
//!   0\r\n            the last chunk
//!   Trailer: x\r\n   trailer fields are ignored
//!   \r\n
//! ```

use bytes::{Buf, Bytes, BytesMut};

/// Limit of a line between chunks: a size with its extensions, or a trailer field.
const LINE_BYTES_MAX: usize = 4 << 10;
/// Limit of all trailer fields of a body.
const TRAILER_BYTES_MAX: usize = 64 << 10;

/// The position in a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decoder {
    /// This many bytes follow.
    Length(u64),
    ChunkSize,
    /// This many bytes of a chunk follow, then a line break.
    Chunk(u64),
    /// This many bytes of trailer fields were read.
    Trailers(usize),
    /// The body is malformed, and where it ends is unknown.
    Broken,
}

/// What was decoded from the input.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Part {
    Data(Bytes),
    /// The body has ended; the next request follows.
    End,
    /// More input is needed.
    Incomplete,
}

/// The chunked encoding is invalid.
#[derive(Debug, PartialEq, Eq)]
pub struct Malformed;

impl Decoder {
    pub(super) const NONE: Decoder = Decoder::Length(0);

    #[inline]
    pub fn is_finished(self) -> bool {
        self == Decoder::NONE
    }

    /// Decodes the next part and removes it from the front of the buffer.
    pub(super) fn take(&mut self, buffer: &mut BytesMut) -> Result<Part, Malformed> {
        let mut rest = &buffer[..];
        let len = self.next_data(&mut rest).inspect_err(|_| *self = Decoder::Broken)?;
        buffer.advance(buffer.len() - rest.len());
        Ok(match len {
            0 if self.is_finished() => Part::End,
            0 => Part::Incomplete,
            _ => Part::Data(buffer.split_to(len).freeze()),
        })
    }

    /// Skips the framing at the front of `input`, and returns how many bytes of data follow; the caller must consume them. Returns
    /// 0 if the body has ended or more input is needed.
    #[inline]
    pub fn next_data(&mut self, input: &mut &[u8]) -> Result<usize, Malformed> {
        loop {
            let line = match self {
                Decoder::Chunk(0) => match input.first_chunk() {
                    Some(b"\r\n") => Some((2, Decoder::ChunkSize)),
                    Some(_) => return Err(Malformed),
                    None => None,
                },
                Decoder::Length(left) | Decoder::Chunk(left) => {
                    let len = usize::try_from(*left).unwrap_or(usize::MAX).min(input.len());
                    *left -= len as u64;
                    return Ok(len);
                }
                // The parser accepts a line without a number as the last chunk.
                Decoder::ChunkSize if input.first().is_some_and(|b| !b.is_ascii_hexdigit()) => {
                    return Err(Malformed);
                }
                Decoder::ChunkSize => match httparse::parse_chunk_size(input).or(Err(Malformed))? {
                    httparse::Status::Complete((len, 0)) => Some((len, Decoder::Trailers(0))),
                    httparse::Status::Complete((len, size)) => Some((len, Decoder::Chunk(size))),
                    httparse::Status::Partial => None,
                },
                Decoder::Trailers(seen) => match input.iter().position(|byte| *byte == b'\n') {
                    Some(end) if matches!(&input[..end], b"" | b"\r") => {
                        Some((end + 1, Decoder::NONE))
                    }
                    Some(end) if *seen + end >= TRAILER_BYTES_MAX => return Err(Malformed),
                    end => end.map(|end| (end + 1, Decoder::Trailers(*seen + end + 1))),
                },
                Decoder::Broken => return Err(Malformed),
            };
            match line {
                Some((len, next)) => (*input, *self) = (&input[len..], next),
                None if input.len() < LINE_BYTES_MAX => return Ok(0),
                None => return Err(Malformed),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes input that arrives in pieces of this size. Returns the body and the input after it.
    fn read(
        mut decoder: Decoder,
        wire: &[u8],
        size: usize,
    ) -> Result<(Vec<u8>, Vec<u8>), Malformed> {
        let (mut buffer, mut body) = (BytesMut::new(), Vec::new());
        let mut pieces = wire.chunks(size);
        loop {
            match decoder.take(&mut buffer)? {
                Part::Data(data) => body.extend_from_slice(&data),
                Part::End => {
                    let rest = [&buffer[..], &pieces.collect::<Vec<_>>().concat()].concat();
                    return Ok((body, rest));
                }
                Part::Incomplete => match pieces.next() {
                    Some(piece) => buffer.extend_from_slice(piece),
                    None => return Ok((body, b"unfinished".to_vec())),
                },
            }
        }
    }

    #[test]
    fn a_body_is_reassembled_from_pieces_of_any_size() {
        let chunked =
            b"4\r\nwiki\r\n00A ;x=\"y\"\r\npedia in\r\n\r\n0\r\nA: b\r\nC: d\r\n\r\nGET /next";
        for size in 1..=chunked.len() {
            let (body, rest) = read(Decoder::ChunkSize, chunked, size).unwrap();
            assert_eq!((&body[..], &rest[..]), (&b"wikipedia in\r\n"[..], &b"GET /next"[..]));
            let (body, rest) = read(Decoder::Length(4), b"wikiGET /next", size).unwrap();
            assert_eq!((&body[..], &rest[..]), (&b"wiki"[..], &b"GET /next"[..]));
        }
        assert_eq!(read(Decoder::NONE, b"GET", 1).unwrap(), (Vec::new(), b"GET".to_vec()));
    }

    #[test]
    fn a_malformed_body_stays_an_error() {
        let long = "0;".to_owned() + &"x".repeat(LINE_BYTES_MAX);
        let trailers = "0\r\n".to_owned() + &"A: b\r\n".repeat(TRAILER_BYTES_MAX / 6 + 1);
        let trailer = "0\r\n".to_owned() + &"x".repeat(LINE_BYTES_MAX);
        let wrong = ["x\r\n", "\r\n", "-1\r\n", "4\r\nwikiX\r\n", "fffffffffffffffff\r\n"];
        for text in wrong.iter().copied().chain([&*long, &trailers, &trailer]) {
            assert_eq!(read(Decoder::ChunkSize, text.as_bytes(), 7), Err(Malformed), "{text:.20}");
        }
        let mut decoder = Decoder::ChunkSize;
        assert!(decoder.take(&mut BytesMut::from("x\r\n")).is_err());
        assert!(decoder.take(&mut BytesMut::from("0\r\n\r\n")).is_err());
        assert!(!decoder.is_finished());
    }

    #[test]
    fn an_incomplete_body_does_not_end() {
        for text in
            ["", "4", "4\r\nwik", "4\r\nwiki", "4\r\nwiki\r", "4\r\nwiki\r\n0\r\n", "0\r\nA:"]
        {
            let (_, rest) = read(Decoder::ChunkSize, text.as_bytes(), 3).unwrap();
            assert_eq!(rest, b"unfinished", "{text:?}");
        }
    }
}
