//! [`StartContext`]: the ports, keys and file settings that the steps of a start share.

use std::sync::Arc;

use retcd_config::Config;
use retcd_net::{Bound, Dialer};
use retcd_peer::joining::{self, WaitingHost};
use retcd_ports::listeners::{ClientListener, TlsMode};
use retcd_storage::directories::Directories;
use retcd_storage::encryption::Keys;
use retcd_storage::fs::{Fs, RealFs};
use retcd_storage::wal;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::lifeline::{Cancelled, Lifeline};
use crate::member_profile::MemberProfile;

/// How the member uses its disk.
#[derive(Debug, Clone)]
pub struct Files {
    /// The file system for the WAL and the snapshot files.
    pub log: Arc<dyn Fs>,
    /// The maximum size of a WAL segment. Each segment is zero-filled before use, which takes time and disk space.
    pub segment_bytes_max: u64,
    /// The size of the database's memory map.
    pub map_bytes: usize,
    /// Whether to wait for a locked data directory instead of failing.
    pub waits_for_lock: bool,
}

/// For a member that has the process to itself.
impl Default for Files {
    fn default() -> Self {
        Files {
            log: Arc::new(RealFs),
            segment_bytes_max: wal::SEGMENT_BYTES,
            map_bytes: retcd_storage::backend::Options::default().map_bytes,
            waits_for_lock: true,
        }
    }
}

/// What a start needs besides the configuration.
pub struct StartContext<'a> {
    pub keys: &'a Keys,
    pub profile: &'a MemberProfile,
    pub runtime: &'a Runtime,
    pub dialer: &'a Dialer,
    pub listeners: &'a [(Bound, TlsMode)],
    pub client_listeners: &'a [ClientListener],
    pub files: &'a Files,
    /// Opened at the end of the start.
    pub directories: &'a Directories,
    pub lifeline: &'a Lifeline,
}

impl StartContext<'_> {
    /// Runs a task that waits for other members, unless the start is cancelled first.
    pub(crate) fn block_on<T, E: From<Cancelled>>(
        &self,
        task: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        self.lifeline.block_on(self.runtime, task)
    }

    /// Responds on the peer ports that this host is not a member yet, until the returned tasks are dropped.
    pub(crate) fn serve_as(
        &self,
        host: Option<&WaitingHost>,
        config: &Config,
    ) -> std::io::Result<JoinSet<()>> {
        let mut answers = JoinSet::new();
        for (bound, tls_mode) in self.listeners {
            let (host, limit) = (host.cloned(), config.request_timeout());
            answers.spawn(joining::serve_as(host, bound.lend()?, tls_mode.clone(), limit));
        }
        Ok(answers)
    }

    /// The file system of the log and the snapshot files.
    pub(crate) fn log_fs(&self) -> Arc<dyn Fs> {
        self.directories.confine(self.files.log.clone())
    }

    pub(crate) fn log_options(&self) -> wal::Options {
        let segment_bytes = self.profile.segment_bytes.min(self.files.segment_bytes_max);
        wal::Options { segment_bytes, keys: self.keys.clone(), ..wal::Options::default() }
    }
}
