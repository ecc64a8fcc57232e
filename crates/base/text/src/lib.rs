//! Decodes the files that users write: UTF-8, or UTF-16 with a byte order mark.

use std::borrow::Cow;
use std::io::Read;

use encoding_rs_io::DecodeReaderBytesBuilder;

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
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let line_of = |character| text.split('\n').position(|it| it.contains(character));
    match (line_of('\0'), line_of(char::REPLACEMENT_CHARACTER)) {
        (Some(index), _) => Err(Error::Null { line: index + 1 }),
        (_, Some(index)) if is_malformed => Err(Error::Malformed { line: index + 1 }),
        _ => Ok(text),
    }
}

/// As [`decode`], for input that may not fit in memory. The caller's parser must refuse null
/// characters and malformed UTF-8. Malformed UTF-16 becomes U+FFFD.
pub fn decode_stream(input: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input)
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
