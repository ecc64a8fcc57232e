//! The failover benchmark: this client and Go's run the same workload at the same time, on the same
//! cluster, with default settings. `testing/system/go/client/failover` is the Go side.

use std::cell::RefCell;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use retcd_client::concurrency::Session;
use retcd_client::{Client, Get, Put, Watch};
use retcd_testkit::{Process, TIMEOUT};
use tokio::task::{JoinSet, spawn_blocking, spawn_local};
use tokio::time::{interval, sleep};

use crate::deployment::{Access, Deployment, Fault, MEMBERS};
use crate::oracle::LIMIT;

const CLIENTS: usize = 9;
/// Each client starts a read and a write at this interval, whether or not earlier ones have ended.
const INTERVAL: Duration = Duration::from_millis(100);
const BEFORE_FAULT: Duration = Duration::from_secs(3);
const DURATION: Duration = Duration::from_secs(15);

#[derive(Default)]
struct Figures {
    failed_reads: u32,
    failed_writes: u32,
    longest_read: Duration,
    longest_watch_pause: Duration,
    lost_sessions: u32,
}

pub(crate) async fn run(members: &Path, go_client: &Path) -> anyhow::Result<()> {
    println!("Each cell: this client / Go's.\n");
    println!(
        "| fault | failed reads | failed writes | longest read, s | longest watch pause, s | lost sessions |"
    );
    println!("|---|---|---|---|---|---|");
    for (offset, role) in [(1, "follower"), (0, "leader")] {
        for fault in Fault::ALL {
            let cells = measure(members, go_client, Access::Members, fault, offset).await?;
            println!("| {fault:?} {role} | {} |", cells.join(" | "));
        }
    }
    for fault in [Fault::Kill, Fault::Freeze, Fault::CutOff] {
        let cells = measure(members, go_client, Access::Balancer, fault, 0).await?;
        println!("| {fault:?} leader, one Service address | {} |", cells.join(" | "));
    }
    Ok(())
}

async fn measure(
    members: &Path,
    go_client: &Path,
    access: Access,
    fault: Fault,
    offset: usize,
) -> anyhow::Result<Vec<String>> {
    let mut deployment = Deployment::start(members, &[]).await?;
    let mut endpoints = deployment.endpoints(access, None).await?;
    let slot = (deployment.leader().await + offset) % MEMBERS;
    let mut go = Process::spawn(Command::new(go_client).args(&endpoints));
    let figures = Rc::<RefCell<Figures>>::default();
    let clients = try_join_all((0..CLIENTS).map(|_| {
        endpoints.rotate_left(1);
        application(endpoints.clone(), &figures)
    }));
    let writer = deployment.admins[(slot + 1) % MEMBERS].with_timeout(2 * INTERVAL);
    let writer = spawn_local(async move {
        loop {
            let _ = tokio::join!(writer.put(Put::new("watched", "")), sleep(INTERVAL / 2));
        }
    });
    let inject = async {
        sleep(BEFORE_FAULT).await;
        deployment.inject(fault, slot).await;
    };
    tokio::join!(clients, inject).0?;
    let theirs = spawn_blocking(move || {
        anyhow::ensure!(go.wait(TIMEOUT).success(), "{}", go.last_lines(10));
        Ok(String::from_utf8(go.stdout())?)
    });
    let theirs = theirs.await??;
    writer.abort();
    let figures = figures.take();
    let ours = [
        figures.failed_reads.to_string(),
        figures.failed_writes.to_string(),
        format!("{:.1}", figures.longest_read.as_secs_f64()),
        format!("{:.1}", figures.longest_watch_pause.as_secs_f64()),
        figures.lost_sessions.to_string(),
    ];
    let pairs = ours.iter().zip(theirs.split_whitespace());
    Ok(pairs.map(|(ours, theirs)| format!("{ours} / {theirs}")).collect())
}

async fn application(endpoints: Vec<String>, figures: &Rc<RefCell<Figures>>) -> anyhow::Result<()> {
    let client = Client::builder(endpoints).build()?;
    // Both clients first connect to all members, so that their streams spread over them.
    for _ in 0..2 * MEMBERS {
        client.range(Get::key("key")).await?;
        sleep(INTERVAL).await;
    }
    let session = Session::with_ttl(&client, LIMIT).await?;
    let mut watch = client.watch(Watch::key("watched")).await;
    let (started, mut last_event) = (Instant::now(), Instant::now());
    let (mut ticks, mut calls) = (interval(INTERVAL), JoinSet::new());
    while started.elapsed() < DURATION {
        let is_event = tokio::select! {
            Ok(_) = watch.next() => true,
            _ = ticks.tick() => false,
        };
        let longest = &mut figures.borrow_mut().longest_watch_pause;
        *longest = last_event.elapsed().max(*longest);
        if is_event {
            last_event = Instant::now();
        } else {
            calls.spawn_local(read_and_write(client.with_timeout(LIMIT), figures.clone()));
        }
    }
    figures.borrow_mut().lost_sessions += u32::from(session.is_done());
    calls.join_all().await;
    Ok(())
}

async fn read_and_write(client: Client, figures: Rc<RefCell<Figures>>) {
    let started = Instant::now();
    let read = async { (client.range(Get::key("key")).await, started.elapsed()) };
    let ((read, took), write) = tokio::join!(read, client.put(Put::new("key", "")));
    let mut figures = figures.borrow_mut();
    figures.failed_reads += u32::from(read.is_err());
    figures.failed_writes += u32::from(write.is_err());
    figures.longest_read = figures.longest_read.max(took);
}
