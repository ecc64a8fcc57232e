//! A lock across processes.

use bytes::Bytes;
use retcd_api::etcdserverpb::Compare;
use tokio::sync::OwnedMutexGuard;

use super::lock_queue::{HeldKey, Joined, LockQueue};
use super::{Error, Session};

/// A named lock, as in Go's `concurrency.Mutex`.
///
/// Unlike in Go, tasks that share a session exclude each other too. So the mutex is not reentrant: a
/// task that locks it twice waits for itself.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use retcd_client::concurrency::{Mutex, Session};
/// use retcd_client::Client;
///
/// let session = Session::start(&Client::builder(["127.0.0.1:2379"]).build()?).await?;
/// let locked = Mutex::new(&session, "jobs").lock().await?;
/// println!("everything we write carries the token {}", locked.fencing_token());
/// locked.unlock().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Mutex {
    queue: LockQueue,
}

/// A mutex that is held. Dropping it releases it in the background; [`Self::unlock`] waits for that.
#[derive(Debug)]
#[must_use = "the mutex is released when this is dropped"]
pub struct Locked {
    key: HeldKey,
    /// Dropped after `key`, so that the next task puts a new key behind the waiters of other sessions.
    _turn: Option<OwnedMutexGuard<()>>,
}

impl Mutex {
    /// The mutex `name`. Names are prefixes of keys: a waiter for `a` also waits for the owners of `a/b`.
    pub fn new(session: &Session, name: &str) -> Self {
        Self::from_bytes(session, name.as_bytes())
    }

    /// As [`Self::new`], for a name that need not be UTF-8.
    pub fn from_bytes(session: &Session, name: &[u8]) -> Self {
        Mutex { queue: LockQueue::new(session, name) }
    }

    /// Waits for the mutex. Dropping the future leaves the queue, so a time limit goes around it.
    ///
    /// # Errors
    /// [`Error::SessionExpired`] when the session ends while waiting.
    pub async fn lock(&self) -> Result<Locked, Error> {
        let turn = self.queue.turn().await?;
        let Joined { key, is_first, .. } = self.queue.join(Bytes::new()).await?;
        if !is_first {
            key.wait_until_first().await?;
        }
        Ok(Locked::new(key.hold().await?, Some(turn)))
    }

    /// Takes the mutex if it is free.
    ///
    /// # Errors
    /// [`Error::Locked`] when it is not.
    pub async fn try_lock(&self) -> Result<Locked, Error> {
        let turn = self.queue.try_turn()?;
        let Joined { key, is_first, .. } = self.queue.join(Bytes::new()).await?;
        if is_first {
            return Ok(Locked::new(key.hold().await?, Some(turn)));
        }
        key.release().await?;
        Err(Error::Locked)
    }
}

impl Locked {
    pub(super) fn new(key: HeldKey, turn: Option<OwnedMutexGuard<()>>) -> Self {
        Locked { key, _turn: turn }
    }

    /// The key that stands for the ownership.
    pub fn key(&self) -> &Bytes {
        self.key.name()
    }

    /// A number that is higher for each further owner: the create revision of [`Self::key`]. Storage that remembers
    /// the highest one it has seen can refuse owners that do not know yet that they have lost the mutex.
    pub fn fencing_token(&self) -> i64 {
        self.key.create_revision()
    }

    /// The condition that the mutex is still held, for a transaction that must not happen otherwise.
    pub fn is_owner(&self) -> Compare {
        self.key.exists()
    }

    /// Waits until another owner may have the mutex: its key was deleted, or its lease was not
    /// renewed in time. The future may be dropped, and this called again.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        self.key.lost()
    }

    /// Releases the mutex. Ends within the session's TTL.
    ///
    /// # Errors
    /// [`Error::SessionExpired`] when it had been lost before. After any other error the release is tried on in the
    /// background.
    pub async fn unlock(self) -> Result<(), Error> {
        if self.key.release().await? { Ok(()) } else { Err(Error::SessionExpired) }
    }
}
