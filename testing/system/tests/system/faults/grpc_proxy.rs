//! Faults of proxies, of the members behind them and of the links between cause no inconsistency.
//!
//! Clients use a cluster through two proxies while one kind of fault happens. Afterwards `retcd_checkers` checks the history
//! of all their operations and watches.

use std::time::Duration;

use retcd_testkit::{Cluster, GrpcProxy, Load, Plan, Relay, RelayMode, Workload, binary};

/// The number of acknowledged writes that shows that clients can work.
const WRITES: usize = 100;
/// How long a fault lasts.
const FAULT: Duration = Duration::from_secs(3);

/// A cluster of three, each of whose members a proxy reaches over a link of its own.
struct Setting {
    cluster: Cluster,
    proxies: Vec<GrpcProxy>,
    /// By proxy, one to each member.
    links: Vec<Vec<Relay>>,
}

async fn test_fault(name: &str, fault: impl AsyncFnOnce(&mut Setting, &Workload)) {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    cluster.leader().await;
    let (mut proxies, mut links) = (Vec::new(), Vec::new());
    for _ in 0..2 {
        let mut own = Vec::new();
        for slot in cluster.slots() {
            own.push(Relay::start(&cluster.endpoint(slot)).await);
        }
        let endpoints: Vec<String> = own.iter().map(Relay::endpoint).collect();
        proxies.push(GrpcProxy::start(&binary("etcd"), &endpoints, &[]));
        links.push(own);
    }
    let addresses: Vec<String> = proxies.iter().map(GrpcProxy::endpoint).collect();
    let workload = Workload::start_at(&addresses, Load::default());
    workload.wait_for_writes(WRITES).await;
    let mut setting = Setting { cluster, proxies, links };
    fault(&mut setting, &workload).await;
    workload.wait_for_writes(WRITES).await;
    let report = workload.finish(&mut setting.cluster).await;
    println!(
        "{name}: {} writes acknowledged, {} without an answer, {} reads, {} events on {} streams",
        report.acknowledged_writes,
        report.unknown_writes,
        report.reads,
        report.watched_events,
        report.watch_sessions,
    );
    assert!(report.violations.is_empty(), "{name}: {:#?}", report.violations);
}

#[tokio::test]
async fn killed_proxy() {
    test_fault("proxy killed", async |setting, workload| {
        for _ in 0..3 {
            for proxy in &mut setting.proxies {
                proxy.crash_and_restart();
                workload.wait_for_writes(WRITES).await;
            }
        }
    })
    .await;
}

#[tokio::test]
async fn killed_member_behind_the_proxy() {
    test_fault("member killed", async |setting, workload| {
        for slot in setting.cluster.slots() {
            setting.cluster.kill(slot);
            workload.wait_for_writes(WRITES).await;
            setting.cluster.start_again(slot);
            setting.cluster.leader().await;
        }
    })
    .await;
}

#[tokio::test]
async fn cut_links_to_the_cluster() {
    test_links("links cut", RelayMode::Refuse).await;
}

#[tokio::test]
async fn silent_links_to_the_cluster() {
    test_links("links silent", RelayMode::Silence).await;
}

async fn test_links(name: &str, mode: RelayMode) {
    test_fault(name, async |setting, workload| {
        for own in &setting.links {
            for link in own {
                link.set(mode);
                if mode == RelayMode::Refuse {
                    link.cut();
                }
            }
            tokio::time::sleep(FAULT).await;
            for link in own {
                link.set(RelayMode::Pass);
            }
            workload.wait_for_writes(WRITES).await;
        }
    })
    .await;
}
