//! A cluster that loses all its disks comes back from its backup with every write that was acknowledged two seconds before, whatever
//! had happened to the backup's store.
//!
//! Each round starts a cluster, writes to it, kills all members at some moment, and restores. In half of the rounds the store fails
//! earlier, and is well again for a while before the loss.
//!
//! | variable | meaning |
//! |---|---|
//! | `ROUNDS` | how many; 4 when not given |
//! | `SEED` | the first round, 0 when not given; the same number gives the same cluster, faults and times |
//! | `AT_ONCE` | rounds that run at the same time; 1 when not given |
//! | `BACKUP_URL` | a bucket on a server that `AWS_ENDPOINT_URL` names, in place of directories and of a server in this process |

use std::collections::BTreeMap;
use std::fmt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use retcd_api::etcdserverpb::MoveLeaderRequest;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_client::{Client, Get, Put};
use retcd_testkit::{
    BucketFaults, BucketServer, Cluster, Member, Plan, Relay, RelayMode, binary, server_binary,
};
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::fixture::{setting, stdout_of};

/// What may be lost: the time between two objects of the log, and that of writing one.
const LOSS_MAX: Duration = Duration::from_secs(2);
/// How long the store is well again before the loss.
const RECOVERY: Duration = Duration::from_secs(6);
const WRITERS: u64 = 4;
/// Between two writes of a client.
const PAUSE: Duration = Duration::from_millis(4);

/// What happens to the store before the loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// Answers with errors for a while.
    Failing,
    /// Refuses connections for a while.
    Refusing,
    /// Accepts connections for a while, and does not answer.
    Silent,
    /// Lists begin with the first name, wherever they shall begin.
    IgnoresStartAfter,
    /// The directory is replaced by an empty one.
    Emptied,
    /// A disk that is mounted on the directory is away for a while, and an empty directory is there instead.
    Unmounted,
    /// The directory is away for a while.
    Missing,
}

/// All that differs between two rounds.
#[derive(Debug, Clone, Copy)]
struct Round {
    seed: u64,
    members: usize,
    has_bucket: bool,
    fault: Option<Fault>,
    /// Another member leads when the fault begins.
    moves_leader: bool,
    /// From the first write to the fault.
    before: Duration,
    /// How long the fault lasts.
    during: Duration,
    /// Until the loss, after [`RECOVERY`].
    rest: Duration,
}

impl Round {
    fn new(seed: u64, has_other_server: bool) -> Self {
        let mut state = seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut below = |end: u64| {
            state ^= state >> 29;
            state = state.wrapping_mul(0xbf58_476d_1ce4_e5b9);
            state ^= state >> 32;
            state % end
        };
        let has_bucket = has_other_server || seed % 2 == 1;
        let faults: &[Fault] = match (has_bucket, has_other_server) {
            (true, true) => &[Fault::Refusing, Fault::Silent],
            (true, false) => &[Fault::Failing, Fault::Refusing, Fault::IgnoresStartAfter],
            (false, _) => &[Fault::Emptied, Fault::Unmounted, Fault::Missing],
        };
        // With one member and with three, with a directory and with a bucket.
        let has_fault = matches!(seed % 8, 1 | 2 | 4 | 7);
        let fault = faults[usize::try_from(below(faults.len() as u64)).unwrap()];
        Round {
            seed,
            members: if seed % 4 < 2 { 1 } else { 3 },
            has_bucket,
            fault: has_fault.then_some(fault),
            moves_leader: below(2) == 0,
            before: Duration::from_millis(1000 + below(1000)),
            during: Duration::from_millis(500 + below(2500)),
            rest: Duration::from_millis(below(1500)),
        }
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = if self.has_bucket { "a bucket" } else { "a directory" };
        write!(f, "round {}: {} members, {place}", self.seed, self.members)?;
        match self.fault {
            Some(fault) => write!(f, ", {fault:?} for {:?}", self.during),
            None => Ok(()),
        }
    }
}

/// Where the backup lies.
enum Place {
    Directory(PathBuf),
    Server(BucketServer),
    /// A server that runs already, behind a relay that can fail.
    Other(Relay),
}

impl Place {
    async fn new(round: &Round, dir: &Path) -> (Self, String) {
        if let Ok(url) = std::env::var("BACKUP_URL") {
            let endpoint = std::env::var("AWS_ENDPOINT_URL").expect("it names the server");
            let address = endpoint.trim_start_matches("http://").trim_end_matches('/');
            let relay = Relay::start(address).await;
            let run = std::process::id();
            return (Place::Other(relay), format!("{url}/{run}-{}", round.seed));
        }
        if round.has_bucket {
            return (Place::Server(BucketServer::start()), "s3://bucket/~ops/etcd".to_owned());
        }
        let path = dir.join("backup");
        let location = path.to_str().unwrap().to_owned();
        (Place::Directory(path), location)
    }

