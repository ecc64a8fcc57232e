//! Decoders under damaged input: what the tests of this crate and the fuzzer in `fuzz/` run.
//!
//! [`DECODERS`] has the decoders of all bytes that come from the network, from files and from flags, with valid examples
//! that our encoders made. The tests damage the examples ([`damage`]); libFuzzer varies them by what the code does.
//!
//! Any input may be refused, but it must not cause a panic, which would end a member, nor take memory that its size does
//! not justify. What is accepted must be the same after encoding and decoding.

mod admin;
mod backups;
pub mod damage;
mod databases;
mod files;
mod members;
mod network;
mod responses;
mod secrets;
mod texts;
mod tools;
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
    Decoder {
        name: "record_stream",
        decode: databases::stream,
        examples: databases::stream_examples,
    },
    Decoder { name: "lmdb", decode: databases::lmdb, examples: databases::lmdb_examples },
    Decoder { name: "backup", decode: backups::objects, examples: backups::object_examples },
    Decoder {
        name: "encryption",
        decode: secrets::encryption,
        examples: secrets::encryption_examples,
    },
    Decoder { name: "jwt", decode: secrets::jwt, examples: secrets::jwt_examples },
    Decoder { name: "client_http2", decode: responses::http2, examples: responses::http2_examples },
    Decoder { name: "dns", decode: responses::dns, examples: responses::dns_examples },
    Decoder { name: "reports", decode: responses::reports, examples: responses::report_examples },
    Decoder { name: "console", decode: tools::console, examples: tools::console_examples },
    Decoder { name: "etcdctl_input", decode: tools::input, examples: tools::input_examples },
    Decoder { name: "key_file", decode: tools::key_file, examples: tools::key_file_examples },
    Decoder { name: "host_files", decode: tools::host_files, examples: tools::host_file_examples },
    Decoder {
        name: "discovery",
        decode: responses::discovery,
        examples: responses::discovery_examples,
    },
];

/// Separates parts that are too long for [`parts`]. UTF-8 never has this byte.
const SEPARATOR: u8 = 0xfe;

fn long_parts(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    input.split(|byte| *byte == SEPARATOR)
}

/// A file for a decoder that takes a path; in memory if possible, since some decoders sync.
fn scratch_file(content: &[u8]) -> (tempfile::TempDir, std::path::PathBuf) {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let dir = dir.expect("there is a temporary directory");
    let path = dir.path().join("file");
    std::fs::write(&path, content).expect("the directory is writable");
    (dir, path)
}

/// Runs a future with a clock that skips all waits, then drops the tasks that it has spawned.
fn run_paused<T>(work: impl Future<Output = T>) -> T {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("threads may have runtimes").block_on(work)
}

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
