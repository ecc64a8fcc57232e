//! The flags with which a member joins by itself, and those that do not go with its kind.

use std::time::Duration;

use retcd_net::{InitialCluster, Url};

use super::error::Error;
use super::settings::Settings;

/// How a member without data finds its cluster, and how a leader treats such members.
#[derive(Clone)]
pub struct Joining {
    /// Of `--join`, and with them those of `--initial-cluster`. Empty: the member does not join by itself.
    pub urls: Vec<Url>,
    pub token: Option<String>,
    pub is_observer: bool,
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
const CONFLICTS: [(&str, &str); 10] = [
    ("arbiter", "observer"),
    ("arbiter", "force-new-cluster"),
    ("arbiter", "wal-dir"),
    ("arbiter", "backup-url"),
    ("arbiter", "leader-priority"),
    ("observer", "leader-priority"),
    ("observer", "force-new-cluster"),
    ("join", "force-new-cluster"),
    ("join", "discovery-srv"),
    ("join", "discovery-endpoints"),
];

pub(super) fn read(settings: &Settings, first_members: &InitialCluster) -> Result<Joining, Error> {
    let is_set = |flag| settings.changes_default(super::flags::Flag::named(flag));
    if let Some((one, other)) = CONFLICTS.into_iter().find(|(a, b)| is_set(*a) && is_set(*b)) {
        return Err(Error::Conflict(one, other));
    }
    let mut urls: Vec<Url> = settings.urls("join").iter().cloned().collect();
    urls.iter().try_for_each(Url::check_advertisable)?;
    if urls.is_empty() {
        let is_new = settings.text("initial-cluster-state") == "new";
        if is_set("join-token") {
            return Err(Error::Needs("join-token", "join"));
        }
        if is_set("observer") && is_new {
            return Err(Error::Needs("observer", "join"));
        }
    } else if is_set("initial-cluster") {
        urls.extend(first_members.members().flat_map(|(_, urls)| urls.iter().cloned()));
    }
    urls.sort_by_key(Url::to_string);
    urls.dedup();
    let token = settings.text("join-token").trim().to_owned();
    Ok(Joining {
        urls,
        token: Some(token).filter(|token| !token.is_empty()),
        is_observer: settings.bool("observer"),
        replace_after: Some(settings.duration("replace-after")).filter(|after| !after.is_zero()),
    })
}
