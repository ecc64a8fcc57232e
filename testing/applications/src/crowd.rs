//! The crowd benchmark: how soon many clients write again after a fault of TLS members with little
//! CPU. This client and Go's each get a cluster, and run at the same time.
//! `testing/system/go/client/crowd` is the Go side.

use std::collections::HashMap;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rcgen::RsaKeySize;
use retcd_client::{Client, Put, Subscription, Tls, Watch};
use retcd_testkit::{
    Authority, CLUSTER_TIMEOUT, Cgroup, Cluster, MemberFault, MemberPlan, Plan, Port, Process,
};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::deployment::MEMBERS;
use crate::oracle::LIMIT;

const CLIENTS: usize = 200;
const CPU_PERCENT: u64 = 10;
/// Each fault is measured this often, because elections take a random time.
const ROUNDS: usize = 3;
const PAUSE: Duration = Duration::from_secs(6);
/// The time before each fault. This client then no longer spares a member that has been slow.
const REST: Duration = Duration::from_secs(21);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The first endpoint is the leader, unless it is the follower that restarts.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    RestartFollower,
    RestartLeader,
    RestartAll,
    PauseAll,
}

const FAULTS: [Fault; 4] =
    [Fault::RestartFollower, Fault::RestartLeader, Fault::RestartAll, Fault::PauseAll];

/// The median time until all clients have written, and the most dials of one client and address.
struct Figures {
    time: Duration,
    dials: usize,
}

pub(crate) fn run(members: &Path, go_client: &Path) -> Result<()> {
    println!("Each cell: this client / Go's.\n");
    println!("| fault | endpoints | all have written, s | most dials |\n|---|---|---|---|");
    for endpoints in [1, MEMBERS] {
        let [ours, theirs] = std::thread::scope(|scope| {
            let start = |client| {
                scope.spawn(move || Runtime::new()?.block_on(measure(members, client, endpoints)))
            };
            [None, Some(go_client)].map(start).map(|side| side.join().expect("a side has panicked"))
        });
        for ((fault, ours), theirs) in FAULTS.iter().zip(ours?).zip(theirs?) {
            let times = [ours.time, theirs.time].map(|time| format!("{:.1}", time.as_secs_f64()));
            let (times, dials) = (times.join(" / "), format!("{} / {}", ours.dials, theirs.dials));
            println!("| {fault:?} | {endpoints} | {times} | {dials} |");
        }
    }
    Ok(())
}

async fn measure(
    members: &Path,
    go_client: Option<&Path>,
    endpoints: usize,
) -> Result<Vec<Figures>> {
    let (ca, server) = (Authority::new(), members.join("etcd"));
    ca.sign_rsa("member", &["127.0.0.1"], RsaKeySize::_2048);
    let (cert, key) = (ca.file("member.crt"), ca.file("member.key"));
    let ports = [(); MEMBERS].map(|()| Port::reserve());
    let groups = (0..MEMBERS).map(|_| Cgroup::with_cpu_limit(CPU_PERCENT));
    let groups = groups.collect::<Result<Vec<_>>>()?;

    let mut cluster = Cluster::start(Plan::of(vec![MemberPlan::of(&server); MEMBERS])).await;
    for (slot, (group, port)) in groups.iter().zip(&ports).enumerate() {
        let urls = format!("http://{},{}", cluster.endpoint(slot), port.https_url());
        let flags = ["--listen-client-urls", &urls, "--cert-file", &cert, "--key-file", &key];
        let mut plan = MemberPlan::of(&server).with_args(&flags);
        plan.launcher = group.launcher().into();
        cluster.kill(slot);
        cluster.start_again_with(slot, plan);
    }
    cluster.leader().await;
    let endpoints: Vec<_> = ports[..endpoints].iter().map(Port::https_url).collect();
    let mut crowd = Crowd::start(go_client, &ca.file("ca.crt"), &endpoints).await?;

    let mut figures = Vec::new();
    for fault in FAULTS {
        let (mut times, mut dials) = (Vec::new(), 0);
        for _ in 0..ROUNDS {
            move_leader(&mut cluster, usize::from(fault == Fault::RestartFollower)).await;
            sleep(REST).await;
            let slots = match fault {
                Fault::RestartFollower | Fault::RestartLeader => 0..1,
                Fault::RestartAll | Fault::PauseAll => 0..MEMBERS,
            };
            let (fault, duration) = match fault {
                Fault::PauseAll => (MemberFault::Pause, PAUSE),
                _ => (MemberFault::Kill, Duration::ZERO),
            };
            slots.clone().for_each(|slot| cluster.inject(slot, fault));
            crowd.begin_writes();
            sleep(duration).await;
            slots.for_each(|slot| cluster.heal(slot));
            let healed = Instant::now();
            dials = dials.max(crowd.finish_writes().await?);
            times.push(healed.elapsed());
        }
        times.sort();
        figures.push(Figures { time: times[ROUNDS / 2], dials });
    }
    Ok(figures)
}

