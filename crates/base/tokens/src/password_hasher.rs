//! Password hashing with bcrypt, on threads of its own.
//!
//! To hash or verify a password takes about 50 ms of CPU time at the default cost. One processor is left free: on a
//! machine with n processors, n - 1 passwords are hashed at the same time, at a lower priority, and further logins
//! wait. So logins do not delay other calls.

use std::sync::Arc;

use bytes::Bytes;
use retcd_api::error::{Code, RpcError};
use tokio::sync::{Semaphore, oneshot};

/// bcrypt uses only this many bytes of a password.
pub(crate) const PASSWORD_BYTES_MAX: usize = 72;
/// Niceness, 0 to 19. With 5, a thread gets about a third of the CPU time of a normal one when both want to run.
const NICE: i32 = 5;

pub struct PasswordHasher {
    cost: u32,
    /// One permit per password that may be hashed at the same time.
    permits: Arc<Semaphore>,
}

impl PasswordHasher {
    /// `cost`: the binary logarithm of bcrypt's rounds, 4 to 31.
    pub fn new(cost: u32) -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        PasswordHasher {
            cost,
            permits: Arc::new(Semaphore::new(processors.saturating_sub(1).max(1))),
        }
    }

    /// # Errors
    /// The password is too long.
    pub async fn hash(&self, password: String) -> Result<String, RpcError> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(RpcError::PasswordTooLong);
        }
        let cost = self.cost;
        let hashed = self.run(move || bcrypt::hash_with_result(password, cost)).await?;
        let parts = hashed.map_err(|error| RpcError::other(Code::Unknown, error.to_string()))?;
        // The version that Go's bcrypt library writes.
        Ok(parts.format_for_version(bcrypt::Version::TwoA))
    }

    /// Whether the password has this hash. False for every password if the hash is invalid.
    pub async fn is_password(&self, password: String, hash: Bytes) -> Result<bool, RpcError> {
        // bcrypt does not look at what follows, so it would take every longer password that begins with the right one.
        if password.len() > PASSWORD_BYTES_MAX {
            return Ok(false);
        }
        let compare = move || {
            let hash = std::str::from_utf8(&hash).unwrap_or_default();
            bcrypt::verify(password, hash).unwrap_or(false)
        };
        self.run(compare).await
    }

    /// Waits for a permit and runs `work` on a new thread. A caller that is dropped while it waits leaves the queue.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RpcError> {
        let permit = self.permits.clone().acquire_owned().await.map_err(|_| RpcError::Stopped)?;
        let (done, result) = oneshot::channel();
        let started = std::thread::Builder::new().name("hash".to_owned()).spawn(move || {
            let _permit = permit;
            // Only on Linux this is the niceness of the thread, not of the process.
            if cfg!(target_os = "linux") {
                let _ = rustix::process::nice(NICE);
            }
            // The caller may have been dropped.
            let _ = done.send(work());
        });
        started.map_err(|error| RpcError::other(Code::Internal, error.to_string()))?;
        result.await.map_err(|_| RpcError::Stopped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_hashed_password_is_accepted() {
        let hasher = PasswordHasher::new(4);
        let hash = Bytes::from(hasher.hash("secret".into()).await.unwrap());
        assert!(hash.starts_with(b"$2a$04$"));
        assert!(hasher.is_password("secret".into(), hash.clone()).await.unwrap());
        assert!(!hasher.is_password("Secret".into(), hash).await.unwrap());
        assert!(!hasher.is_password(String::new(), Bytes::new()).await.unwrap());
        let longest = Bytes::from(hasher.hash("x".repeat(72)).await.unwrap());
        assert!(hasher.is_password("x".repeat(72), longest.clone()).await.unwrap());
        assert!(!hasher.is_password("x".repeat(73), longest).await.unwrap());
        let error = hasher.hash("x".repeat(73)).await.unwrap_err();
        assert_eq!(error.message(), "bcrypt: password length exceeds 72 bytes");
        // Hashed by Go's library.
        let hash =
            Bytes::from_static(b"$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga");
        assert!(hasher.is_password("allmine".into(), hash).await.unwrap());
    }
}
