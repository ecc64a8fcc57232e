//! Commands of an operator: `etcdctl` and `etcdutl`, run to their end and written to the story's log.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use retcd_testkit::Process;

use super::Run;
use super::settings::program_command;
use super::stop::{Outcome, Stop, finding, require, violated};
use crate::story::Program;

/// A command that takes longer hangs.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
const EXIT_POLL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Output {
    /// The program and its subcommand, such as `etcdctl member add`.
    name: String,
    pub(super) is_success: bool,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

impl Output {
    /// The last line of stderr, which has the error.
    pub(super) fn error(&self) -> &str {
        self.stderr.lines().next_back().unwrap_or_default()
    }

    /// Requires that the command has succeeded. A caller that waits may repeat it.
    pub(super) fn expect(self) -> Outcome<Self> {
        if self.is_success {
            return Ok(self);
        }
        Err(Stop::Unmet(finding(format_args!("`{}` fails", self.name), self.error())))
    }
}

impl Run {
    /// Runs `etcdctl` against the working voters.
    pub(super) async fn etcdctl(&self, args: &[&str]) -> Outcome<Output> {
        self.etcdctl_at(&self.working_voters(), args).await
    }

    pub(super) async fn etcdctl_at(&self, slots: &[usize], args: &[&str]) -> Outcome<Output> {
        // Without endpoints etcdctl would use its default address.
        require(!slots.is_empty(), "a member that serves")?;
        let urls: Vec<_> = slots.iter().map(|it| self.hosts[*it].addresses.client_url()).collect();
        self.command(self.settings.etcdctl(Program::Current, &urls).args(args)).await
    }

    /// Runs the `etcdutl` of a program. For ours, `keys` are the encryption keys, the one for new files first.
    pub(super) async fn etcdutl(
        &self,
        program: Program,
        args: &[String],
        keys: &[String],
    ) -> Outcome<Output> {
        let mut command = program_command(program, crate::programs::program_with_restore(program));
        command.args(args);
        if !program.is_etcd() && !keys.is_empty() {
            let file = self.dir.path().join("etcdutl.keys");
            std::fs::write(&file, keys.join("\n") + "\n").expect("the key file can be written");
            command.args(self.settings.key_flag(&file));
        }
        self.command(&mut command).await
    }

    pub(super) async fn command(&self, command: &mut Command) -> Outcome<Output> {
        let program = Path::new(command.get_program()).file_name().unwrap_or_default();
        let words = std::iter::once(program).chain(command.get_args());
        let words: Vec<_> = words.map(|word| word.to_string_lossy().into_owned()).collect();
        let is_name = |word: &&String| word.chars().all(|it| it.is_ascii_lowercase());
        let name = words.iter().take(3).take_while(is_name).cloned().collect::<Vec<_>>().join(" ");
        command.envs(self.settings.backup.environment());
        let (mut process, begun) = (Process::spawn(command), Instant::now());
        process.send_all(b"");
        while process.ended().is_none() {
            if begun.elapsed() > COMMAND_TIMEOUT {
                return Err(violated(format_args!("`{name}` does not end"), process.last_lines(3)));
            }
            tokio::time::sleep(EXIT_POLL).await;
        }
        let status = process.wait(COMMAND_TIMEOUT);
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        let (stdout, stderr) = (text(process.stdout()), text(process.stderr()));
        let output = Output { name, is_success: status.success(), stdout, stderr };
        self.log(format_args!("$ {}", words.join(" ")));
        let error = (!output.is_success).then(|| output.error());
        output
            .stdout
            .lines()
            .filter(|it| !it.is_empty())
            .chain(error)
            .for_each(|it| self.log(format_args!("    {it}")));
        match status.code() {
            Some(_) => Ok(output),
            None => Err(violated(format_args!("`{}` crashes", output.name), output.error())),
        }
    }
}
