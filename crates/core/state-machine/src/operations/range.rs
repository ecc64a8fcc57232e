//! Range requests: read a range of keys at one revision.
//!
//! A read has two phases. A [`Scan`] visits the index under the lock, a slice at a time, and collects for each key
//! either its encoded bytes or its position on disk. Then, without a lock, [`Query::answer`] fetches missing values
//! from disk, sorts, applies the limit and encodes the response. Writes between two slices do no harm, since the scan
//! looks for the versions at its revision. Only a compaction above that revision ends it.
//!
//! A response above a given size is not built. It is measured, and encoded later, piece by piece ([`Rest`]).

use std::ops::RangeInclusive;

use retcd_api::etcdserverpb::RangeRequest;
use retcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::rest::{KeysFrom, Limits, Records, Rest};
use super::scan::{END_BYTES, Item, Projection, Scan, ScanError, View, decode};
use crate::backend::Failure;
use crate::mvcc::KeyRange;
use crate::mvcc::kv;
use crate::rejection::Rejection;
use crate::store::SLICE;

/// A parsed range request.
#[derive(Debug)]
pub(crate) struct Query<'r> {
    request: &'r RangeRequest,
    range: KeyRange<'r>,
    /// `usize::MAX` for no limit.
    limit: usize,
    order: SortOrder,
    target: SortTarget,
    mod_revisions: Bounds,
    create_revisions: Bounds,
    keys_only: bool,
    count_only: bool,
}

/// Up to this limit, a range that is sorted by create revision searches for its keys, as locks do.
const RANKED_KEYS_MAX: usize = 64;

/// A sorted scan drops the keys beyond its limit only once it has this many.
const PRUNED_KEYS_MIN: usize = 1024;
/// The memory that a sorted scan may take without a reservation. Few scans run at a time.
const UNRESERVED_BYTES: usize = 1 << 20;

/// Inclusive bounds, 0 for none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Bounds {
    min: i64,
    max: i64,
}

impl Bounds {
    fn contains(self, value: i64) -> bool {
        self.range().contains(&value)
    }

    fn range(self) -> RangeInclusive<i64> {
        let or = |bound, none| if bound == 0 { none } else { bound };
        or(self.min, i64::MIN)..=or(self.max, i64::MAX)
    }

    fn is_any(self) -> bool {
        self.min == 0 && self.max == 0
    }
}

