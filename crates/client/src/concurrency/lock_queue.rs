//! The queue that locks, elections and barriers wait in: keys under a prefix, ordered by create revision.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;
use retcd_api::etcdserverpb::{Compare, PutRequest};
use tokio::sync::oneshot;

use super::Error;
use super::key_owner::Command;
use super::queue_requests::{Place, key_of};
use super::session::Session;
use crate::{RpcError, Txn};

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
    place: Place,
    is_released: bool,
    is_resumed: bool,
}

/// A key that has had its turn while its session was alive. Every guard is made from one.
#[derive(Debug)]
pub(super) struct HeldKey(QueuedKey);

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
        // Each `RandomState` hashes differently.
        let number = RandomState::new().build_hasher().finish();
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
        let (reply, joined) = oneshot::channel();
        let name = key_of(&self.prefix, self.session.lease());
        self.send(&name, Command::Join { queue: self.clone(), value, reply });
        self.wait_for(joined).await
    }

    /// A key that was put earlier, maybe by another process with the same lease.
    pub(super) fn resume(&self, name: Bytes, create_revision: i64) -> HeldKey {
        let place = Place { name, create_revision };
        self.send(&place.name, Command::Adopt(place.clone()));
        HeldKey(QueuedKey { queue: self.clone(), place, is_released: false, is_resumed: true })
    }

    /// A user that the key's owner has counted.
    pub(super) fn guard(&self, place: Place) -> QueuedKey {
        QueuedKey { queue: self.clone(), place, is_released: false, is_resumed: false }
    }

    fn send(&self, name: &Bytes, command: Command) {
        self.session.key_owners().send(&self.session, name, command);
    }

    /// Waits for the owner's reply, for at most the client's timeout.
    async fn wait_for<T>(
        &self,
        reply: oneshot::Receiver<Result<T, crate::Error>>,
    ) -> Result<T, Error> {
        let reply = self.session.client().in_time(async { reply.await.ok().transpose() }).await?;
        reply.ok_or(Error::SessionExpired)
    }
}

impl QueuedKey {
    pub(super) fn name(&self) -> &Bytes {
        &self.place.name
    }

    pub(super) fn session(&self) -> &Session {
        &self.queue.session
    }

    pub(super) fn create_revision(&self) -> i64 {
        self.place.create_revision
    }

    /// The condition that the key still exists.
    pub(super) fn exists(&self) -> Compare {
        self.place.exists()
    }

    /// Waits until no older key is in the queue.
    pub(super) async fn wait_until_first(&self) -> Result<(), Error> {
        self.wait_until_first_under(&self.queue.prefix).await
    }

    /// Waits until no older key is left under `prefix`.
    pub(super) async fn wait_until_first_under(&self, prefix: &Bytes) -> Result<(), Error> {
        let requests = self.session().requests();
        let waiting = async {
            self.place.wait_for_older_keys(&requests, prefix).await?;
            // The key itself may have been deleted meanwhile.
            self.place.is_queued(&requests).await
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
        if is_alive { Ok(HeldKey(self)) } else { Err(Error::SessionExpired) }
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

    /// Drops this without notifying the key's owner.
    pub(super) fn forget(mut self) {
        self.is_released = true;
    }

    /// Deletes the key, unless it has other users. Returns `false` if it no longer existed. After an
    /// error the deletion is retried in the background.
    pub(super) async fn release(mut self) -> Result<bool, Error> {
        let (reply, released) = oneshot::channel();
        self.is_released = true;
        self.queue.send(
            self.name(),
            Command::Leave {
                place: self.place.clone(),
                is_forced: self.is_resumed,
                reply: Some(reply),
            },
        );
        self.queue.wait_for(released).await
    }
}

impl HeldKey {
    pub(super) async fn release(self) -> Result<bool, Error> {
        self.0.release().await
    }
}

impl Deref for HeldKey {
    type Target = QueuedKey;

    fn deref(&self) -> &QueuedKey {
        &self.0
    }
}

impl Drop for QueuedKey {
    fn drop(&mut self) {
        if !self.is_released {
            self.queue.send(
                self.name(),
                Command::Leave { place: self.place.clone(), is_forced: false, reply: None },
            );
        }
    }
}
