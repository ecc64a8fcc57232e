//! The input as UTF-8 without a byte order mark, with a count of its lines.
//!
//! Invalid UTF-16 is an error. A replacement character would silently change a value.

use std::cell::Cell;
use std::io::{self, ErrorKind, Read};

const CHUNK_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    Utf16(fn([u8; 2]) -> u16),
}

pub(crate) struct Text<'a, R> {
    input: R,
    /// Known after the first chunk.
    encoding: Option<Encoding>,
    /// Input that is not decoded yet.
    raw: Vec<u8>,
    decoded: std::vec::IntoIter<u8>,
    /// The line of the last byte that was read, from 1.
    line: &'a Cell<u64>,
    is_line_ended: bool,
}

impl<'a, R: Read> Text<'a, R> {
    pub(crate) fn new(input: R, line: &'a Cell<u64>) -> Self {
        let decoded = Vec::new().into_iter();
        Text { input, encoding: None, raw: Vec::new(), decoded, line, is_line_ended: false }
    }

    /// Decodes the next chunk, and returns its first byte.
    #[cold]
    fn refill(&mut self) -> io::Result<Option<u8>> {
        self.input.by_ref().take(CHUNK_BYTES).read_to_end(&mut self.raw)?;
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => *self.encoding.insert(detect(&mut self.raw)?),
        };
        let decoded = match encoding {
            Encoding::Utf8 => std::mem::take(&mut self.raw),
            Encoding::Utf16(unit) => {
                let units = self.raw.as_chunks().0.iter().copied().map(unit);
                let text: String = char::decode_utf16(units).map_while(Result::ok).collect();
                // The rest is half a character, or begins with an invalid one.
                self.raw.drain(..2 * text.encode_utf16().count());
                if text.is_empty() && !self.raw.is_empty() {
                    return Err(invalid("the UTF-16 text is cut or damaged"));
                }
                text.into_bytes()
            }
        };
        self.decoded = decoded.into_iter();
        Ok(self.decoded.next())
    }
}

/// Returns one byte per call, as the JSON parser requests them.
impl<R: Read> Read for Text<'_, R> {
    #[inline]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(first) = buffer.first_mut() else { return Ok(0) };
        let byte = match self.decoded.next() {
            Some(byte) => Some(byte),
            None => self.refill()?,
        };
        let Some(byte) = byte else { return Ok(0) };
        self.line.set(self.line.get() + u64::from(self.is_line_ended));
        (*first, self.is_line_ended) = (byte, byte == b'\n');
        Ok(1)
    }
}

/// Removes the byte order mark. Without one, the zeros decide, since JSON begins with ASCII.
fn detect(start: &mut Vec<u8>) -> io::Result<Encoding> {
    let (little, big) = (Encoding::Utf16(u16::from_le_bytes), Encoding::Utf16(u16::from_be_bytes));
    let (encoding, mark_bytes) = match start[..] {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err(invalid("the file is UTF-32: save it as UTF-8"));
        }
        [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            return Err(invalid("the file is compressed: decompress it first"));
        }
        [0xef, 0xbb, 0xbf, ..] => (Encoding::Utf8, 3),
        [0xff, 0xfe, ..] => (little, 2),
        [0xfe, 0xff, ..] => (big, 2),
        [1..=0x7f, 0, ..] => (little, 0),
        [0, 1..=0x7f, ..] => (big, 0),
        _ => (Encoding::Utf8, 0),
    };
    start.drain(..mark_bytes);
    Ok(encoding)
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text)
}
