//! A watch on all keys at one voter, which can be paused and yields one digest for each revision.

use std::hash::{DefaultHasher, Hash, Hasher};

use retcd_client::{Client, Event, EventType, KeyValue, Watch};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Digests that wait for their comparison: 8 MiB. A full queue ends the watch, because a slow watcher is expensive for etcd.
const QUEUED_REVISIONS_MAX: usize = 1 << 20;
/// etcd keeps events that race with a cancellation until their stream ends. Each new stream may cost a login.
const PAUSES_PER_STREAM: u64 = 300;

pub(super) struct VoterWatch {
    /// Of consecutive revisions. Closed when the watch has ended or skipped a revision.
    pub(super) digests: mpsc::Receiver<u64>,
    is_running: watch::Sender<bool>,
    _ends_task: DropGuard,
}

impl VoterWatch {
    /// Runs from revision `first` until it is dropped or `end` is cancelled.
    pub(super) fn start(client: Client, first: i64, end: CancellationToken) -> Self {
        let (queue, digests) = mpsc::channel(QUEUED_REVISIONS_MAX);
        let (is_running, commands) = watch::channel(true);
        tokio::spawn(
            end.clone().run_until_cancelled_owned(receive(client, first, commands, queue)),
        );
        VoterWatch { digests, is_running, _ends_task: end.drop_guard() }
    }

    pub(super) fn is_running(&self) -> bool {
        *self.is_running.borrow()
    }

    pub(super) fn pause(&self) {
        self.is_running.send_replace(false);
    }

    /// Continues with the first revision that was not received, which the voter reads from its history.
    pub(super) fn resume(&self) {
        self.is_running.send_replace(true);
    }
}

async fn receive(
    client: Client,
    mut next: i64,
    mut is_running: watch::Receiver<bool>,
    queue: mpsc::Sender<u64>,
) -> Option<()> {
    let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
    let (mut watcher, mut id, mut pauses) = (client.watcher(), None, 0_u64);
    loop {
        let should_run = *is_running.borrow_and_update();
        if should_run && id.is_none() {
            id = Some(watcher.create(Watch::all().from_revision(next)).await);
        } else if !should_run && let Some(id) = id.take() {
            watcher.cancel(id).await;
            pauses += 1;
            if pauses.is_multiple_of(PAUSES_PER_STREAM) {
                watcher = client.watcher();
            }
        }
        let response = tokio::select! {
            response = watcher.next() => response.ok().filter(|it| !it.canceled)?,
            changed = is_running.changed() => {
                changed.ok()?;
                continue;
            }
        };
        for events in response.events.chunk_by(|a, b| revision(a) == revision(b)) {
            if revision(&events[0]) != Some(next) {
                return None;
            }
            let changes = events.iter().map(|event| {
                (event.r#type() == EventType::Delete, event.kv.clone().unwrap_or_default())
            });
            queue.try_send(digest(changes)).ok()?;
            next += 1;
        }
    }
}

/// The digest of one revision. Each change is whether it deletes the key, and the key-value pair.
pub(super) fn digest(changes: impl Iterator<Item = (bool, KeyValue)>) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (is_delete, kv) in changes {
        // A stored tombstone has no mod revision.
        (is_delete, kv.key, kv.value, kv.create_revision, kv.version, kv.lease).hash(&mut hasher);
    }
    hasher.finish()
}
