//! The code in `src/generated` is what comes out of `proto/`.
//!
//! It is kept with the source, because the crates that make it take longer to compile than all of etcd's API. After a
//! change of `proto/`, `UPDATE_DOCS=1 cargo test -p retcd-api` writes it again.
#![allow(clippy::unwrap_used, reason = "this is a test")]

use std::collections::BTreeMap;
use std::path::Path;

use prost::Message;

const FILES: [&str; 14] = [
    "etcdserverpb/etcdserver.proto",
    "etcdserverpb/rpc.proto",
    "etcdserverpb/raft_internal.proto",
    "mvccpb/kv.proto",
    "authpb/auth.proto",
    "membershippb/membership.proto",
    "leasepb/lease.proto",
    "v3lockpb/v3lock.proto",
    "v3electionpb/v3election.proto",
    "raftpb/raft.proto",
    "walpb/record.proto",
    "snappb/snap.proto",
    "grpc/health/v1/health.proto",
    "retcdpb/retcd.proto",
];

/// What the log holds, and no client ever sees.
const INTERNAL: [&str; 7] = [
    "EmptyResponse",
    "InternalAuthenticateRequest",
    "InternalRaftRequest",
    "Metadata",
    "Request",
    "RequestHeader",
    "LimitsSetRequest",
];

/// Parses without `protoc`; prost and tonic generate.
fn generate(to: &Path) {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto");
    let descriptors = protox::compile(FILES, [proto]).unwrap();
    let mut bare = descriptors.clone();
    // Comments and positions are of no use at run time.
    bare.file.iter_mut().for_each(|file| file.source_code_info = None);
    std::fs::write(to.join("descriptors.bin"), bare.encode_to_vec()).unwrap();
    let mut config = prost_build::Config::new();
    config.bytes(["."]).enable_type_names();
    let serialized =
        "#[cfg_attr(feature = \"serde\", derive(serde::Serialize, serde::Deserialize))]";
    config.type_attribute(".", serialized);
    for internal in INTERNAL {
        config.type_attribute(format!(".etcdserverpb.{internal}"), "#[doc(hidden)]");
    }
    tonic_prost_build::configure()
        .build_server(false)
        .build_transport(true)
        .client_mod_attribute(".", "#[cfg(feature = \"client\")]")
        .out_dir(to)
        .compile_fds_with_config(descriptors, config)
        .unwrap();
}

fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let files = std::fs::read_dir(dir).unwrap().map(|file| file.unwrap());
    files
        .map(|file| (file.file_name().into_string().unwrap(), std::fs::read(file.path()).unwrap()))
        .collect()
}

#[test]
fn the_generated_code_is_up_to_date() {
    let new = tempfile::tempdir().unwrap();
    generate(new.path());
    let kept = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/generated");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::remove_dir_all(&kept).unwrap();
        std::fs::create_dir(&kept).unwrap();
        for (name, content) in files(new.path()) {
            std::fs::write(kept.join(name), content).unwrap();
        }
    }
    assert!(files(&kept) == files(new.path()), "run the tests with UPDATE_DOCS=1");
}
