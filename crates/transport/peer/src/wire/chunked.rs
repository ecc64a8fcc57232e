//! The chunked transfer coding of HTTP/1.1, in which the endless bodies of streams are sent.

use bytes::{Buf, BytesMut};
use retcd_http_server::http1::body::{Decoder, Malformed};

/// Placeholder for the chunk-size line. The digits are filled in after the data is written.
const SIZE_LINE: &[u8] = b"00000000\r\n";
const LENGTH_DIGITS: usize = 8;

/// The end of a body.
pub const END: &[u8] = b"0\r\n\r\n";

/// Appends what `write` writes as one chunk, and returns its length. Nothing is appended if it writes nothing: an empty
/// chunk would end the body.
pub fn encode(buffer: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) -> usize {
    let start = buffer.len();
    buffer.extend_from_slice(SIZE_LINE);
    let data = buffer.len();
    write(buffer);
    let len = buffer.len() - data;
    if len == 0 {
        buffer.truncate(start);
        return 0;
    }
    let mut rest = len;
    for digit in buffer[start..start + LENGTH_DIGITS].iter_mut().rev() {
        *digit = b"0123456789abcdef"[rest % 16];
        rest /= 16;
    }
    assert_eq!(rest, 0, "a chunk is shorter than 4 GiB");
    buffer.extend_from_slice(b"\r\n");
    len
}

/// Runs a [`Decoder`] in the buffer that the socket is read into, so that messages need no copy.
#[derive(Debug)]
pub struct InPlace {
    pub decoder: Decoder,
    /// An incomplete framing line, carried over to the next read.
    partial_line: Vec<u8>,
}

impl InPlace {
    pub fn new(decoder: Decoder) -> Self {
        InPlace { decoder, partial_line: Vec::new() }
    }

    /// Strips the chunk framing from `buffer[start..]`. Bytes after the end of the body are dropped.
    pub fn decode(&mut self, buffer: &mut BytesMut, start: usize) -> Result<(), Malformed> {
        buffer.extend_from_slice(&self.partial_line);
        buffer[start..].rotate_right(self.partial_line.len());
        let (mut from, mut to) = (start, start);
        loop {
            let mut rest = &buffer[from..];
            let len = self.decoder.next_data(&mut rest)?;
            if len == 0 {
                rest.clone_into(&mut self.partial_line);
                buffer.truncate(to);
                return Ok(());
            }
            from = buffer.len() - rest.len();
            if to == 0 {
                // The usual case, a chunk alone in the buffer: its data stays where it is.
                buffer.advance(std::mem::take(&mut from));
            } else {
                buffer.copy_within(from..from + len, to);
            }
            (from, to) = (from + len, to + len);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a body that arrives in pieces of this size.
    fn decoded(body: &[u8], size: usize) -> Result<(Vec<u8>, bool), Malformed> {
        let (mut decoder, mut buffer) = (InPlace::new(Decoder::ChunkSize), BytesMut::new());
        for piece in body.chunks(size) {
            let start = buffer.len();
            buffer.extend_from_slice(piece);
            decoder.decode(&mut buffer, start)?;
        }
        Ok((buffer.to_vec(), decoder.decoder.is_finished()))
    }

    #[test]
    fn what_was_encoded_decodes_from_pieces_of_any_size() {
        let mut body = BytesMut::new();
        let long = [b'x'; 300];
        for data in [&b"a"[..], b"", b"\r\n0\r\n\r\n", &long] {
            let len = encode(&mut body, |buffer| buffer.extend_from_slice(data));
            assert_eq!(len, data.len());
        }
        assert!(body.starts_with(b"00000001\r\na\r\n00000007\r\n"));
        let data = [b"a\r\n0\r\n\r\n", &long[..]].concat();
        for size in 1..=body.len() {
            assert_eq!(decoded(&body, size), Ok((data.clone(), false)));
        }
        body.extend_from_slice(END);
        for size in 1..=body.len() {
            assert_eq!(decoded(&body, size), Ok((data.clone(), true)));
        }
    }

    #[test]
    fn extensions_trailers_and_what_follows_are_dropped() {
        let body =
            b"2;a=\"b\"\r\nab\r\nA \r\n0123456789\r\n00;last\r\nX-One: 1\r\nTwo: 2\r\n\r\nHTTP/1.1";
        for size in 1..=body.len() {
            assert_eq!(decoded(body, size), Ok((b"ab0123456789".to_vec(), true)), "{size}");
        }
    }

    #[test]
    fn data_before_the_new_bytes_stays() {
        let (mut decoder, mut buffer) =
            (InPlace::new(Decoder::ChunkSize), BytesMut::from(&b"rest3\r\nabc"[..]));
        decoder.decode(&mut buffer, 4).unwrap();
        assert_eq!(buffer[..], *b"restabc");
        assert_eq!(decoder.decoder, Decoder::Chunk(0));
    }

    #[test]
    fn invalid_lengths_and_line_ends_are_refused() {
        for body in [
            &b"\r\n"[..],
            b"g\r\n",
            b"-1\r\n",
            b";a\r\n",
            b"1\n",
            b"1\rx",
            b"1\r\nabc",
            b"1\r\na\n0",
            b"10000000000000000\r\n",
        ] {
            assert_eq!(decoded(body, 1), Err(Malformed), "{body:?}");
        }
        assert_eq!(decoded(b"ffffffffffffffff\r\na", 4), Ok((b"a".to_vec(), false)));
    }

    #[test]
    fn lines_are_bounded() {
        let long = vec![b'a'; 16 << 10];
        for start in [&b"1;"[..], b"0\r\n"] {
            assert_eq!(decoded(&[start, &long].concat(), 1000), Err(Malformed));
        }
        let zeros = vec![b'0'; 16 << 10];
        assert_eq!(decoded(&zeros, 1000), Err(Malformed));
    }
}
