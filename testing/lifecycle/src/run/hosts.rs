//! The hosts of a run: creating, choosing, starting and stopping them, and whether they have a quorum.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use retcd_testkit::{Fault, Port};

use super::host::{Addresses, Affiliation, Bootstrap, Damage, Host, Running, State};
use super::monitor::{Monitor, Target};
use super::settings::SMALL_DISK_MEGABYTES;
use super::stop::{Outcome, Stop, require, violated};
use super::{POLL_INTERVAL, Run};
use crate::mount::Mount;
use crate::story::{Choice, Kind, Pick, Picks, Program};

/// A member that has missed more than this may be beyond an arbiter's 56 MB of log.
const ARBITER_REACH_BYTES: u64 = 50_000_000;
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const NARROW_LINK: Fault = Fault::Throttled { bytes_per_second: 300_000 };

impl Run {
    /// Creates a host with an empty disk, which is not a member yet. Returns its slot, which never changes.
    pub(super) fn create_host(&mut self, kind: Kind, program: Program) -> usize {
        let slot = self.hosts.len();
        let name = format!("m{slot}");
        let disk = self.dir.path().join(&name);
        std::fs::create_dir(&disk).expect("a directory can be made");
        let is_small = self.settings.has(Choice::SmallDisk);
        let scheme = self.settings.scheme();
        let addresses = if let Some(scheduler) = &self.scheduler {
            scheduler.addresses(slot, &name, scheme, self.links.is_some())
        } else {
            let (peer, client, metrics) = (Port::reserve(), Port::reserve(), Port::reserve());
            let proxy = self.links.as_ref().map(|links| links.add_member(slot, peer.number()));
            Addresses { scheme, client, peer, proxy, metrics, pod_name: None }
        };
        let host = Host {
            name,
            kind,
            program,
            state: State::Removed,
            damage: Damage::None,
            affiliation: Affiliation::Main,
            bootstrap: Bootstrap::Join { token: None },
            is_seed: false,
            named_seeds: Vec::new(),
            refusal: None,
            predicted_refusals: None,
            keys: self.settings.is_encrypted().then(|| self.next_key(false)).into_iter().collect(),
            id: 0,
            verified_writes: 0,
            missed_bytes: 0,
            database_bytes: 0,
            extra_flag: None,
            planned_flags: BTreeMap::new(),
            client: self.settings.root_client(&addresses.client_url()),
            addresses,
            running: None,
            _mount: is_small.then(|| Mount::small_disk(&disk, SMALL_DISK_MEGABYTES)),
            disk,
        };
        host.write_keys();
        self.hosts.push(host);
        slot
    }

    /// The encryption key for a host. With equal keys that is the latest one, unless it `must_be_new`.
    pub(super) fn next_key(&mut self, must_be_new: bool) -> String {
        if must_be_new || self.keys.is_empty() || self.settings.has(Choice::DifferentKeys) {
            let parts = [(); 4].map(|()| format!("{:016x}", self.rng.number()));
            self.keys.push(parts.concat());
        }
        self.keys.last().expect("there is one by now").clone()
    }

    /// Starts the process of a host, which then is in this state.
    pub(super) fn start(&mut self, slot: usize, state: State) {
        self.hosts[slot].state = state;
        if matches!(state, State::Joining { .. }) {
            self.expected.forget_configuration();
        }
        self.hosts[slot].named_seeds =
            self.seeds_of(slot).into_iter().filter(|seed| *seed != slot).collect();
        let mut command = self.start_command(slot);
        let flags: Vec<_> = command.get_args().map(|flag| flag.to_string_lossy()).collect();
        let host = &self.hosts[slot];
        self.log(format_args!(
            "start {}, {} {}: {}",
            host.name,
            host.program,
            host.kind,
            flags.join(" ")
        ));
        let process = self.spawn(slot, &mut command);
        let url = self.hosts[slot].addresses.client_url();
        self.hosts[slot].client = self.settings.root_client(&url);
        let log = self.log_dir.join(format!("{}.log", self.hosts[slot].name));
        let running = Running::new(process, self.new_monitor(slot), self.steps_begun, &log);
        self.hosts[slot].running = Some(running);
        self.update_links();
    }

