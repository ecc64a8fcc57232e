//! Export: migration back to etcd, by writing a data dir for it.
//!
//! The new data dir is like that of a member that has received a snapshot: the database, a `.snap` file of the same
//! index, and a log that begins there. It includes all log entries after the applied index of the database, committed
//! or not, since this member may have acknowledged them to others.

use std::fs::File;
use std::io::BufWriter;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use prost::Message;
use retcd_api::raftpb::{self, ConfChange, Entry, EntryType, HardState};
use retcd_api::retcdpb::StoredLimits;
use retcd_api::walpb;
use retcd_bbolt::{PageSize, Writer};
use retcd_state_machine::DurableState;
use retcd_state_machine::cluster::{Downgrade, Member};
use retcd_state_machine::entry::decode_request;
use retcd_state_machine::schema::{Bucket, cluster, meta};
use retcd_storage::backend::{LmdbBackend, Options, Pinned};
use retcd_storage::data_dir::{DataDir, Layout, is_bbolt};
use retcd_storage::encryption::Keys;
use retcd_storage::fs::{Fs, RealFs};
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::{self, EntryRef, Reader, RecordType, Wal};

use crate::adopt::sync_dir;
use crate::buckets::{Kept, is_own, write_changed};
use crate::{Error, Membership, Version, durable_state};

/// What an export has left out.
#[derive(Debug)]
pub struct Exported {
    pub has_dropped_limits: bool,
    /// The size of etcd's database, in which no value is compressed.
    pub database_bytes: u64,
}

/// Exports the data dir `from` to `to`, whose directories are missing or empty. `target`: the version of etcd that will
/// use it; for versions before 3.7 the cluster version is lowered to theirs. `keys`: those of `from`; etcd needs
/// plain files. `quota_bytes`: the size that etcd's database may have.
///
/// # Errors
/// Nothing to export; an arbiter, an observer or a limit of keys or bytes in the cluster; too little space or quota; damage; I/O.
/// What was written is removed then.
pub fn export(
    from: &DataDir,
    to: &Layout,
    target: Version,
    quota_bytes: u64,
    keys: &Keys,
) -> Result<Exported, Error> {
    let path = from.layout().backend_path();
    if is_bbolt(&path)? {
        return Err(Error::NothingToExport { path });
    }
    let backend = LmdbBackend::open_read_only(&path, Options::with_keys(keys))?;
    let state = backend.pin()?;
    let durable = durable_state(&state)?.ok_or(Error::Empty { path })?;
    let log = Log::read(&from.layout().wal_dir(), durable.index, keys)?;
    log.check(&from.layout().wal_dir(), target)?;
    let membership = Membership::read(&state)?;
    check_kinds(membership.members(), &log.entries)?;
    let has_dropped_limits = check_limits(&state, membership.members(), &log.entries)?;
    let database_bytes = check_size(&state, to, quota_bytes)?;

    or_remove(to, || {
        let fs: Arc<dyn Fs> = Arc::new(RealFs);
        let snap_dir = to.snap_dir();
        fs.create_dir_all(&snap_dir).map_err(Error::io("create", &snap_dir))?;
        write_database(&state, &to.backend_path(), target)?;
        sync_dir(&snap_dir)?;
        let membership = membership.lowered_to(target);
        write_log(fs, to, &durable, &membership, &log)
    })?;
    Ok(Exported { has_dropped_limits, database_bytes })
}

/// Returns the size of etcd's database, if it fits the quota and the disk.
fn check_size(state: &Pinned, to: &Layout, quota: u64) -> Result<u64, Error> {
    let mut writer = Writer::measuring(PageSize::DEFAULT);
    crate::write(state, &mut writer, crate::Recipient::Client)?;
    let needed = writer.finish()?.size_bytes();
    if needed > quota {
        return Err(Error::OverQuota { needed, quota });
    }
    let dir = to.data_dir();
    let existing = dir.ancestors().find(|dir| dir.exists()).unwrap_or_else(|| Path::new("."));
    let free = RealFs.free_bytes(existing).map_err(Error::io("inspect", existing))?;
    if needed > free {
        Err(Error::NoSpace { dir: dir.to_owned(), needed, free })
    } else {
        Ok(needed)
    }
}

