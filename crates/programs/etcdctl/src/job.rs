//! [`Job`]: the command of `lock`, with all processes that it starts.
//!
//! The command stays in etcdctl's process group, so terminals, job control and signals to the group
//! work as they would without etcdctl. To keep track of the command's descendants, this process
//! becomes their subreaper: it adopts each orphan. While any descendant lives, it therefore has a
//! child, which stays in `/proc` until it is reaped here. So a scan cannot miss a whole job.
//!
//! Other systems than Linux have no subreapers. There the job is only the command.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use retcd_command_line::termination;
use retcd_net::descriptors;
use rustix::process::{
    Pid, RawPid, Signal, WaitOptions, getpid, getsid, kill_current_process_group, kill_process,
    wait,
};
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::deadline::Deadline;

/// The time that a job gets to handle SIGHUP.
const HANGUP_GRACE: Duration = Duration::from_secs(5);
/// Only the exit of a child raises SIGCHLD. Other changes are found by scans.
const SCAN_INTERVAL: Duration = Duration::from_millis(250);
/// How long a signal to the whole job may take to arrive here too.
const SIGNAL_DELAY: Duration = Duration::from_millis(250);

/// A signal that etcdctl has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    Interrupt,
    Terminate,
    /// SIGTERM, which the job's processes in etcdctl's process group have got too.
    GroupTerminated,
}

