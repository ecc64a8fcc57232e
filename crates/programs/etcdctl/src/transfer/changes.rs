//! Reads the changes under a prefix from the cluster's history.
//!
//! A retcd member lists them with their times and authors. etcd replays them in a watch.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select_ok;
use retcd_api::mvccpb::{Event, KeyValue, event::EventType};
use retcd_api::retcdpb::{ChangesRequest, Stamp};
use retcd_client::{Client, Error, Get, Watch, cancellation, is_progress_notify};
use retcd_command_line::Failure;
use tokio::time::Instant;

use super::calls::{Calls, denied};
use crate::session::Session;

/// etcd ignores a progress request while the watch lags.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(20);

/// What one revision has done to one key.
pub(crate) struct Change {
    pub(crate) key: Bytes,
    pub(crate) revision: i64,
    pub(crate) before: Option<KeyValue>,
    pub(crate) after: Option<KeyValue>,
}

impl Change {
    fn of(event: Event) -> Self {
        let is_put = event.r#type() == EventType::Put;
        let kv = event.kv.unwrap_or_default();
        let (key, revision) = (kv.key.clone(), kv.mod_revision);
        Change { key, revision, before: event.prev_kv, after: is_put.then_some(kv) }
    }

    /// Whether the key has a lease on each side of the change on which it exists.
    pub(crate) fn is_leased(&self) -> bool {
        self.before.iter().chain(&self.after).all(|kv| kv.lease != 0)
    }
}

pub(crate) type Visit<'a> = &'a mut dyn FnMut(Change, Option<&Stamp>) -> Result<(), Failure>;

/// What a read has learned about the revisions before its range.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Earlier {
    /// Changes up to this revision are gone. If it is in the range, some may have been visited.
    pub(crate) compacted: i64,
    /// The time of that revision; 0 if it is unknown.
    pub(crate) compacted_time_ms: i64,
    /// No key under the prefix has changed between this revision and the range.
    pub(crate) revision: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Method {
    Inspection,
    /// A progress notification tells that no event is left.
    Watch,
    /// For etcd before 3.5.13, whose progress can overtake events. Every revision has an event.
    WatchOfAllKeys,
}

pub(crate) struct Changes {
    calls: Calls,
    method: Method,
}

impl Changes {
    /// Chooses the best method that an endpoint offers. `now` is from a linearizable read.
    pub(crate) async fn open(session: &Session, calls: &Calls, prefix: &[u8], now: i64) -> Self {
        let prefix = Bytes::copy_from_slice(prefix);
        // The probe starts after nearly all keys.
        let probe = ChangesRequest {
            after_key: [&prefix[..], &[0xff; 2]].concat().into(),
            prefix,
            min_revision: now + 1,
            max_revision: now,
            ..Default::default()
        };
        let offers = async |client: &Client, method| match method {
            Method::Inspection => client
                .inspection()
                .changes(probe.clone())
                .await
                .err()
                .is_none_or(|it| it.is_throttled()),
            Method::Watch | Method::WatchOfAllKeys => client.has_reliable_progress().await,
        };
        let with = |client, method| Changes { calls: calls.with_client(client), method };
        let clients = calls.clients(session).unwrap_or_default();
        for method in
            [Method::Inspection, Method::Watch].into_iter().filter(|_| !clients.is_empty())
        {
            let probes = clients.iter().map(|client| {
                Box::pin(async { offers(client, method).await.then(|| client.clone()).ok_or(()) })
            });
            if let Ok((client, _)) = select_ok(probes).await {
                return with(client, method);
            }
        }
        with(calls.client().clone(), Method::WatchOfAllKeys)
    }

    pub(crate) fn has_stamps(&self) -> bool {
        self.method == Method::Inspection
    }

    /// Visits the changes of each key in ascending order. The order among keys is not defined.
    /// The revisions must exist.
    pub(crate) async fn read(
        &self,
        prefix: &[u8],
        revisions: RangeInclusive<i64>,
        needs_values: bool,
        visit: Visit<'_>,
    ) -> Result<Earlier, Failure> {
        // Revision 1 is the empty store.
        let (first, last) = (2.max(*revisions.start()), *revisions.end());
        match self.method {
            _ if first > last => Ok(Earlier::default()),
            Method::Inspection => self.inspect(prefix, (first, last), needs_values, visit).await,
            Method::Watch | Method::WatchOfAllKeys => {
                self.watch(prefix, (first, last), visit).await
            }
        }
    }

