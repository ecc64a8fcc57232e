//! A test cluster whose members run a [`ServerCommand`], with delays and measured starts.
//!
//! The members log to files, so that reading their output costs the load generator nothing.

use std::cell::{Cell, RefCell};
use std::fs::{self, File, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use rcgen::RsaKeySize;
use retcd_api::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};
use retcd_testkit::{MemberPlan, Mtls, Plan, Process, ServerFlags};
use serde::Serialize;
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::client::{CallError, Channel, Method};
use crate::conditions::Conditions;
use crate::delay::{Injector, kill_with_parent};
use crate::endpoint::{Endpoint, TlsFiles};
use crate::keys::ALL_KEYS;
use crate::process::{ServerCommand, cpu_time};
use crate::requests::until;

/// The time limits of a start, and of a stop by SIGTERM.
const START_TIMEOUT: Duration = Duration::from_secs(180);
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// The time between two attempts to reach a starting server: short enough to measure it, long
/// enough not to slow it.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The times of a server's start, counted from the start of its process.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct StartTimes {
    /// Until it accepted a connection.
    pub(crate) listening: Duration,
    /// Until it responded to a linearizable read.
    pub(crate) first_answer: Duration,
    /// The CPU time that it had used by then.
    pub(crate) cpu: Duration,
}

/// Members are addressed by their slot. Dropping the cluster kills them and deletes their data.
pub(crate) struct Cluster {
    /// The command of each further start.
    pub(crate) command: ServerCommand,
    members: RefCell<retcd_testkit::Cluster>,
    /// The member that has been sent SIGTERM.
    stopping: Cell<Option<usize>>,
    conditions: Conditions,
    sync_delays: RefCell<Vec<Injector>>,
    _relays: Vec<Injector>,
    dir: TempDir,
}

impl Cluster {
    /// Chooses ports, and makes a directory in `parent`. Starts no member.
    pub(crate) fn new(
        command: &ServerCommand,
        parent: &Path,
        size: usize,
        conditions: Conditions,
    ) -> Result<Cluster> {
        let dir = TempDir::with_prefix_in("etcd-bench-", parent)
            .with_context(|| format!("cannot make a directory in {}", parent.display()))?;
        let mtls = Mtls { clients: conditions.client_tls, peers: conditions.peer_tls };
        let plan = Plan::of(vec![MemberPlan::of(command.command[0].as_ref()); size]);
        let mut members = retcd_testkit::Cluster::prepare(plan.with_mtls(mtls));
        if mtls.clients || mtls.peers {
            fs::set_permissions(members.authority().path(""), Permissions::from_mode(0o700))?;
        }
        let mut relays = Vec::new();
        for slot in 0..size {
            let flags = members.flags_mut(slot);
            flags.name = format!("bench{}", slot + 1);
            flags.data_dir = dir.path().join(&flags.name);
            if let Some(round_trip) = conditions.round_trip {
                let listener = TcpListener::bind("127.0.0.1:0")?;
                let (host, port) = flags.listen_peer_url.rsplit_once(':').context("no port")?;
                flags.advertised_peer_url = format!("{host}:{}", listener.local_addr()?.port());
                relays.push(Injector::link(listener, port.parse()?, round_trip / 2)?);
            }
        }
        Ok(Cluster {
            command: command.clone(),
            members: members.into(),
            stopping: Cell::default(),
            conditions,
            sync_delays: RefCell::default(),
            _relays: relays,
            dir,
        })
    }

    /// Starts the members that are down, and blocks until all serve linearizable reads. Returns the
    /// times of the last one.
    pub(crate) fn start(&mut self) -> Result<StartTimes> {
        let (begun, slots) = (Instant::now(), self.slots());
        // A server is killed when the thread that started it ends, so this thread starts it.
        for &slot in &slots {
            if self.pid(slot)?.is_none() {
                self.spawn(slot, &[])?;
            }
        }
        // Waiting uses its own runtime, which cannot be nested in the caller's.
        let wait = move || {
            let this: &mut Self = self;
            let times = slots.into_iter().map(|slot| this.wait_until_ready(slot, begun));
            times.collect::<Result<Vec<_>>>()?.pop().context("the cluster has no member")
        };
        thread::scope(|scope| scope.spawn(wait).join().expect("waiting does not panic"))
    }

    /// Starts a member that is down with additional flags, without waiting for it.
    pub(crate) fn spawn(&self, slot: usize, flags: &[String]) -> Result<()> {
        let arguments = self.command.with_flags(flags).arguments(&self.members.borrow(), slot);
        let log = File::options().create(true).append(true).open(self.log(slot))?;
        let mut command = Command::new(&arguments[0]);
        command.args(&arguments[1..]).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        kill_with_parent(&mut command);
        let failure = || format!("cannot start {}", arguments[0]);
        let child = match self.conditions.sync_delay {
            Some(delay) => {
                let (child, injector) = Injector::syncs(command, delay).with_context(failure)?;
                self.sync_delays.borrow_mut().push(injector);
                child
            }
            None => command.spawn().with_context(failure)?,
        };
        self.members.borrow_mut().adopt(slot, Process::from(child));
        Ok(())
    }

