//! A cluster of one member: a server process with its own ports and data directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Process, Server, TIMEOUT, start_server};

/// A single-member cluster.
#[derive(Debug)]
pub struct Member {
    command: Command,
    process: Process,
    server: Server,
}

impl Member {
    /// Starts a server and waits until it accepts clients.
    ///
    /// # Panics
    /// It does not start in time.
    pub fn start(binary: &Path, extra_args: &[&str]) -> Self {
        Self::start_as(Server::new("m1"), binary, extra_args)
    }

    /// Starts a server on data that is there already: `fill` puts it into the directory `data` of the given one.
    ///
    /// # Panics
    /// It does not start in time.
    pub fn start_on(binary: &Path, extra_args: &[&str], fill: impl FnOnce(&Path)) -> Self {
        let server = Server::new("m1");
        fill(server.dir());
        Self::start_as(server, binary, extra_args)
    }

    /// Starts a server whose name, URLs or data directory the test has chosen.
    ///
    /// # Panics
    /// It does not start in time.
    pub fn start_as(server: Server, binary: &Path, extra_args: &[&str]) -> Self {
        let mut command = server.single_member(binary);
        let process = start_server(command.args(extra_args));
        Member { command, process, server }
    }

    /// `host:port` for clients.
    pub fn endpoint(&self) -> String {
        self.server.client.address()
    }

    pub fn data_dir(&self) -> PathBuf {
        self.server.flags.data_dir.clone()
    }

    /// The running server.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Stops the server as an operator would and starts it again on the same data.
    pub fn restart(&mut self) {
        self.process.terminate();
        self.start_again();
    }

    /// Crashes the server and starts it again on the same data.
    pub fn crash_and_restart(&mut self) {
        self.process.kill();
        self.start_again();
    }

    fn start_again(&mut self) {
        self.process.wait(TIMEOUT);
        self.process = start_server(&mut self.command);
    }
}
