//! Three members with mTLS, their clients, and the fault of one member.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use retcd_testkit::wait::until_blocking;
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, Fault as LinkFault, Links, MemberFault, Mtls, Plan, Pods, Process,
    clean_command, page_cache,
};

use crate::device::Mode;
use crate::schedule::{Disk, Fault, Role, Scenario};
use crate::verdict::{ELECTION_TIMEOUT_MS, Report};
use crate::volume::Volume;

/// The slots of the members, as the workload expects them.
const TARGET: usize = 0;
const OTHERS: [usize; 2] = [1, 2];
/// The users of the workload besides root.
const USERS: [&str; 4] = ["bulk", "app0", "app1", "app2"];
/// The slots of the two ends of the narrow link: the workload, and the target's client port.
const NARROW_LINK: [usize; 2] = [0, 1];
/// The workload's transfers then take longer than its keepalive interval and timeout together.
const DOWNLINK: LinkFault = LinkFault::Throttled { bytes_per_second: 100_000 };
const UPLINK: LinkFault = LinkFault::Throttled { bytes_per_second: 25_000 };
/// By default, retcd's caches and buffers would hide its database for longer than a fault lasts.
/// The ballast exhausts this budget in about 11 s. etcd ignores the variables, but not such flags.
const LITTLE_MEMORY: [(&str, &str); 2] = [
    ("ETCD_EXPERIMENTAL_REQUEST_MEMORY_BYTES", "67108864"),
    ("ETCD_EXPERIMENTAL_VALUE_CACHE_BYTES", "8388608"),
];
/// How long the name of a restarted pod stays stale.
const NAME_LAG: Duration = Duration::from_secs(1);
const SLOW_ANSWER: Duration = Duration::from_secs(3);
/// The time between a member's readiness and the next stop of a rolling restart.
const ROLLOUT_PAUSE: Duration = Duration::from_secs(3);
const READY: &str = "ready to serve client requests";

/// Three members with mTLS.
pub(crate) fn plan(binary: &Path) -> Plan {
    let plan = Plan::three_of(binary);
    plan.with_args(&[&format!("--election-timeout={ELECTION_TIMEOUT_MS}")])
        .with_mtls(Mtls { clients: true, peers: true })
}

/// The fields are dropped in order: processes first, then their disks.
pub(crate) struct Deployment {
    clients: Process,
    cluster: Cluster,
    volume: Option<Volume>,
    narrow_link: Links,
    /// The output of the members' earlier processes.
    earlier_logs: [Vec<u8>; 3],
    fault: Fault,
    logs: Option<PathBuf>,
}

impl Deployment {
    /// Starts the processes without waiting for them.
    pub(crate) fn start(
        binary: &Path,
        workload: &Path,
        scenario: &Scenario,
        logs: Option<PathBuf>,
    ) -> anyhow::Result<Self> {
        let fault = scenario.fault;
        let (mut plan, has_pods) = (plan(binary), Pods::are_available());
        if has_pods {
            plan = plan.in_pods(NAME_LAG);
        }
        // A proxy hides the sender's address from the certificate check, so only faults get one.
        let is_partition = matches!(fault, Fault::CannotSend | Fault::CannotReceive);
        if is_partition || scenario.round_trip.is_some() {
            plan = plan.with_links_by_process();
        }
        let (mut cluster, narrow_link) = (Cluster::prepare(plan), Links::new());
        if let Some(round_trip) = scenario.round_trip {
            cluster.links().set_round_trip(round_trip);
            narrow_link.set_round_trip(round_trip);
        }
        for user in USERS {
            cluster.authority().sign(user, &[]);
        }

        let mut volume = None;
        if let Some(disk) = fault.disk() {
            let path = volume.insert(Volume::mount()?).path();
            let mut wal_dir = path.join("etcd");
            if disk == Disk::Database {
                let own = std::mem::replace(&mut cluster.flags_mut(TARGET).data_dir, wal_dir);
                wal_dir = own.with_file_name("wal");
                let variables = LITTLE_MEMORY.map(|(name, value)| (name.into(), value.into()));
                cluster.plan_mut(TARGET).environment.extend(variables);
            }
            let target = cluster.plan_mut(TARGET);
            target.args.push(format!("--wal-dir={}", wal_dir.display()));
            target.volumes.push(path);
            if !has_pods {
                // If the tester is killed, an orphan would keep the mount namespace alive.
                target.launcher = vec!["setpriv".into(), "--pdeathsig=KILL".into()];
            }
        }

        let listener = TcpListener::bind("127.0.0.1:0")?;
        let narrow = format!("https://{}", listener.local_addr()?);
        narrow_link.add_proxy(NARROW_LINK[1], listener, cluster.endpoint(TARGET).parse()?);
        let leader = match scenario.target {
            Role::Leader => TARGET,
            Role::Follower => OTHERS[0],
        };
        let clients = Process::spawn(
            clean_command(workload)
                .args([
                    "-certificates",
                    &cluster.authority().file(""),
                    "-leader",
                    &leader.to_string(),
                ])
                .args(["-action", fault.action(), "-narrow-link", &narrow])
                .arg(format!("-auth={}", fault != Fault::HungWalWithoutAuth))
                .arg(format!("-short-ttl={}", fault.short_ttl().as_secs()))
                .arg(format!("-duration={}s", fault.duration().as_secs()))
                .args((0..3).map(|slot| cluster.flags(slot).client_url)),
        );
        narrow_link.register_process(clients.id(), NARROW_LINK[0]);
        cluster.start_all();
        let earlier_logs = Default::default();
        Ok(Self { clients, cluster, volume, narrow_link, earlier_logs, fault, logs })
    }

