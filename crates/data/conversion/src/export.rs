//! Export: migration back to etcd, by writing a data dir for it.
//!
//! The new data dir is like that of a member that has received a snapshot: the database, a `.snap` file of the same
//! index, and a log that begins there. It includes all log entries after the applied index of the database, committed
//! or not, since this member may have acknowledged them to others.

use std::fs::File;
use std::ops::ControlFlow;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message;
use retcd_api::etcdserverpb::{AlarmMember, AlarmType, Metadata};
use retcd_api::raftpb::{self, Entry, EntryType, HardState};
use retcd_api::retcdpb::StoredLimits;
use retcd_api::walpb;
use retcd_bbolt::{PageSize, Writer};
use retcd_state_machine::DurableState;
use retcd_state_machine::bump::Bump;
use retcd_state_machine::cluster::{Downgrade, Member};
use retcd_state_machine::entry::decode_request;
use retcd_state_machine::schema::{Bucket, cluster, meta};
use retcd_storage::backend::{LmdbBackend, Options, Pinned};
use retcd_storage::data_dir::{DataDir, Layout, is_bbolt};
use retcd_storage::encryption::Keys;
use retcd_storage::fs::{Fs, RealFs};
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::{self, EntryRef, Reader, RecordType, Wal, salvage, unused_mark};

use crate::adopt::sync_dir;
use crate::buckets::{Kept, is_own, write_changed};
use crate::membership::conf_change;
use crate::rollback::limits_capacity;
use crate::{Error, Membership, Obstacle, Origin, RollbackFacts, Version, durable_state, in_place};

/// The etcd that will use an export. Unset values are those of the member's [`Origin`], or else
/// etcd 3.7 with the member's own settings.
#[derive(Debug, Clone, Copy, Default)]
pub struct Target {
    /// A higher cluster version is lowered to this one.
    pub version: Option<Version>,
    pub quota_bytes: Option<u64>,
    /// Whether etcd may get a log that has lost its end.
    pub accepts_loss: bool,
}

/// The summary of an export.
#[derive(Debug)]
pub struct Exported {
    /// The etcd that it was checked against.
    pub etcd: Origin,
    /// The obstacles that were ignored, because the export is no rollback to the member's origin.
    pub ignored: Vec<Obstacle>,
    pub has_dropped_limits: bool,
    /// The end of the log is cut off, so the last writes may be missing.
    pub is_log_end_lost: bool,
}

/// Exports the data dir `from` to the staging layout `to` of a new one. `keys` are those of `from`;
/// etcd needs plain files.
///
/// # Errors
/// Nothing to export; an [`Obstacle`]; damage; I/O.
pub fn export(from: &DataDir, to: &Layout, target: Target, keys: &Keys) -> Result<Exported, Error> {
    let export = Export::prepare(from.layout(), target, to.data_dir(), keys)?;
    let (dir, default) = (from.layout().wal_dir(), Layout::new(from.layout().data_dir(), None));
    if dir != default.wal_dir() && !export.has_log_of_member() {
        return Err(Error::WrongLog { dir, reason: "its member is not in the database's cluster" });
    }
    export.write(&to.snap_dir(), &to.wal_dir())?;
    Ok(export.into_summary())
}

/// An export that has passed its checks.
pub(crate) struct Export {
    state: Pinned,
    durable: DurableState,
    membership: Membership,
    log: Log,
    summary: Exported,
}

