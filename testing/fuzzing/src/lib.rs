//! Decoders under damaged input: what the tests of this crate and the fuzzer in `fuzz/` run.
//!
//! [`DECODERS`] has the decoders of all bytes that come from the network, from files and from flags, with valid examples
//! that our encoders made. The tests damage the examples ([`damage`]); libFuzzer varies them by what the code does.
//!
//! Any input may be refused, but it must not cause a panic, which would end a member, nor take memory that its size does
//! not justify. What is accepted must be the same after encoding and decoding.

pub mod damage;
mod files;
mod members;
mod network;
mod texts;
mod values;

/// A decoder, or several that read the same input one after the other.
#[derive(Debug)]
pub struct Decoder {
    pub name: &'static str,
    /// Whether the input is accepted, at least in part. Panics when the decoder does, or when what it accepted is not
    /// the same after encoding and decoding.
    pub decode: fn(&[u8]) -> bool,
    pub examples: fn() -> Vec<Vec<u8>>,
}

pub const DECODERS: &[Decoder] = &[
    Decoder { name: "grpc", decode: network::grpc, examples: network::grpc_examples },
    Decoder { name: "http1", decode: network::http1, examples: network::http1_examples },
    Decoder { name: "http2", decode: network::http2, examples: network::http2_examples },
    Decoder { name: "json", decode: network::json, examples: network::json_examples },
    Decoder {
        name: "websocket",
        decode: network::websocket,
        examples: network::websocket_examples,
    },
    Decoder { name: "peer_streams", decode: members::streams, examples: members::stream_examples },
    Decoder { name: "raft", decode: members::raft, examples: members::raft_examples },
    Decoder { name: "requests", decode: members::requests, examples: members::request_examples },
    Decoder { name: "wal", decode: files::wal, examples: files::wal_examples },
    Decoder { name: "snapshot", decode: files::snapshot, examples: files::snapshot_examples },
    Decoder { name: "bbolt", decode: files::bbolt, examples: files::bbolt_examples },
    Decoder { name: "record", decode: files::record, examples: files::record_examples },
    Decoder {
        name: "certificate",
        decode: files::certificate,
        examples: files::certificate_examples,
    },
    Decoder { name: "config", decode: texts::config, examples: texts::config_examples },
    Decoder { name: "go_format", decode: texts::go_format, examples: texts::go_format_examples },
    Decoder { name: "urls", decode: texts::urls, examples: texts::url_examples },
    Decoder { name: "values", decode: values::readable, examples: values::examples },
];

/// Splits input with several parts: each has its length in the byte before it. The last one may be shorter.
fn parts(mut input: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (len, rest) = input.split_first()?;
        let (part, rest) = rest.split_at(rest.len().min(usize::from(*len)));
        input = rest;
        Some(part)
    })
}

/// The input that [`parts`] splits into these.
fn joined(parts: &[Vec<u8>]) -> Vec<u8> {
    let with_len = |part: &Vec<u8>| {
        let len = u8::try_from(part.len()).expect("examples are short");
        [&[len], part.as_slice()].concat()
    };
    parts.iter().flat_map(with_len).collect()
}
