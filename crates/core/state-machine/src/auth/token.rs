//! Simple tokens and their users.
//!
//! A token is the random letters of its log entry, a dot, and the index before that entry: so every member knows it
//! once it has applied the entry, and all are different. Each member measures the lifetime by its own clock, and each
//! use of a token starts it again there. Tokens are not stored on disk.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Minimum time between two searches for expired tokens.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Tokens {
    ttl: Duration,
    by_token: BTreeMap<String, Token>,
    sweep_due: Duration,
}

#[derive(Debug)]
struct Token {
    user: String,
    /// Atomic, so that calls can use a token at the same time.
    expires_at_ms: AtomicU64,
}

impl Tokens {
    pub(crate) fn new(ttl: Duration) -> Self {
        Tokens { ttl, by_token: BTreeMap::new(), sweep_due: Duration::ZERO }
    }

    /// Gives a token to a user. `now` is any monotonic time, the same clock in all calls.
    pub(crate) fn assign(&mut self, user: &str, token: String, now: Duration) {
        if now >= self.sweep_due {
            self.sweep_due = now + SWEEP_INTERVAL;
            self.by_token.retain(|_, token| *token.expires_at_ms.get_mut() > millis(now));
        }
        let expires_at_ms = millis(now.saturating_add(self.ttl)).into();
        self.by_token.insert(token, Token { user: user.to_owned(), expires_at_ms });
    }

    /// The user of a token, whose lifetime starts again.
    pub(crate) fn user(&self, token: &str, now: Duration) -> Option<String> {
        let found = self.by_token.get(token)?;
        if found.expires_at_ms.load(Ordering::Relaxed) <= millis(now) {
            return None;
        }
        found.expires_at_ms.fetch_max(millis(now.saturating_add(self.ttl)), Ordering::Relaxed);
        Some(found.user.clone())
    }

    /// Revokes the tokens of all users for whom `keep` is false.
    pub(crate) fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.by_token.retain(|_, token| keep(&token.user));
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_use_extends_the_lifetime_of_a_token() {
        let seconds = Duration::from_secs;
        let mut tokens = Tokens::new(seconds(10));
        tokens.assign("alice", "a.1".into(), seconds(0));
        assert_eq!(tokens.user("a.1", seconds(9)).as_deref(), Some("alice"));
        assert_eq!(tokens.user("a.1", seconds(18)).as_deref(), Some("alice"));
        assert_eq!(tokens.user("a.1", seconds(28)), None);
        assert_eq!(tokens.user("a.2", seconds(28)), None);
    }

    #[test]
    fn expired_tokens_are_removed_and_others_revoked_by_user() {
        let seconds = Duration::from_secs;
        let mut tokens = Tokens::new(seconds(10));
        tokens.assign("alice", "a.1".into(), seconds(0));
        tokens.assign("bob", "b.2".into(), seconds(5));
        tokens.assign("bob", "b.3".into(), seconds(11));
        assert_eq!(tokens.by_token.len(), 2);
        tokens.retain(|user| user != "bob");
        assert!(tokens.by_token.is_empty());
    }
}
