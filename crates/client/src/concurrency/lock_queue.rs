//! The queue that locks, elections and barriers wait in: keys under a prefix, ordered by create revision.

use std::ops::Deref;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use retcd_api::etcdserverpb::{Compare, PutRequest};
use tokio::sync::{OwnedMutexGuard, watch};

use super::Error;
use super::key_owner::{KeyUser, Pending};
use super::queue_requests::{Connection, Found, Place};
use super::requests::Requests;
use super::session::Session;
use crate::backoff::exponential;
use crate::task::Task;
use crate::{Client, RpcError, Txn};

/// The longest pause after a failed check of a held key.
const CHECK_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The longest that the error for an ended session waits for the cluster.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The keys under a prefix, as a session sees them: it can have one of them.
#[derive(Debug, Clone)]
pub(super) struct LockQueue {
    session: Session,
    prefix: Bytes,
}

/// A user of the session's key in a queue. The key is deleted when its last user is dropped.
#[derive(Debug)]
pub(super) struct QueuedKey {
    queue: LockQueue,
    user: KeyUser,
}

/// A key that has had its turn while its session was alive. Every guard is made from one.
#[derive(Debug)]
pub(super) struct HeldKey {
    key: QueuedKey,
    /// The task that waits for the loss, and a channel that closes when it ends.
    loss: OnceLock<(Task<()>, watch::Receiver<()>)>,
}

/// What joining a queue has found.
#[derive(Debug)]
pub(super) struct Joined {
    pub(super) key: QueuedKey,
    /// Whether no older key is in the queue.
    pub(super) is_first: bool,
    /// The value that the key had, if this session was in the queue already.
    pub(super) earlier_value: Option<Bytes>,
}

impl LockQueue {
    /// The queue of all sessions that want `name`.
    pub(super) fn new(session: &Session, name: &[u8]) -> Self {
        LockQueue { session: session.clone(), prefix: [name, b"/"].concat().into() }
    }

    /// A queue under `prefix` for this session only, which may need several keys there. Its keys can wait for all older
    /// ones [under a prefix](QueuedKey::wait_until_first_under) of many such queues.
    pub(super) fn unique(session: &Session, prefix: &str) -> Self {
        let number = getrandom::u64().expect("the system has random numbers");
        LockQueue { session: session.clone(), prefix: format!("{prefix}/{number:x}-").into() }
    }

    pub(super) fn session(&self) -> &Session {
        &self.session
    }

    pub(super) fn prefix(&self) -> &Bytes {
        &self.prefix
    }

    /// Puts the session's key, or finds the one that it already has in this queue.
    pub(super) async fn join(&self, value: Bytes) -> Result<Joined, Error> {
        if self.session.is_done() {
            // Nothing would delete the key. A lease that is gone gets the error of etcd's client.
            let client = self.session.client().with_timeout(LOOKUP_TIMEOUT);
            let lease = Box::pin(client.lease_time_to_live(self.session.lease(), false)).await;
            let is_gone = lease.is_ok_and(|lease| lease.ttl < 0);
            let not_found = crate::Error::Rpc(RpcError::LeaseNotFound);
            return Err(if is_gone { not_found.into() } else { Error::SessionExpired });
        }
        let joined = wait_for(self.session.client(), self.session.keys.join(&self.prefix, value));
        let (user, Found { is_first, earlier_value, .. }) = joined.await?;
        Ok(Joined { key: QueuedKey { queue: self.clone(), user }, is_first, earlier_value })
    }

    /// Waits until no other task of the session has a turn in this queue.
    pub(super) async fn turn(&self) -> Result<OwnedMutexGuard<()>, Error> {
        tokio::select! {
            biased;
            turn = self.session.keys.turn(&self.prefix).lock_owned() => Ok(turn),
            () = self.session.done() => Err(Error::SessionExpired),
        }
    }

    pub(super) fn try_turn(&self) -> Result<OwnedMutexGuard<()>, Error> {
        let error = if self.session.is_done() { Error::SessionExpired } else { Error::Locked };
        self.session.keys.turn(&self.prefix).try_lock_owned().map_err(|_| error)
    }

    /// A key that was put earlier, maybe by another process with the same lease.
    pub(super) fn resume(&self, name: Bytes, create_revision: i64) -> HeldKey {
        let user = self.session.keys.adopt(Place { name, create_revision });
        HeldKey { key: QueuedKey { queue: self.clone(), user }, loss: OnceLock::new() }
    }
}

