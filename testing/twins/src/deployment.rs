//! Three members with mTLS, their clients, and the fault of one member.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use retcd_testkit::wait::until_blocking;
use retcd_testkit::{
    CLUSTER_TIMEOUT, Fault as LinkFault, NameServer, Pods, Process, clean_command,
};

use crate::device::Mode;
use crate::hosts::Hosts;
use crate::page_cache;
use crate::schedule::{Disk, Fault, Role, Scenario};
use crate::verdict::Report;
use crate::volume::Volume;

/// The slots of the members, as the workload expects them.
const TARGET: usize = 0;
const OTHERS: [usize; 2] = [1, 2];
/// The slots of the two ends of the narrow link: the workload, and the target's client port.
const NARROW_LINK: [usize; 2] = [3, 4];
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

/// The fields are dropped in order: processes first, then their disks and ports.
pub(crate) struct Deployment {
    clients: Process,
    /// By slot. Each is `None` only during its restart.
    members: [Option<Process>; 3],
    volume: Option<Volume>,
    hosts: Hosts,
    /// The output of the members' earlier processes.
    earlier_logs: [Vec<u8>; 3],
    binary: PathBuf,
    wal_dir: Option<PathBuf>,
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
        let is_partition = matches!(fault, Fault::CannotSend | Fault::CannotReceive);
        let mut hosts = Hosts::new(is_partition || scenario.round_trip.is_some());
        if let Some(round_trip) = scenario.round_trip {
            hosts.links.set_round_trip(round_trip);
        }

        let (mut volume, mut wal_dir) = (None, None);
        if let Some(disk) = fault.disk() {
            let on_volume = volume.insert(Volume::mount()?).path().join("etcd");
            wal_dir = Some(match disk {
                Disk::Wal => on_volume,
                Disk::Database => {
                    hosts.servers[TARGET].flags.data_dir = on_volume;
                    hosts.servers[TARGET].dir().join("wal")
                }
            });
        }

        let narrow = hosts.add_client_proxy(TARGET, NARROW_LINK[1])?;
        let leader = match scenario.target {
            Role::Leader => TARGET,
            Role::Follower => OTHERS[0],
        };
        let clients = Process::spawn(
            clean_command(workload)
                .args(["-certificates", &hosts.ca.file(""), "-leader", &leader.to_string()])
                .args(["-action", fault.action(), "-narrow-link", &narrow])
                .arg(format!("-auth={}", fault != Fault::HungWalWithoutAuth))
                .arg(format!("-short-ttl={}", fault.short_ttl().as_secs()))
                .arg(format!("-duration={}s", fault.duration().as_secs()))
                .args(hosts.servers.iter().map(|server| &server.flags.client_url)),
        );
        hosts.links.register_process(clients.id(), NARROW_LINK[0]);
        let mut deployment = Self {
            clients,
            members: Default::default(),
            volume,
            hosts,
            earlier_logs: Default::default(),
            binary: binary.to_owned(),
            wal_dir,
            fault,
            logs,
        };
        for slot in 0..3 {
            deployment.start_member(slot, Duration::ZERO);
        }
        Ok(deployment)
    }

    fn start_member(&mut self, slot: usize, lag: Duration) {
        if let Some(earlier) = self.members[slot].take() {
            self.earlier_logs[slot].extend(earlier.stderr());
        }
        let mut command = self.hosts.command(&self.binary, slot);
        if let (TARGET, Some(dir)) = (slot, &self.wal_dir) {
            command.arg("--wal-dir").arg(dir);
        }
        if slot == TARGET && self.fault.disk() == Some(Disk::Database) {
            command.envs(LITTLE_MEMORY);
        }
        let volume = self.volume.as_ref().filter(|_| slot == TARGET).map(Volume::path);
        self.members[slot] = Some(self.hosts.start(slot, command, volume.as_deref(), lag));
    }

    fn member(&mut self, slot: usize) -> &mut Process {
        self.members[slot].as_mut().expect("each member has been started")
    }

    fn names(&self) -> Option<&NameServer> {
        self.hosts.pods.as_ref().map(Pods::names)
    }

    /// Restarts these members together.
    fn restart(&mut self, slots: &[usize]) {
        for &slot in slots {
            self.member(slot).terminate();
        }
        let mut stopping = slots.to_vec();
        while !stopping.is_empty() {
            let ended = until_blocking(CLUSTER_TIMEOUT, || {
                let ended = stopping.iter().position(|slot| self.member(*slot).ended().is_some());
                ended.ok_or("a member has not exited after SIGTERM")
            });
            self.start_member(stopping.remove(ended), NAME_LAG);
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
                    self.member(slot).expect(READY, CLUSTER_TIMEOUT);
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
        let target = self.members[TARGET].as_ref().context("the target has no process")?;
        let Hosts { servers, links, pods, .. } = &self.hosts;
        let names = pods.as_ref().map(Pods::names).context("the fault has no name server");
        match self.fault {
            Fault::HungWal | Fault::HungWalWithoutAuth | Fault::HungDatabase => {
                volume?.set_mode(Mode::Hung);
            }
            Fault::FrozenWal | Fault::FrozenDatabase => volume?.freeze(),
            Fault::FailingWal | Fault::FailingDatabase => volume?.set_mode(Mode::Failing),
            Fault::FullWal | Fault::FullDatabase => volume?.fill()?,
            Fault::HungUncachedDatabase => {
                let volume = volume?;
                page_cache::evict(target.id(), &volume.path())?;
                volume.set_mode(Mode::Hung);
            }
            Fault::DeletedDirectory => {
                std::fs::remove_dir_all(&servers[TARGET].flags.data_dir)?;
            }
            Fault::CannotSend => {
                for other in OTHERS {
                    links.set(TARGET, other, LinkFault::Silent);
                }
            }
            Fault::CannotReceive => {
                for other in OTHERS {
                    links.set(other, TARGET, LinkFault::Silent);
                }
            }
            Fault::Pause => target.pause(),
            Fault::NarrowDownload => links.among(&NARROW_LINK, DOWNLINK),
            Fault::NarrowUpload => links.among(&NARROW_LINK, UPLINK),
            Fault::Burst | Fault::RoleChange | Fault::RollingRestart => {}
            Fault::DnsOutage => names?.set_silent(true),
            Fault::SlowDns => names?.set_delay(SLOW_ANSWER),
        }
        self.clients.send_line("begin");
        Ok(())
    }

    /// Ends the fault. A member that has exited is restarted.
    fn heal(&mut self) -> anyhow::Result<()> {
        self.volume.as_mut().map_or(Ok(()), Volume::heal)?;
        self.hosts.links.heal();
        if let Some(names) = self.names() {
            names.set_silent(false);
            names.set_delay(Duration::ZERO);
        }
        self.member(TARGET).resume();
        if self.member(TARGET).ended().is_some() {
            self.start_member(TARGET, NAME_LAG);
        }
        self.clients.send_line("end");
        Ok(())
    }

    fn report(&mut self) -> anyhow::Result<Report> {
        const PREFIX: &str = "phase report ";
        let line = self.clients.expect(PREFIX, CLUSTER_TIMEOUT);
        serde_json::from_str(line.trim_start_matches(PREFIX)).context(line)
    }

    fn save_logs(&self) -> std::io::Result<()> {
        let Some(dir) = &self.logs else { return Ok(()) };
        std::fs::create_dir_all(dir)?;
        for (slot, member) in self.members.iter().flatten().enumerate() {
            let log = [&self.earlier_logs[slot][..], &member.stderr()].concat();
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
