//! What is in files: a member's own, and those that it is given.

use std::io::Cursor;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use prost::Message as _;
use prost::encoding::encode_varint;
use retcd_api::certificates::{
    Authorities, Certificate, handshake_error, provider, revoked_serials,
};
use retcd_api::{mvccpb, raftpb, snappb, walpb};
use retcd_bbolt::{Database, Fault, PageSize, Writer};
use retcd_simulated_disk::SimFs;
use retcd_state_machine::mvcc::{KeyValue, RecordKey, Revision};
use retcd_storage::encryption::Keys;
use retcd_storage::fs::{Access, Fs as _};
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal;
use rustls_pki_types::UnixTime;

use crate::{joined, parts};

const DIR: &str = "/data";

/// A disk with one file.
fn disk(name: &str, content: &[u8]) -> SimFs {
    let fs = SimFs::new(1);
    let dir = Path::new(DIR);
    fs.create_dir_all(dir).expect("it is a new disk");
    let file = fs.open(&dir.join(name), Access::Replace).expect("it is a new disk");
    file.write_at(content, 0).expect("the disk has no faults");
    fs
}

/// A segment of the log. After a zero its bytes follow; otherwise the records, each with its kind, so that no input fails
/// by its checksum alone.
pub(crate) fn wal(input: &[u8]) -> bool {
    let segment = match input {
        [0, bytes @ ..] => bytes.to_vec(),
        records => segment(records),
    };
    let disk = disk("0000000000000000-0000000000000000.wal", &segment);
    let snapshots = wal::valid_snapshots(&disk, Path::new(DIR), 0);
    let replayed = wal::read(&disk, Path::new(DIR), &walpb::Snapshot::default(), &Keys::default());
    let _ = wal::salvage(&disk, Path::new(DIR), 0, &Keys::default());
    let _ = wal::check_keys(&disk, Path::new(DIR), &Keys::default());
    let _ = wal::ExcerptReader::new(DIR.into(), Keys::default(), 100).read(&disk, 0, (1, 1));
    snapshots.is_ok() && replayed.is_ok()
}

fn segment(records: &[u8]) -> Vec<u8> {
    const CRC: u8 = 4;
    let (mut segment, mut crc) = (Vec::new(), 0);
    for record in parts(records) {
        let Some((&kind, data)) = record.split_first() else { continue };
        crc = crc32c::crc32c_append(crc, data);
        let mut frame = vec![0x08, kind, 0x10];
        encode_varint(crc.into(), &mut frame);
        if kind != CRC {
            frame.push(0x1a);
            encode_varint(data.len() as u64, &mut frame);
            frame.extend_from_slice(data);
        }
        let len = frame.len() as u64;
        let padding = len.next_multiple_of(8) - len;
        let flags = if padding == 0 { 0 } else { 0x80 | padding };
        segment.extend_from_slice(&(flags << 56 | len).to_le_bytes());
        segment.extend_from_slice(&frame);
        segment.resize(segment.len().next_multiple_of(8), 0);
    }
    segment
}

pub(crate) fn wal_examples() -> Vec<Vec<u8>> {
    let records: [&[u8]; 6] = [
        b"\x04",
        b"\x01\x08\x02\x10\x01",
        b"\x05\x08\0\x10\0",
        b"\x02\x08\0\x10\x01\x18\x01\x22\x01x",
        b"\x02\x08\x01\x10\x01\x18\x02\x22\x02\x10\x01",
        b"\x03\x08\x01\x10\x02\x18\x01",
    ];
    let records = joined(&records.map(<[u8]>::to_vec));
    let bytes = [&[0], &segment(&records)[..]].concat();
    vec![records, bytes]
}

/// A snapshot file. After a zero its bytes follow; otherwise what its checksum is of.
pub(crate) fn snapshot(input: &[u8]) -> bool {
    let content = match input {
        [0, bytes @ ..] => bytes.to_vec(),
        data => with_checksum(data),
    };
    let disk = disk("0000000000000002-0000000000000007.snap", &content);
    let newest = Snapshots::new(Arc::new(disk), Path::new(DIR)).newest();
    newest.expect("the disk has no faults").is_some()
}

fn with_checksum(data: &[u8]) -> Vec<u8> {
    let data = data.to_vec();
    snappb::Snapshot { crc: crc32c::crc32c(&data), data: data.into() }.encode_to_vec()
}

pub(crate) fn snapshot_examples() -> Vec<Vec<u8>> {
    let conf_state = raftpb::ConfState { voters: vec![1], ..Default::default() };
    let metadata = raftpb::SnapshotMetadata { conf_state: Some(conf_state), index: 7, term: 2 };
    let snapshot = raftpb::Snapshot { data: "{}".into(), metadata: Some(metadata) };
    let data = snapshot.encode_to_vec();
    let bytes = [&[0], &with_checksum(&data)[..]].concat();
    vec![data, bytes]
}

