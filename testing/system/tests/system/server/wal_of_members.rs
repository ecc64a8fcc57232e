//! etcd's own Go packages read the same from the write-ahead log and snapshots of our members as our storage does.
//!
//! Needs Go and etcd's modules; without them the test is skipped.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use prost::Message;
use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::{InternalRaftRequest, Metadata, PutRequest};
use retcd_api::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use retcd_client::Put;
use retcd_storage::encryption::Keys;
use retcd_storage::fs::RealFs;
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal;
use retcd_testkit::wait::until;
use retcd_testkit::{CLUSTER_TIMEOUT, Cluster, MemberPlan, Plan, go_program};

use crate::fixture::stdout_of;
use crate::server::calls::wait_for_key;

/// Entries between two snapshots.
const SNAPSHOT_COUNT: u64 = 20;
/// The number of puts in each round: enough for a snapshot.
const PUTS: u64 = 50;
const LAST_ROUND: &str = "without the first member";

/// Keys and values.
type Puts = BTreeSet<(String, String)>;

#[tokio::test]
async fn etcd_reads_the_log_of_each_member() {
    let Some(reader) = go_program("go/server/wal") else { return };
    let args = [format!("--snapshot-count={SNAPSHOT_COUNT}")];
    let plan = MemberPlan::new().with_args(&[&args[0]]);
    let mut cluster = Cluster::start(Plan::of(vec![plan.clone(); 3])).await;
    let mut expected = Puts::new();
    put_some(&mut cluster, "first", &mut expected).await;

    let leader = cluster.leader().await;
    cluster.restart(leader).await;
    put_some(&mut cluster, "after an election", &mut expected).await;

    let learner = cluster.add(plan.clone(), true).await;
    cluster.promote(learner).await;
    put_some(&mut cluster, "with a fourth member", &mut expected).await;

    let removed = cluster.others(&[learner])[0];
    let removed_id = cluster.id(removed);
    cluster.remove(removed).await;
    put_some(&mut cluster, LAST_ROUND, &mut expected).await;

    let slots = cluster.slots();
    for &slot in &slots {
        wait_for_key(&cluster, slot, &format!("{LAST_ROUND} {}", PUTS - 1)).await;
    }
    // Killed, since a clean stop of the last member would wait for a transfer of the leadership.
    for &slot in &slots {
        cluster.kill(slot);
    }
    for &slot in &slots {
        let dir = cluster.data_dir(slot);
        // It began with a database: the log has no earlier entries.
        let from = if slot == learner { first_snapshot(&dir) } else { 0 };
        let ours = read(&dir, from);
        let theirs = read_by_etcd(&reader, &dir, from);
        assert_eq!(ours.lines, theirs, "member {slot}");
        for snapshot in &ours.snapshots {
            let later = read(&cluster.data_dir(slot), *snapshot);
            let theirs = read_by_etcd(&reader, &cluster.data_dir(slot), *snapshot);
            assert_eq!(later.lines, theirs, "member {slot}, from {snapshot}");
        }
        if slot == learner {
            assert!(ours.puts.is_subset(&expected), "{:?}", ours.puts);
        } else {
            assert_eq!(ours.puts, expected, "member {slot}");
            let terms = ours.terms;
            assert!(terms.len() > 1, "the restart of the leader started a new term: {terms:?}");
            let id = cluster.id(learner);
            let changes = [
                (ConfChangeType::ConfChangeAddLearnerNode, id),
                (ConfChangeType::ConfChangeAddNode, id),
                (ConfChangeType::ConfChangeRemoveNode, removed_id),
            ];
            assert!(ours.changes.ends_with(&changes), "{:?}", ours.changes);
            assert!(!ours.snapshots.is_empty(), "{PUTS} puts make a snapshot");
        }
    }
}

/// Writes the keys of one round. Repeats puts that fail; these may be in the log more than once.
async fn put_some(cluster: &mut Cluster, name: &str, done: &mut Puts) {
    for number in 0..PUTS {
        let (key, value) = (format!("{name} {number}"), format!("value {number}"));
        let request = PutRequest::from(Put::new(&key, &value));
        until(CLUSTER_TIMEOUT, async || {
            let leader = cluster.leader().await;
            KvClient::new(cluster.channel(leader)).put(request.clone()).await
        })
        .await;
        done.insert((key, value));
    }
}

