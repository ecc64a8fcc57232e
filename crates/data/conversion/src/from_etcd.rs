//! Conversion of a bbolt database that a member goes on with, and the checks before it.
//!
//! The members are taken from the Raft snapshot and the log, [not from the database](retcd_state_machine::member_history).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use retcd_api::raftpb::{self, ConfState, Entry, EntryType};
use retcd_api::walpb;
use retcd_state_machine::backend::Backend;
use retcd_state_machine::cluster::Member;
use retcd_state_machine::entry::decode_request;
use retcd_state_machine::member_history::MemberHistory;
use retcd_state_machine::schema::{self, Bucket, cluster, meta, parse_number};
use retcd_state_machine::v2;
use retcd_storage::data_dir::{Layout, is_bbolt};
use retcd_storage::encryption::Keys;
use retcd_storage::fs::RealFs;
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal;

use crate::buckets::{self, Destination, is_own, load_some};
use crate::v2_store::V2Store;
use crate::{BboltFile, Error, Found, Version, applied_index_in, conf_change};

/// A Raft snapshot, the default for none, and the entries after it.
#[derive(Debug, Clone, Default)]
pub struct SnapshotAndLog<'a> {
    pub snapshot: raftpb::Snapshot,
    pub entries: &'a [Entry],
}

impl<'a> SnapshotAndLog<'a> {
    /// Reads the `.snap` file of a snapshot that the log confirms.
    ///
    /// # Errors
    /// I/O.
    pub fn read(
        layout: &Layout,
        keys: &Keys,
        record: &walpb::Snapshot,
        entries: &'a [Entry],
    ) -> Result<Self, Error> {
        Self::load(&snapshots(layout, keys), record, entries)
    }

    /// As [`read`](Self::read), from the given files.
    pub fn load(
        snapshots: &Snapshots,
        record: &walpb::Snapshot,
        entries: &'a [Entry],
    ) -> Result<Self, Error> {
        let file = snapshots.load_newest(std::slice::from_ref(record))?;
        let walpb::Snapshot { index, term, conf_state } = record.clone();
        let metadata = Some(raftpb::SnapshotMetadata { conf_state, index, term });
        let snapshot = file.unwrap_or(raftpb::Snapshot { metadata, ..Default::default() });
        Ok(SnapshotAndLog { snapshot, entries })
    }

    /// What the conversion of a database at index `applied` would lose: at most one [`Error::V2Keys`] and one [`Error::PlainPassword`].
    pub fn losses(&self, applied: u64) -> Vec<Error> {
        let normal =
            || self.entries.iter().filter(|entry| entry.r#type() == EntryType::EntryNormal);
        let v2_write = |entry: &Entry| match v2::Request::decode(&entry.data)? {
            v2::Request::Write { path } => Some(Error::V2Keys { path }),
            v2::Request::Metadata { .. } | v2::Request::Other => None,
        };
        let v2_keys = check_snapshot(&self.snapshot).err().or_else(|| normal().find_map(v2_write));
        let password = normal().find(|entry| entry.index > applied && has_plain_password(entry));
        v2_keys
            .into_iter()
            .chain(password.map(|it| Error::PlainPassword { index: it.index }))
            .collect()
    }

    /// The members if the cluster is older than 3.5, otherwise none. Such members must not run beside retcd.
    ///
    /// # Errors
    /// Damage; I/O.
    pub fn old_members(&self, database: &dyn Backend) -> Result<Vec<Member>, Error> {
        let version = database.get(Bucket::Cluster, cluster::VERSION)?.unwrap_or_default();
        if String::from_utf8_lossy(&version).parse::<Version>().is_ok_and(|it| it >= Version::V3_5)
        {
            return Ok(Vec::new());
        }
        let last = self.entries.last().map_or_else(|| self.start().index, |entry| entry.index);
        self.members(last, database)
    }

    /// The members as of entry `index`; none if this history does not include it.
    ///
    /// # Errors
    /// Damage; I/O.
    pub fn members(&self, index: u64, database: &dyn Backend) -> Result<Vec<Member>, Error> {
        let members = self.members_at(index, &StoredMembers::read(database)?);
        Ok(members.iter().flat_map(MemberHistory::members).cloned().collect())
    }

    fn start(&self) -> raftpb::SnapshotMetadata {
        self.snapshot.metadata.clone().unwrap_or_default()
    }

    /// The entries up to `index`, or `None` if this history does not include it.
    fn until(&self, index: u64) -> Option<&'a [Entry]> {
        self.entries.get(..usize::try_from(index.checked_sub(self.start().index)?).ok()?)
    }

