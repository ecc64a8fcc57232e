//! Requests that several workloads make, with checks of their responses.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use prost::Message;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, PutRequest,
    RangeRequest, RangeResponse, RequestOp, TxnRequest,
};

use crate::client::{CallError, Channel, Method};
use crate::keys::Random;
use crate::wire::count_field;
use crate::workload::kubernetes::object::Name;

/// Concurrent callers, unless a workload needs another number.
pub(crate) const CLIENTS: u64 = 64;
/// With values of up to 10 kB, a transaction stays within the default request limit.
const PUTS_PER_TXN: u64 = 100;
const OUT_OF_RANGE: u32 = 11;

pub(crate) fn key(prefix: &str, number: u64) -> Bytes {
    format!("{prefix}{number:08}").into()
}

/// Incompressible bytes that differ for each seed.
pub(crate) fn noise(seed: u64, size: usize) -> Bytes {
    // The sequences of neighbouring seeds overlap, so the seed is scrambled first.
    let mut random = Random::new(Random::new(seed).next());
    let mut bytes = vec![0; size];
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&random.next().to_le_bytes()[..chunk.len()]);
    }
    bytes.into()
}

/// A put of the key with this number, and an incompressible value.
pub(crate) fn put(prefix: &str, number: u64, size: usize) -> PutRequest {
    PutRequest { key: key(prefix, number), value: noise(number, size), ..PutRequest::default() }
}

/// A pod with additional unique text, so that a database compresses to about a quarter.
pub(crate) fn pod(number: u64) -> PutRequest {
    let name = Name::pod(number);
    let mut value = Vec::from(name.value(0));
    let unique = noise(number, value.len() / 4);
    // The first part has the metadata.
    for (part, digits) in value.as_chunks_mut::<256>().0.iter_mut().skip(1).zip(unique.chunks(64)) {
        for (byte, digit) in part.iter_mut().zip(digits) {
            *byte = b"0123456789abcdef"[usize::from(digit & 15)];
        }
    }
    PutRequest { key: name.key(), value: value.into(), ..PutRequest::default() }
}

pub(crate) fn get(key: Bytes) -> RangeRequest {
    RangeRequest { key, ..RangeRequest::default() }
}

pub(crate) fn under(prefix: &str) -> RangeRequest {
    let range_end = retcd_api::prefix_end(prefix.as_bytes()).unwrap_or_default().into();
    RangeRequest { range_end, ..get(prefix.to_owned().into()) }
}

pub(crate) fn txn(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    let success = requests.into_iter().map(|request| RequestOp { request: Some(request) });
    TxnRequest { success: success.collect(), ..TxnRequest::default() }
}

pub(crate) fn check_count(what: &str, found: u64, expected: u64) -> Result<()> {
    ensure!(found == expected, "expected {expected} {what}, found {found}");
    Ok(())
}

/// Runs `work` for each number in `0..count`, `clients` at a time.
pub(crate) async fn repeat(
    count: u64,
    clients: u64,
    work: impl AsyncFn(u64) -> Result<()>,
) -> Result<()> {
    let next = Cell::new(0);
    let client = async || {
        while next.get() < count {
            work(next.replace(next.get() + 1)).await?;
        }
        Ok(())
    };
    try_join_all((0..clients).map(|_| client())).await.map(drop)
}

/// Polls a condition. The run's timeout is the deadline.
pub(crate) async fn until(condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
    while !condition().await? {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Calls through a shared reference, so that concurrent callers can use one connection.
impl Channel {
    pub(crate) async fn request<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<A> {
        let response = self.clone().call_decoded(method, request).await;
        response.with_context(|| format!("{method:?} failed"))
    }

    /// Makes a call that must succeed, and discards the response.
    pub(crate) async fn send(&self, method: Method, request: &impl Message) -> Result<()> {
        self.request(method, request).await
    }

    /// Makes `count` single puts, and checks that each created a revision.
    pub(crate) async fn puts(&self, count: u64, put: impl Fn(u64) -> PutRequest) -> Result<()> {
        let before = self.revision().await?;
        repeat(count, CLIENTS, async |n| self.send(Method::Put, &put(n)).await).await?;
        check_count("revisions", (self.revision().await? - before) as u64, count)
    }

    /// Makes `count` puts in transactions, and checks that each transaction created a revision.
    pub(crate) async fn load(&self, count: u64, put: impl Fn(u64) -> PutRequest) -> Result<()> {
        let (before, txns) = (self.revision().await?, count.div_ceil(PUTS_PER_TXN));
        let write = async |n| {
            let numbers = n * PUTS_PER_TXN..count.min((n + 1) * PUTS_PER_TXN);
            self.send(Method::Txn, &txn(numbers.map(&put).map(Request::RequestPut))).await
        };
        repeat(txns, 4, write).await?;
        check_count("revisions", (self.revision().await? - before) as u64, txns)
    }

    /// Reads a range that must return so many keys.
    pub(crate) async fn read(&self, range: &RangeRequest, keys: u64) -> Result<()> {
        let response = self.clone().call(Method::Range, range).await?;
        check_count("keys", count_field(&response, 2).context("invalid response")?, keys)
    }

    pub(crate) async fn count(&self, prefix: &str) -> Result<u64> {
        let range = RangeRequest { count_only: true, ..under(prefix) };
        Ok(self.request::<RangeResponse>(Method::Range, &range).await?.count as u64)
    }

    /// Lists a prefix of so many keys in pages at one revision, as Kubernetes does.
    pub(crate) async fn list(&self, prefix: &str, keys: u64) -> Result<()> {
        let revision = self.revision().await?;
        let (mut range, mut found) = (RangeRequest { limit: 500, revision, ..under(prefix) }, 0);
        loop {
            let page: RangeResponse = self.request(Method::Range, &range).await?;
            found += page.kvs.len() as u64;
            match page.kvs.last() {
                Some(last) if page.more => range.key = [&last.key[..], b"\0"].concat().into(),
                _ => return check_count("keys", found, keys),
            }
        }
    }

    /// Deletes a range that must have so many keys.
    pub(crate) async fn delete(&self, range: RangeRequest, keys: u64) -> Result<()> {
        let RangeRequest { key, range_end, .. } = range;
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        let response: DeleteRangeResponse = self.request(Method::DeleteRange, &request).await?;
        check_count("deleted keys", response.deleted as u64, keys)
    }

    pub(crate) async fn revision(&self) -> Result<i64> {
        let response: RangeResponse = self.request(Method::Range, &get("/none".into())).await?;
        Ok(response.header.context("a response has no header")?.revision)
    }

    /// Compacts all history, and waits until it is removed from the database.
    pub(crate) async fn compact(&self) -> Result<()> {
        let revision = self.revision().await?;
        self.send(Method::Compact, &CompactionRequest { revision, physical: true }).await?;
        let old = RangeRequest { revision: revision - 1, ..get("/none".into()) };
        let result = self.clone().call(Method::Range, &old).await;
        let is_compacted = matches!(result, Err(CallError::Status { code: OUT_OF_RANGE, .. }));
        ensure!(is_compacted, "a read of a compacted revision returned {result:?}");
        Ok(())
    }

    /// Grants a lease that outlasts the run.
    pub(crate) async fn grant(&self, id: i64) -> Result<()> {
        self.send(Method::LeaseGrant, &LeaseGrantRequest { ttl: 3_600, id }).await
    }
}
