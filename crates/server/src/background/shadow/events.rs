//! Compares each new revision with the events of a watch on all keys at one voter.
//!
//! The cost for the voter does not depend on the size of its database. Some etcd releases lose or repeat events, so a mismatch is only
//! a suspicion until a [hash](super::hashes) confirms it.

use std::collections::BTreeSet;
use std::future::Pending;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use prost::Message as _;
use retcd_client::{Client, Event, EventType, Get, KeyValue, Tls, Watch, Watcher};
use retcd_config::User;
use retcd_net::tls;
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;
use retcd_state_machine::mvcc::Record;
use retcd_state_machine::watch::History as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::hashes::Skipped;
use super::identities::{describe, is_tls};
use super::request_timeout;
use crate::client_tls;
use crate::node::NodeHandle;

/// Digests that wait for their comparison: 8 MiB. A full queue ends the watch, because a slow watcher is expensive for etcd.
const QUEUED_REVISIONS_MAX: usize = 1 << 20;
/// The shadow's records are read in batches of this size.
const BATCH_RECORDS: usize = 64;

pub(super) enum Outcome {
    /// The range is empty on an idle cluster.
    Match(RangeInclusive<i64>),
    Mismatch {
        revision: i64,
    },
    /// The voter or the shadow cannot serve a linearizable read. No revision is left out.
    Postponed(String),
    /// The watch has ended or fallen behind, or the revisions are compacted.
    Gap,
}

pub(super) struct Events {
    client: Client,
    /// The first revision that has not been compared.
    next: i64,
    /// The voter's digests of consecutive revisions, from `next` on.
    digests: mpsc::Receiver<u64>,
    _ends_watch: DropGuard,
}

impl Events {
    /// Tries each client URL with each identity. Leaves the identity that has worked in first place, since a voter logs each rejected
    /// handshake.
    pub(super) async fn open(
        voter: &Member,
        identities: &mut [tls::Settings],
        user: Option<&User>,
        limit: Duration,
    ) -> Result<Self, String> {
        let (mut denials, mut failures) = (BTreeSet::new(), BTreeSet::new());
        for _ in 0..identities.len() {
            let identity = &identities[0];
            for url in &voter.client_urls {
                let tls = client_tls::from_settings(identity, identity.is_self_signed);
                match timeout(limit, Self::open_at(url, voter.id, tls, user, limit)).await {
                    Ok(Ok(events)) => return Ok(events),
                    // Another certificate would not help, and each login costs the voter a password hash.
                    Ok(Err(error)) if user.is_some() && error.rpc().is_some() => {
                        let has_newline =
                            user.is_some_and(|it| it.password.ends_with(['\n', '\r']));
                        let hint =
                            if has_newline { " (the password ends with a line break)" } else { "" };
                        return Err(format!("with --shadow-user: {error}{hint}"));
                    }
                    Ok(Err(error)) => {
                        let errors = if is_denied(&error) { &mut denials } else { &mut failures };
                        errors.insert(format!("{}: {error}", describe(identity, url)))
                    }
                    Err(_) => failures.insert(format!("{url} does not answer")),
                };
            }
            identities.rotate_left(1);
        }
        // If one identity lacks only a permission, the failures of the others do not matter.
        let errors = if denials.is_empty() { failures } else { denials };
        let joined = errors.into_iter().reduce(|all, error| all + "; " + &error);
        Err(joined.unwrap_or_else(|| "the member has no client URL".to_owned()))
    }

    async fn open_at(
        url: &str,
        voter: u64,
        tls: Tls,
        user: Option<&User>,
        limit: Duration,
    ) -> Result<Self, retcd_client::Error> {
        // The client would reconnect and resume the watch, and so hide a restart of the voter.
        let end = CancellationToken::new();
        let (on_reconnect, has_dialed) = (end.clone(), AtomicBool::new(false));
        let mut client =
            Client::builder([url]).timeout(limit).dial_timeout(limit).fail_fast().dial_with(
                move |_| {
                    if has_dialed.swap(true, Ordering::Relaxed) {
                        on_reconnect.cancel();
                    }
                    None::<Pending<std::io::Result<tokio::net::TcpStream>>>
                },
            );
        if is_tls(url) {
            client = client.tls(tls);
        }
        if let Some(User { name, password }) = user {
            client = client.credentials(name, password);
        }
        let client = client.build()?;
        let header = client.range(any_read()).await?.header.unwrap_or_default();
        if header.member_id != voter {
            return Err(retcd_client::Error::BadEndpoint(format!("{url} leads to another member")));
        }
        // Only a subscription reports that a watch is permitted. It is not kept, because it restarts its watch after a burst of events.
        let next = client.watch(Watch::all()).await.created().await? + 1;
        let mut watcher = client.watcher();
        watcher.create(Watch::all().from_revision(next)).await;
        let (queue, digests) = mpsc::channel(QUEUED_REVISIONS_MAX);
        tokio::spawn(end.clone().run_until_cancelled_owned(receive(watcher, next, queue)));
        Ok(Events { client, next, digests, _ends_watch: end.drop_guard() })
    }

