//! The task that owns one key of a session in a lock queue.
//!
//! All attempts and guards of a session for one lock share one key. They send commands to its
//! owner, which runs them in order and never stops in the middle of a request.
//!
//! Invariants
//! - the key is deleted only while it has no user, unless a resumed leadership resigns;
//! - a user is added only between deletions;
//! - a deletion names the create revision, so a late duplicate cannot delete a newer key;
//! - a put that got no response may create the key at any later time, for instance when a frozen
//!   member resumes. After such a put the owner stays until the session ends, and deletes the key
//!   whenever it appears without a user.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::queue_requests::{self, Found, Place, key_of};
use super::requests::Requests;
use crate::lease::holdings::PendingWork;
use crate::lease::liveness::Liveness;
use crate::lease::session_lease::RenewedLease;
use crate::locking::lock;
use crate::{Client, Error, Get, Watch};

/// The pause after a failed search for a late key.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

type Reply<T> = oneshot::Sender<Result<T, Error>>;
/// Closes without a result only if the session's runtime has ended.
pub(super) type Pending<T> = oneshot::Receiver<Result<T, Error>>;

enum Command {
    /// Puts or finds the key, and adds a user.
    Join { prefix: Bytes, value: Bytes, reply: Reply<(KeyUser, Found)> },
    /// Adds a user of a key that was put earlier.
    Adopt(Place),
    /// Removes a user. The reply says whether its key still existed.
    /// `is_forced` deletes the key even if it has other users.
    Leave { place: Place, is_forced: bool, reply: Option<Reply<bool>> },
}

/// A shutdown waits for the commands of an adopted session. Otherwise a command would keep a
/// dropped session alive, and the shutdown would revoke a lease that belongs to another process.
type Queued = (Arc<SessionKeys>, Command, Option<PendingWork>);

/// A session's lease, and the owners of its keys.
#[derive(Debug)]
pub(super) struct SessionKeys {
    pub(super) lease: RenewedLease,
    /// The command queues by key. A queue holds at most two commands for each attempt.
    queues: Mutex<HashMap<Bytes, mpsc::UnboundedSender<Queued>>>,
    /// The cluster sees one key per session and mutex, so the session's tasks take turns here.
    turns: Mutex<HashMap<Bytes, Weak<tokio::sync::Mutex<()>>>>,
}

/// A user that the key's owner has counted. The key is deleted when its last user is dropped.
#[derive(Debug)]
pub(super) struct KeyUser {
    keys: Arc<SessionKeys>,
    pub(super) place: Place,
    is_released: bool,
    is_adopted: bool,
}

impl SessionKeys {
    pub(super) fn new(lease: RenewedLease) -> Arc<Self> {
        Arc::new(SessionKeys { lease, queues: Mutex::default(), turns: Mutex::default() })
    }

    /// The local lock of the tasks that want the queue under `prefix` for themselves.
    pub(super) fn turn(&self, prefix: &Bytes) -> Arc<tokio::sync::Mutex<()>> {
        let mut turns = lock(&self.turns);
        if turns.len() == turns.capacity() {
            turns.retain(|_, turn| turn.strong_count() > 0);
        }
        let known = turns.entry(prefix.clone()).or_default();
        let turn = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&turn);
        turn
    }

    pub(super) fn join(
        self: &Arc<Self>,
        prefix: &Bytes,
        value: Bytes,
    ) -> Pending<(KeyUser, Found)> {
        let (reply, joined) = oneshot::channel();
        let name = key_of(prefix, self.lease.id);
        self.send(&name, Command::Join { prefix: prefix.clone(), value, reply });
        joined
    }

    pub(super) fn adopt(self: &Arc<Self>, place: Place) -> KeyUser {
        self.send(&place.name, Command::Adopt(place.clone()));
        KeyUser { keys: self.clone(), place, is_released: false, is_adopted: true }
    }

    /// Queues a command, which keeps the session alive until it has run.
    fn send(self: &Arc<Self>, name: &Bytes, command: Command) {
        let (lease, mut queues) = (&self.lease, lock(&self.queues));
        let queue = queues.entry(name.clone()).or_insert_with(|| {
            let (queue, commands) = mpsc::unbounded_channel();
            let owner = KeyOwner {
                client: lease.client.without_timeout(),
                liveness: lease.liveness.clone(),
                name: name.clone(),
                users: 0,
                places: Vec::new(),
                has_pending_put: false,
            };
            lease.runtime.spawn(owner.run(commands, Arc::downgrade(self)));
            queue
        });
        // Fails only if the runtime has shut down. The lease then expires.
        let pending = lease.is_adopted.then(|| lease.client.holdings.pending_work());
        let _ = queue.send((self.clone(), command, pending));
    }
}

impl KeyUser {
    pub(super) fn release(mut self) -> Pending<bool> {
        let (reply, released) = oneshot::channel();
        self.leave(self.is_adopted, Some(reply));
        released
    }

    fn leave(&mut self, is_forced: bool, reply: Option<Reply<bool>>) {
        if !std::mem::replace(&mut self.is_released, true) {
            let place = self.place.clone();
            self.keys.send(&self.place.name, Command::Leave { place, is_forced, reply });
        }
    }
}

