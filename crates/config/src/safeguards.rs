//! Safeguards: settings that a member must never ignore.
//!
//! As in etcd, a configuration file overrides all flags and variables, and its unknown keys have no
//! effect. A start fails instead if that would drop a security setting or one of retcd's own.

use super::error::Error;
use super::flags::{Category, FLAGS, Flag};
use super::settings::Settings;

/// Security settings without which a member accepts no more than with them.
const NO_PROTECTION: [&str; 7] = [
    "auto-tls",
    "peer-auto-tls",
    "cors",
    "self-signed-cert-validity",
    "tls-max-version",
    "client-cert-file",
    "client-key-file",
];

pub(super) fn all() -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().filter(|flag| {
        matches!(flag.category, Category::Own | Category::Security)
            && !NO_PROTECTION.contains(&flag.name)
    })
}

/// Whether `ignored` asks for a safeguard that the file's settings lack. For etcd's flags the file
/// may have another value, since installations rely on its precedence.
pub(super) fn is_lost(flag: &Flag, ignored: &Settings, file: &Settings) -> bool {
    if flag.category == Category::Own {
        ignored.contradicts(file, flag)
    } else {
        ignored.changes_default(flag) && !file.changes_default(flag)
    }
}

/// The errors for flags or variables that are `ignored` beside a file.
pub(super) fn beside_file(ignored: &Settings, file: &Settings) -> Vec<Error> {
    let lost = all().filter(|flag| is_lost(flag, ignored, file));
    lost.map(|flag| Error::IgnoredSafeguard { flag: flag.name, key: flag.file_key }).collect()
}

/// The safeguard that an unknown key of the file names, in another section or spelling.
pub(super) fn named_by(path: &str) -> Option<&'static Flag> {
    let last = |path: &str| letters(path.rsplit('.').next().unwrap_or(path));
    let is_of_peers = letters(path).contains("peer");
    let named = all().filter(|flag| [flag.name, flag.file_key].map(last).contains(&last(path)));
    spelled_as(path).or_else(|| named.max_by_key(|it| it.name.starts_with("peer-") == is_of_peers))
}

/// The safeguard whose name differs from this key or variable only in case and separators.
pub(super) fn spelled_as(name: &str) -> Option<&'static Flag> {
    all().find(|flag| letters(flag.name) == letters(name))
}

/// Whether an unknown key must be meant as a protection, although it names no safeguard.
pub(super) fn is_suspect(path: &str) -> bool {
    letters(path).contains("transportsecurity") || letters(path).starts_with("encrypt")
}

fn letters(name: &str) -> String {
    name.to_ascii_lowercase().trim_start_matches("etcd").replace(['-', '_', '.'], "")
}
