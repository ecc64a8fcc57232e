//! Random prefixes are restored and random revisions reverted, among writers, locks and
//! registrations.
//!
//! Each command has two runs. The first meets concurrent writers and a fault, and a watch checks
//! each of its writes. The second is undisturbed, and its result must equal the model. A
//! revert is then undone.
//!
//! `KV_SEEDS` sets the number of seeds (1 by default, 3 with `LONG_TESTS`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use retcd_api::mvccpb::event::EventType;
use retcd_client::{Client, Delete, Get, LeaseId, Put, Txn, Watch};
use retcd_testkit::fixture::{Numbers, client, etcdctl};
use retcd_testkit::wait::in_time;
use retcd_testkit::{Member, Process, Relay, RelayMode, TIMEOUT, real_etcd, server_binary};
use tokio::task::block_in_place;

const ROUNDS: usize = 6;
const PREFIXES: [&str; 4] = ["", "a", "a/", "é b/"];
/// Under the prefixes that are restored.
const LOCK: &str = "a/lock";

/// The value and the lease of each key.
type State = BTreeMap<Bytes, (Bytes, i64)>;
/// A key, a revision, and the value and the lease after it.
type Event = (Bytes, i64, Option<(Bytes, i64)>);

#[tokio::test(flavor = "multi_thread")]
async fn restores_equal_the_model_on_retcd() {
    run_seeds(&server_binary()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_equal_the_model_on_etcd() {
    if let Some(dir) = real_etcd() {
        run_seeds(&dir.join("etcd")).await;
    }
}

async fn run_seeds(server: &Path) {
    // Lower than the defaults, so that transactions are refused and split.
    let member = Member::start(server, &["--max-txn-ops=12", "--max-request-bytes=500000"]);
    let seeds = if std::env::var_os("LONG_TESTS").is_some() { 3 } else { 1 };
    for seed in 0..std::env::var("KV_SEEDS").map_or(seeds, |seeds| seeds.parse().unwrap()) {
        let (root, endpoint) = (format!("{seed}/"), member.endpoint());
        let client = client(&endpoint).with_timeout(TIMEOUT);
        let mut world = World { numbers: Numbers(seed), root, client, endpoint, past: Vec::new() };
        let is_ending = Arc::new(AtomicBool::new(false));
        let (lock, holders) = (format!("{}{LOCK}", world.root), Arc::new(AtomicU64::new(0)));
        let contend =
            || contend(world.client.clone(), lock.clone(), holders.clone(), is_ending.clone());
        let contenders = [(); 3].map(|()| tokio::spawn(contend()));
        for round in 0..ROUNDS {
            println!("seed {seed}, round {round}");
            Box::pin(world.round()).await;
            Box::pin(world.revert_round()).await;
        }
        is_ending.store(true, Ordering::Relaxed);
        for contender in contenders {
            in_time(contender).await.unwrap();
        }
    }
}

async fn contend(
    client: Client,
    lock: String,
    holders: Arc<AtomicU64>,
    is_ending: Arc<AtomicBool>,
) {
    let lease = client.grant_lease(3600).await.unwrap().id;
    while !is_ending.load(Ordering::Relaxed) {
        let key = client.lock(lock.clone(), lease).await.unwrap().key;
        assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0, "the lock has two holders");
        let queue = client.range(Get::prefix(format!("{lock}/")).oldest_first()).await.unwrap().kvs;
        assert!(queue[0].key == key && queue.iter().all(|kv| kv.lease != 0), "{queue:?}");
        holders.fetch_sub(1, Ordering::SeqCst);
        client.unlock(key).await.unwrap();
    }
}

struct World {
    numbers: Numbers,
    root: String,
    client: Client,
    endpoint: String,
    /// Revisions with their states.
    past: Vec<(i64, State)>,
}

struct Restore {
    prefix: String,
    source: State,
    overwrites: bool,
    deletes: bool,
    args: Vec<String>,
    /// An export, if the keys go through a file.
    input: Vec<u8>,
}

impl Restore {
    /// What the command must make of a key.
    fn model(&self, key: &Bytes, current: Option<&(Bytes, i64)>) -> Option<(Bytes, i64)> {
        match (self.source.get(key), current) {
            _ if !key.starts_with(self.prefix.as_bytes()) => current.cloned(),
            (Some(old @ (_, 0)), None) => Some(old.clone()),
            (Some(old @ (_, 0)), Some((_, 0))) if self.overwrites => Some(old.clone()),
            (None, Some((_, 0))) if self.deletes => None,
            _ => current.cloned(),
        }
    }
}

/// The state before some events, and those of them that are to be reverted.
struct Revert {
    prefix: String,
    start: State,
    revisions: BTreeSet<i64>,
}

impl Revert {
    /// The write that the command must make to a key after these events, without its revision.
    fn model(&self, key: &Bytes, events: &[Event]) -> Option<Event> {
        let events: Vec<&Event> = events.iter().filter(|event| event.0 == key).collect();
        let first = events.iter().position(|event| self.revisions.contains(&event.1))?;
        let before =
            events[..first].last().map_or_else(|| self.start.get(key), |event| event.2.as_ref());
        let now = events.last()?.2.as_ref();
        let is_unchanged = events[first..].iter().all(|event| self.revisions.contains(&event.1));
        let has_lease = before.into_iter().chain(now).any(|(_, lease)| *lease != 0);
        let is_wanted = key.starts_with(self.prefix.as_bytes()) && before != now;
        (is_wanted && is_unchanged && !has_lease).then(|| (key.clone(), 0, before.cloned()))
    }
}

/// A run that has met concurrent writers and a fault.
struct Disturbed {
    code: Option<i32>,
    /// Whether the command has got all its responses, and has not been killed.
    is_complete: bool,
    events: Vec<Event>,
    /// The revisions of the test's own writes. All others are the command's.
    others: Vec<i64>,
}

fn spawn(endpoint: &str, args: &[String], input: &[u8]) -> Process {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let mut process = etcdctl(endpoint).spawn(&args);
    process.send_all(input);
    process
}

/// Whether the command has said that it left out changes.
fn is_partial(process: &Process) -> bool {
    let error = String::from_utf8_lossy(&process.stderr()).into_owned();
    error.contains("changes were not made") || error.contains("all keys are skipped")
}

/// The list of revisions in the printed undo.
fn undo_of(output: &str) -> Option<&str> {
    output.split_once("To undo: ")?.1.split_once(" kv revert ")?.1.split(' ').next()
}

impl World {
    async fn round(&mut self) {
        for _ in 0..3 {
            self.change_keys(40).await;
            let state = self.state().await;
            self.past.push(state);
        }
        let deleted = self.prefix();
        for (key, (_, lease)) in self.state().await.1 {
            if key.starts_with(deleted.as_bytes()) && lease == 0 && self.numbers.below(4) > 0 {
                self.client.delete_range(Delete::key(key)).await.unwrap();
            }
        }
        let restore = self.choose_restore();
        self.run_disturbed(&restore).await;

        let before = self.state().await.1;
        let mut process = block_in_place(|| spawn(&self.endpoint, &restore.args, &restore.input));
        assert!(block_in_place(|| process.wait(TIMEOUT)).success(), "{}", process.last_lines(20));
        let keys: BTreeSet<&Bytes> = before.keys().chain(restore.source.keys()).collect();
        let model = |key: &Bytes| Some((key.clone(), restore.model(key, before.get(key))?));
        let expected: State = keys.into_iter().filter_map(model).collect();
        assert!(self.state().await.1 == expected, "the result differs from the model");
    }

    async fn revert_round(&mut self) {
        let (revision, start) = self.state().await;
        let written = self.change_keys(80).await;
        let (mut ranges, mut revisions) = (Vec::new(), BTreeSet::new());
        for _ in 0..=self.numbers.below(3) {
            let mut ends = [(); 2].map(|()| written[self.numbers.index(written.len())]);
            ends.sort_unstable();
            ranges.push(format!("{}-{}", ends[0], ends[1]));
            revisions.extend(ends[0]..=ends[1]);
        }
        let mut events = self.events_after(revision).await;
        let mut prefix = self.prefix();
        if !events.iter().any(|it| revisions.contains(&it.1) && it.0.starts_with(prefix.as_bytes()))
        {
            prefix.clone_from(&self.root);
        }
        let args = ["kv", "revert", &ranges.join(","), &prefix, "--yes", "--command-timeout=30s"];
        let (mut args, revert) = (args.map(str::to_owned), Revert { prefix, start, revisions });

        let planned = events.clone();
        let run = self.disturb(&args, b"").await;
        // No comparison can tell that a key was created and deleted again, so the command creates
        // it, and then takes that back.
        let mut revived = BTreeSet::new();
        for event in run.events {
            let (key, write) = (&event.0, Some((event.0.clone(), 0, event.2.clone())));
            let is_absent =
                |events: &[Event]| events.iter().rfind(|it| it.0 == key).unwrap().2.is_none();
            if run.others.contains(&event.1) || event.2.is_none() && revived.contains(key) {
                revived.remove(key);
            } else if revert.model(key, &events) != write {
                let is_revived = is_absent(&planned) && is_absent(&events);
                assert!(is_revived && revert.model(key, &planned) == write, "{key:?} is wrong");
                revived.insert(key.clone());
            }
            events.push(event);
        }
        assert!(revived.is_empty() || !run.is_complete, "{revived:?} are back");

        let before = self.state().await.1;
        let mut expected = before.clone();
        for (key, ..) in &events {
            match revert.model(key, &events) {
                Some((.., Some(old))) => drop(expected.insert(key.clone(), old)),
                Some((.., None)) => drop(expected.remove(key)),
                None => {}
            }
        }
        // The revert, its undo, and the undo of that.
        for wanted in [&expected, &before, &expected] {
            let mut process = block_in_place(|| spawn(&self.endpoint, &args, b""));
            let code = block_in_place(|| process.wait(TIMEOUT)).code();
            let output = String::from_utf8_lossy(&process.stdout()).into_owned();
            assert_eq!(code, Some(is_partial(&process).into()), "{}", process.last_lines(20));
            assert!(
                self.state().await.1 == *wanted,
                "the result differs from the model:\n{output}"
            );
            let Some(undo) = undo_of(&output) else {
                return assert!(before == expected, "no undo");
            };
            undo.clone_into(&mut args[2]);
        }
    }

    async fn disturb(&mut self, args: &[String], input: &[u8]) -> Disturbed {
        let (start, relay) = (self.state().await.0, Relay::start(&self.endpoint).await);
        let mut process = block_in_place(|| spawn(&relay.endpoint(), args, input));
        block_in_place(|| process.expect(" equal,", TIMEOUT));
        // The plan is made. The command continues while other clients write.
        relay.set(RelayMode::Silence);
        let count = self.numbers.below(10);
        let mut others = self.change_keys(count).await;
        relay.set(RelayMode::Pass);
        let count = self.numbers.below(10);
        others.extend(self.change_keys(count).await);
        let fault = self.numbers.below(4);
        match fault {
            0 => process.kill(),
            1 => process.terminate(),
            2 => relay.set(RelayMode::DropReplies),
            _ => {}
        }
        others.extend(self.change_keys(5).await);
        if fault == 2 {
            relay.cut();
            relay.set(RelayMode::Pass);
        }
        let code = block_in_place(|| process.wait(TIMEOUT)).code();
        drop(relay);
        let output = String::from_utf8_lossy(&process.stdout()).into_owned();
        let has_conflicts = is_partial(&process);
        assert!(
            fault < 2 || code == Some(has_conflicts.into()),
            "{output}{}",
            process.last_lines(5)
        );

        let events = self.events_after(start).await;
        let mut own: BTreeSet<i64> = events.iter().map(|event| event.1).collect();
        own.retain(|revision| !others.contains(revision));
        for range in undo_of(&output).into_iter().flat_map(|list| list.split(',')) {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            for revision in first.parse::<i64>().unwrap()..=last.parse().unwrap() {
                assert!(
                    own.remove(&revision),
                    "the undo has revision {revision} of another client"
                );
            }
        }
        let is_exact = code.is_some() && !output.contains("A write is unconfirmed");
        assert!(own.is_empty() || !is_exact, "the undo lacks {own:?}:\n{output}");
        Disturbed { code, is_complete: is_exact, events, others }
    }

    async fn run_disturbed(&mut self, restore: &Restore) {
        let mut state = self.state().await.1;
        let (previewed, mut contended) = (state.clone(), BTreeSet::new());
        let Disturbed { code, events, others, .. } =
            self.disturb(&restore.args, &restore.input).await;
        for (key, revision, new) in events {
            if others.contains(&revision) {
                contended.insert(key.clone());
            } else {
                // No comparison can tell that a key was created and deleted again.
                let is_absent_again = !previewed.contains_key(&key) && !state.contains_key(&key);
                assert!(!contended.contains(&key) || is_absent_again, "{key:?} was overwritten");
                assert!(new != state.get(&key).cloned(), "{key:?} was written for nothing");
                assert!(new == restore.model(&key, state.get(&key)), "{key:?} is wrong");
            }
            match new {
                Some(new) => state.insert(key, new),
                None => state.remove(&key),
            };
        }
        if code == Some(0) {
            for key in
                state.keys().chain(restore.source.keys()).filter(|it| !contended.contains(*it))
            {
                assert!(
                    state.get(key) == restore.model(key, previewed.get(key)).as_ref(),
                    "{key:?}"
                );
            }
        }
    }

    /// All changes after a revision, except those of the lock's contenders.
    async fn events_after(&self, revision: i64) -> Vec<Event> {
        let (mut watcher, mut events) = (self.client.watcher(), Vec::new());
        watcher.create(Watch::prefix(self.root.clone()).from_revision(revision + 1)).await;
        let end = format!("{}end", self.root);
        self.client.txn(Txn::new().put(Put::new(end.clone(), ""))).await.unwrap();
        self.client.delete_range(Delete::key(end.clone())).await.unwrap();
        loop {
            for event in in_time(watcher.next()).await.unwrap().events {
                let is_put = event.r#type() == EventType::Put;
                let kv = event.kv.unwrap();
                if kv.key == end {
                    return events;
                }
                if !self.is_of_lock(&kv.key) {
                    events.push((kv.key, kv.mod_revision, is_put.then_some((kv.value, kv.lease))));
                }
            }
        }
    }

    fn choose_restore(&mut self) -> Restore {
        let (revision, source) = self.past[self.numbers.index(self.past.len())].clone();
        let (prefix, revision) = (self.prefix(), format!("--rev={revision}"));
        let [overwrites, deletes, is_import] = [(); 3].map(|()| self.numbers.below(2) == 0);
        // Beside `a/`, the prefix `a` is ambiguous for a deletion.
        let deletes = deletes && prefix.ends_with('/');
        let mut args = vec!["kv", "restore", &prefix, &revision];
        let mut input = Vec::new();
        if is_import {
            args[1] = "export";
            input = block_in_place(|| etcdctl(&self.endpoint).expect(&args)).into_bytes();
            args = vec!["kv", "import", "-"];
        }
        args.extend(["--yes", "--command-timeout=30s"]);
        args.extend(
            overwrites.then_some("--overwrite").into_iter().chain(deletes.then_some("--delete")),
        );
        let args = args.into_iter().map(str::to_owned).collect();
        Restore { prefix, source, overwrites, deletes, args, input }
    }

    /// Returns the revisions of the changes.
    async fn change_keys(&mut self, count: u64) -> Vec<i64> {
        let mut revisions = Vec::new();
        for _ in 0..count {
            let last = [0, 0x1b, b'x', 0xff][self.numbers.index(4)];
            let name = [u8::try_from(self.numbers.below(8)).unwrap(), last];
            let key = [self.prefix().as_bytes(), &name].concat();
            let length = match self.numbers.below(60) {
                0 => 300_000,
                _ => self.numbers.index(20),
            };
            let value = vec![u8::try_from(self.numbers.below(256)).unwrap(); length];
            let header = match self.numbers.below(8) {
                0 => {
                    let reply = self.client.delete_range(Delete::key(key)).await.unwrap();
                    reply.header.filter(|_| reply.deleted > 0)
                }
                kind => {
                    let lease = match kind {
                        1 => self.client.grant_lease(3600).await.unwrap().id,
                        _ => LeaseId::default(),
                    };
                    self.client.put(Put::new(key, value).lease(lease)).await.unwrap().header
                }
            };
            revisions.extend(header.map(|header| header.revision));
        }
        revisions
    }

    fn prefix(&mut self) -> String {
        format!("{}{}", self.root, PREFIXES[self.numbers.index(PREFIXES.len())])
    }

    fn is_of_lock(&self, key: &[u8]) -> bool {
        key.starts_with(format!("{}{LOCK}/", self.root).as_bytes())
    }

    /// Without the keys of the lock, which its contenders check.
    async fn state(&self) -> (i64, State) {
        let reply = self.client.range(Get::prefix(self.root.clone())).await.unwrap();
        let kvs = reply.kvs.into_iter().filter(|kv| !self.is_of_lock(&kv.key));
        (reply.header.unwrap().revision, kvs.map(|kv| (kv.key, (kv.value, kv.lease))).collect())
    }
}
