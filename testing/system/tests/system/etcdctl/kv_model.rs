//! Random prefixes are restored to random revisions, among writers, locks and registrations.
//!
//! Each round has two runs. The first meets concurrent writers and a fault, and a watch checks
//! each of its writes. The second is undisturbed, and its result must equal the model.
//!
//! `KV_SEEDS` sets the number of seeds (3 by default).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use retcd_api::mvccpb::event::EventType;
use retcd_client::{Client, Delete, Get, LeaseId, Put, Txn, Watch, Watcher};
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
    for seed in 0..std::env::var("KV_SEEDS").map_or(3, |seeds| seeds.parse().unwrap()) {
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

    fn spawn(&self, endpoint: &str) -> Process {
        let args: Vec<&str> = self.args.iter().map(String::as_str).collect();
        let mut process = etcdctl(endpoint).spawn(&args);
        process.send_all(&self.input);
        process
    }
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
        let mut process = block_in_place(|| restore.spawn(&self.endpoint));
        assert!(block_in_place(|| process.wait(TIMEOUT)).success(), "{}", process.last_lines(20));
        let keys: BTreeSet<&Bytes> = before.keys().chain(restore.source.keys()).collect();
        let model = |key: &Bytes| Some((key.clone(), restore.model(key, before.get(key))?));
        let expected: State = keys.into_iter().filter_map(model).collect();
        assert!(self.state().await.1 == expected, "the result differs from the model");
    }

    async fn run_disturbed(&mut self, restore: &Restore) {
        let (start, mut state) = self.state().await;
        let previewed = state.clone();
        let (mut watcher, relay) = (self.client.watcher(), Relay::start(&self.endpoint).await);
        watcher.create(Watch::prefix(self.root.clone()).from_revision(start + 1)).await;
        let mut process = block_in_place(|| restore.spawn(&relay.endpoint()));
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
        assert!(fault < 2 || code == Some(output.contains("Done in part").into()), "{output}");

        // The model test's own writes are known by their revisions. All others are the command's.
        let mut contended = BTreeSet::new();
        for (key, revision, new) in self.events(&mut watcher).await {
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

    /// All changes so far, except those of the lock's contenders.
    async fn events(&self, watcher: &mut Watcher) -> Vec<(Bytes, i64, Option<(Bytes, i64)>)> {
        let (end, mut events) = (format!("{}end", self.root), Vec::new());
        let marker = Txn::new().put(Put::new(end.clone(), ""));
        self.client.txn(marker).await.unwrap();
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
