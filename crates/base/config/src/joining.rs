//! The flags with which a member joins by itself, and those that do not go with its kind.

use std::time::Duration;

use retcd_net::{InitialCluster, Url};

use super::error::Error;
use super::member_config::User;
use super::settings::Settings;

/// How a member without data finds its cluster, and how a leader treats such members.
#[derive(Clone)]
pub struct Joining {
    /// Of `--join`, and with them those of `--initial-cluster`. Empty: the member does not join by itself.
    pub urls: Vec<Url>,
    pub token: Option<String>,
    pub is_observer: bool,
    pub is_shadow: bool,
    /// The user with which a shadow logs in at the voters.
    pub shadow_user: Option<User>,
    /// `--cluster-id` or `--shadow` is set, so this host never bootstraps.
    pub is_pinned: bool,
    /// The ID that it names, unless it is `any`.
    pub cluster_id: Option<u64>,
    /// For how long a member must be gone to give its place to a newcomer; none: for ever.
    pub replace_after: Option<Duration>,
}

/// Without the token.
impl std::fmt::Debug for Joining {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Joining").field("urls", &self.urls).finish_non_exhaustive()
    }
}

/// Pairs of flags that are refused together.
const CONFLICTS: [(&str, &str); 17] = [
    ("arbiter", "observer"),
    ("arbiter", "force-new-cluster"),
    ("arbiter", "wal-dir"),
    ("arbiter", "auth-file"),
    ("arbiter", "backup-url"),
    ("arbiter", "leader-priority"),
    ("observer", "leader-priority"),
    ("observer", "force-new-cluster"),
    ("shadow", "arbiter"),
    ("shadow", "observer"),
    ("shadow", "leader-priority"),
    ("shadow", "auth-file"),
    ("shadow", "backup-url"),
    ("shadow", "hold-cluster-version"),
    ("join", "force-new-cluster"),
    ("join", "discovery-srv"),
    ("join", "discovery-endpoints"),
];

/// The first flag of each pair needs the second.
const DEPENDENCIES: [(&str, &str); 4] = [
    ("join-token", "join"),
    ("shadow", "join"),
    ("shadow-user", "shadow"),
    ("shadow-password", "shadow-user"),
];

pub(super) fn read(settings: &Settings, first_members: &InitialCluster) -> Result<Joining, Error> {
    let is_set = |flag| settings.changes_default(super::flags::Flag::named(flag));
    if let Some((one, other)) = CONFLICTS.into_iter().find(|(a, b)| is_set(*a) && is_set(*b)) {
        return Err(Error::Conflict(one, other));
    }
    if let Some((one, other)) = DEPENDENCIES.into_iter().find(|(a, b)| is_set(*a) && !is_set(*b)) {
        return Err(Error::Needs(one, other));
    }
    // The voters would log the first password as a part of the name.
    if is_set("shadow-password") && settings.text("shadow-user").contains(':') {
        return Err(Error::TwoShadowPasswords);
    }
    let shadow_user = User::read(settings, "shadow-user", "shadow-password");
    if shadow_user.as_ref().is_some_and(|user| user.password.is_empty()) {
        return Err(Error::Needs("shadow-user", "shadow-password"));
    }
    let mut urls: Vec<Url> = settings.urls("join").iter().cloned().collect();
    urls.iter().try_for_each(Url::check_advertisable)?;
    if urls.is_empty() {
        let is_new = settings.text("initial-cluster-state") == "new";
        if is_set("observer") && is_new {
            return Err(Error::Needs("observer", "join"));
        }
    } else if is_set("initial-cluster") {
        urls.extend(first_members.members().flat_map(|(_, urls)| urls.iter().cloned()));
    }
    urls.sort_by_key(Url::to_string);
    urls.dedup();
    let pin = settings.text("cluster-id").trim().to_owned();
    let token = settings.text("join-token").trim().to_owned();
    Ok(Joining {
        urls,
        token: Some(token).filter(|token| !token.is_empty()),
        is_shadow: settings.bool("shadow"),
        shadow_user,
        is_pinned: !pin.is_empty() || settings.bool("shadow"),
        cluster_id: cluster_id(&pin)?,
        is_observer: settings.bool("observer"),
        replace_after: Some(settings.duration("replace-after")).filter(|after| !after.is_zero()),
    })
}

/// Logs have cluster IDs in hexadecimal, and responses in decimal, which takes more than 16 digits.
fn cluster_id(text: &str) -> Result<Option<u64>, Error> {
    let lower = text.to_ascii_lowercase();
    let id = match (lower.as_str(), lower.strip_prefix("0x")) {
        ("" | "any", _) => return Ok(None),
        (_, Some(digits)) => u64::from_str_radix(digits, 16),
        (digits, None) => u64::from_str_radix(digits, if digits.len() > 16 { 10 } else { 16 }),
    };
    id.ok().filter(|id| *id != 0).map(Some).ok_or_else(|| Error::ClusterId(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_id_is_read_as_logs_and_responses_have_it() {
        for text in ["cdf818194e3a8c32", "0xCDF818194E3A8C32", "14841639068965178418"] {
            assert_eq!(cluster_id(text).unwrap(), Some(0xcdf8_1819_4e3a_8c32), "{text}");
        }
        assert_eq!(cluster_id("Any").unwrap(), None);
        for text in ["0", "production", "1.4841639068965178e+19", "cdf818194e3a8c32f"] {
            assert!(cluster_id(text).is_err(), "{text}");
        }
    }
}
