//! The three members of a run, which stop and start individually.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use retcd_api::etcdserverpb::{StatusRequest, StatusResponse};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::client::{Channel, Method};
use crate::conditions::Conditions;
use crate::endpoint::Endpoint;
use crate::process::{Instance, Server, ServerCommand};
use crate::requests::until;

pub(super) const MEMBERS: usize = 3;
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the cluster may refuse a request whose duration does not depend on the size.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// Members are addressed by their index. Dropping the cluster kills it and deletes its data.
pub(super) struct Cluster {
    command: ServerCommand,
    members: Vec<RefCell<Process>>,
    instances: Vec<Instance>,
    dir: TempDir,
}

enum Process {
    Running(Server),
    Stopping(Server),
    Stopped,
}

impl Cluster {
    pub(super) fn start(command: ServerCommand, parent: &Path) -> Result<Cluster> {
        let dir = TempDir::with_prefix_in("etcd-bench-", parent)
            .with_context(|| format!("cannot make a directory in {}", parent.display()))?;
        let instances = Instance::cluster(dir.path(), MEMBERS, Conditions::default())?;
        let servers = Server::start_cluster(&command, &instances)?;
        let members = servers.into_iter().map(|server| Process::Running(server).into()).collect();
        Ok(Cluster { command, members, instances, dir })
    }

    /// Starts a stopped member with additional flags, without waiting for it.
    pub(super) fn spawn(&self, member: usize, flags: &[String]) -> Result<()> {
        let server = Server::spawn(&self.command.with_flags(flags), &self.instances[member])?;
        self.members[member].replace(Process::Running(server));
        Ok(())
    }

    /// Stops a member by SIGTERM.
    pub(super) async fn stop(&self, member: usize) -> Result<()> {
        if let Process::Running(server) = self.members[member].replace(Process::Stopped) {
            server.terminate()?;
            self.members[member].replace(Process::Stopping(server));
        }
        until(async || Ok(self.pid(member)?.is_none())).await
    }

    /// Kills a member, and deletes its data directory.
    pub(super) fn destroy(&self, member: usize) -> Result<()> {
        self.members[member].replace(Process::Stopped);
        let dir = self.instances[member].data_dir();
        fs::remove_dir_all(&dir).with_context(|| format!("cannot delete {dir}"))
    }

    /// `None` if the member is stopped. Fails if it has exited unexpectedly.
    pub(super) fn pid(&self, member: usize) -> Result<Option<u32>> {
        match &mut *self.members[member].borrow_mut() {
            Process::Running(server) => match server.exit_status()? {
                Some(status) => {
                    let (name, log) = (self.instances[member].name(), server.log_tail());
                    bail!("{name} ended with {status}; its log ends with\n{log}")
                }
                None => Ok(Some(server.pid())),
            },
            Process::Stopping(server) => Ok(server.exit_status()?.is_none().then(|| server.pid())),
            Process::Stopped => Ok(None),
        }
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn instance(&self, member: usize) -> &Instance {
        &self.instances[member]
    }

    pub(super) fn endpoint(&self, member: usize) -> Endpoint {
        Endpoint { address: self.instances[member].endpoint(), tls: None }
    }

    pub(super) async fn connect(&self, member: usize) -> Result<Channel> {
        Ok(Channel::connect(&self.endpoint(member)).await?)
    }

    pub(super) async fn status(&self, member: usize) -> Result<StatusResponse> {
        self.connect(member).await?.request(Method::Status, &StatusRequest {}).await
    }

    pub(super) async fn member_id(&self, member: usize) -> Result<u64> {
        Ok(self.status(member).await?.header.context("a response has no header")?.member_id)
    }

    /// The index of the leader, and its term.
    pub(super) async fn leader(&self) -> Result<(usize, u64)> {
        let find = async || {
            for member in 0..MEMBERS {
                let Ok(status) = self.status(member).await else { continue };
                if status.header.is_some_and(|header| header.member_id == status.leader) {
                    return Ok((member, status.raft_term));
                }
            }
            bail!("the cluster has no leader")
        };
        retry(find).await
    }

    /// Counts the lines with `message` that a member logs from now on.
    pub(super) fn count_in_log(&self, member: usize, message: &'static str) -> Result<LogCount> {
        let mut log = File::open(self.instances[member].log())?;
        log.seek(SeekFrom::End(0))?;
        Ok(LogCount { log: BufReader::new(log), message, line: Vec::new(), count: 0 })
    }
}

pub(super) struct LogCount {
    log: BufReader<File>,
    message: &'static str,
    /// The last line, while it is incomplete.
    line: Vec<u8>,
    count: u64,
}

impl LogCount {
    pub(super) fn get(&mut self) -> Result<u64> {
        while self.log.by_ref().read_until(b'\n', &mut self.line)? > 0 && self.line.ends_with(b"\n")
        {
            self.count += u64::from(String::from_utf8_lossy(&self.line).contains(self.message));
            self.line.clear();
        }
        Ok(self.count)
    }
}

/// Repeats a request that the cluster may refuse for a while, such as during an election.
pub(super) async fn retry<T>(request: impl AsyncFn() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match request().await {
            Err(_) if begun.elapsed() < RETRY_TIMEOUT => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}
