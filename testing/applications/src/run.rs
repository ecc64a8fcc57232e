//! One seed: workloads during faults, a restore of an older snapshot, and the workloads again.

use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::join_all;
use retcd_checkers::Rng;
use retcd_client::{Client, Compact, Get, Tls};
use retcd_testkit::fixture::enable_auth_with;
use retcd_testkit::http::{Request, find_metric};
use retcd_testkit::{Authority, CLUSTER_TIMEOUT, GrpcProxy, Tool};
use tokio::task::{spawn_blocking, spawn_local};
use tokio::time::{sleep, timeout};

use crate::deployment::{Access, Deployment, Fault, HEADLESS_NAME, MEMBERS, PASSWORD};
use crate::oracle::{App, LIMIT, Oracle};
use crate::{data, discovery, locks, proxy, views};

/// Compaction keeps this much history: a quiet watch's progress interval, and two failovers.
const HISTORY: Duration = Duration::from_secs(15);
/// After a restore the revision jumps, the cluster ID changes, or the revision goes back.
const RESTORE_FLAGS: [&str; 3] = [
    "--initial-cluster-token=etcd-cluster",
    "--initial-cluster-token=restored",
    "--bump-revision=0",
];

#[derive(Debug)]
struct Settings {
    access: Access,
    has_mtls: bool,
    round_trip: Duration,
    token_ttl_secs: u64,
    restore_flag: &'static str,
}

/// The members have different data, which ends a seed.
struct Diverged;

/// Returns whether all rules held.
pub(crate) async fn seed(seed: u64, programs: &Path, members: &Path) -> anyhow::Result<bool> {
    let mut random = Rng::from_seed(seed);
    let settings = Settings {
        access: Access::ALL[usize::try_from(seed / 2 % 3)?],
        has_mtls: random.one_in(2),
        round_trip: Duration::from_millis([0, 0, 50][random.index(3)]),
        token_ttl_secs: [3, 3, 300][random.index(3)],
        restore_flag: RESTORE_FLAGS[random.index(RESTORE_FLAGS.len())],
    };
    println!("seed {seed}: {settings:?}");
    let token_ttl = format!("--auth-token-ttl={}", settings.token_ttl_secs);
    let mut deployment = Deployment::start(members, &[&token_ttl]).await?;
    let etcdctl = Tool::new(&programs.join("etcdctl"), &deployment.cluster.endpoint(0));
    let etcdctl = add_users(&etcdctl, programs == members);
    if !settings.round_trip.is_zero() {
        deployment.cluster.links().set_round_trip(settings.round_trip);
    }
    let is_old_etcd = deployment.admins[0].status().await?.version == "3.5.1";
    let oracle = Rc::new(Oracle::new(random.number(), deployment.admins.clone(), is_old_etcd));
    if programs != members {
        for slot in 0..MEMBERS {
            spawn_local(record_stale_revocations(
                oracle.clone(),
                deployment.cluster.endpoint(slot),
            ));
        }
    }

    let ca = settings.has_mtls.then(Authority::new);
    if let Some(ca) = &ca {
        ca.sign("server", &["127.0.0.1", "127.0.0.2", "127.0.0.3", "localhost", HEADLESS_NAME]);
        ca.sign("client", &[]);
    }
    let mut endpoints = deployment.endpoints(settings.access, ca.as_ref()).await?;
    check_settings(&oracle, &endpoints[0], ca.as_ref()).await?;
    let mut apps = Vec::new();
    for slot in 0..MEMBERS {
        let client = client(&endpoints, "alice", ca.as_ref().map(tls))?;
        apps.push(App { name: format!("direct-{slot}"), client, is_proxied: false });
        endpoints.rotate_left(1);
    }
    // The headless name exists only in this process.
    let access =
        if settings.access == Access::Balancer { Access::Balancer } else { Access::Members };
    let upstream = deployment.endpoints(access, None).await?;
    let mut grpc_proxy = GrpcProxy::start(&programs.join("etcd"), &upstream, &[]);
    let proxied = |user| client(&[grpc_proxy.endpoint()], user, None);
    for user in ["alice", "bob"] {
        apps.push(App {
            name: format!("proxied-{user}"),
            client: proxied(user)?,
            is_proxied: true,
        });
    }
    let neighbor = proxied("limited")?;
    let _neighbors = proxy::neighbor_watches(&neighbor, &apps[MEMBERS].client).await?;
    views::start(&oracle, &apps).await?;

    let dir = tempfile::tempdir()?;
    let snapshot = dir.path().join("snapshot");
    let survivors = locks::RestoredSessions::start(&apps).await?;
    etcdctl.expect(&["snapshot", "save", &snapshot.to_string_lossy()]);
    let first = faults(&oracle, &mut deployment, &mut random, 3);
    if phase(&oracle, &apps, &neighbor, first).await.is_err() {
        return Ok(oracle.report());
    }

    // etcd never answers a call with a token of the lost history.
    if programs == members {
        let guards = survivors.lock().await;
        oracle.log("restore");
        oracle.is_restoring.set(true);
        deployment.restore(&snapshot, settings.restore_flag)?;
        deployment.leader().await;
        oracle.ticks.borrow_mut().clear();
        tokio::join!(survivors.check(&oracle, guards), sleep(LIMIT));
        oracle.is_restoring.set(false);
    }
    let second = faults(&oracle, &mut deployment, &mut random, 1);
    if phase(&oracle, &apps, &neighbor, second).await.is_ok() {
        locks::shut_down(&oracle, &apps).await?;
    }

    let has_passed = oracle.report();
    if !has_passed {
        println!("--- proxy ---\n{}", grpc_proxy.process().last_lines(30));
    }
    Ok(has_passed)
}

