//! [`Sample`]: a member's files without keys and client requests, for a trial start.

use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;

use retcd_api::raftpb::{self, Entry, EntryType, HardState};
use retcd_api::walpb;
use retcd_bbolt::{PageSize, Writer};
use retcd_state_machine::backend::{Backend, MemoryBackend};
use retcd_state_machine::history::HistoryRecord;
use retcd_state_machine::schema::Bucket;
use retcd_storage::backend::{Loader, Options};
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::Keys;
use retcd_storage::fs::{Fs, RealFs};
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::{self, EntryRef, Replayed, Wal, history_mark};

use crate::{Error, buckets};

/// All that the decisions of a start depend on. Its files are small, whatever the size of the
/// original ones.
pub struct Sample {
    database: Arc<dyn Backend>,
    is_of_etcd: bool,
    snapshot: raftpb::Snapshot,
    metadata: Vec<u8>,
    hard_state: HardState,
    entries: Vec<Entry>,
}

impl Sample {
    /// The size of the segments of a sample's log.
    pub const SEGMENT_BYTES: u64 = 1 << 20;

    /// `log` begins after `snapshot`. `is_of_etcd`: the database is a bbolt file.
    pub fn new(
        database: Arc<dyn Backend>,
        is_of_etcd: bool,
        snapshot: raftpb::Snapshot,
        log: &Replayed,
    ) -> Self {
        let without_request = |entry: &Entry| match entry.r#type() {
            EntryType::EntryNormal => Entry { data: Vec::new().into(), ..entry.clone() },
            _ => entry.clone(),
        };
        let entries = log.entries.iter().map(without_request).collect();
        let (metadata, hard_state) = (log.metadata.to_vec(), log.hard_state);
        Sample { database, is_of_etcd, snapshot, metadata, hard_state, entries }
    }

    /// A member that has received one entry, to try a volume that has no data yet.
    pub fn empty() -> Self {
        let ids = retcd_api::etcdserverpb::Metadata { node_id: 1, cluster_id: 1 };
        Sample {
            database: Arc::new(MemoryBackend::new()),
            is_of_etcd: false,
            snapshot: raftpb::Snapshot::default(),
            metadata: prost::Message::encode_to_vec(&ids),
            hard_state: HardState { term: 1, vote: 0, commit: 0 },
            entries: vec![Entry { term: 1, index: 1, ..Entry::default() }],
        }
    }

    /// Writes the files to a new data directory. Those of retcd are encrypted with `keys`.
    ///
    /// # Errors
    /// Damage; I/O.
    pub fn write(&self, to: &Layout, keys: &Keys) -> Result<(), Error> {
        let (path, snap_dir, wal_dir) = (to.backend_path(), to.snap_dir(), to.wal_dir());
        RealFs.create_dir_all(&snap_dir).map_err(Error::io("create", &snap_dir))?;
        let keys = if self.is_of_etcd { Keys::default() } else { keys.clone() };
        let buckets = Bucket::ALL.into_iter().filter(|bucket| *bucket != Bucket::Key);
        if self.is_of_etcd {
            let file =
                std::fs::File::options().write(true).create_new(true).mode(0o600).open(&path);
            let file = file.map_err(Error::io("create", &path))?;
            let mut writer = Writer::new(file, PageSize::DEFAULT)?;
            for bucket in buckets {
                writer.bucket(bucket.name().as_bytes())?;
                for [key, value] in buckets::read(&*self.database, bucket)? {
                    writer.put(&key, &value)?;
                }
            }
            writer.finish()?;
        } else {
            let mut loader = Loader::create(&path, &Options::with_keys(&keys))?;
            for bucket in buckets {
                for [key, value] in buckets::read(&*self.database, bucket)? {
                    loader.put(bucket, &key, &value)?;
                }
            }
            loader.finish()?;
        }

        let fs: Arc<dyn Fs> = Arc::new(RealFs);
        let segment_bytes = Self::SEGMENT_BYTES;
        let options = wal::Options { segment_bytes, keys: keys.clone(), ..wal::Options::default() };
        let mut wal = Wal::create(fs.clone(), &wal_dir, &self.metadata, options)?;
        history_mark::write(&*fs, &wal_dir, &HistoryRecord::read(&*self.database)?)?;
        if let Some(at) = self.snapshot.metadata.clone().filter(|at| at.index > 0) {
            Snapshots::new(fs, &snap_dir).with_keys(keys).save(&self.snapshot)?;
            let raftpb::SnapshotMetadata { conf_state, index, term } = at;
            wal.save_snapshot(&walpb::Snapshot { index, term, conf_state })?;
        }
        wal.append(Some(&self.hard_state), self.entries.iter().map(EntryRef::from))?;
        wal.flush(true)?;
        Ok(())
    }
}
