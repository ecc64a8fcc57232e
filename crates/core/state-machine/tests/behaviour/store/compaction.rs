//! Random compactions: what is stored, the index and the hashes are those of a naive model that looks at every record.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use prost::Message;
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_state_machine::backend::Backend;
use retcd_state_machine::mvcc::{RecordKey, Revision, encoded_key};
use retcd_state_machine::operations::CompactionStep;
use retcd_state_machine::schema::{Bucket, meta};
use retcd_state_machine::{Config, Reader, StateMachine};

use super::member::{Member, request};

/// Enough for several blocks of neighbouring records.
const KEYS: usize = 700;

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Puts every so many keys from the first on.
    Put {
        first: usize,
        count: usize,
        stride: usize,
    },
    Delete {
        first: usize,
        count: usize,
    },
    /// Changes each key twice, in one transaction.
    ChangeTwice {
        first: usize,
        count: usize,
        puts: [bool; 2],
    },
    /// Compacts so far below the current revision.
    Compact(i64),
    Flush(usize),
    Work(usize, usize),
    /// Sums so many skipped records.
    Hash(usize),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let first = 0..KEYS;
    prop_oneof![
        8 => (first.clone(), 1..400_usize, 1..9_usize)
            .prop_map(|(first, count, stride)| Step::Put { first, count, stride }),
        2 => (first.clone(), 1..200_usize).prop_map(|(first, count)| Step::Delete { first, count }),
        2 => (first, 1..20_usize, any::<[bool; 2]>())
            .prop_map(|(first, count, puts)| Step::ChangeTwice { first, count, puts }),
        3 => (0..3_i64).prop_map(Step::Compact),
        2 => (0..500_i64).prop_map(Step::Compact),
        4 => (1..100_000_usize).prop_map(Step::Flush),
        6 => (1..300_usize, 1..20_usize).prop_map(|(records, steps)| Step::Work(records, steps)),
        1 => (1..400_usize).prop_map(Step::Hash),
        1 => Just(Step::Restart),
    ]
}

/// By revision: the records that were ever on disk.
type Records = BTreeMap<RecordKey, Vec<u8>>;

fn stored(member: &Member) -> Records {
    let contents = member.backend.contents().into_iter();
    let records = contents.filter(|(bucket, ..)| *bucket == Bucket::Key);
    let decoded = |key: &[u8]| {
        let (revision, is_tombstone) = RecordKey::decode(key).unwrap();
        RecordKey::new(revision, is_tombstone)
    };
    records.map(|(_, key, kv)| (decoded(&key), kv)).collect()
}

fn revision(key: RecordKey) -> (Revision, bool) {
    RecordKey::decode(key.as_bytes()).unwrap()
}

/// The newest record of each key up to a main revision, unless it is a tombstone.
fn found_at(history: &Records, at: i64) -> BTreeSet<RecordKey> {
    let until = history.iter().take_while(|(key, _)| revision(**key).0.main <= at);
    let newest: BTreeMap<_, _> = until.map(|(key, kv)| (encoded_key(kv), *key)).collect();
    newest.into_values().filter(|key| !revision(*key).1).collect()
}

/// What a compaction keeps.
fn kept(history: &Records, compacted: i64) -> Records {
    let found = found_at(history, compacted);
    let is_kept = |key: &RecordKey| {
        let (Revision { main, .. }, is_tombstone) = revision(*key);
        main > compacted || (is_tombstone && main == compacted) || found.contains(key)
    };
    history.iter().filter(|(key, _)| is_kept(key)).map(|(key, kv)| (*key, kv.clone())).collect()
}

/// The hash of a compaction: of everything above the one before, and of what is found of the rest.
fn hash(history: &Records, previous: i64, compacted: i64) -> u32 {
    let found = found_at(history, compacted);
    let mut crc = crc32c::crc32c(b"key");
    for (key, kv) in history {
        let main = revision(*key).0.main;
        if main <= compacted && (main > previous || found.contains(key)) {
            crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, key.as_bytes()), kv);
        }
    }
    crc
}

struct World {
    member: Member,
    history: Records,
    finished: i64,
    /// The compaction that the last restart has interrupted.
    resumed: Option<i64>,
    /// The expected hashes of the compactions since the last restart, with their revisions and `has_keys`.
    hashes: Vec<(i64, u32, bool)>,
}

impl World {
    fn new() -> Self {
        let config = Config { quota_bytes: None, ..Config::default() };
        let member = Member::new(config);
        World { member, history: Records::new(), finished: -1, resumed: None, hashes: Vec::new() }
    }