/// Refuses a cluster with an arbiter or an observer, also if only the log has its addition: etcd would treat it as a full member.
fn check_kinds(members: &[Member], entries: &[Entry]) -> Result<(), Error> {
    let changes = entries.iter().filter(|entry| entry.r#type() == EntryType::EntryConfChange);
    let added = changes.filter_map(|entry| {
        let change = ConfChange::decode(entry.data.clone()).ok()?;
        serde_json::from_slice::<Member>(&change.context).ok()
    });
    match members.iter().cloned().chain(added).find(|member| !member.kind.is_full()) {
        Some(member) => Err(Error::UnsupportedMember { id: member.id, kind: member.kind.name() }),
        None => Ok(()),
    }
}

/// Refuses limits of keys or bytes if etcd would apply an entry under them: one of this log, or a later one of the other members.
/// Such a limit refuses an entry only when that is applied. Returns whether there are any limits.
fn check_limits(state: &Pinned, members: &[Member], entries: &[Entry]) -> Result<bool, Error> {
    let requests = entries.iter().filter(|entry| entry.r#type() == EntryType::EntryNormal);
    let requests: Vec<_> = requests.filter_map(|it| decode_request(&it.data).ok()?).collect();
    let logged = requests.iter().filter_map(|it| Some(it.limits_set.as_ref()?.limits.to_vec()));
    let versions = state.get(Bucket::Meta, meta::LIMITS)?.into_iter().chain(logged);
    let versions = versions.filter_map(|bytes| StoredLimits::decode(bytes.as_slice()).ok());
    let limits: Vec<_> = versions.flat_map(|stored| stored.limits).collect();
    let mut allowed = limits.iter().filter_map(|limit| limit.allowed);
    let has_capacity = allowed.any(|allowed| allowed.keys > 0 || allowed.bytes > 0);
    let has_later_writes =
        members.len() > 1 || requests.iter().any(|it| it.put.is_some() || it.txn.is_some());
    // A downgrade takes the cluster to etcd's rules.
    let downgrade = state.get(Bucket::Cluster, cluster::DOWNGRADE)?.unwrap_or_default();
    let is_downgraded = serde_json::from_slice(&downgrade).is_ok_and(|it: Downgrade| it.is_enabled);
    if has_capacity && has_later_writes && !is_downgraded {
        return Err(Error::Limits);
    }
    Ok(!limits.is_empty())
}

/// Fills a new data dir, or removes what was written if that fails: the disk may be full, and another try needs the
/// directories to be empty.
pub(crate) fn or_remove<T>(
    to: &Layout,
    fill: impl FnOnce() -> Result<T, Error>,
) -> Result<T, Error> {
    fill().inspect_err(|_| {
        for dir in [to.wal_dir(), to.member_dir()] {
            // The first error is returned.
            let _ = std::fs::remove_dir_all(dir);
        }
    })
}

fn write_database(state: &Pinned, path: &Path, target: Version) -> Result<(), Error> {
    let mut options = File::options();
    options.read(true).write(true).create_new(true).mode(0o600);
    let file = options.open(path).map_err(Error::io("create", path))?;
    let mut writer = Writer::new(BufWriter::new(file), PageSize::DEFAULT)?;
    let version = lowered(state.get(Bucket::Cluster, cluster::VERSION)?, target);
    let storage_version = lowered(state.get(Bucket::Meta, meta::STORAGE_VERSION)?, target);
    write_changed(state, &mut writer, &|bucket, key| match (bucket, key) {
        (bucket, key) if is_own(bucket, key) => Kept::Not,
        (Bucket::Cluster, cluster::VERSION) => version.clone().map_or(Kept::AsItIs, Kept::With),
        (Bucket::Meta, meta::STORAGE_VERSION) if target < Version::V3_6 => Kept::Not,
        (Bucket::Meta, meta::STORAGE_VERSION) => {
            storage_version.clone().map_or(Kept::AsItIs, Kept::With)
        }
        _ => Kept::AsItIs,
    })?;
    let file = writer.finish()?.into_inner().map_err(std::io::IntoInnerError::into_error);
    file.and_then(|file| file.sync_all()).map_err(Error::io("write", path))
}

/// The version to be written in place of a stored one that is above `target`.
fn lowered(stored: Option<Vec<u8>>, target: Version) -> Option<Vec<u8>> {
    let version: Version = String::from_utf8_lossy(&stored?).parse().ok()?;
    (version > target).then(|| target.stored().into_bytes())
}

fn write_log(
    fs: Arc<dyn Fs>,
    to: &Layout,
    durable: &DurableState,
    membership: &Membership,
    log: &Log,
) -> Result<(), Error> {
    let DurableState { index, term, conf_state } = durable.clone();
    let metadata = raftpb::SnapshotMetadata { conf_state: Some(conf_state.clone()), index, term };
    Snapshots::new(fs.clone(), &to.snap_dir()).save(&raftpb::Snapshot {
        data: membership.to_store_json().into(),
        metadata: Some(metadata),
    })?;
    let mut wal = Wal::create(fs, &to.wal_dir(), &log.metadata, wal::Options::default())?;
    let hard_state = HardState {
        // Everything in the database is committed, even if the last hard state in the log is older.
        commit: log.hard_state.commit.max(index),
        ..log.hard_state
    };
    wal.append(Some(&hard_state), log.entries.iter().map(EntryRef::from))?;
    wal.save_snapshot(&walpb::Snapshot { index, term, conf_state: Some(conf_state) })?;
    Ok(())
}

/// The log after the applied index of the database.
struct Log {
    metadata: Vec<u8>,
    hard_state: HardState,
    entries: Vec<Entry>,
}

impl Log {
    fn read(dir: &Path, applied: u64, keys: &Keys) -> Result<Self, Error> {
        let mut reader = Reader::open(&RealFs, dir)?;
        let mut log =
            Log { metadata: Vec::new(), hard_state: HardState::default(), entries: Vec::new() };
        while let Some(item) = reader.next_item()? {
            match item.kind {
                RecordType::Metadata => log.metadata = item.data.to_vec(),
                RecordType::State => log.hard_state = item.hard_state()?,
                RecordType::Entry => log.add(item.entry(keys)?, dir, applied)?,
                RecordType::Snapshot | RecordType::Crc => {}
            }
        }
        Ok(log)
    }

    /// An entry replaces one of the same index and all after it.
    fn add(&mut self, entry: Entry, dir: &Path, applied: u64) -> Result<(), Error> {
        let Some(position) = entry.index.checked_sub(applied + 1) else {
            self.entries.clear();
            return Ok(());
        };
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        if position > self.entries.len() {
            return Err(Error::Gap { dir: dir.to_path_buf(), applied });
        }
        self.entries.truncate(position);
        self.entries.push(entry);
        Ok(())
    }

    /// Refuses entries that set a newer cluster version: an older etcd would stop when it applies them.
    fn check(&self, dir: &Path, target: Version) -> Result<(), Error> {
        for entry in self.entries.iter().filter(|entry| entry.r#type() == EntryType::EntryNormal) {
            let request = decode_request(&entry.data)
                .map_err(|source| Error::LogEntry { index: entry.index, source })?;
            let Some(set) = request.and_then(|request| request.cluster_version_set) else {
                continue;
            };
            if set.ver.parse::<Version>().is_ok_and(|version| version > target) {
                let dir = dir.to_path_buf();
                let (needed, target) = (set.ver, target.to_string());
                return Err(Error::NewerEntries { dir, needed, target });
            }
        }
        Ok(())
    }
}
