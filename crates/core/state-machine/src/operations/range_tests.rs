//! Ranges over an index of many leaves: the same responses as a naive model, from few entries.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message;
use retcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use retcd_api::etcdserverpb::{RangeRequest, RangeResponse};

use super::range::Query;
use super::scan::{Scan, ScanError, View};
use super::write::Writer;
use super::{LONG_KEYS, Limits, cost};
use crate::backend::{Backend, MemoryBackend};
use crate::mvcc::KeyRange;
use crate::{Config, StateMachine};

/// A store that counts the index entries that scans visit.
struct Counting {
    machine: StateMachine,
    visited: Cell<usize>,
}

impl View for Counting {
    fn scan_slice(&self, scan: &mut Scan<'_>) -> Result<bool, ScanError> {
        self.visited.set(self.visited.get() + 1);
        Ok(scan.step(&self.machine.shared.store.read(), 1))
    }

    fn backend(&self) -> Result<Arc<dyn Backend>, ScanError> {
        Err(ScanError::NeedsDisk)
    }
}

impl Counting {
    fn new() -> Self {
        let machine = StateMachine::open(Arc::new(MemoryBackend::default()), Config::default());
        Counting { machine: machine.unwrap(), visited: Cell::new(0) }
    }

    /// Puts or deletes keys in one request, and returns its revision.
    fn write(&self, keys: impl IntoIterator<Item = u16>, deletes: bool) -> i64 {
        let mut store = self.machine.shared.store.write_entries();
        let mut writer = Writer::new(&mut store, &self.machine.shared);
        for key in keys.into_iter().map(u16::to_be_bytes) {
            if deletes {
                writer.delete(KeyRange::new(&key, b""));
            } else {
                writer.put(&key, b"v", 0);
            }
        }
        writer.answer(Vec::new()).unwrap().revision
    }

    /// The keys, `more` and `count` of the response.
    fn read(&self, request: &RangeRequest) -> (Vec<u16>, bool, i64) {
        let mut body = Vec::new();
        self.visited.set(0);
        Query::new(request).answer(self, request.revision, Limits::NONE, &mut body).unwrap();
        let RangeResponse { kvs, more, count, .. } = RangeResponse::decode(&body[..]).unwrap();
        (kvs.iter().map(|kv| u16::from_be_bytes([kv.key[0], kv.key[1]])).collect(), more, count)
    }
}

fn page(from: u16, to: u16, revision: i64, limit: i64) -> RangeRequest {
    let [key, range_end] = [from, to].map(|key| key.to_be_bytes().to_vec().into());
    RangeRequest { key, range_end, revision, limit, ..Default::default() }
}

fn by_creation(request: RangeRequest, order: SortOrder) -> RangeRequest {
    RangeRequest { sort_order: order.into(), sort_target: SortTarget::Create.into(), ..request }
}

#[test]
fn a_page_at_an_earlier_revision_visits_only_the_leaves_that_gained_or_lost_keys() {
    let store = Counting::new();
    let request = page(0, 60_000, store.write(0..50_000, false), 10);
    store.write(100..50_000, false);
    store.write([20_000], true);
    assert_eq!(store.read(&request), ((0..10).collect(), true, 50_000));
    assert!(store.visited.get() < 300, "{:?}", store.visited);
    let cost = || cost::range(&store.machine.shared.store.read(), &request);
    assert!(cost() < 20);
    store.write(0..50_000, true);
    assert!(cost() > LONG_KEYS);
}

#[test]
fn a_lock_visits_neither_its_deleted_keys_nor_all_of_its_waiters() {
    for stride in [1, 7919] {
        let (store, key) = (Counting::new(), |number: u16| number.wrapping_mul(stride));
        let created: Vec<_> = (0..30_000).map(|number| store.write([key(number)], false)).collect();
        let one = page(0, u16::MAX, store.write((0..20_000).map(key), true), 1);
        let before_last = RangeRequest { max_create_revision: created[29_998], ..one.clone() };
        for (request, order, found) in
            [(one, SortOrder::Ascend, 20_000), (before_last, SortOrder::Descend, 29_998)]
        {
            assert_eq!(store.read(&by_creation(request, order)).0, [key(found)]);
            assert!(store.visited.get() < 300, "{:?}", store.visited);
        }
    }
}