impl Export {
    /// Reads a locked data dir. `destination` is where the new database needs space.
    pub(crate) fn prepare(
        from: &Layout,
        target: Target,
        destination: &Path,
        keys: &Keys,
    ) -> Result<Self, Error> {
        let path = from.backend_path();
        if in_place::is_interrupted(from) {
            return Err(Error::InterruptedExport { dir: from.data_dir().to_owned() });
        }
        if is_bbolt(&path)? {
            return Err(Error::NothingToExport { path });
        }
        let origin = match Origin::load(from) {
            Err(_) if target.version.is_some() => None,
            loaded => loaded?,
        };
        let known = origin.unwrap_or_else(|| Origin::assumed(from));
        let etcd = Origin {
            version: target.version.unwrap_or(known.version),
            quota_backend_bytes: target.quota_bytes.or(known.quota_backend_bytes),
            ..known
        };
        let state = LmdbBackend::open_read_only(&path, Options::with_keys(keys))?.pin()?;
        let durable = durable_state(&state)?.ok_or(Error::Empty { path })?;
        if unused_mark::is_set(&from.wal_dir()) {
            let reason = "the member has since run with another one, as the file `unused` shows";
            return Err(Error::WrongLog { dir: from.wal_dir(), reason });
        }
        let is_cut_off = salvage(&RealFs, &from.wal_dir(), durable.index, keys)?.is_end_lost;
        let log = Log::read(&from.wal_dir(), durable.index, keys)?;
        let membership = Membership::read(&state)?.lowered_to(etcd.version);
        // The member may have lost votes and acknowledged entries too, which the export would hide.
        if log.last_index < durable.index && membership.members().len() > 1 {
            let (dir, last, applied) = (from.wal_dir(), log.last_index, durable.index);
            return Err(Error::LogBehind { dir, last, applied });
        }
        let is_log_end_lost = is_cut_off || log.last_index < durable.index;
        if is_log_end_lost && !target.accepts_loss {
            return Err(Error::LogEndLost { dir: from.wal_dir() });
        }
        let (facts, has_dropped_limits) =
            facts(&state, membership.members(), &log.entries, destination)?;
        let is_rollback = origin.is_some() && target.version.is_none();
        let ignored: Vec<_> = facts.obstacles(&etcd).collect();
        if let Some(obstacle) =
            ignored.iter().find(|it| is_rollback || !it.yields_to_target_version())
        {
            return Err(Error::RollbackClosed {
                version: etcd.version,
                obstacle: obstacle.clone(),
            });
        }
        log.check(&from.wal_dir(), etcd.version)?;
        let summary = Exported { etcd, ignored, has_dropped_limits, is_log_end_lost };
        Ok(Export { state, durable, membership, log, summary })
    }

    /// Whether the log belongs to one of the database's members.
    pub(crate) fn has_log_of_member(&self) -> bool {
        let owner = Metadata::decode(self.log.metadata.as_slice()).unwrap_or_default().node_id;
        self.membership.members().iter().any(|member| member.id == owner)
    }

    /// Creates etcd's files in two new directories. Returns the path of the database.
    pub(crate) fn write(&self, snap_dir: &Path, wal_dir: &Path) -> Result<PathBuf, Error> {
        let database = snap_dir.join("db");
        RealFs.create_dir_all(snap_dir).map_err(Error::io("create", snap_dir))?;
        write_database(&self.state, &database, self.summary.etcd.version)?;
        sync_dir(snap_dir)?;
        let no_keys = Keys::default();
        write_log(snap_dir, wal_dir, &self.durable, &self.membership, &self.log, &no_keys)?;
        Ok(database)
    }

    pub(crate) fn into_summary(self) -> Exported {
        self.summary
    }
}

