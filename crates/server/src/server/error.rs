//! The errors that end a member, or keep it from starting.

use std::io;

use retcd_ports::connection_limit;
use retcd_state_machine::backend::Failure;
use retcd_storage::{backend, data_dir};
use retcd_tokens as tokens;

use crate::background::Inconsistent;
use crate::lifeline::{Cancelled, Failed};
use crate::services::required_auth;
use crate::{bootstrap, encryption, exclusive_dir, member_profile, replacement};

/// Why a member does not start, or could not go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    DataDir(#[from] data_dir::Error),
    #[error(transparent)]
    Bootstrap(#[from] bootstrap::Error),
    #[error(transparent)]
    Failure(#[from] Failure),
    #[error(transparent)]
    Backend(#[from] backend::Error),
    #[error("start a thread: {0}")]
    Thread(#[source] io::Error),
    #[error(transparent)]
    Descriptors(#[from] connection_limit::TooLow),
    #[error(transparent)]
    Failed(Failed),
    #[error(transparent)]
    Inconsistent(#[from] Inconsistent),
    #[error(transparent)]
    Tokens(#[from] tokens::Error),
    #[error(transparent)]
    AuthFile(#[from] required_auth::InvalidFile),
    #[error(transparent)]
    ExclusiveDir(#[from] exclusive_dir::Error),
    #[error("--backup-url: {0}")]
    Backup(#[from] retcd_backup::Error),
    #[error(
        "{damage}; `etcdutl recover` creates a new cluster from what is intact in this data directory and in others"
    )]
    Unforced { damage: String },
    #[error(transparent)]
    OtherKind(#[from] member_profile::OtherKind),
    #[error(transparent)]
    Encryption(#[from] encryption::Error),
    #[error("--access-log: {0}")]
    AccessLog(#[from] retcd_config::logging::Error),
    #[error(transparent)]
    Replacement(#[from] replacement::Error),
}

impl From<Cancelled> for Error {
    fn from(cancelled: Cancelled) -> Self {
        Error::Bootstrap(cancelled.into())
    }
}

impl Error {
    /// Whether the error means that the member's files are damaged.
    pub(super) fn is_damage(&self) -> bool {
        match self {
            Error::Bootstrap(error) => error.is_damage(),
            Error::Failure(failure) => failure.is_damage,
            Error::Backend(error) => error.is_damage(),
            _ => false,
        }
    }
}