/// Runs all workloads until `faults` ends. Each then checks its final state.
async fn phase(
    oracle: &Oracle,
    apps: &[App],
    neighbor: &Client,
    faults: impl Future<Output = Result<(), Diverged>>,
) -> Result<(), Diverged> {
    oracle.is_running.set(true);
    let workloads = [
        ("locks", locks::run(oracle, apps).boxed_local()),
        ("barriers", locks::barriers(oracle, apps).boxed_local()),
        ("reads", data::reads(oracle, apps).boxed_local()),
        ("STM", data::transfers(oracle, apps).boxed_local()),
        ("queues", data::queues(oracle, apps).boxed_local()),
        ("leasing", data::leasing(oracle, apps).boxed_local()),
        ("proxy", proxy::run(oracle, apps, neighbor).boxed_local()),
        ("discovery", discovery::run(oracle, apps).boxed_local()),
    ];
    let workloads = workloads.map(async |(name, workload)| {
        let outcome = timeout(CLUSTER_TIMEOUT, workload).await;
        let has_finished = matches!(outcome, Ok(Ok(())));
        oracle.check("workloads finish", has_finished, format_args!("{name}: {outcome:?}"));
    });
    let faults = Box::pin(faults).inspect(|_| oracle.is_running.set(false));
    tokio::try_join!(join_all(workloads).map(Ok), faults).map(drop)
}

async fn faults(
    oracle: &Oracle,
    deployment: &mut Deployment,
    random: &mut Rng,
    count: usize,
) -> Result<(), Diverged> {
    for _ in 0..count {
        sleep(Duration::from_millis(2000 + random.below(2000))).await;
        if let Some(tick) = oracle.tick_before(HISTORY) {
            let outcome = oracle.admin().compact(Compact::at(tick.revision)).await.map(drop);
            oracle.log(format_args!("compact at {}: {outcome:?}", tick.revision));
        }
        let leader = deployment.leader().await;
        let slot = (leader + random.index(MEMBERS)) % MEMBERS;
        let fault = Fault::ALL[random.index(Fault::ALL.len())];
        oracle.healthy.set((slot + 1) % MEMBERS);
        oracle.log(format_args!("{fault:?} member {slot}; the leader is {leader}"));
        deployment.inject(fault, slot).await;
        sleep(Duration::from_millis([1000, 7000, 7000, 9000][random.index(4)])).await;
        oracle.log("heal");
        let healed_at = Instant::now();
        deployment.heal(slot);
        deployment.leader().await;
        let is_consistent = deployment.has_consistent_data().await;
        oracle.check("members have the same data", is_consistent, format_args!("after {fault:?}"));
        if !is_consistent {
            // etcd before 3.5.3 stores its consistent index before the entry's effect.
            if oracle.is_old_etcd && fault == Fault::Kill {
                oracle.corrupted_at.set(Some(healed_at));
            }
            return Err(Diverged);
        }
    }
    Ok(())
}