    fn put(&mut self, key: usize) {
        let put = Some(put_request(key));
        self.member.propose(request(|request| request.put = put)).unwrap();
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Put { first, count, stride } => {
                (first..KEYS).step_by(stride).take(count).for_each(|key| self.put(key));
            }
            Step::Delete { first, count } => {
                let delete = delete_request(first, first + count);
                let delete = request(|request| request.delete_range = Some(delete));
                self.member.propose(delete).unwrap();
            }
            Step::ChangeTwice { first, count, puts } => {
                let change = |key: usize, is_put: bool| {
                    if is_put {
                        Request::RequestPut(put_request(key))
                    } else {
                        Request::RequestDeleteRange(delete_request(key, key + 1))
                    }
                };
                let keys = puts
                    .into_iter()
                    .flat_map(|is_put| (first..first + count).map(move |key| change(key, is_put)));
                let success = keys.map(|change| pb::RequestOp { request: Some(change) }).collect();
                let txn = pb::TxnRequest { success, ..Default::default() };
                self.member.propose(request(|request| request.txn = Some(txn))).unwrap();
            }
            Step::Compact(below) => {
                let revision = self.member.reader().revision() - below;
                let compaction = pb::CompactionRequest { revision, physical: false };
                // One below the last compaction is refused.
                let _ =
                    self.member.propose(request(|request| request.compaction = Some(compaction)));
            }
            Step::Flush(bytes) => self.flush(bytes, 1),
            Step::Work(records, steps) => {
                for _ in 0..steps {
                    self.member.compact(records, 1);
                    self.check_finished();
                }
            }
            Step::Hash(records) => {
                self.member.reader().compaction_hash_step(records).unwrap();
            }
            Step::Restart => {
                self.check_hashes();
                self.hashes.clear();
                self.member.restart();
                let contents = self.member.backend.contents();
                let [scheduled, finished] =
                    [meta::SCHEDULED_COMPACT_REVISION, meta::FINISHED_COMPACT_REVISION].map(
                        |name| {
                            let mut entries = contents.iter();
                            let entry = entries.find(|(_, key, _)| key == name)?;
                            Some(RecordKey::decode(&entry.2).unwrap().0.main)
                        },
                    );
                self.resumed = scheduled.filter(|_| scheduled > finished);
                self.finished = finished.unwrap_or(-1);
            }
        }
    }

    fn flush(&mut self, bytes: usize, pieces: usize) {
        self.member.flush(bytes, pieces);
        self.history.extend(stored(&self.member));
    }

    /// Compares what is stored, and notes the expected hash, when a compaction was finished.
    fn check_finished(&mut self) {
        let reader = self.member.reader();
        let finished = reader.finished_compaction_revision();
        if finished == self.finished {
            return;
        }
        let previous = std::mem::replace(&mut self.finished, finished);
        // The next compaction may have begun already.
        let (stored, needed) = (stored(&self.member), reader.compacted_revision());
        let without = |all: &Records, some: &Records| {
            all.keys().find(|key| !some.contains_key(key)).map(|key| revision(*key))
        };
        assert_eq!(without(&stored, &kept(&self.history, finished)), None, "kept by {finished}");
        assert_eq!(without(&kept(&self.history, needed), &stored), None, "dropped by {finished}");
        if self.resumed.take() != Some(finished) {
            let has_keys = !found_at(&self.history, finished).is_empty();
            self.hashes.push((finished, hash(&self.history, previous, finished), has_keys));
        }
    }

    fn check_hashes(&self) {
        let reader = self.member.reader();
        while reader.compaction_hash_step(100).unwrap() {}
        let hashes = reader.compaction_hashes().into_iter();
        let hashes: Vec<_> = hashes.map(|it| (it.hash_revision, it.hash, it.has_keys)).collect();
        assert_eq!(hashes, self.hashes.iter().rev().take(10).copied().collect::<Vec<_>>());
    }

    /// Compacts all history in slices of ten records, and returns the number of slices.
    fn compact(&mut self) -> usize {
        self.step(Step::Compact(0));
        self.flush(usize::MAX, usize::MAX);
        let mut slices = 0;
        while let CompactionStep::Work(batch) = self.member.reader().compaction_step(10).unwrap() {
            self.member.backend.commit(&batch).unwrap();
            slices += 1;
        }
        self.check_finished();
        slices
    }

    fn flush_and_restart(&mut self) {
        self.flush(usize::MAX, usize::MAX);
        self.step(Step::Restart);
    }

    /// Finishes all work, and compares the index with one that is built from the disk.
    fn finish(&mut self) {
        self.flush(usize::MAX, usize::MAX);
        while self.finished < self.member.reader().compacted_revision() {
            self.member.compact(100, 1);
            self.check_finished();
        }
        self.check_hashes();
        let rebuilt =
            StateMachine::open(self.member.backend.clone(), self.member.config.clone()).unwrap();
        let (reader, rebuilt) = (self.member.reader(), rebuilt.reader());
        assert_eq!(reader.census(), rebuilt.census());
        assert_eq!(reader.hash_kv(0).unwrap(), rebuilt.hash_kv(0).unwrap());
        let first = reader.compacted_revision().max(1);
        let step = usize::try_from((reader.revision() - first) / 7).unwrap().max(1);
        for at in (first..=reader.revision()).step_by(step) {
            assert_eq!(keys_at(&reader, at), keys_at(&rebuilt, at), "at revision {at}");
        }
    }
}