/// The contents of a data directory.
struct Contents {
    /// In the format that the Go program prints.
    lines: Vec<String>,
    /// The indexes of the snapshots that the log confirms, except for 0.
    snapshots: Vec<u64>,
    puts: Puts,
    changes: Vec<(ConfChangeType, u64)>,
    /// The terms of the entries, each once.
    terms: Vec<u64>,
}

fn read_by_etcd(reader: &Path, data_dir: &Path, from: u64) -> Vec<String> {
    let output = stdout_of(Command::new(reader).arg(data_dir).arg(from.to_string()));
    output.lines().map(str::to_owned).collect()
}

fn first_snapshot(data_dir: &Path) -> u64 {
    let valid = wal::valid_snapshots(&RealFs, &data_dir.join("member/wal"), 0).unwrap();
    let mut indexes = valid.iter().map(|snapshot| snapshot.index);
    indexes.find(|index| *index > 0).expect("a new member receives the database")
}

/// Reads a data directory with our storage.
fn read(data_dir: &Path, from: u64) -> Contents {
    let dir = data_dir.join("member/wal");
    let valid = wal::valid_snapshots(&RealFs, &dir, 0).unwrap();
    let mut lines: Vec<String> = valid
        .iter()
        .map(|snapshot| format!("valid-snapshot {} {}", snapshot.index, snapshot.term))
        .collect();
    let snapshots = Snapshots::new(Arc::new(RealFs), &data_dir.join("member/snap"));
    if let Some(newest) = snapshots.load_newest(&valid).unwrap() {
        let metadata = newest.metadata.unwrap();
        let state = metadata.conf_state.unwrap();
        lines.push(format!(
            "file-snapshot {} {} {} {}",
            metadata.index,
            metadata.term,
            ids(&state.voters),
            ids(&state.learners)
        ));
    }
    let start = valid.iter().find(|snapshot| snapshot.index == from).cloned();
    let replayed = wal::read(&RealFs, &dir, &start.unwrap_or_default(), &Keys::default()).unwrap();
    let metadata = Metadata::decode(replayed.metadata.clone()).unwrap();
    lines.push(format!("metadata {:x} {:x}", metadata.node_id, metadata.cluster_id));
    let state = replayed.hard_state;
    lines.push(format!("state {} {:x} {}", state.term, state.vote, state.commit));
    let mut contents = Contents {
        lines,
        snapshots: valid.iter().map(|snapshot| snapshot.index).filter(|index| *index > 0).collect(),
        puts: Puts::new(),
        changes: Vec::new(),
        terms: Vec::new(),
    };
    replayed.entries.iter().for_each(|entry| contents.add(entry));
    contents.terms.dedup();
    contents
}

impl Contents {
    fn add(&mut self, entry: &Entry) {
        let (index, term) = (entry.index, entry.term);
        self.terms.push(term);
        match entry.r#type() {
            EntryType::EntryConfChange => {
                let change = ConfChange::decode(entry.data.clone()).unwrap();
                let (kind, id) = (change.r#type(), change.node_id);
                self.lines.push(format!("change {index} {term} {} {id:x}", change.r#type));
                self.changes.push((kind, id));
            }
            EntryType::EntryNormal => {
                let request = InternalRaftRequest::decode(entry.data.clone()).unwrap();
                if let Some(put) = request.put {
                    let (key, value) = (hex::encode(&put.key), hex::encode(&put.value));
                    self.lines.push(format!("put {index} {term} {key} {value}"));
                    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                    self.puts.insert((text(&put.key), text(&put.value)));
                } else {
                    self.lines.push(format!("entry {index} {term} 0 {}", hex::encode(&entry.data)));
                }
            }
            EntryType::EntryConfChangeV2 => {
                let data = hex::encode(&entry.data);
                self.lines.push(format!("entry {index} {term} {} {data}", entry.r#type));
            }
        }
    }
}

fn ids(ids: &[u64]) -> String {
    let ids: Vec<String> = ids.iter().map(|id| format!("{id:x}")).collect();
    format!("[{}]", ids.join(" "))
}