    fn members_at(&self, index: u64, stored: &StoredMembers) -> Option<MemberHistory> {
        let (start, entries) = (self.start(), self.until(index)?);
        let conf_state = start.conf_state.unwrap_or_default();
        if conf_state.voters.is_empty() && (start.index > 0 || self.entries.is_empty()) {
            return None;
        }
        let store = V2Store::parse(&self.snapshot.data);
        let record = |id| {
            let stored = stored.members.get(&id);
            // The v2 store has no kinds.
            let kind = stored.map_or_default(|member| member.kind);
            store.member(id).map(|member| Member { kind, ..member }).or_else(|| stored.cloned())
        };
        let mut history = MemberHistory::new(&conf_state, record, store.removed());
        for entry in entries {
            history.apply(entry, |id| {
                stored.members.contains_key(&id) || stored.removed.contains(&id)
            });
        }
        Some(history)
    }
}

fn snapshots(layout: &Layout, keys: &Keys) -> Snapshots {
    Snapshots::new(Arc::new(RealFs), &layout.snap_dir()).with_keys(keys.clone())
}

/// The members that a database lists.
#[derive(Default)]
struct StoredMembers {
    members: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
}

impl StoredMembers {
    fn read(database: &dyn Backend) -> Result<Self, Error> {
        let mut stored = StoredMembers::default();
        for [_, json] in buckets::read(database, Bucket::Members)? {
            let damage = Error::Entry { bucket: Bucket::Members.name(), reason: "is no member" };
            let member: Member = serde_json::from_slice(&json).map_err(|_| damage)?;
            stored.members.insert(member.id, member);
        }
        for [id, _] in buckets::read(database, Bucket::MembersRemoved)? {
            stored.removed.extend(u64::from_str_radix(&String::from_utf8_lossy(&id), 16));
        }
        Ok(stored)
    }

    /// Raft's configuration as of the database, if no history tells.
    ///
    /// The ids are those of the records, since the stored configuration may be that of the cluster before a restore. A member is a
    /// voter if either of the two says so.
    fn conf_state(&self, stored: Option<&ConfState>) -> Option<ConfState> {
        if self.members.is_empty() {
            return stored.cloned();
        }
        let is_voter = |id: &u64| {
            !self.members[id].is_learner || stored.is_some_and(|it| it.voters.contains(id))
        };
        let (voters, learners) = self.members.keys().copied().partition(is_voter);
        Some(ConfState { voters, learners, ..ConfState::default() })
    }
}

/// Copies a bbolt database to a new one of ours, with the term, members and Raft configuration that `history` has for its last entry.
///
/// # Errors
/// Damage; I/O.
pub fn convert(
    database: &dyn Backend,
    history: &SnapshotAndLog<'_>,
    loader: &mut impl Destination,
) -> Result<Found, Error> {
    let number = |key| -> Result<_, Error> {
        Ok(database.get(Bucket::Meta, key)?.and_then(|value| parse_number(&value).ok()))
    };
    let index = number(meta::CONSISTENT_INDEX)?.unwrap_or_default();
    // etcd keeps the entries that it has received from retcd and does not know, but never updates them. retcd writes the applied index,
    // or 0 while it does not know the rules levels.
    let is_from_retcd = number(meta::RULES_INDEX)?.is_some_and(|it| it == index || it == 0);
    let stored = StoredMembers::read(database)?;
    let members = history.members_at(index, &stored);
    // A database of etcd 3.4 may be ahead of its index. The later removals are applied again.
    let is_replaced = |bucket, key: &[u8]| match (&members, bucket) {
        (Some(_), Bucket::Members) => true,
        (Some(_), Bucket::MembersRemoved) => is_changed_later(history, index, key),
        _ => false,
    };
    let is_wanted =
        |bucket, key: &[u8]| !is_replaced(bucket, key) && (is_from_retcd || !is_own(bucket, key));
    let found = load_some(database, loader, &is_wanted)?;

    if let Some(members) = &members {
        let has_record = |member: &&Member| {
            !member.peer_urls.is_empty() || stored.members.contains_key(&member.id)
        };
        for member in members.members().filter(has_record) {
            loader.put(
                Bucket::Members,
                format!("{:x}", member.id).as_bytes(),
                &member.to_json(),
            )?;
        }
        for id in members.removed() {
            loader.put(Bucket::MembersRemoved, format!("{id:x}").as_bytes(), b"removed")?;
        }
    }
    let conf_state = members.map(|members| members.conf_state());
    let conf_state = conf_state.or_else(|| stored.conf_state(found.conf_state.as_ref()));
    let conf_state = conf_state.or_else(|| history.start().conf_state);
    if let Some(conf_state) = conf_state.filter(|it| !it.voters.is_empty()) {
        loader.put(Bucket::Meta, meta::CONF_STATE, &schema::conf_state_json(&conf_state))?;
    }
    if !found.has_term && index > 0 {
        let last = history.until(index).and_then(<[Entry]>::last);
        let term = last.map_or_else(|| history.start().term, |entry| entry.term);
        loader.put(Bucket::Meta, meta::TERM, &term.to_be_bytes())?;
    }
    Ok(found)
}

