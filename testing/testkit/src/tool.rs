//! Runs a command line tool against one endpoint.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Process, TIMEOUT, clean_command};

/// `etcdctl`, or a program with the same command line.
#[derive(Debug, Clone)]
pub struct Tool {
    binary: PathBuf,
    endpoint: String,
    environment: Vec<(String, String)>,
}

/// How a tool ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// -1 when a signal ended it.
    pub code: i32,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
}

impl Tool {
    pub fn new(binary: &Path, endpoint: &str) -> Self {
        Tool { binary: binary.to_owned(), endpoint: endpoint.to_owned(), environment: Vec::new() }
    }

    /// A copy of the tool with one more environment variable.
    #[must_use]
    pub fn with_env(&self, name: &str, value: &str) -> Self {
        let mut tool = self.clone();
        tool.environment.push((name.to_owned(), value.to_owned()));
        tool
    }

    /// The command line with the endpoint and `args`. Of the variables that etcdctl reads, only those of
    /// [`Self::with_env`] are set.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = clean_command(&self.binary);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.args(["--endpoints", &self.endpoint]).args(args);
        command
    }

    /// Starts the tool, for commands that run until they are stopped.
    pub fn spawn(&self, args: &[&str]) -> Process {
        Process::spawn(&mut self.command(args))
    }

    /// Runs the tool to its end, with nothing on stdin.
    pub fn run(&self, args: &[&str]) -> Outcome {
        self.run_with_input(args, b"")
    }

    /// Runs the tool to its end.
    ///
    /// # Panics
    /// It does not end in time.
    pub fn run_with_input(&self, args: &[&str], stdin: &[u8]) -> Outcome {
        let mut process = self.spawn(args);
        process.send_all(stdin);
        let status = process.wait(TIMEOUT);
        Outcome {
            code: status.code().unwrap_or(-1),
            stdout: process.stdout(),
            stderr: process.stderr(),
        }
    }

    /// Runs the tool, which must succeed, and returns its stdout.
    ///
    /// # Panics
    /// It fails.
    pub fn expect(&self, args: &[&str]) -> String {
        let outcome = self.run(args);
        assert_eq!(outcome.code, 0, "{args:?}: {}", String::from_utf8_lossy(&outcome.stderr));
        String::from_utf8(outcome.stdout).expect("the output is text")
    }
}