    /// Compares the revisions since the last call. After a mismatch or a gap, a new watch is needed.
    pub(super) async fn compare(&mut self, node: &NodeHandle, reader: &Reader) -> Outcome {
        if self.digests.is_closed() {
            return Outcome::Gap;
        }
        // With linearizable reads on both sides, a revision outside the shadow's range is a difference and not a lag.
        let revision_min = reader.revision();
        let revision = match self.client.range(any_read()).await {
            Ok(response) => response.header.unwrap_or_default().revision,
            // etcd keeps a watch running after its user has lost the permission.
            Err(error) if is_denied(&error) || self.digests.is_closed() => return Outcome::Gap,
            Err(error) => return Outcome::Postponed(error.to_string()),
        };
        if reader.revision() < revision
            && let Err(error) = node.read_barrier().await
        {
            return Outcome::Postponed(Skipped::Lagging(error).to_string());
        }
        let (first, last) = (self.next, revision.min(reader.revision()));

        let (deadline, mut digests) = (Instant::now() + request_timeout(node), Vec::new());
        for _ in first..=last {
            let Ok(Some(digest)) = timeout_at(deadline, self.digests.recv()).await else {
                return Outcome::Gap;
            };
            digests.push(digest);
        }
        self.next = last + 1;
        let reader = reader.clone();
        // The records may be on disk.
        match tokio::task::spawn_blocking(move || compare_with_history(&reader, first, &digests))
            .await
        {
            Ok(Outcome::Match(_)) if !(revision_min..=last).contains(&revision) => {
                Outcome::Mismatch { revision: last + 1 }
            }
            outcome => outcome.unwrap_or(Outcome::Gap),
        }
    }
}

/// A cheap linearizable read, for the revision in its header.
fn any_read() -> Get {
    Get::key("\0").count_only()
}

fn is_denied(error: &retcd_client::Error) -> bool {
    use retcd_client::RpcError::{AuthFailed, PermissionDenied, UserEmpty};
    matches!(error.rpc(), Some(AuthFailed | PermissionDenied | UserEmpty))
}

/// Queues one digest for each revision from `next` on, until the watch ends or skips a revision.
async fn receive(mut watcher: Watcher, mut next: i64, queue: mpsc::Sender<u64>) {
    let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
    while let Ok(response) = watcher.next().await
        && !response.canceled
    {
        for events in response.events.chunk_by(|a, b| revision(a) == revision(b)) {
            let changes = events.iter().map(|event| {
                (event.r#type() == EventType::Delete, event.kv.clone().unwrap_or_default())
            });
            if revision(&events[0]) != Some(next) || queue.try_send(digest(changes)).is_err() {
                return;
            }
            next += 1;
        }
    }
}

/// `digests`: the voter's, of consecutive revisions from `first` on.
fn compare_with_history(reader: &Reader, first: i64, mut digests: &[u64]) -> Outcome {
    let (mut revision, mut records) = (first, Vec::new());
    let change = |record: &Record| {
        (record.is_tombstone, KeyValue::decode(&record.kv[..]).unwrap_or_default())
    };
    while !digests.is_empty() {
        records.clear();
        if reader.records(revision, BATCH_RECORDS, &mut records).is_err() || records.is_empty() {
            return Outcome::Gap;
        }
        for own in records.chunk_by(|a, b| a.revision.main == b.revision.main).take(digests.len()) {
            if own[0].revision.main != revision || digest(own.iter().map(change)) != digests[0] {
                return Outcome::Mismatch { revision };
            }
            (revision, digests) = (revision + 1, &digests[1..]);
        }
    }
    Outcome::Match(first..=revision - 1)
}

/// The digest of one revision. Each change is whether it deletes the key, and the key-value pair.
fn digest(changes: impl Iterator<Item = (bool, KeyValue)>) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (is_delete, kv) in changes {
        // A stored tombstone has no mod revision.
        (is_delete, kv.key, kv.value, kv.create_revision, kv.version, kv.lease).hash(&mut hasher);
    }
    hasher.finish()
}
