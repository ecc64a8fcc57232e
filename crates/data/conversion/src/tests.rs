//! Tests of migration from etcd, export and crashes in between.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message;
use retcd_api::mvccpb;
use retcd_api::raftpb::{ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState};
use retcd_api::{etcdserverpb, walpb};
use retcd_bbolt::{PageSize, Writer};
use retcd_state_machine::backend::{Backend, Batch, Change, MemoryBackend};
use retcd_state_machine::bump::Bump;
use retcd_state_machine::cluster::Member;
use retcd_state_machine::mvcc::{RecordKey, Revision};
use retcd_state_machine::rules::NEWEST_LEVEL;
use retcd_state_machine::schema::{self, Bucket, auth, cluster, meta};
use retcd_state_machine::{Config, StateMachine};
use retcd_storage::backend::{LmdbBackend, Options};
use retcd_storage::data_dir::{DataDir, Layout, is_bbolt};
use retcd_storage::encryption::Keys;
use retcd_storage::fs::{Fs, RealFs};
use retcd_storage::new_data_dir::NewDataDir;
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::{self, EntryRef, Wal};
use tempfile::TempDir;

use crate::adopt::{Step, adopt_in_steps};
use crate::check::Checker;
use crate::in_place::export_in_steps;
use crate::{BboltFile, Error, NewCluster, Version, adopt, export, restore};
use crate::{Obstacle, Origin, Target, export_in_place, finish_export};

type Content = BTreeMap<Bucket, BTreeMap<Vec<u8>, Vec<u8>>>;

const ID: u64 = 0xab;
const INDEX: u64 = 7;

/// The database of a member of etcd 3.7 after a few writes.
fn content() -> Content {
    let mut content: Content =
        Bucket::ALL.into_iter().map(|bucket| (bucket, BTreeMap::new())).collect();
    let mut put = |bucket, key: &[u8], value: Vec<u8>| {
        content.get_mut(&bucket).unwrap().insert(key.to_vec(), value);
    };
    for main in 2..500 {
        let kv = mvccpb::KeyValue {
            key: format!("key-{main}").into(),
            create_revision: main,
            mod_revision: main,
            version: 1,
            value: vec![b'v'; 40].into(),
            ..Default::default()
        };
        let key = RecordKey::new(Revision::new(main, 0), false);
        put(Bucket::Key, key.as_bytes(), kv.encode_to_vec());
    }
    let member = Member { id: ID, peer_urls: vec!["http://a:1".into()], ..Member::default() };
    put(Bucket::Members, b"ab", member.to_json());
    put(Bucket::Cluster, cluster::VERSION, b"3.7.0".to_vec());
    put(Bucket::AuthUsers, b"root", b"\x0a\x04root".to_vec());
    put(Bucket::Meta, meta::CONSISTENT_INDEX, INDEX.to_be_bytes().to_vec());
    put(Bucket::Meta, meta::TERM, 2_u64.to_be_bytes().to_vec());
    put(
        Bucket::Meta,
        meta::CONF_STATE,
        format!("{{\"voters\":[{ID}],\"auto_leave\":false}}").into_bytes(),
    );
    put(Bucket::Meta, meta::STORAGE_VERSION, b"3.7.0".to_vec());
    content
}

fn bbolt_file(content: &Content) -> Vec<u8> {
    let mut writer = Writer::new(Cursor::new(Vec::new()), PageSize::DEFAULT).unwrap();
    let mut buckets: Vec<_> = content.iter().collect();
    buckets.sort_by_key(|(bucket, _)| bucket.name());
    for (bucket, entries) in buckets {
        writer.bucket(bucket.name().as_bytes()).unwrap();
        for (key, value) in entries {
            writer.put(key, value).unwrap();
        }
    }
    writer.finish().unwrap().into_inner()
}

/// A data dir with that database.
fn dir_with(file: &[u8]) -> (TempDir, Layout) {
    let root = TempDir::new().unwrap();
    let layout = Layout::new(root.path().join("data"), None);
    std::fs::create_dir_all(layout.snap_dir()).unwrap();
    std::fs::write(layout.backend_path(), file).unwrap();
    (root, layout)
}

