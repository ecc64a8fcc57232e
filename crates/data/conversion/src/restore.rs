//! Restore: makes a data dir for a member of a new cluster from a snapshot file.
//!
//! Keys, leases, alarms, users and roles are kept; the members are those of the new cluster. The log is that of any new
//! cluster, with one entry per member, and all of them are marked as applied.

use std::sync::Arc;

use prost::Message;
use retcd_api::etcdserverpb;
use retcd_api::raftpb::{ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState};
use retcd_state_machine::DurableState;
use retcd_state_machine::backend::{Backend, Batch, Change, Encoded};
use retcd_state_machine::bump::{BUMPED_REVISION_MAX, Bump};
use retcd_state_machine::cluster::Member;
use retcd_state_machine::history::{Fork, HistoryRecord};
use retcd_state_machine::mvcc::{RecordKey, Revision};
use retcd_state_machine::schema::{self, Bucket, cluster, meta};
use retcd_state_machine::state_hash::{ScanBucket, StateHash, StateHasher};
use retcd_storage::backend::{LmdbBackend, Loader, Options};
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::Keys;
use retcd_storage::fs::{Fs, RealFs};
use retcd_storage::wal::history_mark;

use crate::adopt::sync_dir;
use crate::check::REVISION_MAX;
use crate::export::{Log, write_log};
use crate::{Error, Membership, applied_index, buckets, hash_pinned};

/// The term of the first entries.
const TERM: u64 = 1;

/// The new cluster.
#[derive(Debug)]
pub struct NewCluster {
    pub id: u64,
    /// All of them, ascending by id; at least one.
    pub members: Vec<Member>,
    /// The member whose data dir it is.
    pub own: u64,
    /// The ID of the replaced cluster, if its members must stop when they reach the new one.
    pub fenced_cluster: Option<u64>,
}

/// Writes a member's files to the staging layout of a new data dir, with a copy of a database.
/// Returns the record of the new history.
///
/// # Errors
/// The file is damaged; I/O.
pub fn restore(
    snapshot: &dyn Backend,
    to: &Layout,
    new: &NewCluster,
    bump: Option<Bump>,
    keys: &Keys,
) -> Result<HistoryRecord, Error> {
    let snap_dir = to.snap_dir();
    RealFs.create_dir_all(&snap_dir).map_err(Error::io("create", &snap_dir))?;
    let mut loader = Loader::create(&to.backend_path(), &Options::with_keys(keys))?;
    let scan: ScanBucket<'_> = &|bucket, from, visit| snapshot.scan(bucket, from, visit);
    let mut hash = StateHasher::begin(scan)?;
    let found = buckets::check_and_visit(snapshot, is_kept, |item| {
        hash.add(item);
        Ok(loader.add(item)?)
    })?;
    let hashed = hash.finish(scan)?;
    // As in etcd, a step counts from the newest stored record.
    let newest = found.revision.main;
    let bumped = bump.map(|bump| check_bump(newest, bump.above(newest))).transpose()?;
    let start = Start::new(snapshot, found.index, hashed, new, bumped)?;
    for (key, record) in &start.batch.records {
        loader.put(Bucket::Key, key.as_bytes(), record)?;
    }
    for Change { bucket, key, value } in &start.batch.changes {
        loader.put(*bucket, key, value.as_deref().expect("a start removes nothing"))?;
    }
    loader.finish()?;
    start.write_log(to, new, keys)
}

/// As [`restore`], for a database that is already at its place in `to`, and needs no copy.
/// `first_revision` raises the revision.
///
/// # Errors
/// The file is damaged; I/O.
pub fn restore_in_place(
    database: Arc<LmdbBackend>,
    to: &Layout,
    new: &NewCluster,
    first_revision: Option<i64>,
    keys: &Keys,
) -> Result<HistoryRecord, Error> {
    let database = Arc::into_inner(database).expect("the replay has ended");
    assert_eq!(database.path(), to.backend_path(), "the replay has written the new database");
    let pinned = database.pin()?;
    let (index, hashed) = (applied_index(&pinned)?, hash_pinned(&pinned, &|| false)?);
    drop(pinned);
    let bumped = first_revision.map(|it| check_bump(hashed.revision, it)).transpose()?;
    let mut start = Start::new(&database, index, hashed, new, bumped)?;
    let mut removals = Vec::new();
    for bucket in [Bucket::Members, Bucket::MembersRemoved, Bucket::Meta] {
        for [key, _] in buckets::read(&database, bucket)? {
            if !is_kept(bucket, &key) {
                removals.push(Change { bucket, key, value: None });
            }
        }
    }
    start.batch.changes.splice(..0, removals);
    database.write(&start.batch)?;
    drop(database);
    start.write_log(to, new, keys)
}

/// The beginning of a new history.
struct Start {
    history: HistoryRecord,
    first: FirstEntries,
    cluster_version: Option<String>,
    /// The additions to the database.
    batch: Batch,
}

