//! Faults of pods: addresses that move, names that lag, lost volumes, and signals for process 1.

use std::time::{Duration, Instant};

use retcd_client::Consistency;
use retcd_testkit::{NameServer, Process};

use super::DWELL;
use crate::run::host::{Host, State, remove_dir};
use crate::run::monitor::metric;
use crate::run::stop::{Answer, Outcome, Stop, require, unmet, violated};
use crate::run::{PATIENCE, POLL_INTERVAL, Run};
use crate::story::{Admission, Choice, Kind, Names, Pick, Picks, Program};

const SLOW_ANSWER: Duration = Duration::from_secs(3);
/// Longer than a request to a silent address takes to fail.
const SETTLE_TIME: Duration = Duration::from_secs(7);
/// Longer than a lookup takes to fail.
const OUTAGE: Duration = Duration::from_secs(12);
/// Threads that a member may start for other reasons during an outage.
const THREADS_TOLERATED: usize = 6;
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const STARTING: &str = "starting local member";

impl Run {
    pub(super) async fn reschedule(&mut self, hosts: Picks, names: Names) -> Outcome {
        self.name_server()?;
        self.repair().await?;
        let slots = self.choose_several(hosts, Host::is_working)?;
        let result = match names {
            Names::Working => self.restart_in_turn(&slots).await,
            Names::Slow => self.restart_with_slow_names(&slots).await,
            Names::Silent => self.restart_after_outage(&slots).await,
        };
        self.name_server()?.set_delay(Duration::ZERO);
        self.name_server()?.set_silent(false);
        result?;
        self.cover(Choice::Reschedule);
        self.dwell(SETTLE_TIME).await?;
        self.until(PATIENCE, Run::check_active_peers).await
    }

    async fn restart_in_turn(&mut self, slots: &[usize]) -> Outcome {
        for &slot in slots {
            self.stop(&[slot]).await?;
            self.dwell(DWELL / 2).await?;
            self.start(slot, State::Up);
            self.await_serving(&[slot]).await?;
        }
        Ok(())
    }

    async fn restart_with_slow_names(&mut self, slots: &[usize]) -> Outcome {
        require(!self.has_host(|host| host.program != Program::Current), "only current members")?;
        self.name_server()?.set_delay(SLOW_ANSWER);
        self.stop(slots).await?;
        for &slot in slots {
            self.start(slot, State::Up);
        }
        self.await_serving(slots).await
    }

    async fn restart_after_outage(&mut self, slots: &[usize]) -> Outcome {
        let others = self.slots(|host| host.is_working() && host.program == Program::Current);
        let threads = |run: &Run, slot: usize| {
            let id = run.hosts[slot].running.as_ref()?.process.id();
            Some(std::fs::read_dir(format!("/proc/{id}/task")).ok()?.count())
        };
        let before: Vec<_> = others.iter().map(|slot| threads(self, *slot)).collect();
        self.name_server()?.set_silent(true);
        self.stop(slots).await?;
        self.dwell(OUTAGE).await?;
        for (&slot, before) in others.iter().zip(before) {
            if let Some((before, now)) = before.zip(threads(self, slot))
                && now > before + THREADS_TOLERATED
            {
                let detail = format!("{}: from {before} to {now}", self.hosts[slot].name);
                return Err(violated("a silent name server makes a member start threads", detail));
            }
        }
        self.name_server()?.set_silent(false);
        for &slot in slots {
            self.start(slot, State::Up);
        }
        self.await_serving(slots).await
    }

    async fn check_active_peers(&mut self) -> Outcome {
        let inactive = self.inactive_peer(|it| it == Program::Current).await?;
        inactive.map_or(Ok(()), |it| Err(unmet("a member that serves counts as inactive", it)))
    }

    /// Returns true if a refusal that has lasted since `begun` is the manual's exception: an etcd
    /// member counts a moved peer as inactive, and no current member does.
    pub(in crate::run) async fn is_blocked_by_etcd(&mut self, begun: Instant) -> Outcome<bool> {
        if self.scheduler.is_some()
            && begun.elapsed() > PATIENCE / 3
            && self.inactive_peer(|it| it == Program::Current).await?.is_none()
            && let Some(detail) = self.inactive_peer(Program::is_etcd).await?
        {
            self.log(format_args!("an etcd member has an inactive peer: {detail}"));
            return Ok(true);
        }
        Ok(false)
    }

    /// Describes a working member that a member with a `chosen` program counts as inactive.
    async fn inactive_peer(&mut self, chosen: impl Fn(Program) -> bool) -> Outcome<Option<String>> {
        // The monitor does not learn the IDs of arbiters and learners.
        let voter = self.any_voter()?;
        let client = &self.hosts[voter].client;
        let list = client.members(Consistency::Linearizable).await.or_unmet("member list")?;
        let with_id = |slot: usize| {
            let url = self.hosts[slot].addresses.peer_url();
            let member = list.members.iter().find(|it| it.peer_ur_ls.contains(&url))?;
            Some((&self.hosts[slot], member.id))
        };
        let members: Vec<_> =
            self.slots(Host::is_working).into_iter().filter_map(with_id).collect();
        for (host, local) in members.iter().filter(|(host, _)| chosen(host.program)) {
            for (peer, remote) in members.iter().filter(|(_, id)| id != local) {
                let series = format!(
                    "etcd_network_active_peers{{Local=\"{local:x}\",Remote=\"{remote:x}\"}}"
                );
                if metric(host.addresses.metrics.socket_address(), &series).await != Some(1) {
                    return Ok(Some(format!("{} says so of {}", host.name, peer.name)));
                }
            }
        }
        Ok(None)
    }