    pub(super) fn start_command(&self, slot: usize) -> Command {
        let seeds: Vec<_> =
            self.seeds_of(slot).iter().map(|it| self.hosts[*it].addresses.peer_url()).collect();
        let host = &self.hosts[slot];
        let mut command = self.settings.member_command(host, &seeds.join(","));
        command.args(self.pin_of(slot).map(|id| format!("--cluster-id={id:x}")));
        if self.held_release.is_some() && host.program == Program::Current && !host.is_shadow() {
            command.arg("--hold-cluster-version");
        }
        command.args(host.planned_flags.iter().map(|(name, value)| format!("--{name}={value}")));
        command
    }

    /// The hosts that `--join` of this host names.
    fn seeds_of(&self, slot: usize) -> Vec<usize> {
        let seeds = self.slots(|host| host.is_seed);
        if seeds.iter().all(|seed| *seed == slot) { self.slots(Host::has_vote) } else { seeds }
    }

    /// Whether a new host cannot find the cluster, since all hosts that its `--join` names were removed.
    pub(super) fn has_lost_seeds(&self, host: &Host) -> bool {
        host.state == State::Joining { has_vote: false }
            && !host.named_seeds.iter().any(|seed| self.hosts[*seed].is_member())
    }

    /// The cluster that a host is pinned to when it starts.
    pub(super) fn pin_of(&self, slot: usize) -> Option<u64> {
        let is_pinned = self.settings.has(Choice::Pinned)
            && self.hosts[slot].program == Program::Current
            && self.hosts[slot].affiliation == Affiliation::Main;
        self.cluster_id.borrow().filter(|_| is_pinned)
    }

    fn new_monitor(&self, slot: usize) -> Monitor {
        let host = &self.hosts[slot];
        Monitor::start(Target {
            client: host.client.clone(),
            kind: host.kind,
            metrics: host.addresses.metrics.socket_address(),
            snap_dir: host.snap_dir(),
            needs_login: self.settings.needs_login(),
            cluster_id: self.cluster_id.subscribe(),
        })
    }

    /// Forgets what was observed of a running host, after a pause or a change of its kind.
    pub(super) fn restart_monitor(&mut self, slot: usize) {
        let monitor = self.new_monitor(slot);
        if let Some(running) = &mut self.hosts[slot].running {
            running.monitor = monitor;
        }
    }

    /// Stops hosts with SIGTERM, all at the same time.
    pub(super) async fn stop(&mut self, slots: &[usize]) -> Outcome {
        self.supervise()?;
        let mut stopping = Vec::new();
        for &slot in slots {
            if let Some(running) = self.hosts[slot].running.take() {
                self.log(format_args!("stop {}", self.hosts[slot].name));
                self.hosts[slot].state = State::Stopped;
                running.process.terminate();
                stopping.push((slot, running));
            }
        }
        let begun = Instant::now();
        for (slot, mut running) in stopping {
            while running.process.ended().is_none() && begun.elapsed() < STOP_TIMEOUT {
                tokio::time::sleep(POLL_INTERVAL / 10).await;
            }
            if running.process.ended().is_none() && self.hosts[slot].is_retcd() {
                return Err(violated(
                    "a member does not end after SIGTERM",
                    &self.hosts[slot].name,
                ));
            }
        }
        Ok(())
    }

    /// Ends a process as a crash would.
    pub(super) async fn kill(&mut self, slot: usize) -> Outcome {
        // etcd 3.5.0 to 3.5.2 can lose an applied entry in a crash.
        if self.hosts[slot].program == Program::Etcd35 {
            return self.stop(&[slot]).await;
        }
        self.supervise()?;
        if self.hosts[slot].running.take().is_some() {
            self.log(format_args!("kill {}", self.hosts[slot].name));
            self.hosts[slot].state = State::Stopped;
        }
        Ok(())
    }

