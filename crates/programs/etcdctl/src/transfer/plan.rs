//! The planner: compares the sorted source with the destination, and decides about each key.

use std::collections::HashMap;

use bytes::Bytes;
use retcd_api::etcdserverpb::ResponseHeader;
use retcd_api::mvccpb::KeyValue;
use retcd_client::{Error, Get, RangePages, RpcError};
use retcd_command_line::progress::{Progress, Unit};
use retcd_command_line::{Exit, Failure};
use retcd_key_file::is_queued;

use super::calls::Calls;
use super::report::{Preview, difference};
use super::source::{PAGE_KEYS_MAX, Source, remaining_ttl};
use super::spool::Spool;
use super::writer::BatchSize;
use super::{Action, Counts, Entry, ends_in_separator};
use crate::failure;
use crate::print::printable;

/// The revisions, version and lease of a stored key, its encryption, and its place in a page.
const RECORD_OVERHEAD_BYTES: u64 = 96;
const PAGE_BYTES: u64 = 4096;
/// etcd fills a page to 90%.
const PAGE_FILL_BYTES: u64 = PAGE_BYTES * 9 / 10;

/// What the flags allow beyond creating keys.
#[derive(Debug, Clone, Copy)]
#[allow(clippy::struct_excessive_bools, reason = "one for each flag")]
pub(crate) struct Options {
    pub(crate) overwrites: bool,
    pub(crate) deletes: bool,
    pub(crate) has_leases: bool,
    /// Whether the source is from [`super::revert`].
    pub(crate) reverts: bool,
}

/// Where the keys go.
pub(crate) struct Target<'a> {
    pub(crate) calls: &'a Calls,
    /// The first response. Keys that change after it are left alone.
    pub(crate) header: ResponseHeader,
    /// Takes the place of the source's prefix.
    pub(crate) new_prefix: Option<&'a [u8]>,
    /// Whether the source is from this cluster; `None` if that is unknown.
    pub(crate) is_source: Option<bool>,
    /// Whether a proxy may put the keys under another prefix than they had in the source.
    pub(crate) may_have_namespace: bool,
}

#[derive(Default)]
pub(crate) struct Plan {
    /// By key. Equal keys have none.
    pub(super) steps: Spool,
    pub(crate) counts: Counts,
    pub(crate) equal: u64,
    /// Keys that were skipped only for the lack of `--leases`.
    pub(super) leased: u64,
    /// Whether all writes fit into one transaction.
    pub(super) size: BatchSize,
    /// The first and the last key that is written.
    pub(super) written_keys: Option<(Bytes, Bytes)>,
    pub(super) stored_bytes: u64,
}

pub(crate) async fn plan(
    source: &mut Source,
    target: &Target<'_>,
    options: Options,
    preview: Preview,
) -> Result<Plan, Failure> {
    let prefix = source.renamed_prefix(target.new_prefix);
    let replaced_bytes = source.prefix().0.len();
    let renames =
        target.may_have_namespace || target.new_prefix.is_some_and(|new| new != source.prefix().0);
    let mut progress = Progress::on_terminal("compare", Unit::Of("keys"), source.count);
    let mut existing = Existing::new(target, prefix.clone());
    let (plan, ttls) = (Plan::default(), HashMap::new());
    let mut planner = Planner { target, options, preview, plan, renames, ttls };
    let mut has_unskipped = false;
    let (mut keys, mut previous) = (source.keys.sorted()?, (Bytes::new(), 0));
    while let Some(mut entry) = keys.next()? {
        if entry.key == previous.0 {
            let (key, first, second) = (printable(&entry.key), previous.1, entry.line);
            let text = format!("line {second}: the key {key} is also on line {first}");
            return Err(Failure::new(Exit::InvalidInput, text));
        }
        previous = (entry.key.clone(), entry.line);
        let was_queued = is_queued(&entry.key, entry.lease);
        if let Some(prefix) = target.new_prefix {
            entry.key = [prefix, &entry.key[replaced_bytes..]].concat().into();
        }
        if !options.deletes {
            existing.skip_to(&entry.key);
        }
        while let Some(kv) = existing.next_if(|key| key < &entry.key[..]).await? {
            planner.add_surplus(kv)?;
        }
        let current = existing.next_if(|key| key == &entry.key[..]).await?;
        let skipped = planner.plan.counts.of(Action::Skip);
        if options.reverts {
            planner.add_reverted(entry, current).await?;
        } else {
            planner.add(entry, was_queued, current).await?;
        }
        has_unskipped |= planner.plan.counts.of(Action::Skip) == skipped;
        progress.add(1);
    }
    while options.deletes
        && let Some(kv) = existing.next_if(|_| true).await?
    {
        planner.add_surplus(kv)?;
    }
    let deletes = options.deletes && planner.plan.counts.of(Action::Delete) > 0;
    if deletes && !has_unskipped {
        return Err(Failure::error(
            &"all keys of the source have leases and are skipped, so --delete would empty the prefix",
        ));
    }
    if deletes && !ends_in_separator(&prefix) {
        return Err(Failure::bad_args(format!(
            "--delete needs a prefix that ends in a separator, since '{0}' matches '{0}2/' as well \
             as '{0}/'. Add the separator, or delete the keys with `etcdctl del`",
            printable(&prefix)
        )));
    }
    Ok(planner.plan)
}