    fn environment(&self) -> Vec<(&'static str, String)> {
        match self {
            Place::Directory(_) => Vec::new(),
            Place::Server(server) => server.environment().to_vec(),
            Place::Other(relay) => {
                vec![("AWS_ENDPOINT_URL_S3", format!("http://{}", relay.endpoint()))]
            }
        }
    }

    async fn suffer(&mut self, fault: Fault, during: Duration) {
        let usual = BucketFaults::default;
        match (self, fault) {
            (Place::Server(server), Fault::Failing) => {
                let text = "<Error><Code>SlowDown</Code></Error>".to_owned();
                server.set_faults(BucketFaults { refusal: Some((503, text)), ..usual() });
                tokio::time::sleep(during).await;
                server.set_faults(usual());
            }
            (Place::Server(server), Fault::Refusing) => {
                server.refuse();
                tokio::time::sleep(during).await;
                server.listen();
            }
            (Place::Server(server), Fault::IgnoresStartAfter) => {
                server.set_faults(BucketFaults { ignores_start_after: true, ..usual() });
            }
            (Place::Directory(path), Fault::Emptied) => {
                std::fs::rename(&*path, path.with_extension("lost")).unwrap();
                std::fs::create_dir(path).unwrap();
            }
            (Place::Directory(path), Fault::Unmounted | Fault::Missing) => {
                let (disk, below) = (path.with_extension("disk"), path.with_extension("below"));
                std::fs::rename(&*path, &disk).unwrap();
                if fault == Fault::Unmounted {
                    std::fs::create_dir(&*path).unwrap();
                }
                tokio::time::sleep(during).await;
                // A member may have made it again. What it has written there is hidden by the disk.
                if path.exists() {
                    std::fs::rename(&*path, below).unwrap();
                }
                std::fs::rename(disk, path).unwrap();
            }
            (Place::Other(relay), Fault::Refusing | Fault::Silent) => {
                let is_silent = fault == Fault::Silent;
                relay.set(if is_silent { RelayMode::Silence } else { RelayMode::Refuse });
                relay.cut();
                tokio::time::sleep(during).await;
                relay.set(RelayMode::Pass);
                relay.cut();
            }
            (_, fault) => panic!("this place has no fault {fault:?}"),
        }
    }
}

/// A write that was acknowledged. Some keys are written again, with a larger number each time.
struct Write {
    key: String,
    number: u64,
    acknowledged: Instant,
}

fn value(number: u64) -> Vec<u8> {
    let mut value = format!("{number} ").into_bytes();
    value.resize(20 + usize::try_from(number % 200).unwrap(), b'x');
    value
}

fn number_in(value: &[u8]) -> Option<u64> {
    std::str::from_utf8(value).ok()?.split(' ').next()?.parse().ok()
}

/// Writes until the members are gone.
async fn write(endpoint: String, name: u64, stopped: Arc<AtomicBool>) -> Vec<Write> {
    let client = Client::builder([endpoint]).build().unwrap().with_timeout(Duration::from_secs(1));
    let mut writes = Vec::new();
    // A put without an answer may still be done after a later one, so its key is given up.
    let mut unanswered = 0;
    for number in 0.. {
        if stopped.load(Ordering::Relaxed) {
            break;
        }
        let key = match number % 4 {
            0 => format!("{name}/again/{unanswered}"),
            _ => format!("{name}/{number}"),
        };
        if client.put(Put::new(&key, value(number))).await.is_ok() {
            writes.push(Write { key, number, acknowledged: Instant::now() });
        } else {
            unanswered += 1;
        }
        tokio::time::sleep(PAUSE).await;
    }
    writes
}

/// Passes the leadership on, if there is another member.
async fn move_leader(cluster: &mut Cluster) {
    let leader = cluster.leader().await;
    if let Some(&next) = cluster.others(&[leader]).first() {
        let request = MoveLeaderRequest { target_id: cluster.id(next) };
        // It may have moved by itself.
        let _ = MaintenanceClient::new(cluster.channel(leader)).move_leader(request).await;
    }
}

struct Report {
    writes: usize,
    /// How long before the loss the first write was acknowledged that is missing.
    lost: Duration,
}

