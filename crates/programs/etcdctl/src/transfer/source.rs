//! The keys to transfer: those of a cluster at one revision, or those of a file.

use std::cell::LazyCell;
use std::collections::HashMap;
use std::io::Read;

use futures_util::{StreamExt, TryStreamExt, stream};
use retcd_api::mvccpb::KeyValue;
use retcd_client::{Error, Get, RangePages};
use retcd_command_line::progress::{Progress, Unit};
use retcd_command_line::{Exit, Failure};
use retcd_key_file::{Header, Record, is_queued};

use super::calls::Calls;
use super::spool::Sorter;
use super::{Entry, keep_common};
use crate::diagnosis::Denial;

pub(super) const PAGE_KEYS_MAX: i64 = 10_000;
const CONCURRENT_LEASES: usize = 64;

/// All keys of a transfer, ready to be sorted.
#[derive(Default)]
pub(crate) struct Source {
    pub(super) keys: Sorter,
    pub(crate) count: u64,
    /// Present if the keys are all that its prefix had.
    pub(crate) header: Option<Header>,
    pub(crate) cluster: Option<u64>,
    common_prefix: Option<Vec<u8>>,
}

impl Source {
    pub(crate) fn of(header: Header) -> Self {
        Source { cluster: header.cluster, header: Some(header), ..Source::default() }
    }

    /// `name` is the file's, for errors.
    pub(crate) fn read(input: impl Read, name: &str) -> Result<Self, Failure> {
        let (mut source, mut failure) = (Source::default(), None);
        // Until its first key, the program that writes the input may be prompting on the terminal.
        let mut progress = LazyCell::new(|| Progress::on_terminal("read", Unit::Of("keys"), 0));
        let origin = retcd_key_file::read(input, &mut |record, line| {
            progress.add(1);
            failure = source.push(record, line).err();
            if failure.is_some() { Err(String::new()) } else { Ok(()) }
        });
        failure.map_or(Ok(()), Err)?;
        let origin =
            origin.map_err(|it| Failure::new(Exit::InvalidInput, format!("{name}: {it}")))?;
        Ok(Source { header: origin.header, cluster: origin.cluster, ..source })
    }

    pub(crate) fn push(&mut self, record: Record, line: u64) -> Result<(), Failure> {
        let Record { key, value, lease, ttl } = record;
        self.push_entry(Entry { key, value, lease, ttl, line, ..Entry::default() })
    }

    pub(super) fn push_entry(&mut self, entry: Entry) -> Result<(), Failure> {
        // The prefix becomes an argument of a printed command, which cannot contain a zero.
        let first = || entry.key.iter().copied().take_while(|byte| *byte != 0).collect();
        keep_common(self.common_prefix.get_or_insert_with(first), &entry.key);
        self.count += 1;
        self.keys.push(entry)
    }

    /// The longest prefix of all keys.
    pub(crate) fn common_prefix(&self) -> &[u8] {
        self.common_prefix.as_deref().unwrap_or_default()
    }

    /// The prefix of all keys that may change in the destination.
    pub(crate) fn renamed_prefix(&self, new_prefix: Option<&[u8]>) -> Vec<u8> {
        let (replaced, common) = self.prefix();
        [new_prefix.unwrap_or(replaced), common].concat()
    }

    /// The prefix that `--dest-prefix` replaces, and what all keys have in common after it.
    pub(crate) fn prefix(&self) -> (&[u8], &[u8]) {
        match &self.header {
            Some(header) => (&header.prefix, &[]),
            None => (&[], self.common_prefix()),
        }
    }
}

/// Reads the keys under the header's prefix at its revision.
pub(crate) struct Scan<'a> {
    calls: &'a Calls,
    pages: RangePages,
    needs_ttls: bool,
    progress: Progress,
    pub(crate) count: u64,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(calls: &'a Calls, header: &Header, needs_ttls: bool) -> Self {
        let range = Get::prefix(header.prefix.clone()).at(header.revision);
        let pages = calls.client().range_pages(range.limit(PAGE_KEYS_MAX)).bounded();
        let progress = Progress::on_terminal("read", Unit::Of("keys"), 0);
        Scan { calls, pages, needs_ttls, progress, count: 0 }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Record>>, Error> {
        let page = self.calls.retry(async |client| self.pages.next_with(client).await).await?;
        let Some(page) = page else { return Ok(None) };
        self.calls.check_cluster(page.header)?;
        let total = self.count + page.count.unsigned_abs();
        self.count += page.kvs.len() as u64;
        self.progress.update(|count| (count.done, count.total) = (self.count, total));
        let ttls =
            if self.needs_ttls { ttls(self.calls, &page.kvs).await? } else { HashMap::new() };
        let record = |KeyValue { key, value, lease, .. }| Record {
            key,
            value,
            lease,
            ttl: ttls.get(&lease).copied().unwrap_or(0),
        };
        Ok(Some(page.kvs.into_iter().map(record).collect()))
    }
}

async fn ttls(calls: &Calls, kvs: &[KeyValue]) -> Result<HashMap<i64, i64>, Error> {
    let leased = kvs.iter().filter(|kv| kv.lease != 0 && !is_queued(&kv.key, kv.lease));
    let mut leases: Vec<i64> = leased.map(|kv| kv.lease).collect();
    leases.sort_unstable();
    leases.dedup();
    let with_ttl = async |lease| Ok((lease, remaining_ttl(calls, lease).await?));
    stream::iter(leases).map(with_ttl).buffer_unordered(CONCURRENT_LEASES).try_collect().await
}

/// In seconds; 0 if the lease has ended, or if the user may not read it.
pub(super) async fn remaining_ttl(calls: &Calls, lease: i64) -> Result<i64, Error> {
    match calls.retry(async |client| client.lease_time_to_live(lease, false).await).await {
        // The last second of a lease is reported as 0, and its end as -1.
        Ok(reply) => Ok(if reply.ttl < 0 { 0 } else { reply.ttl.max(1) }),
        Err(error) if Denial::of(&error) == Some(Denial::NoPermission) => Ok(0),
        Err(error) => Err(error),
    }
}