/// Waits for the reply of a key's owner, for at most the client's timeout.
async fn wait_for<T>(client: &Client, reply: Pending<T>) -> Result<T, Error> {
    client.in_time(async { reply.await.ok().transpose() }).await?.ok_or(Error::SessionExpired)
}

impl QueuedKey {
    pub(super) fn name(&self) -> &Bytes {
        &self.user.place.name
    }

    pub(super) fn session(&self) -> &Session {
        &self.queue.session
    }

    pub(super) fn create_revision(&self) -> i64 {
        self.user.place.create_revision
    }

    /// The condition that the key still exists.
    pub(super) fn exists(&self) -> Compare {
        self.user.place.exists()
    }

    /// Waits until no older key is in the queue.
    pub(super) async fn wait_until_first(&self) -> Result<(), Error> {
        self.wait_until_first_under(&self.queue.prefix).await
    }

    /// Waits until no older key is left under `prefix`.
    pub(super) async fn wait_until_first_under(&self, prefix: &Bytes) -> Result<(), Error> {
        let requests = self.session().requests();
        let waiting = async {
            self.user.place.wait_for_older_keys(&requests, prefix).await?;
            // The key itself may have been deleted meanwhile.
            self.user.place.is_queued(&requests).await
        };
        match self.session().liveness().unless_done(Box::pin(waiting)).await.transpose()? {
            Some(true) => Ok(()),
            Some(false) | None => Err(Error::SessionExpired),
        }
    }

    /// Takes the key's turn. The lease of a session that has ended or is not renewed may expire at
    /// any moment, although the key still exists.
    pub(super) async fn hold(self) -> Result<HeldKey, Error> {
        let is_alive = self.session().liveness().until_certain().await;
        if is_alive {
            Ok(HeldKey { key: self, loss: OnceLock::new() })
        } else {
            Err(Error::SessionExpired)
        }
    }

    /// Replaces the value. Returns `false` if the key does not exist any more.
    pub(super) async fn set(&self, value: Bytes) -> Result<bool, Error> {
        let put = PutRequest {
            key: self.name().clone(),
            value,
            lease: self.session().lease(),
            ..Default::default()
        };
        let request = Txn::new().when(self.exists()).put(put).into_request();
        Ok(self.session().client().txn(request).await?.succeeded)
    }

    /// Deletes the key, unless it has other users. Returns `false` if it no longer existed. After an
    /// error the deletion is retried in the background.
    pub(super) async fn release(self) -> Result<bool, Error> {
        let client = self.session().client().for_release(&self.session().liveness());
        wait_for(&client, self.user.release()).await
    }
}

impl HeldKey {
    pub(super) async fn release(self) -> Result<bool, Error> {
        self.key.release().await
    }

    /// Resolves when the key is deleted or released, or its lease may have expired.
    pub(super) fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let session = self.session();
        let (_, loss) = self.loss.get_or_init(|| {
            let (sender, loss) = watch::channel(());
            let (requests, place) = (session.requests(), self.user.place.clone());
            let (liveness, is_adopted) = (session.liveness(), session.keys.lease.is_adopted);
            let _entered = session.runtime().enter();
            let task = Task::spawn(async move {
                let expiry = async {
                    // An adopted lease has no deadline before its first renewal.
                    if !is_adopted || liveness.clone().until_certain().await {
                        liveness.until_uncertain().await;
                    }
                };
                tokio::select! {
                    () = expiry => {}
                    () = until_deleted(&requests, &place) => {}
                }
                drop(sender);
            });
            (task, loss)
        });
        let mut loss = loss.clone();
        async move { _ = loss.changed().await }
    }
}

async fn until_deleted(requests: &Requests, place: &Place) {
    for failures in 1.. {
        if let Ok(is_queued) = place.is_queued(requests).await {
            if !is_queued {
                return;
            }
            // This also ends after a compaction, so only the next read decides.
            let next = requests.last_header().map_or(0, |header| header.revision) + 1;
            if requests.deletion(place.name.clone(), next).await.is_ok() {
                continue;
            }
        }
        tokio::time::sleep(exponential(failures, CHECK_PAUSE_MAX)).await;
    }
}

impl Deref for HeldKey {
    type Target = QueuedKey;

    fn deref(&self) -> &QueuedKey {
        &self.key
    }
}
