//! A read-write lock across processes.

use bytes::Bytes;

use super::lock_queue::LockQueue;
use super::{Error, Locked, Session};

/// A named lock for many readers or one writer, as in Go's package `recipes`.
///
/// First come, first served: a reader waits for the writers who came before it, a writer for everybody who did. So
/// neither starves. Each call joins the queue separately, also within one session: a task that holds the lock for reading and
/// wants it for writing waits for itself.
///
/// ```no_run
/// # async fn example(client: retcd_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use retcd_client::concurrency::{RwMutex, Session};
///
/// let session = Session::start(&client).await?;
/// let config = RwMutex::new(&session, "config");
/// let reading = config.read().await?;
/// reading.unlock().await?;
/// let writing = config.write().await?;
/// println!("everything we write carries the token {}", writing.fencing_token());
/// writing.unlock().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct RwMutex {
    session: Session,
    name: String,
}

impl RwMutex {
    /// The lock `name`.
    pub fn new(session: &Session, name: &str) -> Self {
        RwMutex { session: session.clone(), name: name.to_owned() }
    }

    /// Waits until no writer is before us. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// [`Error::SessionExpired`] when the session ends while waiting.
    pub async fn read(&self) -> Result<Locked, Error> {
        self.lock("read", &format!("{}/write", self.name).into()).await
    }

    /// Waits until the lock is acquired. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// [`Error::SessionExpired`] when the session ends while waiting.
    pub async fn write(&self) -> Result<Locked, Error> {
        self.lock("write", &format!("{}/", self.name).into()).await
    }

    async fn lock(&self, kind: &str, others: &Bytes) -> Result<Locked, Error> {
        let queue = LockQueue::unique(&self.session, &format!("{}/{kind}", self.name));
        let key = queue.join(Bytes::new()).await?.key;
        key.wait_until_first_under(others).await?;
        Ok(Locked::new(key.hold().await?, None))
    }
}
