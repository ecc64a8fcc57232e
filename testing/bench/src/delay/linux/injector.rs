//! The start and end of injector processes.

use std::net::TcpListener;
use std::os::fd::{AsFd as _, OwnedFd};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Sender};
use std::time::Duration;
use std::{env, io, thread};

use anyhow::{Context as _, Result};

use super::{link, syncs, sys};
use crate::delay::Injection;

/// A running injector. Dropping it kills the process.
pub(crate) struct Injector {
    child: Child,
    /// Keeps the thread alive that started the server; see [`sys::kill_with_parent`].
    launcher: Option<Sender<()>>,
}

impl Injector {
    /// Relays the connections of `listener` to a loopback port, and adds `delay` to each direction.
    pub(crate) fn link(listener: TcpListener, port: u16, delay: Duration) -> Result<Injector> {
        let arguments = ["link", &delay.as_nanos().to_string(), &port.to_string()];
        Injector::spawn(&arguments, listener.into())
    }

    /// Starts a server, and adds `delay` to each of its syncs.
    pub(crate) fn syncs(mut server: Command, delay: Duration) -> Result<(Child, Injector)> {
        let (send_listener, listener) = mpsc::channel();
        let (send_child, child) = mpsc::channel();
        let (launcher, launches) = mpsc::channel();
        // A seccomp filter cannot be removed, so the server inherits it from a thread that does nothing else.
        thread::spawn(move || {
            drop(send_listener.send(syncs::intercept()));
            for () in launches {
                drop(send_child.send(server.spawn()));
            }
        });
        let listener = listener.recv()?.context(
            "--sync-delay needs Linux 5.19 or later, and permission to use seccomp notifications",
        )?;
        let mut injector = Injector::spawn(&["syncs", &delay.as_nanos().to_string()], listener)?;
        injector.launcher.insert(launcher).send(())?;
        Ok((child.recv()??, injector))
    }

    fn spawn(arguments: &[&str], input: OwnedFd) -> Result<Injector> {
        let mut command = Command::new(env::current_exe()?);
        command.arg("inject").args(arguments).stdin(input).stdout(Stdio::null());
        sys::kill_with_parent(&mut command);
        let child = command.spawn().context("cannot start the process that injects a delay")?;
        Ok(Injector { child, launcher: None })
    }

    /// The main function of an injector process.
    pub(crate) fn run(injection: Injection) -> Result<()> {
        // By default the kernel lets timers expire up to 50 µs late.
        nix::sys::prctl::set_timerslack(1)?;
        let input = io::stdin().as_fd().try_clone_to_owned()?;
        match injection {
            Injection::Syncs { delay_ns } => {
                syncs::delay(input.as_fd(), Duration::from_nanos(delay_ns))
                    .context("cannot delay syncs")
            }
            Injection::Link { delay_ns, port } => {
                link::relay(&input.into(), port, Duration::from_nanos(delay_ns))
                    .context("cannot relay connections between members")
            }
        }
    }
}

impl Drop for Injector {
    fn drop(&mut self) {
        // Both fail only if the process has exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
