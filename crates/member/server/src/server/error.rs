//! The errors that end a member, or keep it from starting.

use std::io;

use retcd_ports::connection_limit;
use retcd_startup::lifeline::{Cancelled, Failed};
use retcd_startup::{auth_file, exclusive_dir, files, member_profile};
use retcd_storage::data_dir;
use retcd_storage_thread::encryption;
use retcd_tokens as tokens;

use crate::corruption::at_start::InitialCheckError;

/// Why a member does not start, or could not go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    DataDir(#[from] data_dir::Error),
    #[error(transparent)]
    Files(#[from] files::Error),
    #[error(transparent)]
    Cancelled(#[from] Cancelled),
    #[error("start a thread: {0}")]
    Thread(#[source] io::Error),
    #[error(transparent)]
    Descriptors(#[from] connection_limit::TooLow),
    #[error(transparent)]
    Failed(Failed),
    #[error(transparent)]
    Inconsistent(#[from] InitialCheckError),
    #[error(transparent)]
    Tokens(#[from] tokens::Error),
    #[error(transparent)]
    AuthFile(#[from] auth_file::InvalidFile),
    #[error(transparent)]
    ExclusiveDir(#[from] exclusive_dir::Error),
    #[error("--backup-url: {0}")]
    Backup(#[from] retcd_backup::Error),
    #[error(transparent)]
    OtherKind(#[from] member_profile::OtherKind),
    #[error(transparent)]
    Encryption(#[from] encryption::Error),
    #[error("--access-log: {0}")]
    AccessLog(#[from] retcd_config::logging::Error),
}
