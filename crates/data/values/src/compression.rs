//! Values that a client has compressed with gzip or zstd.

use std::borrow::Cow;
use std::io::Read;

use crate::limits::{UNPACKED_BYTES_MAX, Unreadable};

const GZIP: &[u8] = b"\x1f\x8b\x08";
const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd";

/// The content of a compressed value; any other value as it is.
pub(crate) fn unpack(value: &[u8]) -> Result<Cow<'_, [u8]>, Unreadable> {
    if value.starts_with(GZIP) {
        read(Ok(flate2::bufread::MultiGzDecoder::new(value)), "gzip")
    } else if value.starts_with(ZSTD) {
        read(zstd::Decoder::with_buffer(value), "zstd")
    } else {
        Ok(value.into())
    }
}

fn read(
    decoder: std::io::Result<impl Read>,
    format: &'static str,
) -> Result<Cow<'static, [u8]>, Unreadable> {
    let mut content = Vec::new();
    decoder
        .and_then(|decoder| decoder.take(UNPACKED_BYTES_MAX as u64 + 1).read_to_end(&mut content))
        .map_err(|_| Unreadable::Damaged(format))?;
    if content.len() > UNPACKED_BYTES_MAX { Err(Unreadable::TooLarge) } else { Ok(content.into()) }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use crate::{Format, Options, Readable};

    fn gzip(content: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(content).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn compressed_values_are_read_and_compared() {
        let (old, new) = (gzip(br#"{"a":1}"#), zstd::encode_all(&br#"{"a":2}"#[..], 1).unwrap());
        let (old, new) = (Readable::new(&old), Readable::new(&new));
        assert!(old.is_compressed() && new.is_compressed());
        assert_eq!(old.text(Options::default()), "{\n  \"a\": 1\n}");
        assert_eq!(new.changes(Some(&old), Options::default()), ["~ a: 1 → 2"]);
    }

    #[test]
    fn what_cannot_be_unpacked_says_why() {
        let huge = zstd::encode_all(&vec![0; super::UNPACKED_BYTES_MAX + 1][..], 1).unwrap();
        for (value, why) in [(&gzip(b"text")[..14], "damaged gzip"), (&huge, "too large to decode")]
        {
            let value = Readable::new(value);
            assert_eq!((value.format(), value.summary().as_str()), (Format::Binary, why));
        }
    }
}
