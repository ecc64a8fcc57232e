//! [`Connection`]: the client of a store, which is built again after a failure.
//!
//! An agent may have renewed the credentials in their file, or a token may have been revoked.

use std::sync::Arc;
use std::time::Duration;

use object_store::ObjectStore;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cause::is_about_credentials;

/// Building a client reads files, and may ask for a new token.
const REOPEN_INTERVAL: Duration = Duration::from_secs(5);

type Objects = Arc<dyn ObjectStore>;
type Reopen = Box<dyn Fn() -> Option<Objects> + Send + Sync>;

pub(super) struct Connection {
    /// With the time at which it was last built again.
    objects: Mutex<(Objects, Option<Instant>)>,
    reopen: Reopen,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.objects().fmt(f)
    }
}

impl Connection {
    pub(super) fn new(objects: Objects, reopen: Reopen) -> Self {
        Connection { objects: Mutex::new((objects, None)), reopen }
    }

    /// A store without credentials.
    pub(super) fn fixed(objects: Objects) -> Self {
        Connection::new(objects, Box::new(|| None))
    }

    pub(super) fn objects(&self) -> Objects {
        self.objects.lock().0.clone()
    }

    /// Makes a request. A failure rebuilds the client for later requests. This request is repeated,
    /// once, only if the store has refused the credentials.
    pub(super) async fn request<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        request: impl Fn(Objects) -> F,
    ) -> object_store::Result<T> {
        let used = self.objects();
        match request(used.clone()).await {
            Err(error) if !matches!(error, object_store::Error::NotFound { .. }) => {
                match self.newer_than(&used).filter(|_| is_about_credentials(&error)) {
                    Some(objects) => request(objects).await,
                    None => Err(error),
                }
            }
            result => result,
        }
    }

    fn newer_than(&self, used: &Objects) -> Option<Objects> {
        let (objects, reopened) = &mut *self.objects.lock();
        if Arc::ptr_eq(objects, used) {
            if reopened.is_some_and(|at| at.elapsed() < REOPEN_INTERVAL) {
                return None;
            }
            *reopened = Some(Instant::now());
            *objects = (self.reopen)()?;
        }
        Some(objects.clone())
    }
}
