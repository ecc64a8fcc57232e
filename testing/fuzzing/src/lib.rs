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

const fn decoder(
    name: &'static str,
    decode: fn(&[u8]) -> bool,
    examples: fn() -> Vec<Vec<u8>>,
) -> Decoder {
    Decoder { name, decode, examples }
}

pub const DECODERS: &[Decoder] = &[
    decoder("grpc", network::grpc, network::grpc_examples),
    decoder("http1", network::http1, network::http1_examples),
    decoder("http2", network::http2, network::http2_examples),
    decoder("json", network::json, network::json_examples),
    decoder("websocket", network::websocket, network::websocket_examples),
    decoder("peer_streams", members::streams, members::stream_examples),
    decoder("raft", members::raft, members::raft_examples),
    decoder("requests", members::requests, members::request_examples),
    decoder("wal", files::wal, files::wal_examples),
    decoder("snapshot", files::snapshot, files::snapshot_examples),
    decoder("bbolt", files::bbolt, files::bbolt_examples),
    decoder("record", files::record, files::record_examples),
    decoder("certificate", files::certificate, files::certificate_examples),
    decoder("config", texts::config, texts::config_examples),
    decoder("go_format", texts::go_format, texts::go_format_examples),
    decoder("urls", texts::urls, texts::url_examples),
    decoder("values", values::readable, values::examples),
    decoder("record_stream", databases::stream, databases::stream_examples),
    decoder("lmdb", databases::lmdb, databases::lmdb_examples),
    decoder("backup", backups::objects, backups::object_examples),
    decoder("encryption", secrets::encryption, secrets::encryption_examples),
    decoder("jwt", secrets::jwt, secrets::jwt_examples),
    decoder("client_http2", responses::http2, responses::http2_examples),
    decoder("dns", responses::dns, responses::dns_examples),
    decoder("reports", responses::reports, responses::report_examples),
    decoder("console", tools::console, tools::console_examples),
    decoder("etcdctl_input", tools::input, tools::input_examples),
    decoder("key_file", tools::key_file, tools::key_file_examples),
    decoder("host_files", tools::host_files, tools::host_file_examples),
    decoder("discovery", responses::discovery, responses::discovery_examples),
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
