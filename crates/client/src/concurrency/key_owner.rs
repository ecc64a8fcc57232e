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
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::lock_queue::{Joined, LockQueue};
use super::queue_requests::{self, Found, Place};
use super::requests::Requests;
use super::session::{Liveness, Session};
use crate::lease::shutdown::PendingWork;
use crate::{Client, Error, Get, Watch};

/// The pause after a failed search for a late key.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) enum Command {
    /// Puts or finds the key, and adds a user.
    Join { queue: LockQueue, value: Bytes, reply: oneshot::Sender<Result<Joined, Error>> },
    /// Adds a user of a key that was put earlier.
    Adopt(Place),
    /// Removes a user. The reply says whether its key still existed.
    /// `is_forced` deletes the key even if it has other users.
    Leave { place: Place, is_forced: bool, reply: Option<oneshot::Sender<Result<bool, Error>>> },
}

/// A shutdown waits for the commands of an adopted session. Otherwise a command would keep a
/// dropped session alive, and the shutdown would revoke a lease that belongs to another process.
type Queued = (Session, Command, Option<PendingWork>);

/// The command queues by key. A queue holds at most two commands for each attempt.
type Queues = Mutex<HashMap<Bytes, mpsc::UnboundedSender<Queued>>>;

/// The owners of a session's keys.
#[derive(Debug, Default)]
pub(super) struct KeyOwners(Arc<Queues>);

impl KeyOwners {
    /// Queues a command, which keeps the session alive until it has run.
    pub(super) fn send(&self, session: &Session, name: &Bytes, command: Command) {
        let mut queues = lock(&self.0);
        let queue = queues.entry(name.clone()).or_insert_with(|| {
            let (queue, commands) = mpsc::unbounded_channel();
            let owner = KeyOwner {
                client: session.client().without_timeout(),
                liveness: session.liveness(),
                name: name.clone(),
                users: 0,
                places: Vec::new(),
                has_pending_put: false,
            };
            session.runtime().spawn(owner.run(commands, Arc::downgrade(&self.0)));
            queue
        });
        // Fails only if the runtime has shut down. The lease then expires.
        let pending = session.is_adopted().then(|| session.client().holdings.pending_work());
        let _ = queue.send((session.clone(), command, pending));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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
    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Queued>, queues: Weak<Queues>) {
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
                let Some(queues) = queues.upgrade() else { return };
                let mut queues = lock(&queues);
                if commands.is_empty() {
                    queues.remove(&self.name);
                    return;
                }
            }
        }
    }

    async fn execute(&mut self, session: &Session, command: Command) {
        match command {
            Command::Join { reply, .. } if reply.is_closed() => {}
            Command::Join { queue, value, reply } => self.join(&queue, value, reply).await,
            Command::Adopt(place) => self.add_user(place),
            Command::Leave { place, is_forced, reply } => {
                self.users -= 1;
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
        session: &Session,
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
        session.depends_on(&self.name, removed.header);
        // An attempt whose response was lost may have deleted the key.
        Ok(removed.succeeded || requests.has_lost_response() && !session.is_done())
    }

    async fn join(
        &mut self,
        queue: &LockQueue,
        value: Bytes,
        reply: oneshot::Sender<Result<Joined, Error>>,
    ) {
        let (session, requests) = (queue.session(), self.requests());
        let found = queue_requests::join(&requests, queue.prefix(), session.lease(), value).await;
        self.has_pending_put |= requests.has_lost_response();
        session.depends_on(&self.name, requests.last_header());
        match found {
            Ok(Found { place, is_first, earlier_value }) => {
                self.add_user(place.clone());
                let joined = Joined { key: queue.guard(place), is_first, earlier_value };
                // Leave now, so that the next command sees no user that has gone.
                if let Err(Ok(joined)) = reply.send(Ok(joined)) {
                    joined.key.forget();
                    self.users -= 1;
                    self.delete_if_unused(session).await;
                }
            }
            Err(error) => {
                let may_exist = error.may_have_happened() || requests.has_lost_response();
                let _ = reply.send(Err(error));
                if self.users == 0 && may_exist {
                    let leave = queue_requests::leave(&requests, queue.prefix(), session.lease());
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

    async fn delete_if_unused(&mut self, session: &Session) {
        if self.users > 0 {
            return;
        }
        for place in std::mem::take(&mut self.places) {
            let requests = self.requests();
            self.liveness.unless_done(queue_requests::remove(&requests, place.removal())).await;
            session.depends_on(&self.name, requests.last_header());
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