    async fn inspect(
        &self,
        prefix: &[u8],
        (min_revision, max_revision): (i64, i64),
        needs_values: bool,
        visit: Visit<'_>,
    ) -> Result<Earlier, Failure> {
        let mut request = ChangesRequest {
            prefix: Bytes::copy_from_slice(prefix),
            min_revision,
            max_revision,
            keys_only: !needs_values,
            ..Default::default()
        };
        let mut revision = 0;
        loop {
            let page =
                self.calls.retry(async |client| client.inspection().changes(request.clone()).await);
            let page =
                page.await.and_then(|page| self.calls.check_cluster(page.header).map(|()| page));
            let page = page.map_err(|error| denied(&error, "read", prefix))?;
            let stamp = |revision: i64| {
                let found = page.stamps.binary_search_by(|stamp| revision.cmp(&stamp.revision));
                found.ok().map(|at| &page.stamps[at])
            };
            for change in page.events.into_iter().map(Change::of) {
                let stamp = stamp(change.revision);
                visit(change, stamp)?;
            }
            revision = revision.max(page.older_revision);
            if page.next_key.is_empty() {
                let compacted = page.compact_revision;
                let compacted_time_ms = stamp(compacted).map_or(0, |stamp| stamp.time_ms);
                return Ok(Earlier { compacted, compacted_time_ms, revision });
            }
            (request.after_key, request.after_revision) = (page.next_key, page.next_revision);
        }
    }

    async fn watch(
        &self,
        prefix: &[u8],
        (mut first, last): (i64, i64),
        visit: Visit<'_>,
    ) -> Result<Earlier, Failure> {
        let watched = if self.method == Method::Watch { prefix } else { &[] };
        let failed = |error: Error| match error {
            Error::WatchRefused(reason) if self.method == Method::WatchOfAllKeys => Failure::error(
                &format!("{reason}; at etcd before 3.5.13, the user needs read on all keys"),
            ),
            error => denied(&error, "read", watched),
        };
        let mut earlier = Earlier { revision: first - 1, ..Earlier::default() };
        // The previous values are in the revision before the first, so that must not be compacted.
        // etcd needs quadratic time to split a response into fragments, so none are requested.
        let from = |revision| Watch::prefix(watched.to_vec()).from_revision(revision).prev_kv();
        let mut watcher = self.calls.client().without_timeout().watcher();
        watcher.create(from(first - 1)).await;
        let (mut reached, mut heard_at) = (0, Instant::now());
        while reached < last && first <= last {
            let Ok(reply) = tokio::time::timeout(PROGRESS_INTERVAL, watcher.next()).await else {
                if heard_at.elapsed() > self.calls.patience() {
                    return Err(Failure::error(
                        &"the watch of the history makes no progress; use the endpoint of a member",
                    ));
                }
                if self.method == Method::Watch {
                    watcher.request_progress().await;
                }
                continue;
            };
            let reply = reply.map_err(failed)?;
            if reply.compact_revision > 0 {
                // retcd also says so if it lacks the memory for a revision's previous values.
                if self.read_at(prefix, reply.compact_revision - 1).await.is_ok() {
                    return Err(Failure::error(&format!(
                        "revision {} is too large for a watch; use the endpoint of a current member",
                        reply.compact_revision - 1
                    )));
                }
                (earlier.compacted, first) = (reply.compact_revision, reply.compact_revision + 1);
                watcher.create(from(earlier.compacted)).await;
            } else if let Some(error) = cancellation(&reply) {
                return Err(failed(error));
            } else if is_progress_notify(&reply) && self.method == Method::Watch {
                reached = reply.header.map_or(0, |header| header.revision);
            }
            for change in reply.events.into_iter().map(Change::of) {
                reached = change.revision;
                if (first..=last).contains(&reached) && change.key.starts_with(prefix) {
                    visit(change, None)?;
                }
                heard_at = Instant::now();
            }
        }
        // After a compaction in the meantime, events lack their previous values.
        if first <= last {
            self.read_at(prefix, first - 1).await.map_err(failed)?;
        }
        Ok(earlier)
    }

    /// Fails if the revision is compacted.
    async fn read_at(&self, prefix: &[u8], revision: i64) -> Result<(), Error> {
        let get = Get::key([prefix, &[0]].concat()).at(revision).count_only();
        self.calls.retry(async |client| client.range(get.clone()).await).await.map(drop)
    }
}