pub(crate) fn bbolt(input: &[u8]) -> bool {
    read_all(input).is_ok()
}

fn read_all(file: &[u8]) -> Result<(), Fault> {
    let database = Database::open(file)?;
    let mut buckets = database.buckets();
    while let Some(bucket) = buckets.next()? {
        let mut entries = database.entries(&bucket);
        while let Some((key, _)) = entries.next()? {
            database.entries_from(&bucket, key)?.next()?;
        }
    }
    Ok(())
}

pub(crate) fn bbolt_examples() -> Vec<Vec<u8>> {
    let file = Cursor::new(Vec::new());
    let mut writer = Writer::new(file, PageSize::DEFAULT).expect("memory does not fail");
    for (name, entries) in [("inline", 2_u8), ("pages", 100)] {
        writer.bucket(name.as_bytes()).expect("the names ascend");
        for key in 0..entries {
            writer.put(&[b'k', key], &[key; 50]).expect("the keys ascend");
        }
    }
    vec![writer.finish().expect("memory does not fail").into_inner()]
}

/// A record of the database, and its key.
pub(crate) fn record(input: &[u8]) -> bool {
    if let Some((revision, is_tombstone)) = RecordKey::decode(input) {
        assert_eq!(RecordKey::new(revision, is_tombstone).as_bytes(), input);
        return true;
    }
    let Some(kv) = KeyValue::decode(input) else { return false };
    let mut encoded = Vec::new();
    kv.encode(&mut encoded);
    assert_eq!(encoded.len(), kv.encoded_len());
    assert_eq!(KeyValue::decode(&encoded), Some(kv));
    true
}

pub(crate) fn record_examples() -> Vec<Vec<u8>> {
    let kv = mvccpb::KeyValue {
        key: "key".into(),
        create_revision: 2,
        mod_revision: 300,
        version: 4,
        value: "value".into(),
        lease: -1,
    };
    let key = RecordKey::new(Revision::new(300, 1), true);
    vec![kv.encode_to_vec(), key.as_bytes().to_vec()]
}

pub(crate) fn certificate(input: &[u8]) -> bool {
    let is_revocation_list = revoked_serials(input).is_some();
    let Some(certificate) = Certificate::read(input) else { return is_revocation_list };
    // A root's own signature is not verified, so its changed constraints apply to the leaf.
    let roots = Authorities::new(vec![input.to_vec().into()]).expect("it was read above");
    let algorithms = provider().signature_verification_algorithms;
    let now = UnixTime::since_unix_epoch(Duration::from_secs(1 << 30));
    for leaf in [input, &CERTIFICATES[0]] {
        let verified = roots.verify(&leaf.into(), &[], None, &algorithms, now);
        let _ = verified.map_err(|error| handshake_error(&error));
    }
    for host in ["a.example.com", "127.0.0.1", "::1", ""] {
        certificate.names.include(host);
    }
    true
}

pub(crate) fn certificate_examples() -> Vec<Vec<u8>> {
    let revocation_list = b"\x30\x0f\x30\x0d\x30\0\x30\0\x17\0\x30\x05\x30\x03\x02\x01\x07";
    [&CERTIFICATES[..], &[revocation_list.to_vec()]].concat()
}

/// A leaf and its root.
static CERTIFICATES: LazyLock<[Vec<u8>; 2]> =
    LazyLock::new(|| certificates().expect("the parameters are valid"));

fn certificates() -> Result<[Vec<u8>; 2], rcgen::Error> {
    use rcgen::{CertificateParams, GeneralSubtree, SanType};
    // A fixed Ed25519 key, so that a corpus stays valid for the next run.
    let pkcs8 = b"\x30\x2e\x02\x01\0\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    let key = rcgen::KeyPair::try_from([&pkcs8[..], &[1; 32]].concat())?;
    let mut root = CertificateParams::default();
    root.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(1));
    root.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    root.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    root.name_constraints = Some(rcgen::NameConstraints {
        permitted_subtrees: vec![
            GeneralSubtree::DnsName("example.com".to_owned()),
            GeneralSubtree::IpAddress(rcgen::CidrSubnet::from_v4_prefix([127, 0, 0, 0], 8)),
        ],
        excluded_subtrees: vec![GeneralSubtree::Rfc822Name("\"v\"@example.com".to_owned())],
    });
    let mut leaf = CertificateParams::new(["*.example.com", "127.0.0.1"].map(str::to_owned))?;
    leaf.subject_alt_names.push(SanType::URI("s://u@example.com:1/%41?a#b".try_into()?));
    leaf.subject_alt_names.push(SanType::Rfc822Name("u@example.com".try_into()?));
    let leaf = leaf.signed_by(&key, &rcgen::Issuer::from_params(&root, &key))?;
    Ok([leaf.der().to_vec(), root.self_signed(&key)?.der().to_vec()])
}