impl Drop for KeyUser {
    fn drop(&mut self) {
        self.leave(false, None);
    }
}

struct KeyOwner {
    client: Client,
    liveness: Liveness,
    name: Bytes,
    users: usize,
    /// The generations of the key that the users have got. There are several only if another client
    /// has deleted the key.
    places: Vec<Place>,
    has_pending_put: bool,
}

impl KeyOwner {
    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Queued>, keys: Weak<SessionKeys>) {
        loop {
            tokio::select! {
                biased;
                command = commands.recv() => {
                    let Some((session, command, pending)) = command else { return };
                    Box::pin(self.execute(&session, command)).await;
                    drop((session, pending));
                }
                place = Box::pin(self.late_key()), if self.has_pending_put && self.users == 0 => {
                    tracing::debug!(key = ?self.name, "deleting a lock key that a late request has put");
                    let requests = self.requests();
                    let removal = queue_requests::remove(&requests, place.removal());
                    self.has_pending_put = self.liveness.unless_done(removal).await.is_some();
                    tokio::time::sleep(RETRY_PAUSE / 4).await;
                }
            }
            if self.users == 0 && !self.has_pending_put {
                assert!(self.places.is_empty(), "a key without users was deleted");
                let Some(keys) = keys.upgrade() else { return };
                let mut queues = lock(&keys.queues);
                if commands.is_empty() {
                    queues.remove(&self.name);
                    return;
                }
            }
        }
    }

    async fn execute(&mut self, session: &Arc<SessionKeys>, command: Command) {
        match command {
            Command::Join { reply, .. } if reply.is_closed() => {}
            Command::Join { prefix, value, reply } => {
                self.join(session, &prefix, value, reply).await;
            }
            Command::Adopt(place) => self.add_user(place),
            Command::Leave { place, is_forced, reply } => {
                self.users =
                    self.users.checked_sub(1).expect("a user leaves once, after it was added");
                if let Some(reply) = reply {
                    let _ = reply.send(self.release(session, &place, is_forced).await);
                }
                self.delete_if_unused(session).await;
            }
        }
    }

    /// Deletes the key unless it has users. Returns whether it existed.
    async fn release(
        &mut self,
        session: &Arc<SessionKeys>,
        place: &Place,
        is_forced: bool,
    ) -> Result<bool, Error> {
        let requests = self.requests();
        if self.users > 0 && !is_forced {
            return self
                .liveness
                .unless_done(place.is_queued(&requests))
                .await
                .unwrap_or(Ok(false));
        }
        let removed = requests.until_answered(place.removal()).await?;
        self.places.retain(|other| other != place);
        session.lease.depends_on(&self.name, removed.header);
        // An attempt whose response was lost may have deleted the key.
        Ok(removed.succeeded || requests.has_lost_response() && !self.liveness.is_done())
    }

    async fn join(
        &mut self,
        session: &Arc<SessionKeys>,
        prefix: &Bytes,
        value: Bytes,
        reply: Reply<(KeyUser, Found)>,
    ) {
        let requests = self.requests();
        let found = queue_requests::join(&requests, prefix, session.lease.id, value).await;
        self.has_pending_put |= requests.has_lost_response();
        session.lease.depends_on(&self.name, requests.last_header());
        match found {
            Ok(found) => {
                let (keys, place) = (session.clone(), found.place.clone());
                self.add_user(place.clone());
                let user = KeyUser { keys, place, is_released: false, is_adopted: false };
                // Leave now, so that the next command sees no user that has gone.
                if let Err(Ok((mut user, _))) = reply.send(Ok((user, found))) {
                    user.is_released = true;
                    self.users -= 1;
                    self.delete_if_unused(session).await;
                }
            }
            Err(error) => {
                let may_exist = error.may_have_happened() || requests.has_lost_response();
                let _ = reply.send(Err(error));
                if self.users == 0 && may_exist {
                    let leave = queue_requests::leave(&requests, prefix, session.lease.id);
                    self.liveness.unless_done(leave).await;
                }
            }
        }
    }

    fn add_user(&mut self, place: Place) {
        self.users += 1;
        if !self.places.contains(&place) {
            self.places.push(place);
        }
    }

    async fn delete_if_unused(&mut self, session: &Arc<SessionKeys>) {
        if self.users > 0 {
            return;
        }
        for place in std::mem::take(&mut self.places) {
            let requests = self.requests();
            self.liveness.unless_done(queue_requests::remove(&requests, place.removal())).await;
            session.lease.depends_on(&self.name, requests.last_header());
        }
    }

    /// Waits until the key exists.
    async fn late_key(&self) -> Place {
        loop {
            if let Ok(reply) = self.client.range(Get::key(self.name.clone())).await {
                if let Some(kv) = reply.kvs.first() {
                    return Place { name: self.name.clone(), create_revision: kv.create_revision };
                }
                let (watch, header) =
                    (Watch::key(self.name.clone()), reply.header.unwrap_or_default());
                if self.client.watch_after(watch, &header).next().await.is_ok() {
                    continue;
                }
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    fn requests(&self) -> Requests {
        Requests::new(&self.client, self.liveness.clone())
    }
}
