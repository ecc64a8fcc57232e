//! Compares each new revision with the events of a watch on all keys at one voter.
//!
//! The cost for the voter does not depend on the size of its database. Some etcd releases lose or repeat events, so a mismatch is only
//! a suspicion until a [hash](super::hashes) confirms it.
//!
//! A running watch costs etcd one network write for each event, which raises its latency by several percent. The same events from its
//! history cost a fraction of that. So the watch is paused between two comparisons. etcd blocks writes while it reads the history, so
//! the pauses are kept to a few hundred revisions, and there are none under heavy load.

use std::collections::BTreeSet;
use std::future::Pending;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use prost::Message as _;
use retcd_client::{Client, Get, KeyValue, Tls, Watch};
use retcd_config::User;
use retcd_net::tls;
use retcd_startup::client_tls;
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;
use retcd_state_machine::mvcc::Record;
use retcd_state_machine::watch::History as _;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::hashes::Skipped;
use super::identities::{describe, is_tls};
use super::request_timeout;
use super::watch::{VoterWatch, digest};
use crate::node::Node;

/// A pause ends after this many new revisions, which etcd reads in about a millisecond.
const PAUSE_REVISIONS: i64 = 500;
/// Polls only local state.
const PAUSE_POLL: Duration = Duration::from_millis(50);
/// From this rate on the watch is not paused. etcd sends history at 10,000 revisions per second at most.
const BUSY_REVISIONS_PER_SECOND: u128 = 2500;
/// A paused watch that is further behind is not resumed: etcd would read the whole rest of its history for each 1,000 revisions.
const BACKLOG_REVISIONS_MAX: usize = 10_000;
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
    /// Its digests begin at `next`.
    watch: VoterWatch,
    /// When the last wait began, and `next` at that time.
    last_wait: (Instant, i64),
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
        let watch = VoterWatch::start(client.clone(), next, end);
        Ok(Events { client, next, watch, last_wait: (Instant::now(), next) })
    }

    /// Waits for at most `limit`, until the next comparison is due.
    pub(super) async fn wait(&mut self, reader: &Reader, limit: Duration) {
        let (began, first) = std::mem::replace(&mut self.last_wait, (Instant::now(), self.next));
        let revisions = u128::from((self.next - first).unsigned_abs());
        if revisions * 1000 > BUSY_REVISIONS_PER_SECOND * began.elapsed().as_millis() {
            return tokio::time::sleep(limit).await;
        }
        self.watch.pause();
        let (deadline, due) = (Instant::now() + limit, reader.revision() + PAUSE_REVISIONS);
        while Instant::now() < deadline && reader.revision() < due {
            tokio::time::sleep(PAUSE_POLL).await;
        }
    }

    /// Compares the revisions since the last call. After a mismatch or a gap, a new watch is needed.
    pub(super) async fn compare(&mut self, node: &Node, reader: &Reader) -> Outcome {
        if self.watch.digests.is_closed() {
            return Outcome::Gap;
        }
        // With linearizable reads on both sides, a revision outside the shadow's range is a difference and not a lag.
        let revision_min = reader.revision();
        let revision = match self.client.range(any_read()).await {
            Ok(response) => response.header.unwrap_or_default().revision,
            // etcd keeps a watch running after its user has lost the permission.
            Err(error) if is_denied(&error) || self.watch.digests.is_closed() => {
                return Outcome::Gap;
            }
            Err(error) => return Outcome::Postponed(error.to_string()),
        };
        let uncompared = usize::try_from(revision + 1 - self.next).unwrap_or(0);
        if !self.watch.is_running() && uncompared > self.watch.digests.len() + BACKLOG_REVISIONS_MAX
        {
            return Outcome::Gap;
        }
        // Also without new revisions, since a long hash may follow.
        self.watch.resume();
        if reader.revision() < revision
            && let Err(error) = node.reads.read_barrier().await
        {
            return Outcome::Postponed(Skipped::Lagging(error).to_string());
        }
        let (first, last) = (self.next, revision.min(reader.revision()));

        let (deadline, mut digests) = (Instant::now() + request_timeout(&node.local), Vec::new());
        for _ in first..=last {
            let Ok(Some(digest)) = timeout_at(deadline, self.watch.digests.recv()).await else {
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
