//! The chunked transfer coding of HTTP/1.1, in which the endless bodies of streams are sent.
//!
//! ```text
//! length in hex [; extension] CRLF | data (length bytes) | CRLF      any number of chunks
//! 0 [; extension] CRLF | trailers, each with CRLF | CRLF             the end
//! ```

use bytes::{Buf, BytesMut};

/// The first line of a chunk, whose digits are filled in when the data is there.
const FIRST_LINE: &[u8] = b"00000000\r\n";
const LENGTH_DIGITS: usize = 8;

/// The end of a body.
pub const END: &[u8] = b"0\r\n\r\n";

/// The limit for what stands between the data of two chunks, or after the last one.
const LINES_BYTES_MAX: usize = 16 << 10;

/// Appends what `write` writes as one chunk, and returns its length. Nothing is appended if it writes nothing: an empty
/// chunk would end the body.
pub fn encode(buffer: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) -> usize {
    let start = buffer.len();
    buffer.extend_from_slice(FIRST_LINE);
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

/// A body that is not coded as it should be. The connection has to be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("invalid chunk")]
    Malformed,
    #[error("chunk extensions or trailers over limit")]
    TooLong,
}

/// The decoder of one body.
#[derive(Debug, Default)]
pub struct Decoder {
    state: State,
    /// The remaining bytes of the current chunk.
    missing: u64,
    /// Bytes since the last data.
    lines_bytes: usize,
}

/// What the next byte belongs to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    FirstDigit,
    Digits,
    Extension,
    LengthLf,
    Data,
    DataCr,
    DataLf,
    /// The beginning of a line after the last chunk.
    TrailerStart,
    Trailer,
    TrailerLf,
    EndLf,
    End,
}

impl Decoder {
    /// Whether the last chunk and the trailers were received.
    pub fn is_finished(&self) -> bool {
        self.state == State::End
    }

    /// Whether the body breaks off within data if it ends here.
    pub fn is_within_data(&self) -> bool {
        self.state == State::Data
    }

    /// Decodes the bytes from `start` on, in place: afterwards the buffer has nothing but data there. What comes after the
    /// end of the body is dropped.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn decode(&mut self, buffer: &mut BytesMut, start: usize) -> Result<(), Error> {
        let (mut from, mut to) = (start, start);
        while from < buffer.len() && !self.is_finished() {
            if self.state != State::Data {
                self.state = self.take_byte(buffer[from])?;
                from += 1;
                continue;
            }
            let available = buffer.len() - from;
            let len = usize::try_from(self.missing).map_or(available, |len| len.min(available));
            if to == 0 {
                // The usual case, a chunk alone in the buffer: its data stays where it is.
                buffer.advance(from);
                from = 0;
            } else {
                buffer.copy_within(from..from + len, to);
            }
            from += len;
            to += len;
            self.missing -= len as u64;
            if self.missing == 0 {
                self.state = State::DataCr;
            }
        }
        buffer.truncate(to);
        Ok(())
    }

    /// Takes a byte that is not data. Returns what comes after it.
    fn take_byte(&mut self, byte: u8) -> Result<State, Error> {
        self.lines_bytes += 1;
        if self.lines_bytes > LINES_BYTES_MAX {
            return Err(Error::TooLong);
        }
        Ok(match (self.state, byte) {
            (State::FirstDigit | State::Digits, b'0'..=b'9' | b'a'..=b'f' | b'A'..=b'F') => {
                let digit = char::from(byte).to_digit(16).ok_or(Error::Malformed)?;
                let missing = self.missing.checked_mul(16).ok_or(Error::Malformed)?;
                self.missing = missing + u64::from(digit);
                State::Digits
            }
            (State::Digits, b';' | b' ' | b'\t') => State::Extension,
            (State::Digits | State::Extension, b'\r') => State::LengthLf,
            (State::Extension, other) if other != b'\n' => State::Extension,
            (State::LengthLf, b'\n') if self.missing == 0 => State::TrailerStart,
            (State::LengthLf, b'\n') => {
                self.lines_bytes = 0;
                State::Data
            }
            (State::DataCr, b'\r') => State::DataLf,
            (State::DataLf, b'\n') => State::FirstDigit,
            (State::TrailerStart, b'\r') => State::EndLf,
            (State::Trailer, b'\r') => State::TrailerLf,
            (State::TrailerStart | State::Trailer, other) if other != b'\n' => State::Trailer,
            (State::TrailerLf, b'\n') => State::TrailerStart,
            (State::EndLf, b'\n') => State::End,
            _ => return Err(Error::Malformed),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a body that arrives in pieces of this size.
    fn decoded(body: &[u8], size: usize) -> Result<(Vec<u8>, bool), Error> {
        let (mut decoder, mut buffer) = (Decoder::default(), BytesMut::new());
        for piece in body.chunks(size) {
            let start = buffer.len();
            buffer.extend_from_slice(piece);
            decoder.decode(&mut buffer, start)?;
        }
        Ok((buffer.to_vec(), decoder.is_finished()))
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
        let (mut decoder, mut buffer) = (Decoder::default(), BytesMut::from(&b"rest3\r\nabc"[..]));
        decoder.decode(&mut buffer, 4).unwrap();
        assert_eq!(buffer[..], *b"restabc");
        assert!(!decoder.is_within_data());
    }

    #[test]
    fn invalid_lengths_and_line_ends_are_refused() {
        for body in [
            &b"\r\n"[..],
            b"g\r\n",
            b"-1\r\n",
            b";a\r\n",
            b"1\n",
            b"1;a\n",
            b"1\rx",
            b"1\r\nabc",
            b"1\r\na\n",
            b"0\r\n\n",
            b"0\r\nA: b\n",
            b"10000000000000000\r\n",
        ] {
            assert_eq!(decoded(body, 1), Err(Error::Malformed), "{body:?}");
        }
        assert_eq!(decoded(b"ffffffffffffffff\r\na", 4), Ok((b"a".to_vec(), false)));
    }

    #[test]
    fn lines_are_bounded() {
        let long = vec![b'a'; LINES_BYTES_MAX];
        for start in [&b"1;"[..], b"0\r\n"] {
            assert_eq!(decoded(&[start, &long].concat(), 1000), Err(Error::TooLong));
        }
        let zeros = vec![b'0'; LINES_BYTES_MAX + 1];
        assert_eq!(decoded(&zeros, 1000), Err(Error::TooLong));
    }
}