async fn play(round: Round) -> Report {
    let dir = TempDir::new().unwrap();
    let (mut place, location) = Place::new(&round, dir.path()).await;
    let environment = place.environment();
    let plan = Plan::new(round.members).with_args(&["--backup-url", &location]);
    let mut cluster = Cluster::start(plan.with_environment(&environment)).await;
    let stopped = Arc::new(AtomicBool::new(false));
    let mut writers = JoinSet::new();
    for name in 0..WRITERS {
        let slots = cluster.slots();
        let slot = slots[usize::try_from(name).unwrap() % slots.len()];
        writers.spawn(write(cluster.endpoint(slot), name, stopped.clone()));
    }
    tokio::time::sleep(round.before).await;
    if let Some(fault) = round.fault {
        if round.moves_leader {
            move_leader(&mut cluster).await;
        }
        place.suffer(fault, round.during).await;
        tokio::time::sleep(RECOVERY).await;
    } else {
        tokio::time::sleep(LOSS_MAX).await;
    }
    tokio::time::sleep(round.rest).await;

    let loss = Instant::now();
    for slot in cluster.slots() {
        cluster.kill(slot);
    }
    stopped.store(true, Ordering::Relaxed);
    for slot in cluster.slots() {
        std::fs::remove_dir_all(cluster.data_dir(slot)).unwrap();
    }
    // Not on a thread that the relays need.
    let restoring = tokio::task::spawn_blocking(move || restore(&location, &environment));
    let member = restoring.await.unwrap_or_else(|error| resume_unwind(error.into_panic()));
    let restored = read(&member).await;
    let writes: Vec<Write> = writers.join_all().await.into_iter().flatten().collect();
    let is_there = |write: &Write| match restored.get(&write.key) {
        Some(number) if write.key.contains("/again/") => *number >= write.number,
        found => found == Some(&write.number),
    };
    let missing = writes.iter().filter(|write| !is_there(write));
    let lost = missing.map(|write| loss.saturating_duration_since(write.acknowledged)).max();
    Report { writes: writes.len(), lost: lost.unwrap_or_default() }
}

/// A member with what is in the backup.
fn restore(location: &str, environment: &[(&str, String)]) -> Member {
    Member::start_on(&server_binary(), &[], |dir| {
        let mut command = Command::new(binary("etcdutl"));
        command.args(["restore", "--from", location, "--data-dir"]).arg(dir.join("data"));
        stdout_of(command.envs(environment.iter().map(|(name, value)| (name, value))));
    })
}

/// The number of each key.
async fn read(member: &Member) -> BTreeMap<String, u64> {
    let found =
        Client::builder([member.endpoint()]).build().unwrap().range(Get::all()).await.unwrap();
    let entry = |kv: retcd_api::mvccpb::KeyValue| {
        let number = number_in(&kv.value).filter(|number| kv.value == value(*number));
        (String::from_utf8(kv.key.to_vec()).unwrap(), number.expect("values are restored whole"))
    };
    found.kvs.into_iter().map(entry).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_acknowledged_survives_the_loss_of_all_disks() {
    let begun = Instant::now();
    let (first, rounds): (u64, u64) = (setting("SEED", 0), setting("ROUNDS", 4));
    let has_other_server = std::env::var_os("BACKUP_URL").is_some();
    let next = Arc::new(Mutex::new(first..first + rounds));
    let mut players = JoinSet::new();
    for _ in 0..setting("AT_ONCE", 1) {
        let next = next.clone();
        players.spawn(async move {
            let mut failed = Vec::new();
            loop {
                let Some(seed) = next.lock().unwrap().next() else { return failed };
                let round = Round::new(seed, has_other_server);
                // A panic is that round's, and the others go on.
                match tokio::spawn(play(round)).await {
                    Ok(Report { writes, lost }) if lost <= LOSS_MAX && writes > 100 => {
                        println!("{round}: {writes} writes, the last {lost:.1?} lost");
                    }
                    Ok(Report { writes, lost }) => {
                        failed.push(format!("{round}: {writes} writes, the last {lost:.1?} lost"));
                    }
                    Err(error) => failed.push(format!("{round}: {error}")),
                }
            }
        });
    }
    let mut failed: Vec<String> = players.join_all().await.into_iter().flatten().collect();
    failed.sort();
    println!("{rounds} rounds in {:.1?}", begun.elapsed());
    assert!(failed.is_empty(), "{} of {rounds} failed:\n{}", failed.len(), failed.join("\n"));
}