impl<'r> Query<'r> {
    pub(crate) fn new(request: &'r RangeRequest) -> Self {
        let limit = match usize::try_from(request.limit) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(limit) => limit,
        };
        let target = request.sort_target();
        // Whoever names a target without an order wants the lowest first. The limit counts after that, in etcd before.
        let order = match request.sort_order() {
            SortOrder::None if target != SortTarget::Key => SortOrder::Ascend,
            order => order,
        };
        Query {
            request,
            range: KeyRange::new(&request.key, &request.range_end),
            limit,
            order,
            target,
            mod_revisions: Bounds { min: request.min_mod_revision, max: request.max_mod_revision },
            create_revisions: Bounds {
                min: request.min_create_revision,
                max: request.max_create_revision,
            },
            keys_only: request.keys_only,
            count_only: request.count_only,
        }
    }

    /// Whether the limit applies in key order, so that a scan may end there.
    fn limits_in_key_order(&self) -> bool {
        let is_key_order = self.order == SortOrder::None
            || (self.order == SortOrder::Ascend && self.target == SortTarget::Key);
        is_key_order && self.mod_revisions.is_any() && self.create_revisions.is_any()
    }

    /// Sorting by value needs the values; otherwise keys are served from the index alone.
    pub(crate) fn projection(&self) -> Projection {
        match (self.count_only, self.keys_only && self.target != SortTarget::Value) {
            (true, _) => Projection::Count,
            (false, true) => Projection::Keys,
            (false, false) => Projection::Records,
        }
    }

    /// The most keys that the scan collects.
    pub(crate) fn collected_keys_max(&self) -> u64 {
        match (self.count_only, self.limits_in_key_order()) {
            (true, _) => 0,
            (false, true) => self.limit as u64,
            (false, false) => u64::MAX,
        }
    }

    pub(crate) fn range(&self) -> KeyRange<'r> {
        self.range
    }

    /// Whether the response has the records as they are stored.
    pub(crate) fn is_whole_records(&self) -> bool {
        self.projection() == Projection::Records && !self.keys_only
    }

    fn scan(&self, at: i64) -> Scan<'r> {
        let limit =
            if self.limits_in_key_order() { self.limit.saturating_add(1) } else { usize::MAX };
        let scan = Scan::new(self.range, at, self.projection()).limit(limit).counting();
        let scan = scan.created_in(self.create_revisions.range());
        if self.target == SortTarget::Create
            && self.limit <= RANKED_KEYS_MAX
            && self.mod_revisions.is_any()
        {
            return scan.ranked(self.limit + 1, self.order == SortOrder::Descend);
        }
        scan
    }

    /// Reads at main revision `at` and appends the response to `out`: `RangeResponse` without its header. Above the
    /// sizes of `limits`, nothing is appended, and all is returned as the rest.
    pub(crate) fn answer(
        &self,
        view: &impl View,
        at: i64,
        limits: Limits,
        out: &mut Vec<u8>,
    ) -> Result<Option<Rest>, ScanError> {
        let mut scan = self.scan(at).pausing_after(limits.piece_bytes);
        let (is_more, rest) = if self.limits_in_key_order() {
            self.answer_in_slices(&mut scan, view, limits, out)?
        } else {
            self.collect(&mut scan, view, limits)?;
            let is_more = self.arrange(&mut scan, view, limits)?;
            (is_more, self.answer_sorted(&mut scan, view, limits, out)?)
        };
        let mut after_rest = Vec::new();
        let end = if rest.is_some() { &mut after_rest } else { out };
        kv::put_int64(3, i64::from(is_more), end);
        kv::put_int64(4, scan.count.cast_signed(), end);
        Ok(rest.map(|(records, bytes)| Rest {
            records,
            bytes,
            piece_bytes: limits.piece_bytes,
            record_bytes_max: scan.record_bytes_max,
            end: after_rest,
        }))
    }

    /// Encodes an unsorted response. Returns whether there are more keys than the limit.
    ///
    /// Whole records are measured by the index, and read only if all of them fit. Keys are encoded
    /// slice by slice. A response that is too large to be built is only measured.
    fn answer_in_slices(
        &self,
        scan: &mut Scan<'_>,
        view: &impl View,
        limits: Limits,
        out: &mut Vec<u8>,
    ) -> Result<(bool, Option<(Records, u64)>), ScanError> {
        let start = out.len();
        let mut left = self.limit;
        let mut is_more = false;
        let (mut bytes, mut is_done) = (0, false);
        while !is_done {
            let first = scan.items.len();
            is_done = view.scan_slice(scan)?;
            is_more |= scan.items.len() - first > left;
            scan.items.truncate(first.saturating_add(left));
            left -= scan.items.len() - first;
            if self.is_whole_records() {
                bytes += scan.field_bytes(first);
            } else {
                let before = out.len();
                self.encode(scan, view, out)?;
                bytes += (out.len() - before) as u64;
                scan.clear();
            }
            if bytes > limits.whole_bytes as u64 {
                scan.clear();
                out.truncate(start);
            }
        }
        if bytes <= limits.whole_bytes as u64 {
            check_held(scan, bytes, limits)?;
            self.encode(scan, view, out)?;
            return Ok((is_more, None));
        }
        out.shrink_to_fit();
        let all = KeysFrom {
            request: self.request.clone(),
            at: scan.at(),
            after: None,
            left: self.limit,
        };
        Ok((is_more, Some((Records::Keys(all), bytes))))
    }

    /// Encodes a sorted response. Records that are too large together are read again one by one, by their revisions.
    fn answer_sorted(
        &self,
        scan: &mut Scan<'_>,
        view: &impl View,
        limits: Limits,
        out: &mut Vec<u8>,
    ) -> Result<Option<(Records, u64)>, ScanError> {
        if self.is_whole_records() {
            let bytes = scan.field_bytes(0);
            if bytes > limits.whole_bytes as u64 {
                let versions: Vec<_> = scan.items.iter().map(Item::found).collect();
                return Ok(Some((Records::Sorted(versions.into_iter()), bytes)));
            }
            check_held(scan, bytes, limits)?;
        }
        self.encode(scan, view, out)?;
        Ok(None)
    }

    /// Scans for a sorted or filtered response, and keeps only the keys that may be part of it.
    ///
    /// # Errors
    /// [`ScanError::TooLarge`], with the memory that the whole scan needs.
    fn collect(
        &self,
        scan: &mut Scan<'_>,
        view: &impl View,
        limits: Limits,
    ) -> Result<(), ScanError> {
        let kept = self.limit.saturating_add(1);
        let pruned_at = kept.saturating_mul(2).max(PRUNED_KEYS_MIN);
        let bytes_max = limits.held_bytes.max(UNRESERVED_BYTES) as u64;
        let (mut measured_keys, mut measured_bytes, mut is_done) = (0, 0, false);
        while !is_done {
            let first = scan.items.len();
            is_done = view.scan_slice(scan)?;
            self.filter(scan, first, view)?;
            if scan.items.len() >= pruned_at && self.target != SortTarget::Value {
                if self.target == SortTarget::Key && self.order == SortOrder::Descend {
                    scan.items.drain(..scan.items.len() - kept);
                } else {
                    self.sort(scan, view)?;
                    scan.items.truncate(kept);
                }
                scan.compact_buffer(0);
            }
            if measured_keys > 0 || scan.memory_bytes() > bytes_max {
                measured_keys += scan.items.len() as u64;
                measured_bytes += scan.memory_bytes();
                scan.clear();
            }
        }
        if measured_keys == 0 {
            return Ok(());
        }
        let keys_max = if self.target == SortTarget::Value { usize::MAX } else { pruned_at };
        let keys = measured_keys.min(keys_max.saturating_add(SLICE) as u64);
        let bytes = measured_bytes.div_ceil(measured_keys) * keys;
        Err(ScanError::TooLarge(bytes.max(bytes_max + 1)))
    }

    /// Removes the items from position `first` on whose revisions are outside the bounds.
    fn filter(&self, scan: &mut Scan<'_>, first: usize, view: &impl View) -> Result<(), ScanError> {
        if self.mod_revisions.is_any() && self.create_revisions.is_any() {
            return Ok(());
        }
        scan.fetch_numbers(first, view)?;
        let is_outside = |item: &mut Item| {
            !self.mod_revisions.contains(item.mod_revision())
                || !self.create_revisions.contains(item.create_revision())
        };
        scan.items.extract_if(first.., is_outside).for_each(drop);
        scan.compact_buffer(first);
        Ok(())
    }

    /// Sorts and applies the limit. Returns whether there are more keys than the limit.
    fn arrange(
        &self,
        scan: &mut Scan<'_>,
        view: &impl View,
        limits: Limits,
    ) -> Result<bool, ScanError> {
        if self.target == SortTarget::Value {
            let bytes = scan.stored_bytes();
            if bytes > limits.held_bytes as u64 {
                return Err(ScanError::TooLarge(bytes));
            }
        }
        self.sort(scan, view)?;
        let is_more = scan.items.len() > self.limit;
        scan.items.truncate(self.limit);
        Ok(is_more)
    }

    /// Equal items keep key order, in both directions.
    pub(crate) fn sort(&self, scan: &mut Scan<'_>, view: &impl View) -> Result<(), ScanError> {
        let is_descending = self.order == SortOrder::Descend;
        match self.target {
            SortTarget::Key if is_descending => scan.items.reverse(),
            SortTarget::Key => {}
            SortTarget::Mod => sort_by_number(&mut scan.items, is_descending, Item::mod_revision),
            SortTarget::Create | SortTarget::Version => {
                scan.fetch_numbers(0, view)?;
                let by_create = self.target == SortTarget::Create;
                let number = if by_create { Item::create_revision } else { Item::version };
                sort_by_number(&mut scan.items, is_descending, number);
            }
            SortTarget::Value => {
                scan.fetch(view)?;
                sort_by_value(scan, is_descending)?;
            }
        }
        Ok(())
    }

    /// Appends field 2 for every item, and reads what that needs from the disk.
    pub(crate) fn encode(
        &self,
        scan: &mut Scan<'_>,
        view: &impl View,
        out: &mut Vec<u8>,
    ) -> Result<(), ScanError> {
        if self.is_whole_records() {
            return scan.append_records(view, out);
        }
        scan.fetch(view)?;
        let bytes =
            scan.items.iter().map(|item| kv::message_len(scan.bytes(item).len())).sum::<usize>();
        out.reserve(bytes + END_BYTES);
        for item in &scan.items {
            let bytes = scan.bytes(item);
            match item.record() {
                Some(_) if self.keys_only => {
                    let kv = decode(bytes)?.without_value();
                    kv::put_nested(2, out, |inner| kv.encode(inner));
                }
                _ => kv::put_message(2, bytes, out),
            }
        }
        Ok(())
    }
}

