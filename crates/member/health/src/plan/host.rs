//! Commands for a member's host. They assume the systemd unit `etcd`.

use crate::facts::MemberFacts;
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
}

impl Directories {
    pub(super) fn of(member: &MemberFacts) -> Self {
        let word = |path: &str| quote(path.trim_end_matches('/'));
        let is_usable = |path: &str| path.len() > 1 && path.starts_with('/');
        match member.host_settings().map(|it| (&it.data_dir, &it.wal_dir)) {
            Some((data, wal)) if is_usable(data) && (wal.is_empty() || is_usable(wal)) => {
                let wal = (!wal.is_empty()).then(|| word(wal));
                Directories { data: word(data), wal, is_known: true }
            }
            _ => Directories {
                data: r#""${ETCD_DATA_DIR:?}""#.to_owned(),
                wal: Some(r#""${ETCD_WAL_DIR-}""#.to_owned()),
                is_known: false,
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

    /// Empties the directories and keeps them, since they may be mount points. A second run fails.
    pub(super) fn move_aside(&self, now: i64) -> impl Iterator<Item = String> {
        std::iter::once(&self.data).chain(&self.wal).map(move |dir| {
            let old = format!("{dir}.old-{now}");
            format!(
                "[ ! -d {dir} ] || {{ mkdir -m 700 {old} && find {dir}/ -mindepth 1 -maxdepth 1 \
                 -exec mv -t {old} {{}} +; }}"
            )
        })
    }
}
