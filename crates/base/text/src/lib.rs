//! Decodes the files that users write: UTF-8, or UTF-16 with a byte order mark.

use std::borrow::Cow;
use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

/// Why bytes are not text. The message never quotes them, since they may be secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("line {line} is not UTF-8: save the file in that encoding")]
    Malformed { line: usize },
    #[error(
        "line {line} has a control character, as in UTF-16 without a byte order mark: \
         save the file as UTF-8"
    )]
    Null { line: usize },
}

/// Returns the text without its byte order mark.
///
/// # Errors
/// The bytes are malformed, or the text has a null character.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, Error> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    let line_of = |character| text.split('\n').position(|it| it.contains(character));
    match (line_of('\0'), line_of(char::REPLACEMENT_CHARACTER)) {
        (Some(index), _) => Err(Error::Null { line: index + 1 }),
        (_, Some(index)) if is_malformed => Err(Error::Malformed { line: index + 1 }),
        _ => Ok(text),
    }
}

/// As [`decode`], for input that may not fit in memory. A malformed sequence becomes the byte 0xff.
/// The caller's parser must refuse that, and null characters.
pub fn decode_stream(input: impl Read) -> impl BufRead {
    let (input, decoder) = (BufReader::new(input), UTF_8.new_decoder());
    BufReader::new(Stream { input, decoder, is_ended: false })
}

/// `encoding_rs_io` would replace malformed UTF-16 by U+FFFD, and so change a value in silence.
struct Stream<R> {
    input: BufReader<R>,
    decoder: Decoder,
    is_ended: bool,
}

impl<R: Read> Read for Stream<R> {
    /// `out` must have space for a character and one more byte.
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let (space, mut written) = (out.len() - 1, 0);
        while written == 0 && !self.is_ended {
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            let (result, read);
            (result, read, written) =
                self.decoder.decode_to_utf8_without_replacement(bytes, &mut out[..space], is_last);
            self.input.consume(read);
            self.is_ended = is_last && result == DecoderResult::InputEmpty;
            if let DecoderResult::Malformed(..) = result {
                out[written] = 0xff;
                written += 1;
            }
        }
        Ok(written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_exactly_or_refused() {
        for bytes in
            [&b"\xc3\xb6"[..], b"\xef\xbb\xbf\xc3\xb6", b"\xff\xfe\xf6\0", b"\xfe\xff\0\xf6"]
        {
            assert_eq!(decode(bytes).unwrap(), "ö");
        }
        assert_eq!(decode("\u{fffd}".as_bytes()).unwrap(), "\u{fffd}");
        for (bytes, error) in [
            (&b"a\n\xf6"[..], Error::Malformed { line: 2 }),
            (b"\xff\xfea\0\0", Error::Malformed { line: 1 }),
            (b"\xff\xfe\0\xd8a\0", Error::Malformed { line: 1 }),
            (b"a\0\xf6\0", Error::Null { line: 1 }),
            (b"\xff\xfe\0\0a\0\0\0", Error::Null { line: 1 }),
        ] {
            assert_eq!(decode(bytes), Err(error), "{bytes:?}");
        }
    }
}