struct Planner<'a> {
    target: &'a Target<'a>,
    options: Options,
    preview: Preview,
    plan: Plan,
    /// Whether the keys may get other names than they have in the source.
    renames: bool,
    /// Of leases in the destination; 0 for one that has ended.
    ttls: HashMap<i64, i64>,
}

impl Planner<'_> {
    /// A key of the source.
    async fn add(
        &mut self,
        mut entry: Entry,
        was_queued: bool,
        current: Option<KeyValue>,
    ) -> Result<(), Failure> {
        if current.as_ref().is_some_and(|kv| is_equal(kv, &entry)) {
            self.plan.equal += 1;
            return Ok(());
        }
        if was_queued || is_queued(&entry.key, entry.lease) {
            return self.skip(entry.key, "belongs to a lock or an election");
        }
        let Some(current) = current else {
            return match self.choose_lease(&mut entry).await? {
                Some(reason) => self.skip(entry.key, reason),
                None => self.push(Action::Create, entry),
            };
        };
        if current.lease != 0 {
            return self.skip(entry.key, "has a lease");
        }
        // With the lease, a permanent key would expire, and no command could undo that.
        if entry.lease != 0 {
            return self.skip(entry.key, "has a lease only in the source");
        }
        let action = if self.options.overwrites { Action::Overwrite } else { Action::Keep };
        if self.preview.lists(action, self.plan.counts.of(action)) {
            entry.notes =
                difference(&current.key, Some(&current.value), &entry.value, self.preview);
        }
        entry.mod_revision = self.guard(&current);
        entry.replaced_bytes = (current.key.len() + current.value.len()) as u64;
        self.push(action, entry)
    }

    /// A key that is to become what it was. One that is so already is equal, so that an
    /// interrupted revert can be repeated.
    async fn add_reverted(
        &mut self,
        entry: Entry,
        current: Option<KeyValue>,
    ) -> Result<(), Failure> {
        let was_absent = entry.action() == Action::Delete;
        // After a later deletion, an equal key may be one that a killed revert has revived.
        let is_back = |kv: &KeyValue| !was_absent && entry.changed_at == 0 && is_equal(kv, &entry);
        if current.as_ref().map_or(was_absent, is_back) {
            self.plan.equal += 1;
            return Ok(());
        }
        let revision = current.as_ref().map_or(0, |kv| kv.mod_revision);
        if entry.changed_at == 0 && revision == entry.mod_revision {
            let has_lease = current.as_ref().is_some_and(|kv| kv.lease != 0 || entry.lease != 0);
            return match current {
                Some(_) if has_lease && !entry.is_leased => self.conflict(
                    entry.key,
                    "got or lost a lease; only `etcdctl put` changes that".into(),
                ),
                Some(kv) if was_absent => self.add_surplus(kv),
                current => self.add(Entry { mod_revision: 0, ..entry }, false, current).await,
            };
        }
        if entry.is_leased && !self.options.has_leases {
            return self.skip(entry.key, "had a lease");
        }
        let changed_at = if revision == entry.mod_revision {
            entry.changed_at
        } else {
            revision.max(entry.changed_at)
        };
        let reason = match changed_at {
            0 => "has been deleted since".to_owned(),
            revision => format!("was also changed by revision {revision}"),
        };
        self.conflict(entry.key, reason)
    }

    /// A key that the source lacks.
    fn add_surplus(&mut self, kv: KeyValue) -> Result<(), Failure> {
        if kv.lease != 0 {
            return self.skip(kv.key, "has a lease");
        }
        let mod_revision = self.guard(&kv);
        self.push(Action::Delete, Entry { key: kv.key, mod_revision, ..Entry::default() })
    }

    /// After a compaction the scan sees later changes. The comparison of such a key must fail.
    fn guard(&self, kv: &KeyValue) -> i64 {
        kv.mod_revision.min(self.target.header.revision)
    }

    /// Returns the reason if a new key must be skipped for its lease.
    async fn choose_lease(&mut self, entry: &mut Entry) -> Result<Option<&'static str>, Failure> {
        if entry.lease == 0 {
            return Ok(None);
        }
        if !self.options.has_leases {
            self.plan.leased += 1;
            return Ok(Some("had a lease"));
        }
        if self.target.is_source != Some(false)
            && let ttl @ 1.. = self.ttl(entry.lease).await?
        {
            // A renewal needs the permission for all keys of its lease. With a key under another
            // prefix, the owner could lose the lease, and a lock with it.
            entry.ttl = if self.renames { ttl } else { 0 };
            return Ok(None);
        }
        Ok(match self.target.is_source {
            Some(true) => Some("its lease has ended"),
            _ => (entry.ttl == 0).then_some("its lease has no known TTL"),
        })
    }

    async fn ttl(&mut self, lease: i64) -> Result<i64, Failure> {
        if let Some(ttl) = self.ttls.get(&lease) {
            return Ok(*ttl);
        }
        let ttl = remaining_ttl(self.target.calls, lease).await;
        let ttl = ttl.map_err(|error| failure::request(&error))?;
        self.ttls.insert(lease, ttl);
        Ok(ttl)
    }

    fn skip(&mut self, key: Bytes, reason: &str) -> Result<(), Failure> {
        self.push(Action::Skip, Entry { key, notes: vec![reason.to_owned()], ..Entry::default() })
    }

    fn conflict(&mut self, key: Bytes, reason: String) -> Result<(), Failure> {
        self.push(Action::Conflict, Entry { key, notes: vec![reason], ..Entry::default() })
    }

    fn push(&mut self, action: Action, mut step: Entry) -> Result<(), Failure> {
        step.set_action(action);
        self.plan.counts.add(action);
        match action {
            Action::Create | Action::Overwrite | Action::Delete => {
                self.plan.size.add(&step);
                self.plan.stored_bytes +=
                    if action == Action::Delete { 0 } else { stored_bytes(&step) };
                let first = || (step.key.clone(), Bytes::new());
                self.plan.written_keys.get_or_insert_with(first).1 = step.key.clone();
            }
            Action::Keep | Action::Skip | Action::Conflict => step.value.clear(),
        }
        self.plan.steps.push(&step)
    }
}

