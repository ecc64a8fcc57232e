//! Safeguards: settings that a member must never ignore.
//!
//! As in etcd, a configuration file overrides all flags and variables, and its unknown keys have no
//! effect. A start fails instead if that would drop a security setting or one of retcd's own.

use std::collections::BTreeMap;

use super::error::Error;
use super::flags::{Category, FLAGS, Flag, Known};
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
        matches!(flag.category, Category::Own | Category::Security | Category::Auth)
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

/// The errors for unknown variables that ask for a protection which `settings` lack.
pub(super) fn misspelled_variables(
    variables: &BTreeMap<String, String>,
    settings: &Settings,
) -> Vec<Error> {
    let is_encrypted =
        ["encryption-key-file", "encryption-key-command"].iter().any(|it| settings.is_given(it));
    let meant = |name: &str| match name {
        // The names of etcd 3.3.
        "ETCD_CA_FILE" if settings.is_given("cert-file") => Some(Flag::named("trusted-ca-file")),
        "ETCD_PEER_CA_FILE" if settings.is_given("peer-cert-file") => {
            Some(Flag::named("peer-trusted-ca-file"))
        }
        _ if name.starts_with("ETCD_ENCRYPT") && !is_encrypted => {
            spelled_as(name).or_else(|| Some(Flag::named("encryption-key-file")))
        }
        _ => spelled_as(name),
    };
    let given =
        variables.iter().filter(|(name, value)| name.starts_with("ETCD_") && !value.is_empty());
    let lost = given.filter_map(|(name, _)| {
        let flag = meant(name).filter(|flag| !settings.is_given(flag.name))?;
        let variable = Known::Flag(flag).variable();
        (variable != *name).then(|| Error::MisspelledVariable(name.clone(), variable))
    });
    lost.collect()
}

/// The safeguards that an unknown key of the file may name, in another section or spelling. The
/// most likely one is the last.
pub(super) fn named_by(path: &str) -> Vec<&'static Flag> {
    if let Some(flag) = spelled_as(path) {
        return vec![flag];
    }
    let last = |path: &str| letters(path.rsplit('.').next().unwrap_or(path));
    let is_named = |flag: &&Flag| [flag.name, flag.file_key].map(last).contains(&last(path));
    let mut named: Vec<_> = all().filter(is_named).collect();
    let section = letters(path.rsplit_once('.').unwrap_or_default().0);
    named.sort_by_key(|flag| flag.name.starts_with("peer-") == section.contains("peer"));
    // A section that names no port may be a YAML anchor for either of them.
    if section.contains("peer") || section.contains("client") {
        named.drain(..named.len().saturating_sub(1));
    }
    named
}

/// The safeguard whose name differs from this key or variable only in case and separators.
fn spelled_as(name: &str) -> Option<&'static Flag> {
    all().find(|flag| letters(flag.name) == letters(name))
}

/// Whether an unknown key must be meant as a protection, although it names no safeguard.
pub(super) fn is_suspect(path: &str) -> bool {
    let path = letters(path);
    path.contains("transportsecurity")
        || path.starts_with("encrypt")
        || path.starts_with("backupkey")
}

fn letters(name: &str) -> String {
    name.to_ascii_lowercase().trim_start_matches("etcd").replace(['-', '_', '.'], "")
}