/// Whether an entry after `index` changes the member whose id is `key` in hexadecimal digits.
fn is_changed_later(history: &SnapshotAndLog<'_>, index: u64, key: &[u8]) -> bool {
    let later = history.entries.iter().filter(|entry| entry.index > index);
    later.filter_map(conf_change).any(|change| format!("{:x}", change.node_id).as_bytes() == key)
}

/// Refuses a Raft snapshot with keys of the v2 API.
///
/// # Errors
/// [`Error::V2Keys`].
pub fn check_snapshot(snapshot: &raftpb::Snapshot) -> Result<(), Error> {
    let store = V2Store::parse(&snapshot.data);
    store.first_key().map_or(Ok(()), |path| Err(Error::V2Keys { path: path.to_owned() }))
}

/// Checks that a data directory of etcd has nothing that a conversion would lose, and changes no file. Damage is left to the start
/// of the member, which reads the same files.
///
/// Returns the members if the cluster is older than 3.5. Such members must not run beside retcd.
///
/// # Errors
/// [`Error::V2Keys`], [`Error::PlainPassword`].
pub fn check_data_dir(layout: &Layout, keys: &Keys) -> Result<Vec<Member>, Error> {
    let read = || -> Result<_, Error> {
        let database = BboltFile::open(&layout.backend_path())?;
        let index = applied_index_in(&database)?;
        let valid = wal::valid_snapshots(&RealFs, &layout.wal_dir(), 0)?;
        let snapshot = snapshots(layout, keys).load_newest(&valid)?.unwrap_or_default();
        let start = snapshot.metadata.clone().unwrap_or_default();
        let from = walpb::Snapshot { index: start.index, term: start.term, conf_state: None };
        Ok((database, index, snapshot, read_entries(layout, keys, &from)?))
    };
    let found = is_bbolt(&layout.backend_path())?.then(read);
    let Some(Ok((database, index, snapshot, entries))) = found else { return Ok(Vec::new()) };
    let history = SnapshotAndLog { snapshot, entries: &entries };
    match history.losses(index).into_iter().next() {
        Some(loss) => Err(loss),
        None => history.old_members(&database),
    }
}

/// The entries after a snapshot, with the data that a [conversion needs](needs_data).
///
/// # Errors
/// Damage; I/O.
pub fn read_entries(
    layout: &Layout,
    keys: &Keys,
    snapshot: &walpb::Snapshot,
) -> Result<Vec<Entry>, Error> {
    let options = wal::Options { keys: keys.clone(), needs_data, ..wal::Options::default() };
    Ok(wal::read_with(&RealFs, &layout.wal_dir(), snapshot, &options)?.entries)
}

/// Whether a [`SnapshotAndLog`] may need the data of this entry. It never needs writes of keys,
/// which together may exceed the memory.
pub fn needs_data(entry: &Entry) -> bool {
    entry.r#type() != EntryType::EntryNormal
        || !decode_request(&entry.data)
            .is_ok_and(|request| request.is_some_and(|it| it.put.is_some() || it.txn.is_some()))
}

/// Before 3.5, each member hashes a new password when it applies the entry.
fn has_plain_password(entry: &Entry) -> bool {
    let Ok(Some(request)) = decode_request(&entry.data) else { return false };
    let added = request.auth_user_add.map(|add| (add.password, add.hashed_password));
    let changed = request.auth_user_change_password.map(|it| (it.password, it.hashed_password));
    added.or(changed).is_some_and(|(plain, hashed)| !plain.is_empty() && hashed.is_empty())
}
