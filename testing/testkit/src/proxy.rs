//! `etcd grpc-proxy` in front of a cluster.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::{Port, Process, TIMEOUT, Tool, binary};

/// The log message of a proxy that accepts clients.
const READY: &str = "started gRPC proxy";

/// A running proxy.
#[derive(Debug)]
pub struct GrpcProxy {
    binary: PathBuf,
    args: Vec<String>,
    port: Port,
    process: Process,
    _dir: TempDir,
}

impl GrpcProxy {
    /// Starts a proxy for these members, given as `host:port` or URLs, and waits until it accepts clients.
    ///
    /// # Panics
    /// It does not start in time.
    pub fn start(binary: &Path, members: &[String], extra_args: &[&str]) -> Self {
        let dir = TempDir::new().expect("a temporary directory can be made");
        let port = Port::reserve();
        let data_dir = dir.path().display().to_string();
        let (address, members) = (port.address(), members.join(","));
        let own_args = [
            ["grpc-proxy", "start"],
            ["--listen-addr", &address],
            ["--endpoints", &members],
            ["--data-dir", &data_dir],
        ];
        let args: Vec<String> =
            own_args.as_flattened().iter().chain(extra_args).map(ToString::to_string).collect();
        let process = start(binary, &args);
        GrpcProxy { binary: binary.to_owned(), args, port, process, _dir: dir }
    }

    /// `host:port` for clients.
    pub fn endpoint(&self) -> String {
        self.port.address()
    }

    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// This workspace's `etcdctl`, as a client of the proxy.
    pub fn etcdctl(&self) -> Tool {
        Tool::new(&binary("etcdctl"), &self.endpoint())
    }

    /// Kills the proxy and starts it again.
    pub fn crash_and_restart(&mut self) {
        self.process.kill();
        self.process.wait(TIMEOUT);
        self.process = start(&self.binary, &self.args);
    }
}

fn start(binary: &Path, args: &[String]) -> Process {
    let mut process = Process::spawn(Command::new(binary).args(args));
    process.expect(READY, TIMEOUT);
    process
}