impl Start {
    /// `state` is the database after the entry `index` of the parent.
    fn new(
        state: &dyn Backend,
        index: u64,
        StateHash { revision, hash }: StateHash,
        new: &NewCluster,
        bumped: Option<i64>,
    ) -> Result<Self, Error> {
        assert!(new.members.iter().any(|member| member.id == new.own), "it is a member");
        let first = FirstEntries::of(new);
        let parent = HistoryRecord::read(state)?;
        let fork = Fork {
            parent: parent.presumed_id(),
            mark: parent.last_mark(),
            index,
            revision,
            fenced_cluster: new.fenced_cluster,
        };
        let start_revision = bumped.map_or(revision, |bumped| bumped.max(revision));
        let history = HistoryRecord::restored(new.id, hash, start_revision, first.commit, fork);
        let mut batch = Batch::default();
        let mut put = |bucket, key: &[u8], value: &[u8]| {
            batch.changes.push(Change { bucket, key: key.to_vec(), value: Some(value.to_vec()) });
        };
        // As in etcd, an empty record raises the revision, and a compaction up to it is scheduled.
        if let Some(main) = bumped {
            let key = RecordKey::new(Revision::new(main, 0), false);
            put(Bucket::Meta, meta::SCHEDULED_COMPACT_REVISION, key.as_bytes());
            batch.records.push((key, Encoded::default()));
        }
        put(Bucket::Meta, meta::HISTORY, &history.to_json());
        for member in &new.members {
            put(Bucket::Members, format!("{:x}", member.id).as_bytes(), &member.to_json());
        }
        // No member has published a rules level yet. With unknown levels, each member's first
        // start would reset those of the others.
        for key in [meta::HISTORY_INDEX, meta::CONSISTENT_INDEX, meta::RULES_INDEX] {
            put(Bucket::Meta, key, &first.commit.to_be_bytes());
        }
        put(Bucket::Meta, meta::TERM, &TERM.to_be_bytes());
        put(Bucket::Meta, meta::CONF_STATE, &schema::conf_state_json(&first.conf_state));
        let version = state.get(Bucket::Cluster, cluster::VERSION)?;
        let cluster_version = version.map(|it| String::from_utf8_lossy(&it).into_owned());
        Ok(Start { history, first, cluster_version, batch })
    }

    fn write_log(self, to: &Layout, new: &NewCluster, keys: &Keys) -> Result<HistoryRecord, Error> {
        let (snap_dir, wal_dir) = (to.snap_dir(), to.wal_dir());
        sync_dir(&snap_dir)?;
        RealFs.create_dir_all(&wal_dir).map_err(Error::io("create", &wal_dir))?;
        history_mark::write(&RealFs, &wal_dir, &self.history)?;
        let FirstEntries { entries, commit, conf_state } = self.first;
        let ids = etcdserverpb::Metadata { node_id: new.own, cluster_id: new.id };
        let vote = conf_state.voters.first().copied().unwrap_or_default();
        let hard_state = HardState { term: TERM, vote, commit };
        let log = Log { metadata: ids.encode_to_vec(), hard_state, entries, last_index: commit };
        let durable = DurableState { index: commit, term: TERM, conf_state };
        let membership = Membership::of(&new.members, self.cluster_version);
        write_log(&snap_dir, &wal_dir, &durable, &membership, &log, keys)?;
        Ok(self.history)
    }
}

/// Whether the new cluster gets this entry of the snapshot.
pub(crate) fn is_kept(bucket: Bucket, key: &[u8]) -> bool {
    !matches!(
        (bucket, key),
        (Bucket::Members | Bucket::MembersRemoved, _) | (Bucket::Meta, meta::RULES_LEVELS)
    )
}

/// Returns `bumped`, if a database at `revision` may be raised to it.
fn check_bump(revision: i64, bumped: i64) -> Result<i64, Error> {
    // A database that etcd has raised beyond the limit must stay restorable.
    let max = if revision < BUMPED_REVISION_MAX { BUMPED_REVISION_MAX } else { REVISION_MAX };
    if bumped > max {
        return Err(Error::Bump { revision, max });
    }
    assert!(bumped > revision, "a bump raises the revision");
    tracing::info!(
        latest_revision = revision,
        new_latest_revision = bumped,
        "bumping the revision and marking earlier ones as compacted"
    );
    Ok(bumped)
}

/// The first log entries, which are the same on every member of the new cluster.
struct FirstEntries {
    entries: Vec<Entry>,
    commit: u64,
    conf_state: ConfState,
}

impl FirstEntries {
    fn of(new: &NewCluster) -> Self {
        let entry = |(member, index): (&Member, u64)| {
            let change = ConfChange {
                r#type: ConfChangeType::ConfChangeAddNode.into(),
                node_id: member.id,
                context: member.to_json().into(),
                ..ConfChange::default()
            };
            Entry {
                r#type: EntryType::EntryConfChange.into(),
                term: TERM,
                index,
                data: change.encode_to_vec().into(),
            }
        };
        let entries: Vec<Entry> = new.members.iter().zip(1..).map(entry).collect();
        let voters = new.members.iter().map(|member| member.id).collect();
        FirstEntries {
            commit: entries.len() as u64,
            conf_state: ConfState { voters, ..ConfState::default() },
            entries,
        }
    }
}
