//! The flags of the access log and of the encryption of the data directory.

use std::path::Path;

use super::error::Error;
use super::logging::Output;
use super::logging::rotation::Rotation;
use super::settings::Settings;

/// Which calls are logged, and where to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessLog {
    pub output: Output,
    pub has_reads: bool,
    /// Empty for all keys.
    pub prefixes: Vec<String>,
}

/// Where the keys of the data directory come from. At most one of the two is not empty.
#[derive(Clone, PartialEq, Eq)]
pub struct Encryption {
    pub key_file: String,
    pub key_command: String,
}

/// Without the command, which may have a token.
impl std::fmt::Debug for Encryption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Encryption").field("key_file", &self.key_file).finish_non_exhaustive()
    }
}

pub(super) fn access_log(settings: &Settings) -> Result<Option<AccessLog>, Error> {
    let has_reads = settings.bool("access-log-reads");
    let mut prefixes = settings.list("access-log-prefixes");
    prefixes.retain(|prefix| !prefix.is_empty());
    let output = match settings.text("access-log").as_str() {
        "" if has_reads => return Err(Error::Needs("access-log-reads", "access-log")),
        "" if !prefixes.is_empty() => {
            return Err(Error::Needs("access-log-prefixes", "access-log"));
        }
        "" => return Ok(None),
        "journal" => Output::Journal,
        name => Output::from_name(name),
    };
    // Devices, pipes and links to them must not be renamed.
    let may_rotate = |path: &Path| !path.starts_with("/dev") && (path.is_file() || !path.exists());
    let output = match output {
        Output::File(path) if may_rotate(&path) => {
            Output::Rotated(path, Rotation::from_json(&settings.text("log-rotation-config-json"))?)
        }
        output => output,
    };
    Ok(Some(AccessLog { output, has_reads, prefixes }))
}

pub(super) fn encryption(settings: &Settings) -> Result<Encryption, Error> {
    let (file, command) = ("encryption-key-file", "encryption-key-command");
    let (key_file, key_command) = (settings.text(file), settings.text(command));
    if !key_file.is_empty() && !key_command.is_empty() {
        return Err(Error::Conflict(file, command));
    }
    Ok(Encryption { key_file, key_command })
}
