//! Restore: makes a data dir for a member of a new cluster from a snapshot file.
//!
//! Keys, leases, alarms, users and roles are kept; the members are those of the new cluster. The log is that of any new
//! cluster, with one entry per member, and all of them are marked as applied.

use std::sync::Arc;

use prost::Message;
use retcd_api::raftpb::{self, ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState};
use retcd_api::{etcdserverpb, walpb};
use retcd_state_machine::backend::Backend;
use retcd_state_machine::cluster::Member;
use retcd_state_machine::history::{Fork, HistoryRecord};
use retcd_state_machine::mvcc::{RecordKey, Revision};
use retcd_state_machine::schema::{self, Bucket, cluster, meta};
use retcd_state_machine::state_hash::{StateHash, state_hash};
use retcd_storage::backend::{Loader, Options};
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::Keys;
use retcd_storage::fs::{Fs, RealFs};
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::{self, EntryRef, Wal, history_mark};

use crate::adopt::sync_dir;
use crate::check::REVISION_MAX;
use crate::export::or_remove;
use crate::{Error, Found, Membership, buckets};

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

/// An increase of the revision, so that clients never see a lower one than before. All older
/// revisions are compacted.
#[derive(Debug, Clone, Copy)]
pub enum Bump {
    /// Counted from the newest stored record, as in etcd.
    By(u64),
    To(i64),
}

/// Makes a data dir from a database. The directories are missing or empty; the log is written last.
/// Returns the record of the new history.
///
/// # Errors
/// The file is damaged; I/O. What was written is removed then.
pub fn restore(
    snapshot: &dyn Backend,
    to: &Layout,
    new: &NewCluster,
    bump: Option<Bump>,
    keys: &Keys,
) -> Result<HistoryRecord, Error> {
    or_remove(to, || fill(snapshot, to, new, bump, keys))
}

fn fill(
    snapshot: &dyn Backend,
    to: &Layout,
    new: &NewCluster,
    bump: Option<Bump>,
    keys: &Keys,
) -> Result<HistoryRecord, Error> {
    let fs: Arc<dyn Fs> = Arc::new(RealFs);
    let snap_dir = to.snap_dir();
    fs.create_dir_all(&snap_dir).map_err(Error::io("create", &snap_dir))?;

    let mut loader = Loader::create(&to.backend_path(), &Options::with_keys(keys))?;
    let (found, hashed) = std::thread::scope(|scope| {
        let hashed = scope.spawn(|| state_hash(&|bucket, visit| snapshot.scan(bucket, &[], visit)));
        (buckets::load_some(snapshot, &mut loader, &is_kept), hashed.join())
    });
    let found = found?;
    let StateHash { revision, hash } = hashed.unwrap_or_else(|it| std::panic::resume_unwind(it))?;
    let start_revision = match bump {
        Some(bump) => bump_revision(&mut loader, &found, bump)?.max(revision),
        None => revision,
    };
    let first = FirstEntries::of(new);
    let parent = HistoryRecord::read(snapshot)?;
    let fork = Fork {
        parent: parent.presumed_id(),
        mark: parent.last_mark(),
        index: found.index,
        revision,
        fenced_cluster: new.fenced_cluster,
    };
    let history = HistoryRecord::restored(new.id, hash, start_revision, first.commit, fork);
    loader.put(Bucket::Meta, meta::HISTORY, &history.to_json())?;
    loader.put(Bucket::Meta, meta::HISTORY_INDEX, &first.commit.to_be_bytes())?;
    for member in &new.members {
        let id = format!("{:x}", member.id);
        loader.put(Bucket::Members, id.as_bytes(), &member.to_json())?;
    }
    loader.put(Bucket::Meta, meta::CONSISTENT_INDEX, &first.commit.to_be_bytes())?;
    // No member has published a rules level yet. With unknown levels, each member's first start would reset those of the others.
    loader.put(Bucket::Meta, meta::RULES_INDEX, &first.commit.to_be_bytes())?;
    loader.put(Bucket::Meta, meta::TERM, &TERM.to_be_bytes())?;
    loader.put(Bucket::Meta, meta::CONF_STATE, &schema::conf_state_json(&first.conf_state))?;
    loader.finish()?;
    sync_dir(&snap_dir)?;
    let version = snapshot.get(Bucket::Cluster, cluster::VERSION)?;
    let version = version.map(|version| String::from_utf8_lossy(&version).into_owned());
    let wal_dir = to.wal_dir();
    fs.create_dir_all(&wal_dir).map_err(Error::io("create", &wal_dir))?;
    history_mark::write(&*fs, &wal_dir, &history)?;
    first.write(fs, to, new, version, keys)?;
    Ok(history)
}

/// Whether the new cluster gets this entry of the snapshot.
pub(crate) fn is_kept(bucket: Bucket, key: &[u8]) -> bool {
    !matches!(
        (bucket, key),
        (Bucket::Members | Bucket::MembersRemoved, _) | (Bucket::Meta, meta::RULES_LEVELS)
    )
}

/// Increases the revision as etcd does: by an empty record at the new revision and a scheduled compaction up to it.
fn bump_revision(loader: &mut Loader, found: &Found, bump: Bump) -> Result<i64, Error> {
    let revision = found.revision.main;
    let bump = match bump {
        Bump::By(bump) => bump,
        Bump::To(target) => target.abs_diff(revision),
    };
    let main = revision.saturating_add_unsigned(bump);
    if main > REVISION_MAX {
        return Err(Error::Bump { revision, bump });
    }
    let key = RecordKey::new(Revision::new(main, 0), false);
    loader.put(Bucket::Key, key.as_bytes(), &[])?;
    loader.put(Bucket::Meta, meta::SCHEDULED_COMPACT_REVISION, key.as_bytes())?;
    tracing::info!(
        latest_revision = revision,
        new_latest_revision = main,
        "bumping the revision and marking earlier ones as compacted"
    );
    Ok(main)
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

    fn write(
        &self,
        fs: Arc<dyn Fs>,
        to: &Layout,
        new: &NewCluster,
        version: Option<String>,
        keys: &Keys,
    ) -> Result<(), Error> {
        let (index, term) = (self.commit, TERM);
        let conf_state = Some(self.conf_state.clone());
        Snapshots::new(fs.clone(), &to.snap_dir()).with_keys(keys.clone()).save(
            &raftpb::Snapshot {
                data: Membership::of(&new.members, version).to_store_json().into(),
                metadata: Some(raftpb::SnapshotMetadata {
                    conf_state: conf_state.clone(),
                    index,
                    term,
                }),
            },
        )?;
        let metadata = etcdserverpb::Metadata { node_id: new.own, cluster_id: new.id };
        let options = wal::Options { keys: keys.clone(), ..wal::Options::default() };
        let mut wal = Wal::create(fs, &to.wal_dir(), &metadata.encode_to_vec(), options)?;
        let vote = self.conf_state.voters.first().copied().unwrap_or_default();
        let hard_state = HardState { term, vote, commit: self.commit };
        wal.append(Some(&hard_state), self.entries.iter().map(EntryRef::from))?;
        wal.save_snapshot(&walpb::Snapshot { index, term, conf_state })?;
        Ok(())
    }
}
