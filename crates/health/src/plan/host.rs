//! Commands for a member's host. They assume the systemd unit `etcd`.

use retcd_api::retcdpb::HostSettings;

use crate::facts::{Facts, MemberFacts};
use crate::shell::quote;

pub(super) const STOP: &str = "systemctl stop etcd";
/// Without the flag the command would wait for a quorum.
pub(super) const START: &str = "systemctl start --no-block etcd";

/// A member's directories, as shell words. Variables stand for those that are unknown.
pub(super) struct Directories {
    pub(super) data: String,
    /// `None` if the log is known to be in the data directory.
    wal: Option<String>,
    is_known: bool,
    suffix: String,
}

impl Directories {
    pub(super) fn of(facts: &Facts, member: &MemberFacts) -> Self {
        let suffix = format!(".old-{}", facts.request.now);
        let word = |path: &str| quote(path.trim_end_matches('/'));
        let is_usable = |path: &str| path.len() > 1 && path.starts_with('/');
        match settings(member) {
            Some(HostSettings { data_dir, wal_dir, .. })
                if is_usable(data_dir) && (wal_dir.is_empty() || is_usable(wal_dir)) =>
            {
                let wal = (!wal_dir.is_empty()).then(|| word(wal_dir));
                Directories { data: word(data_dir), wal, is_known: true, suffix }
            }
            _ => Directories {
                data: r#""${ETCD_DATA_DIR:?}""#.to_owned(),
                wal: Some(r#""${ETCD_WAL_DIR-}""#.to_owned()),
                is_known: false,
                suffix,
            },
        }
    }

    /// The sentence that asks for the variables, with a leading space.
    pub(super) fn hint(&self) -> &'static str {
        if self.is_known {
            return "";
        }
        " First set ETCD_DATA_DIR to its --data-dir, and ETCD_WAL_DIR to its --wal-dir if it has \
         one, without a final slash."
    }

    /// Where [`move_aside`](Self::move_aside) puts the contents of a directory.
    pub(super) fn old(&self, dir: &str) -> String {
        format!("{dir}{}", self.suffix)
    }

    /// Empties the directories and keeps them, since they may be mount points. A second run fails.
    pub(super) fn move_aside(&self) -> impl Iterator<Item = String> {
        std::iter::once(&self.data).chain(&self.wal).map(|dir| {
            let old = self.old(dir);
            format!(
                "[ ! -d {dir} ] || {{ mkdir -m 700 {old} && find {dir}/ -mindepth 1 -maxdepth 1 \
                 -exec mv -t {old} {{}} +; }}"
            )
        })
    }

    /// The moved directories as `DATA` or `DATA:WAL`, for `etcdutl recover`.
    pub(super) fn old_pair(&self) -> String {
        let data = self.old(&self.data);
        let Some(wal) = &self.wal else { return data };
        match wal.strip_prefix(&self.data).filter(|rest| rest.starts_with('/')) {
            Some(nested) => format!("{data}:{data}{nested}"),
            None if self.is_known => format!("{data}:{}", self.old(wal)),
            None => format!("{data}${{ETCD_WAL_DIR:+:{}}}", self.old(wal)),
        }
    }

    /// Gives restored files to the member's user, and moves the log to a separate WAL directory.
    /// etcdutl would refuse that directory because it exists, and it may be a mount point.
    pub(super) fn install_restored(&self) -> impl Iterator<Item = String> {
        let (data, old) = (&self.data, self.old(&self.data));
        let log = self.wal.as_ref().map(|wal| {
            format!(
                "[ -z {wal} ] || {{ cp -a {data}/member/wal/. {wal} && rm -r {data}/member/wal; }}"
            )
        });
        std::iter::once(format!("chown -RH --reference={old}/member {data}")).chain(log)
    }
}

/// A retcd member reports its settings. Those of other members are on their command line, if at all.
pub(super) fn settings(member: &MemberFacts) -> Option<&HostSettings> {
    member.host.as_ref().or_else(|| member.seen.settings.as_ref().ok()?.host())
}
