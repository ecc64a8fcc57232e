//! The keys of encrypted data directories, by the same flags as those of a member.

use retcd_command_line::{Failure, Flag, Invocation};
use retcd_storage::backend::LmdbBackend;
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::{Keys, Source};
use retcd_storage::fs::RealFs;
use retcd_storage::wal;

pub(crate) const KEY_FILE: Flag = Flag::text(
    "encryption-key-file",
    "",
    "file with the keys for encryption at rest; the first encrypts a new data directory",
);
pub(crate) const KEY_COMMAND: Flag =
    Flag::text("encryption-key-command", "", "command that prints the keys for encryption at rest")
        .secret();

/// None without these flags.
pub(crate) fn read(invocation: &Invocation) -> Result<Keys, Failure> {
    let (file, command) =
        (invocation.flags.text(KEY_FILE.name), invocation.flags.text(KEY_COMMAND.name));
    if !file.is_empty() && !command.is_empty() {
        let message =
            format!("--{} and --{} cannot be used together", KEY_FILE.name, KEY_COMMAND.name);
        return Err(Failure::bad_args(message));
    }
    let list = Source::of(file, command).map(|source| source.read()).transpose();
    Ok(Keys::new(&list.map_err(|error| Failure::error(&error))?.unwrap_or_default()))
}

/// Refuses a data directory of which anything could not be read with these keys.
pub(crate) fn check(layout: &Layout, keys: &Keys) -> Result<(), Failure> {
    wal::check_keys(&RealFs, &layout.wal_dir(), keys).map_err(|error| Failure::error(&error))?;
    LmdbBackend::check_keys(&layout.backend_path(), keys)
        .map(drop)
        .map_err(|error| Failure::error(&error))
}