fn read(backend: &dyn Backend) -> Content {
    let mut content = Content::new();
    for bucket in Bucket::ALL {
        let entries = content.entry(bucket).or_default();
        backend
            .scan(bucket, &[], &mut |key, value| {
                entries.insert(key.to_vec(), value.to_vec());
                ControlFlow::Continue(())
            })
            .unwrap();
    }
    content
}

fn adopt_without_log(layout: &Layout) -> Result<Option<PathBuf>, Error> {
    adopt(layout, &Options::default(), &walpb::Snapshot::default(), &[])
}

fn read_ours(path: &Path) -> Content {
    read(&LmdbBackend::open(path, Options::default()).unwrap())
}

fn names(layout: &Layout) -> Vec<String> {
    let entries = std::fs::read_dir(layout.snap_dir()).unwrap();
    let mut names: Vec<String> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn a_database_of_etcd_is_converted_and_kept() {
    let file = bbolt_file(&content());
    let (_root, layout) = dir_with(&file);
    let kept = adopt_without_log(&layout).unwrap().unwrap();
    assert_eq!(kept, layout.snap_dir().join("db.bbolt"));
    assert_eq!(std::fs::read(&kept).unwrap(), file);
    assert_eq!(names(&layout), ["db", "db-lock", "db.bbolt"]);
    assert_eq!(read_ours(&layout.backend_path()), content());
    assert_eq!(adopt_without_log(&layout).unwrap(), None, "once is enough");

    // The next time etcd's file comes back, the older one stays.
    std::fs::write(layout.snap_dir().join("back"), &file).unwrap();
    std::fs::rename(layout.snap_dir().join("back"), layout.backend_path()).unwrap();
    assert_eq!(adopt_without_log(&layout).unwrap(), Some(layout.snap_dir().join("db.bbolt.2")));
}

#[test]
fn a_start_after_a_crash_at_any_step_completes_the_conversion() {
    let file = bbolt_file(&content());
    for last in [Step::Started, Step::Converted, Step::Kept, Step::Replaced] {
        let (_root, layout) = dir_with(&file);
        let stopped = adopt_in_steps(
            &layout,
            &Options::default(),
            &walpb::Snapshot::default(),
            &[],
            &mut |step| {
                if step == last { Err(Error::Empty { path: "stopped".into() }) } else { Ok(()) }
            },
        );
        assert!(matches!(stopped, Err(Error::Empty { .. })), "{last:?}");
        if last == Step::Started {
            // A process that ends here leaves a part of its work.
            std::fs::write(layout.snap_dir().join("db.tmp.convert"), b"half").unwrap();
        }
        let is_of_etcd = is_bbolt(&layout.backend_path()).unwrap();
        assert_eq!(is_of_etcd, last != Step::Replaced, "{last:?}: the old state or the new one");
        adopt_without_log(&layout).unwrap();
        assert_eq!(read_ours(&layout.backend_path()), content(), "{last:?}");
        assert_eq!(std::fs::read(layout.snap_dir().join("db.bbolt")).unwrap(), file);
        let left: Vec<_> =
            names(&layout).into_iter().filter(|name| !name.ends_with("-lock")).collect();
        assert_eq!(left, ["db", "db.bbolt"], "{last:?}");
    }
}

#[test]
fn a_database_that_cannot_be_converted_is_not_changed() {
    let mut newer = content();
    newer.get_mut(&Bucket::Meta).unwrap().insert(meta::STORAGE_VERSION.to_vec(), b"3.9.0".to_vec());
    let mut damaged = content();
    damaged.get_mut(&Bucket::Key).unwrap().insert(b"short".to_vec(), Vec::new());
    let cases = [(newer, "has storage version 3.9.0"), (damaged, "is under no revision")];
    for (content, words) in cases {
        let file = bbolt_file(&content);
        let (_root, layout) = dir_with(&file);
        let error = adopt_without_log(&layout).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
        assert_eq!(std::fs::read(layout.backend_path()).unwrap(), file);
        assert_eq!(names(&layout), ["db"]);
    }
}

/// A received database is checked before it replaces the old one; later it is too late to ask for another.
#[test]
fn a_database_that_passes_the_check_can_be_opened() {
    let mut content = content();
    content.get_mut(&Bucket::Key).unwrap().retain(|key, _| key[7] < 5);
    let mut put = |bucket, key: &[u8], value: &[u8]| {
        content.get_mut(&bucket).unwrap().insert(key.to_vec(), value.to_vec());
    };
    let compacted = RecordKey::new(Revision::new(2, 0), false);
    put(Bucket::Meta, meta::SCHEDULED_COMPACT_REVISION, compacted.as_bytes());
    put(Bucket::Meta, meta::FINISHED_COMPACT_REVISION, compacted.as_bytes());
    put(Bucket::Auth, auth::ENABLED, &[1]);
    put(Bucket::Auth, auth::REVISION, &3_u64.to_be_bytes());
    put(Bucket::AuthRoles, b"role", b"\x0a\x04role");
    put(Bucket::Lease, &7_i64.to_be_bytes(), b"\x08\x07\x10\x3c");
    put(Bucket::Alarm, b"\x08\x07\x10\x01", b"");
    put(Bucket::MembersRemoved, b"cd", b"removed");
    put(Bucket::Cluster, cluster::DOWNGRADE, br#"{"target-version":"3.6.0","enabled":true}"#);
    let mut accepted = 0;
    for (&bucket, entries) in &content {
        for (key, value) in entries {
            let keys = damaged(key).map(|key| (key, value.clone()));
            let values = damaged(value).map(|value| (key.clone(), value));
            for (other_key, other_value) in keys.chain(values) {
                let mut changed = content.clone();
                let bucket = changed.get_mut(&bucket).unwrap();
                bucket.remove(key);
                bucket.insert(other_key, other_value);
                if passes_check(&changed) {
                    accepted += 1;
                    open(&changed);
                }
            }
        }
    }
    assert!(accepted > 500, "{accepted}");
}

/// The bytes cut off at any place, and with any one byte changed.
fn damaged(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let cut = (0..bytes.len()).map(|len| bytes[..len].to_vec());
    let changed = (0..bytes.len()).flat_map(|at| {
        [0, 1, 0x7f, 0x80, 0xff].map(|byte| {
            let mut changed = bytes.to_vec();
            changed[at] = byte;
            changed
        })
    });
    cut.chain(changed)
}

fn passes_check(content: &Content) -> bool {
    let mut checker = Checker::default();
    let mut entries = content.iter().flat_map(|(bucket, entries)| {
        entries.iter().map(move |(key, value)| (*bucket, key, value))
    });
    entries.all(|(bucket, key, value)| checker.entry(bucket, key, value).is_ok())
}

fn open(content: &Content) {
    let changes = content.iter().flat_map(|(&bucket, entries)| {
        entries.iter().map(move |(key, value)| {
            let value = Some(value.clone());
            Change { bucket, key: key.clone(), value }
        })
    });
    let backend = MemoryBackend::new();
    backend.commit(&Batch { changes: changes.collect(), ..Batch::default() }).unwrap();
    if let Err(error) = StateMachine::open(Arc::new(backend), Config::default()) {
        panic!("{error}: {content:?}");
    }
}

#[test]
fn rafts_membership_is_that_of_the_stored_members() {
    let learner = Member { is_learner: true, id: 0xcd, ..Member::default() };
    let cases = [
        (None, r#"{"voters":[171],"learners":[205],"auto_leave":false}"#),
        // Left by a restore.
        (Some(r#"{"voters":[1,2]}"#), r#"{"voters":[171],"learners":[205],"auto_leave":false}"#),
        // A promotion that is not in the stored member.
        (Some(r#"{"voters":[171,205]}"#), r#"{"voters":[171,205],"auto_leave":false}"#),
    ];
    for (stored, expected) in cases {
        let mut content = content();
        content.get_mut(&Bucket::Members).unwrap().insert(b"cd".to_vec(), learner.to_json());
        let meta = content.get_mut(&Bucket::Meta).unwrap();
        meta.remove(meta::CONF_STATE);
        meta.extend(stored.map(|json| (meta::CONF_STATE.to_vec(), json.into())));
        let (_root, layout) = dir_with(&bbolt_file(&content));
        adopt_without_log(&layout).unwrap();
        let found = &read_ours(&layout.backend_path())[&Bucket::Meta][meta::CONF_STATE];
        assert_eq!(String::from_utf8_lossy(found), expected, "{stored:?}");
    }
}

fn member(id: u64, is_learner: bool) -> Member {
    Member { id, is_learner, peer_urls: vec![format!("http://{id:x}:1")], ..Member::default() }
}

/// Converts a database at [`INDEX`] whose log has these changes from entry 1 on, and empty entries of term 3 up to that index.
fn adopt_with_changes(content: &Content, changes: &[(ConfChangeType, Member, bool)]) -> Content {
    let entry = |index: u64| {
        let mut entry = Entry { index, term: 3, ..Entry::default() };
        if let Some((kind, member, is_promotion)) = changes.get(usize::try_from(index).unwrap() - 1)
        {
            let context = member.to_addition_context(*is_promotion).into();
            let change = ConfChange { r#type: (*kind).into(), node_id: member.id, context, id: 0 };
            entry.set_type(EntryType::EntryConfChange);
            entry.data = change.encode_to_vec().into();
        }
        entry
    };
    let entries: Vec<Entry> = (1..=INDEX.max(changes.len() as u64)).map(entry).collect();
    let (_root, layout) = dir_with(&bbolt_file(content));
    adopt(&layout, &Options::default(), &walpb::Snapshot::default(), &entries).unwrap();
    read_ours(&layout.backend_path())
}

#[test]
fn members_are_those_of_the_log_without_the_changes_that_were_refused() {
    use ConfChangeType::{ConfChangeAddLearnerNode as AddLearner, ConfChangeAddNode as Add};
    let mut content = content();
    let members = content.get_mut(&Bucket::Members).unwrap();
    // Left by a restore, and never promoted in the database.
    members.insert(b"ee".to_vec(), member(0xee, false).to_json());
    members.insert(b"b".to_vec(), member(0xb, true).to_json());
    let same_url = Member { id: 0xd, ..member(ID, false) };
    let changes = [
        (Add, member(ID, false), false),
        (AddLearner, member(0xb, true), false),
        (AddLearner, member(0xc, true), false),
        (Add, same_url, false),
        (Add, member(0xb, false), true),
    ];
    let converted = adopt_with_changes(&content, &changes);
    let conf_state = ConfState { voters: vec![0xb, ID], ..ConfState::default() };
    assert_eq!(converted[&Bucket::Meta][meta::CONF_STATE], schema::conf_state_json(&conf_state));
    let records: Vec<_> = converted[&Bucket::Members].values().cloned().collect();
    assert_eq!(records, [member(ID, false).to_json(), member(0xb, false).to_json()]);
}

#[test]
fn a_database_of_etcd_3_4_gets_the_term_and_the_members_of_its_index() {
    use ConfChangeType::{ConfChangeAddNode as Add, ConfChangeRemoveNode as Remove};
    let mut content = content();
    content.get_mut(&Bucket::Meta).unwrap().retain(|key, _| key == meta::CONSISTENT_INDEX);
    // Entry 8 has removed this member, and has not moved the index.
    content.get_mut(&Bucket::MembersRemoved).unwrap().insert(b"b".to_vec(), b"removed".to_vec());
    let mut changes = vec![(Add, member(ID, false), false); 6];
    changes.extend([(Add, member(0xb, false), false), (Remove, member(0xb, false), false)]);
    let converted = adopt_with_changes(&content, &changes);
    assert_eq!(converted[&Bucket::Meta][meta::TERM], 3_u64.to_be_bytes());
    assert_eq!(
        (converted[&Bucket::Members].len(), converted[&Bucket::MembersRemoved].len()),
        (2, 0)
    );
}

#[test]
fn limits_that_have_passed_through_etcd_do_not_come_back() {
    for (rules_index, is_kept) in [(INDEX, true), (INDEX - 1, false)] {
        let mut content = content();
        let meta = content.get_mut(&Bucket::Meta).unwrap();
        meta.insert(meta::RULES_INDEX.to_vec(), rules_index.to_be_bytes().to_vec());
        meta.insert(meta::LIMITS.to_vec(), b"\x08\x01".to_vec());
        let converted = adopt_with_changes(&content, &[]);
        assert_eq!(converted[&Bucket::Meta].contains_key(meta::LIMITS), is_kept);
    }
}

#[test]
fn a_restored_member_publishes_its_rules_level_without_resetting_the_others() {
    let mut content = content();
    let levels = format!(r#"{{"{ID}":{NEWEST_LEVEL}}}"#);
    content.get_mut(&Bucket::Meta).unwrap().insert(meta::RULES_LEVELS.to_vec(), levels.into());
    let (root, from) = dir_with(&bbolt_file(&content));
    let to = Layout::new(root.path().join("restored"), None);
    let cluster =
        NewCluster { id: 1, members: vec![member(ID, false)], own: ID, fenced_cluster: None };
    let snapshot = BboltFile::open(&from.backend_path()).unwrap();
    restore(&snapshot, &to, &cluster, None, &Keys::default()).unwrap();
    let backend = LmdbBackend::open(&to.backend_path(), Options::default()).unwrap();
    let machine = StateMachine::open(Arc::new(backend), Config::default()).unwrap();
    assert_eq!(machine.reader().missing_rules_levels(ID, NEWEST_LEVEL), [NEWEST_LEVEL]);
}

#[test]
fn a_bbolt_file_is_a_backend() {
    let content = content();
    let (_root, layout) = dir_with(&bbolt_file(&content));
    let file = BboltFile::open(&layout.backend_path()).unwrap();
    assert_eq!(read(&file), content);
    let records = &content[&Bucket::Key];
    for (key, value) in records {
        assert_eq!(file.get(Bucket::Key, key).unwrap().as_ref(), Some(value));
        let mut behind = key.clone();
        behind.push(0);
        assert_eq!(file.get(Bucket::Key, &behind).unwrap(), None);
        let mut next = None;
        file.scan(Bucket::Key, &behind, &mut |key, _| {
            next = Some(key.to_vec());
            ControlFlow::Break(())
        })
        .unwrap();
        assert_eq!(next.as_ref(), records.range(behind..).next().map(|(key, _)| key));
    }
    assert_eq!(file.get(Bucket::Meta, b"absent").unwrap(), None);
    assert_eq!(file.get(Bucket::Alarm, b"absent").unwrap(), None);
}

/// A data dir of ours at [`INDEX`], whose log goes on to index 10: committed to 9.
fn our_dir() -> (TempDir, Layout) {
    let (root, layout) = dir_with(&bbolt_file(&content()));
    adopt_without_log(&layout).unwrap();
    let metadata = etcdserverpb::Metadata { node_id: ID, cluster_id: 5 }.encode_to_vec();
    let options = wal::Options::default();
    let mut wal = Wal::create(Arc::new(RealFs), &layout.wal_dir(), &metadata, options).unwrap();
    let entry = |index, term, data: &[u8]| Entry {
        index,
        term,
        data: data.to_vec().into(),
        ..Entry::default()
    };
    let entries: Vec<Entry> = (1..=10).map(|index| entry(index, 2, b"")).collect();
    wal.append(None, entries.iter().map(EntryRef::from)).unwrap();
    // Another leader's entries in place of the last two.
    let entries = [entry(9, 3, b"\x08\x01"), entry(10, 3, b"\x08\x02")];
    let state = HardState { term: 3, vote: ID, commit: 9 };
    wal.append(Some(&state), entries.iter().map(EntryRef::from)).unwrap();
    wal.flush(true).unwrap();
    (root, layout)
}

#[test]
fn an_export_has_the_database_and_all_later_log_entries() {
    let (root, layout) = our_dir();
    let to = Layout::new(root.path().join("etcd"), None);
    let from = DataDir::open(layout).unwrap();
    let refused = export(
        &from,
        &to,
        Target { quota_bytes: Some(1000), ..Target::default() },
        &Keys::default(),
    );
    assert!(
        matches!(refused, Err(Error::RollbackClosed { obstacle: Obstacle::Quota { .. }, .. }))
            && !to.member_dir().exists()
    );
    export(&from, &to, Target::default(), &Keys::default()).unwrap();
    assert_eq!(read(&BboltFile::open(&to.backend_path()).unwrap()), content());

    let snapshots = Snapshots::new(Arc::new(RealFs), &to.snap_dir());
    let snapshot = snapshots.newest().unwrap().unwrap();
    let metadata = snapshot.metadata.unwrap();
    assert_eq!((metadata.index, metadata.term), (INDEX, 2));
    assert!(String::from_utf8_lossy(&snapshot.data).contains("/0/members/ab"));
    let valid = wal::valid_snapshots(&RealFs, &to.wal_dir(), 0).unwrap();
    let conf_state = Some(ConfState { voters: vec![ID], ..ConfState::default() });
    let at = walpb::Snapshot { index: INDEX, term: 2, conf_state };
    assert_eq!(valid.last(), Some(&at));
    let log = wal::read(&RealFs, &to.wal_dir(), &at, &Keys::default()).unwrap();
    let metadata = etcdserverpb::Metadata { node_id: ID, cluster_id: 5 }.encode_to_vec();
    assert_eq!(log.metadata, metadata);
    assert_eq!(log.hard_state, HardState { term: 3, vote: ID, commit: 9 });
    let entries: Vec<(u64, u64)> =
        log.entries.iter().map(|entry| (entry.index, entry.term)).collect();
    assert_eq!(entries, [(8, 2), (9, 3), (10, 3)]);

    // And back.
    adopt_without_log(&to).unwrap();
    assert_eq!(read_ours(&to.backend_path()), content());
}

#[test]
fn an_export_for_an_older_etcd_has_its_cluster_version() {
    let (root, layout) = our_dir();
    let from = DataDir::open(layout).unwrap();
    let versions_in = |from: &DataDir, to: &str, target: Version| {
        let to = Layout::new(root.path().join(to), None);
        export(from, &to, Target { version: Some(target), ..Target::default() }, &Keys::default())
            .unwrap();
        let content = read(&BboltFile::open(&to.backend_path()).unwrap());
        let text = |bucket, key: &[u8]| {
            content[&bucket].get(key).map(|value| String::from_utf8_lossy(value).into_owned())
        };
        (text(Bucket::Cluster, cluster::VERSION), text(Bucket::Meta, meta::STORAGE_VERSION))
    };
    let some = |text: &str| Some(text.to_owned());
    assert_eq!(versions_in(&from, "3.5", Version::V3_5), (some("3.5.0"), None));
    let of_3_6 = (some("3.6.0"), some("3.6.0"));
    assert_eq!(versions_in(&from, "3.6", Version::V3_6), of_3_6);

    // A cluster that was downgraded has these versions already.
    let downgraded = Layout::new(root.path().join("3.6"), None);
    adopt_without_log(&downgraded).unwrap();
    let from = DataDir::open(downgraded).unwrap();
    assert_eq!(versions_in(&from, "again", Version::OWN), of_3_6);
}

#[test]
fn exports_and_snapshots_have_no_lease_checkpoints() {
    let (root, layout) = our_dir();
    let lease = |remaining_ttl| {
        retcd_api::leasepb::Lease { id: 9, ttl: 600, remaining_ttl }.encode_to_vec()
    };
    let key = 9_i64.to_be_bytes().to_vec();
    let backend = LmdbBackend::open(&layout.backend_path(), Options::default()).unwrap();
    let changes = vec![Change { bucket: Bucket::Lease, key: key.clone(), value: Some(lease(4)) }];
    backend.commit(&Batch { changes, ..Batch::default() }).unwrap();
    let snapshot = root.path().join("snapshot");
    let mut writer =
        Writer::new(std::fs::File::create(&snapshot).unwrap(), PageSize::DEFAULT).unwrap();
    crate::write(&backend.pin().unwrap(), &mut writer, crate::Recipient::Client).unwrap();
    drop((writer.finish().unwrap(), backend));
    let to = Layout::new(root.path().join("etcd"), None);
    export(&DataDir::open(layout).unwrap(), &to, Target::default(), &Keys::default()).unwrap();
    for file in [snapshot, to.backend_path()] {
        assert_eq!(read(&BboltFile::open(&file).unwrap())[&Bucket::Lease][&key], lease(0));
    }
}

#[test]
fn an_export_needs_a_database_of_ours() {
    let (root, layout) = dir_with(&bbolt_file(&content()));
    let to = Layout::new(root.path().join("etcd"), None);
    let from = DataDir::open(layout).unwrap();
    let error = export(&from, &to, Target::default(), &Keys::default()).unwrap_err();
    assert!(matches!(error, Error::NothingToExport { .. }), "{error}");
}

#[test]
fn an_export_that_fails_leaves_no_file() {
    let (_root, layout) = our_dir();
    let from = DataDir::open(layout).unwrap();
    let target = tempfile::tempdir().unwrap();
    let to = NewDataDir::begin(Layout::new(target.path().join("etcd"), None)).unwrap();
    // The log comes last, and there can be no directory for it.
    std::fs::write(to.staging().wal_dir(), b"").unwrap();
    let error = export(&from, to.staging(), Target::default(), &Keys::default()).unwrap_err();
    assert!(matches!(error, Error::Wal(_)), "{error}");
    drop(to);
    assert_eq!(target.path().read_dir().unwrap().count(), 0);
}

#[test]
fn an_export_in_place_survives_an_interruption_at_each_step() {
    let keys = Keys::default();
    for crash_at in 0.. {
        let (_root, layout) = our_dir();
        Origin::record(&layout, None, 1).unwrap();
        let dir = DataDir::open(layout.clone()).unwrap();
        let mut steps = 0..crash_at;
        let crash = || Error::Empty { path: "crash".into() };
        let mut checkpoint = || steps.next().map(drop).ok_or_else(crash);
        let is_done = export_in_steps(&dir, Target::default(), &keys, &mut checkpoint).is_ok();
        // If etcd can open the database, it needs no further step.
        if BboltFile::open(&layout.backend_path()).is_err() {
            finish_export(&dir).unwrap();
        }
        if crash_at == 0 {
            assert_eq!(read_ours(&layout.backend_path()), content());
            export_in_place(&dir, Target::default(), &keys).unwrap();
        }
        assert_eq!(read(&BboltFile::open(&layout.backend_path()).unwrap()), content());
        let at = wal::valid_snapshots(&RealFs, &layout.wal_dir(), 0).unwrap().pop().unwrap();
        let snapshot = Snapshots::new(Arc::new(RealFs), &layout.snap_dir()).newest().unwrap();
        assert_eq!((at.index, snapshot.unwrap().metadata.unwrap().index), (INDEX, INDEX));
        let log = wal::read(&RealFs, &layout.wal_dir(), &at, &keys).unwrap();
        assert_eq!((log.entries.len(), log.hard_state.vote), (3, ID));
        assert_eq!(Origin::load(&layout).unwrap(), None);
        if is_done {
            assert!(crash_at > 5 && !layout.wal_dir().join("export").exists());
            break;
        }
    }
}

#[test]
fn an_export_in_place_keeps_the_access_of_the_group_and_the_files_of_the_operator() {
    use std::os::unix::fs::PermissionsExt;

    let (_root, layout) = our_dir();
    let (database, foreign) = (layout.backend_path(), layout.snap_dir().join("export/backup.db"));
    std::fs::set_permissions(&database, PermissionsExt::from_mode(0o660)).unwrap();
    std::fs::create_dir(layout.snap_dir().join("export")).unwrap();
    std::fs::write(&foreign, "kept").unwrap();
    export_in_place(&DataDir::open(layout).unwrap(), Target::default(), &Keys::default()).unwrap();
    assert_eq!(database.metadata().unwrap().permissions().mode() & 0o777, 0o660);
    assert_eq!(std::fs::read(foreign).unwrap(), b"kept");
}

#[test]
fn an_export_in_place_that_could_not_finish_does_not_begin() {
    let (_root, layout) = our_dir();
    let segments = RealFs.list(&layout.wal_dir()).unwrap();
    // A directory cannot be removed like the file that it stands for.
    std::fs::create_dir(crate::origin::path(&layout)).unwrap();
    let dir = DataDir::open(layout.clone()).unwrap();
    let target = Target { version: Some(Version::OWN), ..Target::default() };
    let error = export_in_place(&dir, target, &Keys::default()).unwrap_err().to_string();
    assert!(error.contains("origin.json"), "{error}");
    finish_export(&dir).unwrap();
    assert_eq!(RealFs.list(&layout.wal_dir()).unwrap(), segments);
    assert_eq!(read_ours(&layout.backend_path()), content());
}

#[test]
fn a_log_that_ends_before_the_database_is_exported_only_for_a_single_member() {
    let (root, layout) = our_dir();
    std::fs::remove_dir_all(layout.wal_dir()).unwrap();
    let metadata = etcdserverpb::Metadata { node_id: ID, cluster_id: 5 }.encode_to_vec();
    let options = wal::Options::default();
    let mut wal = Wal::create(Arc::new(RealFs), &layout.wal_dir(), &metadata, options).unwrap();
    let entry = Entry { index: 1, term: 2, ..Entry::default() };
    let state = HardState { term: 2, vote: ID, commit: 1 };
    wal.append(Some(&state), [EntryRef::from(&entry)].into_iter()).unwrap();
    wal.flush(true).unwrap();
    drop(wal);
    let from = DataDir::open(layout.clone()).unwrap();
    let export_to = |name, accepts_loss| {
        let to = Layout::new(root.path().join(name), None);
        export(&from, &to, Target { accepts_loss, ..Target::default() }, &Keys::default())
    };
    assert!(matches!(export_to("single", false), Err(Error::LogEndLost { .. })));
    assert!(export_to("single", true).unwrap().is_log_end_lost);
    let value = Some(Member { id: 0xcd, ..Member::default() }.to_json());
    let changes = vec![Change { bucket: Bucket::Members, key: b"cd".to_vec(), value }];
    let database = LmdbBackend::open(&layout.backend_path(), Options::default()).unwrap();
    database.commit(&Batch { changes, ..Batch::default() }).unwrap();
    drop(database);
    assert!(matches!(
        export_to("pair", true),
        Err(Error::LogBehind { last: 1, applied: INDEX, .. })
    ));
}

#[test]
fn an_export_refuses_a_bump_that_is_only_in_the_log() {
    let (_root, layout) = our_dir();
    let (from, options) = (walpb::Snapshot::default(), wal::Options::default());
    let (mut wal, _) = Wal::open(Arc::new(RealFs), &layout.wal_dir(), &from, options).unwrap();
    let data = Bump::by(1).to_conf_change().encode_to_vec().into();
    let entry = Entry { index: 11, term: 3, r#type: EntryType::EntryConfChange.into(), data };
    wal.append(None, [EntryRef::from(&entry)].into_iter()).unwrap();
    wal.flush(true).unwrap();
    drop(wal);
    let dir = DataDir::open(layout).unwrap();
    let error = export_in_place(&dir, Target::default(), &Keys::default()).unwrap_err();
    assert!(matches!(error, Error::UnappliedBump { .. }), "{error}");
}

#[test]
fn a_member_that_was_not_converted_is_exported_with_its_last_quota() {
    let (root, layout) = our_dir();
    std::fs::remove_file(layout.snap_dir().join("db.bbolt")).unwrap();
    let from = DataDir::open(layout.clone()).unwrap();
    let quota_in = |name| {
        let to = Layout::new(root.path().join(name), None);
        export(&from, &to, Target::default(), &Keys::default())
            .map(|it| it.etcd.quota_backend_bytes)
    };
    assert_eq!(quota_in("unknown").unwrap(), Some(2 << 30));
    Origin::record(&layout, Some(1000), 1).unwrap();
    let error = quota_in("small").unwrap_err();
    assert!(matches!(error, Error::RollbackClosed { obstacle: Obstacle::Quota { .. }, .. }));
    Origin::record(&layout, None, 1).unwrap();
    assert_eq!(quota_in("unlimited").unwrap(), None);
    assert_eq!(Origin::load(&layout).unwrap(), None);
}

#[test]
fn an_export_in_place_leaves_the_log_of_another_member_alone() {
    let ((_root, own), (_other_root, other)) = (our_dir(), our_dir());
    let dir = DataDir::open(Layout::new(own.data_dir(), Some(other.wal_dir()))).unwrap();
    let error = export_in_place(&dir, Target::default(), &Keys::default()).unwrap_err();
    assert!(matches!(error, Error::ForeignLog { .. }), "{error}");
}

#[test]
fn the_origin_survives_a_self_repair() {
    let (_root, layout) = our_dir();
    Origin::record(&layout, Some(1000), 1).unwrap();
    let recorded = Origin::load(&layout).unwrap().unwrap();
    DataDir::open(layout.clone()).unwrap().set_aside().unwrap();
    Origin::record(&layout, Some(2000), 2).unwrap();
    assert_eq!(Origin::load(&layout).unwrap(), Some(recorded));
}