/// Gathers the facts from a database and the entries after it. Also returns whether there are any
/// limits.
fn facts(
    state: &Pinned,
    members: &[Member],
    entries: &[Entry],
    destination: &Path,
) -> Result<(RollbackFacts, bool), Error> {
    let added = entries.iter().filter_map(conf_change).filter_map(|change| {
        serde_json::from_slice::<Member>(&change.context).ok().filter(|it| !it.kind.is_full())
    });
    let normal = entries.iter().filter(|entry| entry.r#type() == EntryType::EntryNormal);
    let requests: Vec<_> = normal.filter_map(|it| decode_request(&it.data).ok()?).collect();

    let logged = requests.iter().filter_map(|it| Some(it.limits_set.as_ref()?.limits.to_vec()));
    let limits = state.get(Bucket::Meta, meta::LIMITS)?.into_iter().chain(logged);
    let limits: Vec<_> = limits.filter_map(|it| StoredLimits::decode(it.as_slice()).ok()).collect();
    let writes = requests.iter().filter(|it| it.put.is_some() || it.txn.is_some());
    let logged_bytes = writes.map(Message::encoded_len).sum::<usize>() as u64;
    // A downgrade takes the cluster to etcd's rules.
    let downgrade = state.get(Bucket::Cluster, cluster::DOWNGRADE)?.unwrap_or_default();
    let is_downgraded = serde_json::from_slice(&downgrade).is_ok_and(|it: Downgrade| it.is_enabled);

    let mut alarms = Vec::new();
    state.scan(Bucket::Alarm, &[], &mut |key, _| {
        alarms.extend(
            AlarmMember::decode(key).ok().and_then(|it| AlarmType::try_from(it.alarm).ok()),
        );
        ControlFlow::Continue(())
    })?;
    let mut writer = Writer::measuring(PageSize::DEFAULT);
    crate::write(state, &mut writer, crate::Recipient::Client)?;
    let existing = destination.ancestors().find(|it| it.exists()).unwrap_or_else(|| Path::new("."));
    let version = state.get(Bucket::Cluster, cluster::VERSION)?;
    let facts = RollbackFacts {
        cluster_version: version.and_then(|it| Version::from_stored(&it)),
        members: members.iter().cloned().chain(added).collect(),
        is_limited: limits.iter().any(limits_capacity)
            && (members.len() > 1 || logged_bytes > 0)
            && !is_downgraded,
        alarms,
        database_bytes: writer.finish()?.size_bytes() + logged_bytes,
        free_bytes: RealFs.free_bytes(existing).map_err(Error::io("inspect", existing))?,
    };
    Ok((facts, limits.iter().any(|stored| !stored.limits.is_empty())))
}

fn write_database(state: &Pinned, path: &Path, target: Version) -> Result<(), Error> {
    let mut options = File::options();
    options.read(true).write(true).create_new(true).mode(0o600);
    let file = options.open(path).map_err(Error::io("create", path))?;
    let mut writer = Writer::new(file, PageSize::DEFAULT)?;
    let version = lowered(state.get(Bucket::Cluster, cluster::VERSION)?, target);
    let storage_version = lowered(state.get(Bucket::Meta, meta::STORAGE_VERSION)?, target);
    write_changed(state, &mut writer, &|bucket, key| match (bucket, key) {
        (bucket, key) if is_own(bucket, key) => Kept::Not,
        (Bucket::Lease, _) => Kept::WithoutCheckpoint,
        (Bucket::Cluster, cluster::VERSION) => version.clone().map_or(Kept::AsItIs, Kept::With),
        (Bucket::Meta, meta::STORAGE_VERSION) if target < Version::V3_6 => Kept::Not,
        (Bucket::Meta, meta::STORAGE_VERSION) => {
            storage_version.clone().map_or(Kept::AsItIs, Kept::With)
        }
        _ => Kept::AsItIs,
    })?;
    writer.finish()?.sync_all().map_err(Error::io("write", path))
}

/// The version to be written in place of a stored one that is above `target`.
fn lowered(stored: Option<Vec<u8>>, target: Version) -> Option<Vec<u8>> {
    (Version::from_stored(&stored?)? > target).then(|| target.stored().into_bytes())
}

/// Writes a Raft snapshot of the state `durable`, and a new WAL with `log`.
pub(crate) fn write_log(
    snap_dir: &Path,
    wal_dir: &Path,
    durable: &DurableState,
    membership: &Membership,
    log: &Log,
    keys: &Keys,
) -> Result<(), Error> {
    let fs: Arc<dyn Fs> = Arc::new(RealFs);
    let DurableState { index, term, conf_state } = durable.clone();
    let metadata = raftpb::SnapshotMetadata { conf_state: Some(conf_state.clone()), index, term };
    Snapshots::new(fs.clone(), snap_dir).with_keys(keys.clone()).save(&raftpb::Snapshot {
        data: membership.to_store_json().into(),
        metadata: Some(metadata),
    })?;
    let options = wal::Options { keys: keys.clone(), ..wal::Options::default() };
    let mut wal = Wal::create(fs, wal_dir, &log.metadata, options)?;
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
#[derive(Default)]
pub(crate) struct Log {
    pub(crate) metadata: Vec<u8>,
    pub(crate) hard_state: HardState,
    pub(crate) entries: Vec<Entry>,
    /// The highest index of any entry or snapshot in the log.
    pub(crate) last_index: u64,
}

impl Log {
    fn read(dir: &Path, applied: u64, keys: &Keys) -> Result<Self, Error> {
        let mut reader = Reader::open(&RealFs, dir)?;
        let mut log = Log::default();
        while let Some(item) = reader.next_item()? {
            match item.kind {
                RecordType::Metadata => log.metadata = item.data.to_vec(),
                RecordType::State => log.hard_state = item.hard_state()?,
                RecordType::Entry => log.add(item.entry(keys)?, dir, applied)?,
                RecordType::Snapshot => log.last_index = log.last_index.max(item.snapshot()?.index),
                RecordType::Crc => {}
            }
        }
        // The member has stopped before it installed a received database.
        if log.hard_state.commit > applied + log.entries.len() as u64 {
            return Err(Error::Gap { dir: dir.to_path_buf(), applied });
        }
        Ok(log)
    }

    /// An entry replaces one of the same index and all after it.
    fn add(&mut self, entry: Entry, dir: &Path, applied: u64) -> Result<(), Error> {
        self.last_index = self.last_index.max(entry.index);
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

    /// Refuses a bump, which etcd would ignore, and entries that set a newer cluster version, at
    /// which an older etcd would stop.
    fn check(&self, dir: &Path, target: Version) -> Result<(), Error> {
        let mut changes = self.entries.iter().filter_map(conf_change);
        if changes.any(|change| Bump::of_conf_change(&change).is_some()) {
            return Err(Error::UnappliedBump { dir: dir.to_path_buf() });
        }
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
