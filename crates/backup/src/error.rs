use std::path::PathBuf;

use retcd_state_machine::backend::Failure;

/// Why a backup cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{location:?} is not a valid backup location: {reason}")]
    Location { location: String, reason: String },

    #[error("cannot {operation} {name}: {}", crate::store::cause(.source))]
    Store { operation: &'static str, name: String, source: object_store::Error },

    #[error("{name} is damaged: {reason}")]
    Damaged { name: String, reason: &'static str },

    #[error("the backup is encrypted: pass its key with --backup-key-file")]
    Encrypted,

    #[error(
        "{name} was encrypted with another key: add that key to --backup-key-file, after the newest one"
    )]
    OtherKey { name: String },

    #[error(
        "{name} is not encrypted, so with a key it is not trusted: --allow-unencrypted restores data from before the \
             backup was encrypted"
    )]
    Unencrypted { name: String },

    #[error(
        "{location} is not mounted, and the backup was on a file system of its own: mount it, or run `etcdutl backup init {location}` to begin one here"
    )]
    NotMounted { location: String },

    #[error(
        "the backup of this cluster is not at {location} any more: mount or restore it, or run `etcdutl backup init {location}` to begin a new one here"
    )]
    Gone { location: String },

    #[error("{} is not a valid key file: it needs 32 bytes (raw, hex or base64), followed by any older keys in the same form", path.display())]
    KeyFile { path: PathBuf },

    #[error("cannot {operation} {}: {source}", path.display())]
    Io { operation: &'static str, path: PathBuf, source: std::io::Error },

    #[error("there is no backup at {location}")]
    Nothing { location: String },

    #[error("there are backups of several clusters ({clusters}): choose one with --cluster")]
    SeveralClusters { clusters: String },

    #[error("the backup does not reach that far back: it begins at revision {revision}")]
    TooEarly { revision: i64 },

    #[error("the backup ends at revision {revision}")]
    TooLate { revision: i64 },

    #[error("the backup has no deletion of {key}")]
    NeverDeleted { key: String },

    #[error("this member has not caught up with its cluster")]
    Behind,

    #[error("the copy is not needed any more")]
    GivenUp,

    #[error("a part of the backup cannot be {0}")]
    Seal(&'static str),

    #[error("cannot read the member's database: {0}")]
    Source(String),

    #[error(transparent)]
    Conversion(#[from] retcd_conversion::Error),

    #[error(transparent)]
    Failure(#[from] Failure),
}

impl Error {
    /// The member must not write, and trying again changes nothing until it is given the key.
    pub(crate) fn is_about_keys(&self) -> bool {
        matches!(self, Error::Encrypted | Error::OtherKey { .. })
    }

    pub(crate) fn io(
        operation: &'static str,
        path: &std::path::Path,
    ) -> impl FnOnce(std::io::Error) -> Error {
        let path = path.to_owned();
        move |source| Error::Io { operation, path, source }
    }
}
