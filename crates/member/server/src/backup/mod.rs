//! The member's part of a continuous backup: hands the database and the log to [`retcd_backup`], on
//! a thread of its own.

mod headroom;
mod source;
mod status;

use std::sync::Arc;
use std::thread::JoinHandle;

use retcd_backup::writer::{Retention, Settings, Status, Writer};
use retcd_backup::{BackupLocation, Error, Identity, Keys, Tail};
use retcd_config::{self as config, Config};
use retcd_ports::runtime;
use retcd_state_machine::Reader;
use retcd_storage::encryption;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use self::source::BackupSource;
pub(crate) use self::status::BackupStatus;
use crate::node::Node;

/// The backup thread mostly compresses, and has a lower priority than client work.
const NICE: i32 = 10;

/// A running backup.
pub(crate) struct Backup {
    tail: Arc<Tail>,
    status: Arc<Status>,
    stop: CancellationToken,
    thread: JoinHandle<()>,
}

impl Backup {
    /// # Errors
    /// The location's scheme is unknown, the key file has no key, or the thread cannot be started.
    pub(crate) fn start(
        config: Arc<Config>,
        backup: &config::Backup,
        node: Node,
        reader: Reader,
        tail: Arc<Tail>,
        disk_keys: encryption::Keys,
        background: Handle,
    ) -> Result<Self, Error> {
        let keys = backup.key_file.as_deref().map(Keys::read).transpose()?;
        let place = BackupLocation::new(&backup.location, &config.data_dir)?;
        let settings = Settings {
            identity: Identity {
                cluster_id: node.local.cluster_id(),
                peer_urls: config.known_peer_urls(),
            },
            member_id: node.local.member_id(),
            keys: keys.map(Arc::new),
            copy_interval: backup.copy_interval,
            retention: Retention { age: backup.max_age, copies: backup.max_copies },
        };
        let location = backup.location.clone();
        let (status, stop) = (Arc::new(Status::default()), CancellationToken::new());
        let backup = (tail.clone(), status.clone(), stop.clone());
        let member =
            Arc::new(BackupSource { config, location, node, reader, disk_keys, background });
        let run = move || {
            // Niceness is per thread (and inherited by new threads) only on Linux. Elsewhere it
            // would affect the whole process.
            if cfg!(target_os = "linux") {
                let _ = rustix::process::nice(NICE);
            }
            match runtime::new() {
                Ok(runtime) => {
                    let writer = Writer::new(place, member, tail, status, settings);
                    runtime.block_on(writer.run(stop.cancelled()));
                    // Do not wait for blocking tasks: a network file system may hang.
                    runtime.shutdown_background();
                }
                Err(error) => {
                    tracing::error!(%error, "there is no backup: cannot start its runtime");
                }
            }
        };
        let thread = std::thread::Builder::new().name("backup".to_owned()).spawn(run);
        let thread = thread.map_err(|error| Error::Source(format!("start a thread: {error}")))?;
        let (tail, status, stop) = backup;
        Ok(Backup { tail, status, stop, thread })
    }

    pub(crate) fn status(&self) -> BackupStatus {
        BackupStatus { tail: self.tail.clone(), status: self.status.clone() }
    }

    /// Backs up the last applied entries, and stops the thread.
    pub(crate) fn stop(self) {
        self.stop.cancel();
        let _ = self.thread.join();
    }
}