    /// Marks a member as down if it has exited, and keeps its log. Returns true in that case.
    fn reap(&mut self, slot: usize) -> bool {
        let has_exited = self.cluster.process(slot).ended().is_some();
        if has_exited && let Some(process) = self.cluster.take_process(slot) {
            self.earlier_logs[slot].extend(process.stderr());
        }
        has_exited
    }

    /// Restarts these members together.
    fn restart(&mut self, slots: &[usize]) {
        for &slot in slots {
            self.cluster.process(slot).terminate();
        }
        let mut stopping = slots.to_vec();
        while !stopping.is_empty() {
            let ended = until_blocking(CLUSTER_TIMEOUT, || {
                let ended = stopping.iter().position(|slot| self.reap(*slot));
                ended.ok_or("a member has not exited after SIGTERM")
            });
            self.cluster.start_again(stopping.remove(ended));
        }
    }

    /// Waits until the workload has completed a phase.
    pub(crate) fn wait_for(&mut self, phase: &str) {
        self.clients.expect(&format!("phase {phase}"), CLUSTER_TIMEOUT);
    }

    pub(crate) fn start_clients(&mut self) {
        self.clients.send_line("start");
    }

    /// Runs the fault from its beginning to its end, and returns what the clients have measured.
    pub(crate) fn run_fault(&mut self) -> anyhow::Result<Report> {
        self.inject()?;
        match self.fault {
            Fault::RollingRestart => {
                for slot in 0..3 {
                    self.restart(&[slot]);
                    self.cluster.process(slot).expect(READY, CLUSTER_TIMEOUT);
                    std::thread::sleep(ROLLOUT_PAUSE);
                }
            }
            Fault::DnsOutage => self.restart(&[TARGET]),
            Fault::SlowDns => self.restart(&[TARGET, OTHERS[1]]),
            _ => {}
        }
        self.wait_for("elapsed");
        self.heal()?;
        self.report()
    }

    fn inject(&mut self) -> anyhow::Result<()> {
        let volume = self.volume.as_mut().context("the fault has no volume");
        let cluster = &mut self.cluster;
        match self.fault {
            Fault::HungWal | Fault::HungWalWithoutAuth | Fault::HungDatabase => {
                volume?.set_mode(Mode::Hung);
            }
            Fault::FrozenWal | Fault::FrozenDatabase => volume?.freeze(),
            Fault::FailingWal | Fault::FailingDatabase => volume?.set_mode(Mode::Failing),
            Fault::FullWal | Fault::FullDatabase => volume?.fill()?,
            Fault::HungUncachedDatabase => {
                let volume = volume?;
                page_cache::evict(&volume.path(), Some(cluster.process(TARGET).id()))?;
                volume.set_mode(Mode::Hung);
            }
            Fault::DeletedDirectory => std::fs::remove_dir_all(cluster.data_dir(TARGET))?,
            Fault::CannotSend => cluster.inject(TARGET, MemberFault::CannotSend),
            Fault::CannotReceive => cluster.inject(TARGET, MemberFault::CannotReceive),
            Fault::Pause => cluster.inject(TARGET, MemberFault::Pause),
            Fault::NarrowDownload => self.narrow_link.among(&NARROW_LINK, DOWNLINK),
            Fault::NarrowUpload => self.narrow_link.among(&NARROW_LINK, UPLINK),
            Fault::Burst | Fault::RoleChange | Fault::RollingRestart => {}
            Fault::DnsOutage => cluster.names().set_silent(true),
            Fault::SlowDns => cluster.names().set_delay(SLOW_ANSWER),
        }
        self.clients.send_line("begin");
        Ok(())
    }

    /// Ends the fault. A member that has exited is restarted.
    fn heal(&mut self) -> anyhow::Result<()> {
        self.volume.as_mut().map_or(Ok(()), Volume::heal)?;
        self.narrow_link.heal();
        self.reap(TARGET);
        self.cluster.heal(TARGET);
        self.clients.send_line("end");
        Ok(())
    }

    fn report(&mut self) -> anyhow::Result<Report> {
        const PREFIX: &str = "phase report ";
        let line = self.clients.expect(PREFIX, CLUSTER_TIMEOUT);
        serde_json::from_str(line.trim_start_matches(PREFIX)).context(line)
    }

    fn save_logs(&mut self) -> std::io::Result<()> {
        let Some(dir) = &self.logs else { return Ok(()) };
        std::fs::create_dir_all(dir)?;
        for (slot, log) in self.earlier_logs.iter_mut().enumerate() {
            log.extend(self.cluster.try_process(slot).map_or_default(|it| it.stderr()));
            std::fs::write(dir.join(format!("m{slot}.log")), log)?;
        }
        std::fs::write(dir.join("clients.log"), self.clients.last_lines(usize::MAX))
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        // A process that waits for its disk cannot be killed.
        if let Some(volume) = &mut self.volume {
            volume.unblock();
        }
        if let Err(error) = self.save_logs() {
            println!("cannot save the logs: {error}");
        }
    }
}
