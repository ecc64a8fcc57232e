//! Backups: names and contents of objects, as the planner reads and verifies them.

use std::collections::BTreeMap;

use prost::Message as _;
use retcd_api::raftpb::Entry;
use retcd_backup::plan::Location;
use retcd_backup::{Batch, fuzzing};

use crate::{SEPARATOR, long_parts, run_paused};

const LOG: u8 = 1;
const COPY: u8 = 2;
const HEAD: u8 = 3;

/// Pairs of an object's name and a [`section`] that is appended to the object.
pub(crate) fn objects(input: &[u8]) -> bool {
    let mut objects = BTreeMap::<String, Vec<u8>>::new();
    let mut parts = long_parts(input);
    while let (Some(name), Some(part)) = (parts.next(), parts.next()) {
        let name = String::from_utf8_lossy(name);
        objects.entry(name.into_owned()).or_default().extend(section(part));
    }
    run_paused(Box::pin(async {
        let store = fuzzing::store(objects).await;
        let Ok(mut location) = Location::read(&store, None).await else { return false };
        let _ = (location.is_chain().await, location.concurrent(), location.roles());
        let mut is_accepted = false;
        for history in &mut location.histories {
            is_accepted |= history.verify().await.is_ok() && history.plan.faults().is_empty();
            let _ = (history.plan.is_short(), history.plan.bytes());
        }
        is_accepted
    }))
}

/// Kind, index (8 bytes), part number (4 bytes) and content become a compressed section with a
/// valid checksum. Input that begins with no kind stays as it is.
fn section(input: &[u8]) -> Vec<u8> {
    let Some(([kind @ LOG..=HEAD, numbers @ ..], content)) = input.split_first_chunk::<13>() else {
        return input.to_vec();
    };
    let body = zstd::bulk::compress(content, 1).expect("memory does not fail");
    let len = u32::try_from(body.len()).expect("inputs are short").to_le_bytes();
    let cluster_id = 1_u64.to_le_bytes();
    let head = [&b"RBK1"[..], &[*kind, 0, 0, 0], &cluster_id, numbers, &len].concat();
    let crc = crc32c::crc32c_append(crc32c::crc32c(&head), &body);
    [&head[..], &crc.to_le_bytes(), &body].concat()
}

pub(crate) fn object_examples() -> Vec<Vec<u8>> {
    let part = |kind, index: u64, number: u32, content: &[u8]| {
        [&[kind][..], &index.to_le_bytes(), &number.to_le_bytes(), content].concat()
    };
    let log = |after: u64, revision| {
        let entries = vec![Entry { term: 1, index: after + 1, ..Entry::default() }];
        let batch = Batch { time_ms: 2000, revision, entries, ..Batch::default() };
        part(LOG, after, 0, &[vec![0x0a], batch.encode_length_delimited_to_vec()].concat())
    };
    let manifest = r#"{"history":{"id":9,"marksAfter":0,"marks":[[2,7],[4,8]],"applied":8,
        "fork":{"parent":3,"mark":[1,6],"index":1,"revision":1}},"writer":"w","unstarted":[2]}"#;
    let head = format!(
        r#"{{"manifest":{manifest},"timeMs":3000,"last":{{"term":1,"index":8}},"copy":{{"term":1,"index":5}}}}"#
    );
    let copy = |object| format!("copies/{:020}-1-2-1000/{object}", 5);
    let range = |first: u64, last: u64| format!("log/{first:020}-{last:020}-1-1");
    let objects = [
        (copy("000000"), section(&part(COPY, 5, 0, b"r"))),
        (copy("complete"), part(COPY, 5, 1, manifest.as_bytes())),
        (range(6, 7), log(5, 3)),
        (range(6, 7), log(6, 4)),
        (range(8, 8), log(7, 5)),
        ("head/latest".to_owned(), part(HEAD, 0, 0, head.as_bytes())),
    ];
    let history = |dir: &str| {
        let pairs = objects
            .iter()
            .flat_map(|(name, part)| [format!("{dir}/{name}").into_bytes(), part.clone()]);
        pairs.collect::<Vec<_>>().join(&SEPARATOR)
    };
    vec![history("1"), [history("1"), history("1-2")].join(&SEPARATOR)]
}