impl From<termination::Signal> for Stop {
    fn from(signal: termination::Signal) -> Self {
        match signal {
            termination::Signal::Interrupt => Stop::Interrupt,
            termination::Signal::Terminate => Stop::Terminate,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Ending {
    Exited(ExitStatus),
    /// The job has got a signal because of its [`Deadline`], or was not started.
    Expired,
}

/// Reaps all children of the process, so there must be no other job.
pub(crate) struct Job {
    command: Pid,
    /// Set when the command has been reaped.
    status: Option<ExitStatus>,
    /// Descendants from before the command, such as a shell's `>(tee log)`.
    inherited: BTreeSet<RawPid>,
    /// The process group in which the command has started.
    group: Option<RawPid>,
    exits: unix::Signal,
}

impl Job {
    pub(crate) fn spawn(command: &mut Command) -> io::Result<Self> {
        // Some sandboxes and emulators refuse this. Orphans then leave the job.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::set_child_subreaper(Some(getpid()));
        let exits = unix::signal(SignalKind::child())?;
        let has_children = wait(WaitOptions::NOHANG).is_ok();
        let inherited = has_children.then(|| descendants(&BTreeSet::new())).flatten();
        let inherited = inherited.into_iter().flatten().map(|it| it.id).collect();
        let child = descriptors::with_first_limit(|| command.spawn())?;
        let group = Stat::read("self").map(|own| own.group);
        Ok(Job { command: Pid::from_child(&child), status: None, inherited, group, exits })
    }

    /// Waits for the job. It is terminated at a signal or near its deadline, and killed only at that.
    pub(crate) async fn supervise(
        &mut self,
        mut next_signal: impl AsyncFnMut() -> Stop,
        deadlines: watch::Receiver<Deadline>,
    ) -> Ending {
        let is_expired = Cell::new(false);
        let mut notice = pin!(Deadline::reached(deadlines.clone(), |it| it.terminate));
        let next_signal = async || {
            tokio::select! {
                signal = next_signal() => signal,
                () = &mut notice => {
                    is_expired.set(true);
                    Stop::Terminate
                }
            }
        };
        tokio::select! {
            biased;
            status = self.run(next_signal) => if !is_expired.get() {
                return Ending::Exited(status);
            },
            () = Deadline::reached(deadlines, |it| it.kill) => drop(self.kill().await),
        }
        Ending::Expired
    }

    /// A command that exits by itself leaves its other processes running, such as a server that it
    /// has started. After a signal they are terminated and awaited.
    async fn run(&mut self, mut next_signal: impl AsyncFnMut() -> Stop) -> ExitStatus {
        let mut signal = tokio::select! {
            status = self.wait_for_command() => {
                if self.processes().is_some_and(|all| all.is_empty()) {
                    return status;
                }
                match timeout(SIGNAL_DELAY, next_signal()).await {
                    Ok(signal) => signal,
                    Err(_) if status.code().is_some() => return status,
                    Err(_) => Stop::Terminate,
                }
            }
            signal = next_signal() => signal,
        };
        // The terminal sends Ctrl-C to the command too, which may choose to continue. If it exits,
        // its background processes are left, since a shell makes them ignore SIGINT.
        while signal == Stop::Interrupt {
            signal = tokio::select! {
                _ = self.wait_for_command() => break,
                signal = next_signal() => signal,
            };
        }
        self.end(Signal::TERM, self.group.filter(|_| signal == Stop::GroupTerminated)).await
    }

    /// Waits for the command alone. Cancel safe.
    pub(crate) async fn wait_for_command(&mut self) -> ExitStatus {
        loop {
            self.reap();
            if let Some(status) = self.status {
                return status;
            }
            self.pause().await;
        }
    }

    /// Kills the command and all its descendants at once.
    pub(crate) async fn kill(&mut self) -> ExitStatus {
        self.end(Signal::KILL, None).await
    }

    /// Returns only when no process is left, also if etcdctl may not signal them.
    async fn end(&mut self, signal: Signal, spared_group: Option<RawPid>) -> ExitStatus {
        let mut signal = Some(signal);
        loop {
            let targets = match self.processes() {
                Some(all) if all.is_empty() => return self.wait_for_command().await,
                Some(all) => all
                    .iter()
                    .filter(|it| Some(it.group) != spared_group)
                    .filter_map(|it| Pid::from_raw(it.id))
                    .collect(),
                None => Vec::from_iter(self.status.is_none().then_some(self.command)),
            };
            if let Some(signal) = signal {
                for target in targets {
                    // A stopped process handles SIGTERM only when it continues.
                    let _ = [signal, Signal::CONT].map(|signal| kill_process(target, signal));
                }
            }
            self.pause().await;
            // SIGTERM is sent once, because later processes may be part of the cleanup.
            signal = signal.filter(|signal| *signal == Signal::KILL);
        }
    }

    /// The job's processes, parents first. `None` if there are some, but `/proc` does not show them.
    fn processes(&mut self) -> Option<Vec<Stat>> {
        if !self.reap() {
            return Some(Vec::new());
        }
        let may_be_empty = self.status.is_some() && !self.inherited.is_empty();
        descendants(&self.inherited).filter(|all| may_be_empty || !all.is_empty())
    }

    /// Returns true if a child is left.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((id, status))) if id == self.command && self.status.is_none() => {
                    self.status = Some(ExitStatus::from_raw(status.as_raw()));
                }
                Ok(Some((id, _))) => drop(self.inherited.remove(&id.as_raw_nonzero().get())),
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    async fn pause(&mut self) {
        let _ = timeout(SCAN_INTERVAL, self.exits.recv()).await;
    }
}

/// Catches SIGHUP, unless it is ignored. Resolves when the job has had time to handle it.
pub(crate) fn hangup() -> impl Future<Output = ()> {
    let is_caught = !termination::is_hangup_ignored();
    let hangups = is_caught.then(|| unix::signal(SignalKind::hangup()).ok()).flatten();
    async {
        let Some(mut hangups) = hangups else { return std::future::pending().await };
        hangups.recv().await;
        // A terminal signals only the session's leader, and its process group when that exits.
        if getsid(None) == Ok(getpid()) {
            let _ = kill_current_process_group(Signal::HUP);
        }
        tokio::time::sleep(HANGUP_GRACE).await;
    }
}

/// The descendants of this process, zombies too, without the subtrees of `excluded`. `None` if
/// `/proc` is missing, or has the IDs of another PID namespace.
fn descendants(excluded: &BTreeSet<RawPid>) -> Option<Vec<Stat>> {
    let own = Stat::read("self").filter(|own| own.id == getpid().as_raw_nonzero().get())?;
    let entries = std::fs::read_dir("/proc").ok()?.flatten();
    let mut others: Vec<_> =
        entries.filter_map(|it| Stat::read(it.file_name().to_str()?)).collect();
    let (mut found, mut parents) = (Vec::new(), vec![own.id]);
    while let Some(parent) = parents.pop() {
        for child in others.extract_if(.., |it| it.parent == parent && !excluded.contains(&it.id)) {
            parents.push(child.id);
            found.push(child);
        }
    }
    Some(found)
}

/// Fields of `/proc/ID/stat`, which begins with `ID (NAME) STATE PARENT GROUP`.
struct Stat {
    id: RawPid,
    parent: RawPid,
    group: RawPid,
}

impl Stat {
    fn read(process: &str) -> Option<Self> {
        let bytes = std::fs::read(format!("/proc/{process}/stat")).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        // The name may contain any byte.
        let ((id, _), (_, rest)) = (text.split_once(' ')?, text.rsplit_once(") ")?);
        let field = |position| rest.split(' ').nth(position)?.parse().ok();
        Some(Stat { id: id.parse().ok()?, parent: field(1)?, group: field(2)? })
    }
}
