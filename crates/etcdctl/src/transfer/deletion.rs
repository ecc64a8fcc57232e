//! Finds the last deletion of a key without a lease under a prefix, in a member's key history.
//!
//! Keys with leases are ignored, because they come and go in normal operation. A key that was
//! created again counts too. So the result stays the same after a restore.

use std::cell::Cell;
use std::cmp::Reverse;
use std::ops::Range;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use retcd_api::mvccpb::event::EventType;
use retcd_api::retcdpb::{HistoryRequest, SearchRequest, Stamp};
use retcd_client::Error;
use retcd_command_line::progress::{Progress, Unit};

use super::calls::Calls;
use super::source::PAGE_KEYS_MAX;
use crate::failure;
use crate::overview::is_unimplemented;
use crate::session::Session;

const CONCURRENT_KEYS: usize = 32;
/// How far before the last deletion an earlier one is searched. Each released lock costs a call.
const EARLIER_REVISIONS: i64 = 10_000;

pub(crate) struct Deletion {
    pub(crate) revision: i64,
    /// One of the deleted keys.
    pub(crate) key: Bytes,
    pub(crate) stamp: Option<Stamp>,
}

pub(crate) struct Found {
    pub(crate) last: Deletion,
    /// Shortly before it, of a key that is still missing: a loop or a transfer deletes in steps.
    pub(crate) earlier: Option<Deletion>,
}

/// Asks the first endpoint that serves key history. Fails with `Unimplemented` if all run etcd.
pub(crate) async fn find(session: &Session, prefix: &[u8]) -> Result<Option<Found>, Error> {
    let mut refusal = None;
    for endpoint in session.endpoints() {
        let calls = Calls::with(session.client_of(endpoint)?, session.command_timeout());
        // The history is the member's own. A linearizable read waits until it has caught up.
        if let Err(error) = calls.first_header(prefix).await {
            refusal = Some(error);
            continue;
        }
        match find_at(&calls, prefix).await {
            Err(error) if is_unimplemented(&error) => drop(refusal.get_or_insert(error)),
            Err(error) if failure::is_unanswered(&error) => refusal = Some(error),
            found => return found,
        }
    }
    Err(refusal.unwrap_or(Error::NoEndpoints))
}

async fn find_at(calls: &Calls, prefix: &[u8]) -> Result<Option<Found>, Error> {
    // The deleted keys come first, since they usually raise the floor above most others.
    let deleted = search(calls, prefix, true, 0..i64::MAX).await?;
    let floor = deleted.as_ref().map_or(0, |it| it.revision);
    let Some(last) = search(calls, prefix, false, floor..i64::MAX).await?.or(deleted) else {
        return Ok(None);
    };
    let earlier = search(calls, prefix, true, last.revision - EARLIER_REVISIONS..last.revision);
    Ok(Some(Found { earlier: earlier.await?, last }))
}

/// Searches the keys that are deleted now, or those that exist. Only keys whose last change is
/// between the ends of `revisions` count.
async fn search(
    calls: &Calls,
    prefix: &[u8],
    only_deleted: bool,
    revisions: Range<i64>,
) -> Result<Option<Deletion>, Error> {
    let mut progress = Progress::on_terminal("search the history", Unit::Of("keys"), 0);
    // Only later revisions matter.
    let (floor, mut last) = (Cell::new(revisions.start), None);
    let prefix = prefix.to_vec().into();
    let mut request =
        SearchRequest { prefix, limit: PAGE_KEYS_MAX, only_deleted, ..Default::default() };
    loop {
        let page = calls.retry(async |client| client.inspection().search(request.clone()).await);
        let mut page = page.await?;
        progress.add(page.keys.len() as u64);
        page.keys.retain(|key| key.deleted == only_deleted && key.mod_revision < revisions.end);
        page.keys.sort_unstable_by_key(|key| Reverse(key.mod_revision));
        let keys = page.keys.into_iter().take_while(|key| key.mod_revision > floor.get());
        let deletions = stream::iter(keys).map(|key| last_of_key(calls, key.key, &floor));
        let mut deletions = deletions.buffered(CONCURRENT_KEYS);
        while let Some(deletion) = deletions.try_next().await? {
            if let Some(deletion) = deletion.filter(|it| it.revision > floor.get()) {
                floor.set(deletion.revision);
                last = Some(deletion);
            }
        }
        if page.next.is_empty() {
            return Ok(last);
        }
        request.after = page.next;
    }
}

/// Goes back through the key's generations, and skips their older versions.
async fn last_of_key(
    calls: &Calls,
    key: Bytes,
    floor: &Cell<i64>,
) -> Result<Option<Deletion>, Error> {
    let mut request = HistoryRequest { key, before_revision: 0, limit: 2, keys_only: true };
    let mut deletion = None;
    loop {
        let page = calls.retry(async |client| client.inspection().history(request.clone()).await);
        let page = page.await?;
        floor.set(floor.get().max(page.compact_revision));
        if page.versions.is_empty() {
            return Ok(None);
        }
        for event in page.versions {
            let is_deletion = event.r#type() == EventType::Delete;
            let kv = event.kv.unwrap_or_default();
            if is_deletion {
                let revision = kv.mod_revision;
                let stamp = page.stamps.iter().find(|it| it.revision == revision).cloned();
                deletion = Some(Deletion { revision, key: request.key.clone(), stamp });
                request.before_revision = revision;
            } else if kv.lease == 0 && deletion.is_some() {
                return Ok(deletion);
            } else {
                (deletion, request.before_revision) = (None, kv.create_revision);
                break;
            }
        }
        if request.before_revision <= floor.get() {
            return Ok(None);
        }
    }
}