    pub(super) async fn stop_starting(&mut self) -> Outcome {
        self.name_server()?;
        self.cover(Choice::StopStarting);
        let slot = self.create_host(Kind::Voter, Program::Current);
        let join = format!("--join={}://missing.test:2380", self.settings.scheme());
        let mut process = self.start_without_data(slot, &[join]);
        self.await_line(&mut process, "waiting for a member", PATIENCE).await?;
        process.terminate();
        self.until(STOP_TIMEOUT, async |_| match process.ended() {
            Some(_) => Ok(()),
            None => {
                Err(unmet("a starting member does not end after SIGTERM", process.last_lines(1)))
            }
        })
        .await
    }

    pub(super) async fn start_empty(&mut self, host: Pick) -> Outcome {
        self.name_server()?;
        self.repair().await?;
        require(!self.has_host(Host::is_pending), "no joining host")?;
        let slot = self.choose(host, |host| host.kind == Kind::Voter && host.is_working()).await?;
        require(self.tolerates(&[slot]), "a quorum without the host")?;
        self.cover(Choice::StartEmpty);
        let members = format!("--initial-cluster={}", self.initial_cluster(&self.slots(|_| true)));
        self.stop(&[slot]).await?;
        let flags = [members, "--initial-cluster-state=existing".to_owned()];
        let mut process = self.start_without_data(slot, &flags);
        if let Some(line) = self.await_line(&mut process, STARTING, PATIENCE).await? {
            return Err(violated("a member without a log starts under its old id", line));
        }
        if process.ended().is_none() {
            return Err(violated("a member without a log does not stop", process.last_lines(3)));
        }
        drop(process);
        self.start(slot, State::Up);
        Ok(())
    }

    pub(super) async fn take_address(&mut self, host: Pick) -> Outcome {
        self.name_server()?;
        self.repair().await?;
        let is_blocking = |host: &Host| host.is_pending() || host.kind == Kind::Learner;
        require(!self.has_host(is_blocking), "a cluster without a learner")?;
        let gone = self.choose(host, |it| it.kind == Kind::Voter && it.is_working()).await?;
        require(self.tolerates(&[gone]), "a quorum without the host")?;
        require(self.hosts[gone].program != Program::Etcd35, "a member that survives a crash")?;
        require(!self.has_host(|it| it.program == Program::Etcd34), "members that retcd may join")?;
        self.cover(Choice::TakeAddress);
        let learner = self.create_host(Kind::Learner, Program::Current);
        self.displace(Some(gone));
        let admitted = self.admit(learner, Admission::MemberAdd).await;
        self.displace(None);
        let log = self.log_dir.join(format!("{}.log", self.hosts[learner].name));
        let log = std::fs::read_to_string(log).unwrap_or_default();
        let id = format!("{:x}", self.hosts[gone].id);
        if let Some(line) = log.lines().find(|line| line.contains(STARTING) && line.contains(&id)) {
            return Err(violated("a new member starts under the id of another one", line));
        }
        admitted
    }

    pub(super) async fn lose_volumes(&mut self) -> Outcome {
        self.name_server()?;
        self.repair().await?;
        require(!self.has_host(|host| !host.is_working()), "a cluster without a fault")?;
        let mut voters = self.working_voters();
        voters.sort_by_key(|slot| self.hosts[*slot].addresses.peer_url());
        let [first, second, third, ..] = voters[..] else {
            return Err(Stop::Skipped("it needs three voters".to_owned()));
        };
        self.cover(Choice::LoseVolumes);
        let all = self.slots(|_| true);
        self.stop(&all).await?;
        let urls = [first, second, third].map(|slot| self.hosts[slot].addresses.peer_url());
        let join = [format!("--join={}", urls.join(","))];
        self.displace(Some(third));
        let other = self.start_without_data(second, &join);
        // Keeps the scheduler from giving its address away.
        self.hosts[second].state = State::Up;
        let mut process = self.start_without_data(first, &join);
        let bootstrap = "this host bootstraps a cluster";
        if let Some(line) = self.await_line(&mut process, bootstrap, SETTLE_TIME).await? {
            return Err(violated("hosts bootstrap a cluster although one has not answered", line));
        }
        drop((process, other));
        for slot in all {
            self.start(slot, State::Up);
        }
        Ok(())
    }

    fn name_server(&self) -> Outcome<&NameServer> {
        let names = self.scheduler.as_ref().map(|scheduler| scheduler.pods().names());
        names.ok_or_else(|| Stop::Skipped("it needs pods".to_owned()))
    }

    fn displace(&mut self, slot: Option<usize>) {
        self.scheduler.iter_mut().for_each(|scheduler| scheduler.displaced = slot);
    }

    /// Starts the programs under test on a host, with an empty volume in place of its own. The
    /// process is not supervised.
    fn start_without_data(&mut self, slot: usize, flags: &[String]) -> Process {
        let host = &mut self.hosts[slot];
        let dir = host.disk.with_extension("empty");
        remove_dir(&dir);
        let program = std::mem::replace(&mut host.program, Program::Current);
        let mut command = self.settings.plain_command(host, dir);
        host.program = program;
        self.log(format_args!("start {} without data: {flags:?}", self.hosts[slot].name));
        self.spawn(slot, command.args(flags))
    }

    /// The first line with `text`. `None` if the process ends or the time passes without one.
    async fn await_line(
        &mut self,
        process: &mut Process,
        text: &str,
        time: Duration,
    ) -> Outcome<Option<String>> {
        let begun = Instant::now();
        loop {
            let is_last = process.ended().is_some() || begun.elapsed() > time;
            self.dwell(POLL_INTERVAL).await?;
            let line = process.lines_after(0).into_iter().find(|line| line.contains(text));
            if line.is_some() || is_last {
                return Ok(line);
            }
        }
    }
}
