//! Members leave their process as they found it. This is the only test of its process, since it counts all threads.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "this is a test")]

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use retcd::client::{Client, Put, Suffrage, Watch};
use retcd::{Cluster, Config, Error, Member};
use retcd_testkit::wait::{equal, in_time, until};
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

#[derive(Debug, PartialEq, Eq)]
struct Process {
    threads: usize,
    descriptors: usize,
    /// The open files without close-on-exec, which a child process would get.
    inheritable: Vec<PathBuf>,
    mapped_databases: usize,
    /// Those that are ignored or caught.
    signals: Vec<u64>,
    limits: String,
}

impl Process {
    fn now() -> Self {
        let read = |name| std::fs::read_to_string(format!("/proc/self/{name}")).unwrap();
        let count = |name| std::fs::read_dir(format!("/proc/self/{name}")).unwrap().count();
        let status = read("status");
        let masks = status.lines().filter_map(|line| {
            line.strip_prefix("SigIgn:").or_else(|| line.strip_prefix("SigCgt:"))
        });
        Process {
            threads: count("task"),
            descriptors: count("fd"),
            inheritable: inheritable_files(),
            mapped_databases: read("maps").lines().filter(|line| line.contains("/member/")).count(),
            signals: masks.map(|mask| u64::from_str_radix(mask.trim(), 16).unwrap()).collect(),
            limits: read("limits"),
        }
    }
}

fn inheritable_files() -> Vec<PathBuf> {
    // The bit in the `flags` of `fdinfo`, which are octal.
    const CLOSE_ON_EXEC: u32 = 0o2_000_000;
    let numbers = std::fs::read_dir("/proc/self/fd").unwrap().map(|entry| entry.unwrap());
    let inheritable = numbers.filter_map(|entry| {
        let info = PathBuf::from("/proc/self/fdinfo").join(entry.file_name());
        let info = std::fs::read_to_string(info).ok()?;
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:")).unwrap();
        let flags = u32::from_str_radix(flags.trim(), 8).unwrap();
        std::fs::read_link(entry.path()).ok().filter(|_| flags & CLOSE_ON_EXEC == 0)
    });
    inheritable.collect()
}

async fn clients_leave_descriptors_for_the_program() {
    let own = std::process::id().to_string();
    let lowered = Command::new("prlimit").args(["--nofile=512:", "--pid", &own]).status();
    assert!(lowered.unwrap().success());
    let member = Member::start(Config::in_memory().on_free_port()).await.unwrap();
    let address = member.endpoints()[0].trim_start_matches("http://").replace(':', "/");
    let script = format!(
        "for _ in {{1..450}}; do exec {{socket}}<>/dev/tcp/{address}; done; echo connected; read"
    );
    let mut idle_clients =
        retcd_testkit::Process::spawn(Command::new("bash").args(["-c", &script]));
    idle_clients.expect("connected", retcd_testkit::TIMEOUT);

    let late = Client::builder(member.endpoints()).build().unwrap();
    late.with_timeout(Duration::from_secs(1)).put(Put::new("a", "1")).await.unwrap_err();
    let open = Process::now().descriptors;
    assert!(open < 300, "{open} of 512 descriptors are open");
    in_time(member.client().put(Put::new("a", "1"))).await.unwrap();
}

/// Panics when the storage thread logs, and when a commit loop logs a change of the members.
struct Panics;

impl<S: Subscriber> Layer<S> for Panics {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let is_storage = std::thread::current().name() == Some("storage");
        let is_change = event.fields().any(|field| field.name() == "added_peer_id");
        assert!(!is_storage && !is_change, "a panic that the test wants");
    }
}

async fn a_panic_ends_only_its_member() {
    let member = Member::start(Config::in_memory()).await.unwrap();
    let steady =
        Config::in_memory().strict_reconfig_check(false).election_timeout(Duration::from_secs(10));
    let cluster = Cluster::start_with(vec![steady; 3]).await.unwrap();
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(Panics)).unwrap();
    member.client().defragment().await.unwrap_err();
    let leader = cluster.leader().await.unwrap();
    leader.client().add_member(["unix://absent"], Suffrage::Learner).await.unwrap_err();
    for member in [&member, leader] {
        let error = member.wait().await.unwrap_err();
        assert!(matches!(&error, Error::Failed(reason) if reason.contains("panicked")), "{error}");
    }
}

#[tokio::test]
async fn nothing_stays_of_members_that_were_dropped() {
    // The C library catches a signal of its own from the second thread on.
    std::thread::spawn(|| ()).join().unwrap();
    let before = Process::now();
    let dir = tempfile::tempdir().unwrap();
    let busy = Config::at(dir.path().join("data"))
        .on_free_port()
        .access_log(dir.path().join("access.log"))
        .backup_url(dir.path().join("backup").to_str().unwrap());
    let member = Member::start(busy).await.unwrap();
    let cluster = Cluster::start(3).await.unwrap();
    let (clients, temporary) = {
        let clients = [member.client(), cluster.client(), retcd::test_client().await];
        let members = cluster.members().iter();
        (
            clients,
            members
                .map(|member| member.data_dir().parent().unwrap().into())
                .collect::<Vec<PathBuf>>(),
        )
    };
    let mut watches = Vec::new();
    for client in &clients {
        let mut watch = client.watch(Watch::key("a")).await;
        watch.created().await.unwrap();
        watches.push(watch);
        client.put(Put::new("a", "1")).await.unwrap();
    }
    let running = Process::now();
    assert!(running.threads > before.threads && running.mapped_databases > 0);
    assert_eq!((&running.signals, &running.limits), (&before.signals, &before.limits));
    assert_eq!(running.inheritable, before.inheritable);
    member.client().defragment().await.unwrap();
    assert_eq!(Process::now().inheritable, before.inheritable);

    let [paused, failed, _] = cluster.members() else { unreachable!() };
    failed.fail_disk();
    let _ = failed.client().with_timeout(Duration::from_secs(1)).put(Put::new("a", "2")).await;
    failed.wait().await.unwrap_err();
    paused.pause().await;
    cluster.partition([paused]);
    drop((member, cluster));
    assert!(temporary.iter().all(|dir| !dir.exists()));

    // The tasks of the last client, which owns its member, end by themselves.
    drop((watches, clients));
    until(retcd_testkit::TIMEOUT, async || equal(&Process::now(), &before)).await;

    clients_leave_descriptors_for_the_program().await;
    a_panic_ends_only_its_member().await;
}
