//! Estimates the response to a write before the write is proposed, so that its memory is reserved.

use std::ops::ControlFlow;

use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_btree::{Key, Summary, Visitor};

use crate::auth::Action;
use crate::mvcc::KeyRange;
use crate::mvcc::index::Entry;
use crate::operations::LONG_KEYS;
use crate::operations::scan::bounds;
use crate::reader::Reader;

/// What a key takes in a response besides its name and value.
const KEY_VALUE_BYTES: u64 = 32;

impl Reader {
    /// The size of the stored records that the response would have now, in either branch of a
    /// transaction. Locks the store only if the write returns records.
    #[inline]
    pub fn response_bytes(&self, write: Action<'_>) -> usize {
        let bytes = match write {
            Action::Put(put) => self.put_response_bytes(put),
            Action::DeleteRange(delete) => self.delete_response_bytes(delete),
            Action::Txn(txn) => self.txn_response_bytes(txn),
            _ => 0,
        };
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    #[inline]
    fn put_response_bytes(&self, put: &pb::PutRequest) -> u64 {
        if put.prev_kv { self.range_bytes(KeyRange::new(&put.key, b""), 1, false) } else { 0 }
    }

    fn delete_response_bytes(&self, delete: &pb::DeleteRangeRequest) -> u64 {
        let range = KeyRange::new(&delete.key, &delete.range_end);
        if delete.prev_kv { self.range_bytes(range, u64::MAX, false) } else { 0 }
    }

    fn txn_response_bytes(&self, txn: &pb::TxnRequest) -> u64 {
        let of_op = |op: &pb::RequestOp| match &op.request {
            Some(Request::RequestPut(put)) => self.put_response_bytes(put),
            Some(Request::RequestDeleteRange(delete)) => self.delete_response_bytes(delete),
            Some(Request::RequestTxn(nested)) => self.txn_response_bytes(nested),
            Some(Request::RequestRange(get)) if !get.count_only => {
                let limit = u64::try_from(get.limit).ok().filter(|limit| *limit > 0);
                let range = KeyRange::new(&get.key, &get.range_end);
                self.range_bytes(range, limit.unwrap_or(u64::MAX), get.keys_only)
            }
            Some(Request::RequestRange(_)) | None => 0,
        };
        txn.success.iter().map(of_op).sum::<u64>().max(txn.failure.iter().map(of_op).sum())
    }

    /// Measures the first keys of a range, and assumes that the others are like them.
    fn range_bytes(&self, range: KeyRange<'_>, limit: u64, keys_only: bool) -> u64 {
        let store = self.shared.store.read();
        if range.is_single() {
            let entry = store.index.get(range.start).filter(|_| !keys_only);
            return entry.map_or(0, |entry| entry.newest.put_bytes());
        }
        if range.is_empty() {
            return 0;
        }
        let (from, to) = bounds(range);
        let keys = store.index.count_range(from, to).min(limit);
        if keys == 0 {
            return 0;
        }
        let sampled = keys.min(LONG_KEYS);
        let mut sample = Sample { keys_left: sampled, keys_only, bytes: 0 };
        let _ = store.index.walk(from, to, &mut sample);
        sample.bytes / sampled * keys
    }
}

struct Sample {
    keys_left: u64,
    keys_only: bool,
    bytes: u64,
}

impl Visitor<Entry> for Sample {
    fn enters(&mut self, summary: &Summary, _: bool) -> bool {
        summary.live > 0
    }

    fn visit(&mut self, key: Key<'_>, entry: &Entry) -> ControlFlow<()> {
        if entry.is_live() {
            let key_bytes = KEY_VALUE_BYTES + key.len() as u64;
            self.bytes += if self.keys_only { key_bytes } else { entry.newest.put_bytes() };
            self.keys_left -= 1;
        }
        if self.keys_left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}