/// Refuses to build an answer of `bytes` from the disk if the caller has reserved less.
fn check_held(scan: &Scan<'_>, bytes: u64, limits: Limits) -> Result<(), ScanError> {
    if bytes > limits.held_bytes as u64 && scan.stored_bytes() > 0 {
        return Err(ScanError::TooLarge(bytes));
    }
    Ok(())
}

fn sort_by_number(items: &mut [Item], is_descending: bool, number: impl Fn(&Item) -> i64) {
    items.sort_by(|a, b| {
        let (a, b) = if is_descending { (b, a) } else { (a, b) };
        number(a).cmp(&number(b))
    });
}

fn sort_by_value(scan: &mut Scan<'_>, is_descending: bool) -> Result<(), Failure> {
    let mut values = Vec::with_capacity(scan.items.len());
    for (position, item) in scan.items.iter().enumerate() {
        values.push((decode(scan.bytes(item))?.value, position));
    }
    values.sort_by(|(a, _), (b, _)| if is_descending { b.cmp(a) } else { a.cmp(b) });
    let order: Vec<_> = values.into_iter().map(|(_, position)| position).collect();
    let mut items: Vec<_> = std::mem::take(&mut scan.items).into_iter().map(Some).collect();
    scan.items = order.into_iter().filter_map(|position| items[position].take()).collect();
    Ok(())
}

/// The revision at which a range outside of a transaction reads; 0 and below mean the current one.
pub(crate) fn read_revision(
    requested: i64,
    current: i64,
    compacted: i64,
) -> Result<i64, Rejection> {
    if requested > current {
        return Err(Rejection::FutureRevision { requested, current });
    }
    if requested <= 0 {
        return Ok(current);
    }
    if requested < compacted {
        return Err(Rejection::Compacted { requested, compacted });
    }
    Ok(requested)
}
