//! Gzip compression of responses, for clients that accept it.

use std::io::Write;

use http::header::{ACCEPT_ENCODING, HeaderMap};

/// Whether `Accept-Encoding` lists gzip with a quality above zero. As in the Prometheus library, its order and quality
/// against other encodings do not matter.
pub(super) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let names = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    names.flat_map(|value| value.split(',')).any(|encoding| {
        let (name, quality) = encoding.split_once(';').unwrap_or((encoding, "q=1"));
        let quality = quality.trim().strip_prefix("q=").and_then(|q| q.parse().ok());
        name.trim() == "gzip" && quality.unwrap_or(1.0) > 0.0
    })
}

pub(super) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).expect("writing to a vector cannot fail");
    encoder.finish().expect("writing to a vector cannot fail")
}