/// An etcd leader that resumes after a freeze revokes the leases that it believes expired, also
/// seconds after it was deposed. Its counter of expired leases then grows when no lease can expire
/// there: while it is a follower, or within the shortest TTL after its next election.
async fn record_stale_revocations(oracle: Rc<Oracle>, endpoint: String) {
    let (mut known, mut followed_at) = (0.0, None);
    loop {
        sleep(Duration::from_millis(400)).await;
        let (endpoint, timeout) = (endpoint.clone(), Duration::from_secs(1));
        let get = move || Request { timeout, ..Request::new("GET", "/metrics") }.send(&endpoint);
        let Ok(Ok(page)) = spawn_blocking(get).await else { continue };
        let metric = |name| find_metric(&page.body, name).unwrap_or(0.0);
        let before =
            std::mem::replace(&mut known, metric("etcd_debugging_server_lease_expired_total"));
        let is_leader = metric("etcd_server_is_leader") > 0.0;
        if !is_leader {
            followed_at = Some(Instant::now());
        }
        if known > before && followed_at.is_some_and(|at| at.elapsed() < LIMIT) {
            let role = if is_leader { "new leader" } else { "follower" };
            oracle.log(format_args!("a {role} has revoked {} leases", known - before));
            oracle.stale_revocations.borrow_mut().push(Instant::now());
        }
    }
}

/// Enables authentication, and returns etcdctl for root. etcd members have no limits.
fn add_users(etcdctl: &Tool, has_limits: bool) -> Tool {
    let mut lines = vec![
        format!("user add root:{PASSWORD}"),
        "role add app".to_owned(),
        "role grant-permission app readwrite app/ --prefix".to_owned(),
    ];
    for user in ["alice", "bob", "limited"] {
        lines
            .extend([format!("user add {user}:{PASSWORD}"), format!("user grant-role {user} app")]);
    }
    if has_limits {
        // A new cluster accepts limits once its members have agreed on the feature level.
        retcd_testkit::wait::until_blocking(CLUSTER_TIMEOUT, || {
            let outcome = etcdctl.run(&["limit", "set", "--for-user=limited", "--watches=2"]);
            retcd_testkit::wait::ensure(
                outcome.code == 0,
                &String::from_utf8_lossy(&outcome.stderr),
            )
        });
    }
    enable_auth_with(etcdctl, &lines.iter().map(String::as_str).collect::<Vec<_>>());
    etcdctl.with_env("ETCDCTL_USER", &format!("root:{PASSWORD}"))
}

/// Connects with the less common ways to write an endpoint and to pass a CA.
async fn check_settings(
    oracle: &Oracle,
    endpoint: &str,
    ca: Option<&Authority>,
) -> anyhow::Result<()> {
    let check = async |rule, endpoint: &str, tls| {
        let read = async {
            let client = client(&[endpoint.to_owned()], "alice", tls)?.with_timeout(LIMIT);
            client.range(Get::key("app/")).await
        };
        let outcome = read.await;
        oracle.check(rule, outcome.is_ok(), format_args!("{outcome:?}"));
    };
    check("an endpoint needs no host", endpoint.trim_start_matches("127.0.0.1"), ca.map(tls)).await;
    if let Some(ca) = ca {
        let (reader, mut writer) = std::io::pipe()?;
        writer.write_all(ca.pem("ca.crt").as_bytes())?;
        drop(writer);
        let piped = tls(ca).ca_file(format!("/dev/fd/{}", reader.as_raw_fd()));
        check("a CA file may be a pipe", endpoint, Some(piped)).await;
    }
    Ok(())
}

fn tls(ca: &Authority) -> Tls {
    let tls = Tls::new().ca_file(ca.path("ca.crt"));
    tls.identity_files(ca.path("client.crt"), ca.path("client.key"))
}

fn client(
    endpoints: &[String],
    user: &str,
    tls: Option<Tls>,
) -> Result<Client, retcd_client::Error> {
    let builder = Client::builder(endpoints).credentials(user, PASSWORD);
    match tls {
        Some(tls) => builder.tls(tls).build(),
        None => builder.build(),
    }
}
