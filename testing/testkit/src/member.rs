//! A cluster of one member: a server process with its own ports and data directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::{Port, Process, TIMEOUT};

/// etcd's log message when it accepts clients.
const READY: &str = "ready to serve client requests";

/// A single-member cluster.
#[derive(Debug)]
pub struct Member {
    binary: PathBuf,
    args: Vec<String>,
    client_port: Port,
    /// Reserved also while the member is down.
    _peer_port: Port,
    process: Process,
    dir: TempDir,
}

impl Member {
    /// Starts a server and waits until it accepts clients.
    ///
    /// # Panics
    /// It does not start in time.
    pub fn start(binary: &Path, extra_args: &[&str]) -> Self {
        Self::start_in(
            TempDir::new().expect("a temporary directory can be made"),
            binary,
            extra_args,
        )
    }

    /// Starts a server on data that is there already: `fill` puts it into the directory `data` of the given one.
    ///
    /// # Panics
    /// It does not start in time.
    pub fn start_on(binary: &Path, extra_args: &[&str], fill: impl FnOnce(&Path)) -> Self {
        let dir = TempDir::new().expect("a temporary directory can be made");
        fill(dir.path());
        Self::start_in(dir, binary, extra_args)
    }

    fn start_in(dir: TempDir, binary: &Path, extra_args: &[&str]) -> Self {
        let (client_port, peer_port) = (Port::reserve(), Port::reserve());
        let (client_url, peer_url) = (client_port.url(), peer_port.url());
        let data_dir = dir.path().join("data").display().to_string();
        let initial_cluster = format!("m1={peer_url}");
        let own_args = [
            ["--name", "m1"],
            ["--data-dir", &data_dir],
            ["--listen-client-urls", &client_url],
            ["--advertise-client-urls", &client_url],
            ["--listen-peer-urls", &peer_url],
            ["--initial-advertise-peer-urls", &peer_url],
            ["--initial-cluster", &initial_cluster],
        ];
        let args: Vec<String> =
            own_args.as_flattened().iter().chain(extra_args).map(ToString::to_string).collect();
        let process = start_server(binary, &args);
        Member { binary: binary.to_owned(), args, client_port, _peer_port: peer_port, process, dir }
    }

    /// `host:port` for clients.
    pub fn endpoint(&self) -> String {
        self.client_port.address()
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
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
        self.process = start_server(&self.binary, &self.args);
    }
}

fn start_server(binary: &Path, args: &[String]) -> Process {
    let mut process = Process::spawn(Command::new(binary).args(args));
    process.expect(READY, TIMEOUT);
    process
}
