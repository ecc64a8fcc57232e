//! Local failures of the database.

use std::fmt::Display;

/// A local failure of the disk, or damaged data on it. It is never sent to a client: it stops the member.
#[derive(Debug, thiserror::Error)]
#[error("backend: {message}")]
pub struct Failure {
    pub message: String,
    /// What is on the disk is not what was written. Another copy of it would help.
    pub is_damage: bool,
}

impl Failure {
    pub fn new(message: impl Into<String>) -> Self {
        Failure { message: message.into(), is_damage: false }
    }

    /// The backend has returned something other than what was written.
    pub(crate) fn damage(message: impl Into<String>) -> Self {
        Failure::new(message).with_damage(true)
    }

    /// The cause is part of the message, so that every log line and error that shows the failure names it.
    pub fn because(context: impl Display, cause: impl Display) -> Self {
        Failure::new(format!("{context}: {cause}"))
    }

    #[must_use]
    pub fn with_damage(self, is_damage: bool) -> Self {
        Failure { is_damage, ..self }
    }
}