async fn move_leader(cluster: &mut Cluster, slot: usize) {
    let is_leader = async |cluster: &mut Cluster| {
        let leader = cluster.leader().await;
        let admin = Client::builder([cluster.endpoint(leader)]).timeout(LIMIT).build();
        // etcd abandons a transfer to a member that is busy, and does not reply then.
        leader == slot
            || admin.expect("the endpoint is valid").move_leader(cluster.id(slot)).await.is_ok()
    };
    cluster.until("the leader moves", is_leader).await;
}

/// The connections that members have accepted, by client and address.
type Dials = Arc<Mutex<HashMap<(usize, String), usize>>>;

enum Crowd {
    Go(Box<Process>),
    Rust { clients: Vec<(Client, Subscription)>, dials: Dials, writes: JoinSet<()> },
}

impl Crowd {
    /// Connects the clients one after the other. Each has a watch.
    async fn start(go_client: Option<&Path>, ca: &str, endpoints: &[String]) -> Result<Self> {
        if let Some(program) = go_client {
            let mut go = Process::spawn(Command::new(program).arg(ca).args(endpoints));
            go.expect("ready", CLUSTER_TIMEOUT);
            return Ok(Crowd::Go(Box::new(go)));
        }
        let (mut clients, dials) = (Vec::new(), Dials::default());
        for number in 0..CLIENTS {
            let dials = dials.clone();
            let dial = move |endpoint: &str| {
                let (dials, address) = (dials.clone(), endpoint.replace("https://", ""));
                Some(async move {
                    let stream = TcpStream::connect(&address).await?;
                    stream.set_nodelay(true)?;
                    let mut dials = dials.lock().unwrap_or_else(PoisonError::into_inner);
                    *dials.entry((number, address)).or_default() += 1;
                    Ok(stream)
                })
            };
            let client = Client::builder(endpoints).tls(Tls::new().ca_file(ca)).dial_with(dial);
            let client = client.timeout(LIMIT).build()?;
            for _ in endpoints {
                write(client.clone()).await;
            }
            let watch = client.watch(Watch::key("watched")).await;
            clients.push((client, watch));
        }
        Ok(Crowd::Rust { clients, dials, writes: JoinSet::new() })
    }

    fn begin_writes(&mut self) {
        match self {
            Crowd::Go(go) => go.send_line(""),
            Crowd::Rust { clients, dials, writes } => {
                dials.lock().unwrap_or_else(PoisonError::into_inner).clear();
                writes.extend(clients.iter().map(|(client, _)| write(client.clone())));
            }
        }
    }

    /// Returns the most dials of one client and address since the writes began.
    async fn finish_writes(&mut self) -> Result<usize> {
        match self {
            Crowd::Go(go) => {
                let line = go.expect("dials ", CLUSTER_TIMEOUT);
                Ok(line.trim().trim_start_matches("dials ").parse()?)
            }
            Crowd::Rust { dials, writes, .. } => {
                let all = timeout(CLUSTER_TIMEOUT, std::mem::take(writes).join_all()).await;
                all.context("the clients do not recover")?;
                let dials = dials.lock().unwrap_or_else(PoisonError::into_inner);
                Ok(dials.values().copied().max().unwrap_or(0))
            }
        }
    }
}

async fn write(client: Client) {
    while client.put(Put::new("key", "")).await.is_err() {
        sleep(RETRY_PAUSE).await;
    }
}