#[test]
fn a_sorted_range_holds_only_the_keys_that_it_may_return() {
    const KEYS: u16 = 20_000;
    let (store, key) = (Counting::new(), |number: u16| number.wrapping_mul(7919) % 32_768);
    let revisions: Vec<_> = (0..KEYS).map(|number| store.write([key(number)], false)).collect();
    let all = page(0, u16::MAX, revisions[usize::from(KEYS) - 1], 0);
    let needed_bytes = |request: &RangeRequest, held_bytes| {
        let limits = Limits { held_bytes, ..Limits::NONE };
        match Query::new(request).answer(&store, request.revision, limits, &mut Vec::new()) {
            Err(ScanError::TooLarge(bytes)) => usize::try_from(bytes).unwrap(),
            result => result.map(|_| 0).unwrap(),
        }
    };
    for (target, keys_only) in
        [SortTarget::Key, SortTarget::Mod].into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let (sort_order, sort_target) = (SortOrder::Descend.into(), target.into());
        let max_mod_revision = revisions[usize::from(KEYS) - 100];
        let sorted =
            RangeRequest { sort_order, sort_target, keys_only, max_mod_revision, ..all.clone() };
        let mut expected: Vec<_> = (0..=KEYS - 100).rev().map(key).collect();
        if target == SortTarget::Key {
            expected.sort_unstable_by(|a, b| b.cmp(a));
        }
        let first = RangeRequest { limit: 3, ..sorted.clone() };
        assert_eq!(store.read(&first), (expected[..3].to_vec(), true, KEYS.into()));
        assert_eq!(needed_bytes(&first, 0), 0);

        assert_eq!(store.read(&sorted).0, expected);
        let bytes = needed_bytes(&sorted, 0);
        assert!(bytes > 2 << 20, "{bytes}");
        assert_eq!(needed_bytes(&sorted, bytes), 0);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn skipping_subtrees_changes_no_response(
        writes in vec((0..5000_u16, 1..1500_u16, 1..4_usize, prop::bool::weighted(0.3)), 1..30),
        reads in vec((0..3000_u16, 0..7000_u16, 0..30_usize, 1..5_usize, 0..3_i32, [-20..30_i64, -20..30]), 30),
    ) {
        let (store, mut created, mut states) = (Counting::new(), BTreeMap::new(), Vec::new());
        for (first, len, stride, deletes) in writes {
            let keys = (first..first + if len % 2 == 0 { len } else { 1 }).step_by(stride);
            let revision = store.write(keys.clone(), deletes);
            for key in keys {
                let old = created.remove(&key);
                created.extend((!deletes).then(|| (key, old.unwrap_or(revision))));
            }
            states.push((revision, created.clone()));
        }
        for (from, to, state, limit, order, bounds) in reads {
            let (revision, created) = &states[state % states.len()];
            let [min, max] = bounds.map(|bound| bound.max(0));
            let mut request = page(from, to, *revision, limit.try_into().unwrap());
            (request.min_create_revision, request.max_create_revision) = (min, max);
            let mut all: Vec<_> = created.range(from..to.max(from)).collect();
            let count = all.len().try_into().unwrap();
            all.retain(|(_, at)| **at >= min && (max == 0 || **at <= max));
            if order > 0 {
                request = by_creation(request, order.try_into().unwrap());
                all.sort_by_key(|(_, at)| if order == 1 { **at } else { -**at });
            }
            let keys = all.iter().take(limit).map(|(key, _)| **key).collect();
            prop_assert_eq!(store.read(&request), (keys, all.len() > limit, count));
        }
    }
}