    /// Makes the network match the states of the hosts.
    pub(super) fn update_links(&self) {
        let Some(links) = &self.links else { return };
        let (all, mut faults) = (0..self.hosts.len(), Vec::new());
        for (state, fault) in [(State::Throttled, NARROW_LINK), (State::Partitioned, Fault::Silent)]
        {
            for one in self.slots(|host| host.state == state) {
                faults.extend(all.clone().map(|other| ([one, other], fault)));
            }
        }
        for &[one, other] in &self.cut_links {
            // etcd reports a silent peer as active until TCP times out, which the proxy prevents.
            // A host without any link still notices that it has no leader.
            let is_isolated =
                self.cut_links.iter().filter(|link| link[0] == one).count() + 1 >= all.len();
            let is_noticed =
                is_isolated || self.hosts[one].is_retcd() || self.hosts[other].is_retcd();
            faults.push(([one, other], if is_noticed { Fault::Silent } else { Fault::Refused }));
        }
        links.replace(&faults);
    }

    /// The slots of the members that meet a condition.
    pub(super) fn slots(&self, condition: impl Fn(&Host) -> bool) -> Vec<usize> {
        let meets = |slot: &usize| self.hosts[*slot].is_member() && condition(&self.hosts[*slot]);
        (0..self.hosts.len()).filter(meets).collect()
    }

    pub(super) fn has_host(&self, condition: impl Fn(&Host) -> bool) -> bool {
        !self.slots(condition).is_empty()
    }

    /// The voters that have keys and no fault.
    pub(super) fn working_voters(&self) -> Vec<usize> {
        self.slots(|host| host.kind == Kind::Voter && host.is_working())
    }

    /// Whether these hosts are a quorum that has all data.
    pub(super) fn is_sufficient(&self, slots: &[usize]) -> bool {
        let voters = slots.iter().map(|slot| &self.hosts[*slot]).filter(|host| host.has_vote());
        let needs_arbiter =
            voters.clone().filter(|it| it.kind == Kind::Voter).count() < self.quorum();
        let is_within_reach =
            |host: &Host| !needs_arbiter || host.missed_bytes < ARBITER_REACH_BYTES;
        voters.clone().count() >= self.quorum()
            && voters.into_iter().any(|host| host.kind == Kind::Voter && is_within_reach(host))
    }

    fn quorum(&self) -> usize {
        self.slots(Host::has_vote).len() / 2 + 1
    }

    /// Whether the manual promises that the cluster serves.
    pub(super) fn must_serve(&self) -> bool {
        self.is_sufficient(&self.slots(Host::is_working))
    }

    /// Whether the cluster must serve without these hosts, too.
    pub(super) fn tolerates(&self, lost: &[usize]) -> bool {
        let mut left = self.slots(Host::is_working);
        left.retain(|slot| !lost.contains(slot));
        self.is_sufficient(&left)
    }

    /// The host that a pick stands for, among the members that meet a condition. Skips the step if there is none.
    pub(super) async fn choose(
        &self,
        pick: Pick,
        condition: impl Fn(&Host) -> bool,
    ) -> Outcome<usize> {
        let slots = self.slots(condition);
        require(!slots.is_empty(), "a host that it applies to")?;
        Ok(match pick {
            Pick::Position(position) => slots[position % slots.len()],
            Pick::Leader => self.leader().await.filter(|it| slots.contains(it)).unwrap_or(slots[0]),
        })
    }

    pub(super) fn choose_several(
        &self,
        picks: Picks,
        condition: impl Fn(&Host) -> bool,
    ) -> Outcome<Vec<usize>> {
        let slots = self.slots(condition);
        require(!slots.is_empty(), "a host that it applies to")?;
        let mut chosen: Vec<_> = picks.positions().map(|it| slots[it % slots.len()]).collect();
        chosen.sort_unstable();
        chosen.dedup();
        Ok(chosen)
    }

    pub(super) async fn leader(&self) -> Option<usize> {
        let asked =
            self.working_voters().into_iter().find(|it| self.hosts[*it].observation().serves)?;
        let leader = self.hosts[asked].client.status().await.ok()?.leader;
        self.slots(|host| leader != 0 && host.id == leader).pop()
    }

    /// A working voter, for calls of the tester itself.
    pub(super) fn any_voter(&mut self) -> Outcome<usize> {
        let voters = self.working_voters();
        let index = (!voters.is_empty()).then(|| self.rng.index(voters.len()));
        index
            .map(|it| voters[it])
            .ok_or_else(|| Stop::Skipped("it needs a working voter".to_owned()))
    }
}