fn is_equal(kv: &KeyValue, entry: &Entry) -> bool {
    kv.value == entry.value && (kv.lease == 0) == (entry.lease == 0)
}

/// An estimate of the space that a put takes in a database file without compression.
fn stored_bytes(step: &Entry) -> u64 {
    let record = (step.key.len() + step.value.len()) as u64 + RECORD_OVERHEAD_BYTES;
    let bytes = PAGE_BYTES.checked_div(PAGE_FILL_BYTES / record);
    // The margin is for branch pages, and for pages that a commit copies.
    bytes.unwrap_or_else(|| record.next_multiple_of(PAGE_BYTES)) * 11 / 10
}

/// The keys of the destination, as of the target's first response.
struct Existing<'a> {
    calls: &'a Calls,
    pages: RangePages,
    page: std::vec::IntoIter<KeyValue>,
}

impl<'a> Existing<'a> {
    fn new(target: &Target<'a>, prefix: Vec<u8>) -> Self {
        let range = Get::prefix(prefix).at(target.header.revision);
        let pages = target.calls.client().range_pages(range.limit(PAGE_KEYS_MAX)).bounded();
        Existing { calls: target.calls, pages, page: Vec::new().into_iter() }
    }

    /// Avoids reading the keys before this one.
    fn skip_to(&mut self, key: &[u8]) {
        while self.page.as_slice().first().is_some_and(|kv| kv.key < key) {
            self.page.next();
        }
        if self.page.as_slice().is_empty() {
            self.pages.skip_to(key);
        }
    }

    async fn next_if(
        &mut self,
        is_due: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<KeyValue>, Failure> {
        while self.page.as_slice().is_empty() && !self.pages.is_done() {
            let page = self.calls.retry(async |client| self.pages.next_with(client).await).await;
            let page = page.map(Option::unwrap_or_default);
            match page.and_then(|page| self.calls.check_cluster(page.header).map(|()| page)) {
                Ok(page) => self.page = page.kvs.into_iter(),
                Err(Error::Rpc(RpcError::Compacted)) => self.pages.unpin(),
                Err(error) => return Err(failure::request(&error)),
            }
        }
        let is_due = self.page.as_slice().first().is_some_and(|kv| is_due(&kv.key));
        Ok(if is_due { self.page.next() } else { None })
    }
}