fn key(number: usize) -> Vec<u8> {
    format!("key{number:04}").into_bytes()
}

fn put_request(number: usize) -> pb::PutRequest {
    // A few values are so large that a block ends early.
    let value = vec![b'v'; if number % 100 == 99 { 30_000 } else { 10 }];
    pb::PutRequest { key: key(number).into(), value: value.into(), ..Default::default() }
}

fn delete_request(first: usize, end: usize) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key(first).into(), range_end: key(end).into(), prev_kv: false }
}

fn keys_at(reader: &Reader, revision: i64) -> pb::RangeResponse {
    let all = b"\0".to_vec();
    let range = pb::RangeRequest {
        key: all.clone().into(),
        range_end: all.into(),
        keys_only: true,
        revision,
        ..Default::default()
    };
    pb::RangeResponse::decode(&reader.range(&range).unwrap().body[..]).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, max_shrink_iters: 2_000, ..ProptestConfig::default() })]

    #[test]
    fn compactions_do_what_a_look_at_every_record_does(
        steps in proptest::collection::vec(step(), 1..50),
    ) {
        let mut world = World::new();
        for step in steps {
            world.step(step);
        }
        world.finish();
    }

    #[test]
    fn compactions_that_skip_runs_have_the_same_results(
        before in proptest::collection::vec(step(), 0..4),
        after in proptest::collection::vec(step(), 1..30),
    ) {
        let mut world = World::new();
        (0..KEYS).for_each(|key| world.put(key));
        for step in before {
            world.step(step);
        }
        world.finish();
        (KEYS..KEYS + 300).for_each(|key| world.put(key));
        world.flush_and_restart();
        for step in after {
            world.step(step);
        }
        world.finish();
    }
}

#[test]
fn the_first_compaction_after_a_start_does_not_depend_on_the_number_of_keys() {
    for was_compacted in [false, true] {
        let slices = [1280, 3840].map(|keys| {
            let mut world = World::new();
            (0..keys).for_each(|key| world.put(key));
            if was_compacted {
                world.compact();
            }
            world.put(3);
            world.flush_and_restart();
            world.put(500);
            let slices = world.compact();
            world.finish();
            slices
        });
        assert_eq!(slices[0], slices[1]);
    }
}

#[test]
fn a_hash_is_completed_on_demand_after_later_compactions_have_dropped_its_records() {
    let mut world = World::new();
    (0..KEYS).for_each(|key| world.put(key));
    world.flush_and_restart();
    for round in 0..12 {
        world.put(round * 40);
        world.compact();
    }
    let reader = world.member.reader();
    assert_eq!(reader.compaction_hashes(), []);
    for (revision, hash, _) in &world.hashes[2..] {
        assert_eq!(reader.hash_kv(*revision).unwrap().hash, *hash);
    }
    world.put(KEYS - 1);
    world.compact();
    world.finish();
}

#[test]
fn a_compaction_reads_what_has_changed() {
    let mut world = World::new();
    (0..KEYS).for_each(|key| world.put(key));
    assert_eq!(world.compact(), KEYS / 10, "all records are new");
    world.put(3);
    world.put(4);
    assert_eq!(world.compact(), 2, "new records, and a block of old ones");
    assert_eq!(world.compact(), 0, "it is refused");
    world.put(3);
    world.put(3);
    assert_eq!(world.compact(), 2);
}

#[test]
fn a_deleted_key_does_not_come_back_when_a_compaction_is_interrupted() {
    for (steps, is_run) in (0..8).flat_map(|steps| [(steps, false), (steps, true)]) {
        let mut world = World::new();
        (0..3).for_each(|key| world.put(key));
        world.step(Step::Compact(0));
        world.finish();
        if is_run {
            world.step(Step::Restart);
        }
        world.step(Step::Delete { first: 0, count: 1 });
        world.put(1);
        world.step(Step::Compact(0));
        world.flush(usize::MAX, usize::MAX);
        world.step(Step::Work(1, steps));
        world.step(Step::Restart);
        assert_eq!(keys_at(&world.member.reader(), 0).kvs.len(), 2, "after {steps} steps");
        world.finish();
    }
}