    fn wait_until_ready(&self, slot: usize, begun: Instant) -> Result<StartTimes> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (endpoint, mut listening) = (self.endpoint(slot)?, None);
        loop {
            // A member cannot respond without the others.
            let pid =
                self.pids().map_err(|error| anyhow!("a server did not start: {error}"))?[slot];
            match runtime.block_on(first_response(&endpoint, begun, &mut listening)) {
                Ok(first_answer) => {
                    let listening = listening.expect("the call had a connection");
                    return Ok(StartTimes { listening, first_answer, cpu: cpu_time(pid)? });
                }
                Err(error) if begun.elapsed() > START_TIMEOUT => {
                    return Err(self.failure(slot, &format!("did not respond in time: {error}")));
                }
                Err(_) => thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Stops a member by SIGTERM. It waits for its clients, whose tasks must keep running.
    pub(crate) async fn stop(&self, slot: usize) -> Result<()> {
        self.pid(slot)?.context("the member is not running")?;
        self.stopping.set(Some(slot));
        self.members.borrow_mut().process(slot).terminate();
        until(async || Ok(self.pid(slot)?.is_none())).await?;
        self.stopping.set(None);
        self.kill(slot);
        Ok(())
    }

    /// Stops all members at the same time: the last ones could not stop in order without a quorum.
    pub(crate) fn stop_all(&mut self) -> Result<()> {
        let (begun, members) = (Instant::now(), self.members.get_mut());
        let mut processes: Vec<_> =
            members.slots().into_iter().filter_map(|slot| members.take_process(slot)).collect();
        processes.iter().for_each(Process::terminate);
        while processes.iter_mut().any(|process| process.ended().is_none()) {
            ensure!(begun.elapsed() < STOP_TIMEOUT, "a server runs {STOP_TIMEOUT:?} after SIGTERM");
            thread::sleep(POLL_INTERVAL);
        }
        self.sync_delays.get_mut().clear();
        Ok(())
    }

    pub(crate) fn kill(&self, slot: usize) {
        self.members.borrow_mut().take_process(slot);
    }

    /// `None` if the member is down. Fails if it has exited unexpectedly.
    pub(crate) fn pid(&self, slot: usize) -> Result<Option<u32>> {
        let process = self.members.borrow_mut().try_process(slot).map(|it| (it.id(), it.ended()));
        match process {
            Some((pid, None)) => Ok(Some(pid)),
            Some((_, Some(status))) if self.stopping.get() != Some(slot) => {
                Err(self.failure(slot, &format!("ended with {status}")))
            }
            _ => Ok(None),
        }
    }

    /// The process IDs of the running members.
    pub(crate) fn pids(&self) -> Result<Vec<u32>> {
        self.slots().into_iter().filter_map(|slot| self.pid(slot).transpose()).collect()
    }

    fn failure(&self, slot: usize, what: &str) -> anyhow::Error {
        let log = fs::read_to_string(self.log(slot)).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(10)..].join("\n");
        let (server, member) = (&self.command.name, self.flags(slot).name);
        anyhow!("{member} of {server} {what}; its log ends with\n{tail}")
    }

    pub(crate) fn slots(&self) -> Vec<usize> {
        self.members.borrow().slots()
    }

    pub(crate) fn flags(&self, slot: usize) -> ServerFlags {
        self.members.borrow().flags(slot)
    }

    /// The flags with which `etcdutl snapshot restore` creates a member's data directory.
    pub(crate) fn restore_flags(&self, slot: usize) -> [String; 4] {
        self.members.borrow().restore_flags(slot)
    }

    /// Gives the members an RSA key from their next start on.
    pub(crate) fn use_rsa_key(&self, size: RsaKeySize) {
        self.members.borrow().authority().sign_rsa("member", &["127.0.0.1"], size);
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn log(&self, slot: usize) -> PathBuf {
        self.dir().join(format!("{slot}.log"))
    }

    /// The files that clients need.
    pub(crate) fn tls_files(&self) -> TlsFiles {
        let file =
            |name| self.conditions.client_tls.then(|| self.members.borrow().authority().path(name));
        TlsFiles { cacert: file("ca.crt"), cert: file("root.crt"), key: file("root.key") }
    }

    /// `host:port` for clients.
    pub(crate) fn address(&self, slot: usize) -> String {
        self.members.borrow().endpoint(slot)
    }

    pub(crate) fn endpoint(&self, slot: usize) -> Result<Endpoint> {
        Ok(Endpoint { address: self.address(slot), tls: self.tls_files().read()? })
    }

    pub(crate) async fn connect(&self, slot: usize) -> Result<Channel> {
        Ok(Channel::connect(&self.endpoint(slot)?).await?)
    }

    pub(crate) async fn status(&self, slot: usize) -> Result<StatusResponse> {
        self.connect(slot).await?.request(Method::Status, &StatusRequest {}).await
    }

    /// The slot of the leader, and its term.
    pub(crate) async fn find_leader(&self) -> Result<(usize, u64)> {
        for slot in self.slots() {
            let Ok(status) = self.status(slot).await else { continue };
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok((slot, status.raft_term));
            }
        }
        bail!("the cluster has no leader")
    }
}

/// The time until the server responds to a read. Sets `listening` at the first connection.
async fn first_response(
    endpoint: &Endpoint,
    begun: Instant,
    listening: &mut Option<Duration>,
) -> Result<Duration, CallError> {
    // A server may listen long before it completes a TLS handshake.
    if endpoint.tls.is_some()
        && listening.is_none()
        && TcpStream::connect(&endpoint.address).await.is_ok()
    {
        *listening = Some(begun.elapsed());
    }
    let mut channel = Channel::connect(endpoint).await?;
    listening.get_or_insert_with(|| begun.elapsed());
    let request = RangeRequest { key: ALL_KEYS.0, ..RangeRequest::default() };
    channel.call_decoded::<RangeResponse>(Method::Range, &request).await?;
    Ok(begun.elapsed())
}
