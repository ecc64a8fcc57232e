//! The shells in which the commands of a plan run: the operator's, and one on each host.
//!
//! `PATH` has only the tools of the story and some text and file utilities, so a plan cannot find
//! the service manager of the machine. `systemctl` is a function that calls back into the tester.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use retcd_testkit::Process;

use super::incident::Incident;
use crate::run::host::State;
use crate::run::settings::{ROOT_PASSWORD, program_path};
use crate::run::stop::Outcome;
use crate::run::{PATIENCE, Run};
use crate::story::Program;

const UTILITIES: &str =
    "awk cat chown cp cut date env find grep head ls mkdir mktemp mv rm sed sleep tail tr";
const SYSTEMCTL: &str = "@systemctl ";
const STATUS: &str = "@status ";
const OUTPUT_POLL: Duration = Duration::from_millis(20);

pub(super) struct Shell {
    process: Process,
    /// `None` for the shell in which `doctor` ran.
    host: Option<usize>,
    lines_read: usize,
}

impl Run {
    pub(super) fn working_dir(&self, host: Option<usize>) -> PathBuf {
        let name = host.map_or("operator", |slot| &self.hosts[slot].name);
        self.dir.path().join(format!("home-{name}"))
    }

    pub(super) fn open_shell(&self, incident: &Incident, host: Option<usize>) -> Shell {
        let program = host.map_or(Program::Current, |slot| self.hosts[slot].program);
        let (dir, path) = (self.working_dir(host), self.dir.path().join(format!("bin-{program}")));
        std::fs::create_dir_all(&dir).expect("a directory can be made");
        if !path.exists() {
            install_tools(&path, program);
        }
        let mut command = Command::new(find_utility("bash").expect("bash is installed"));
        command.env_clear().env("PATH", path).env("HOME", &dir).current_dir(dir);
        if let Some(host) = host.map(|slot| &self.hosts[slot]) {
            command.env("ETCD_DATA_DIR", host.data_dir());
            if self.settings.has_separate_wal_dir(host) {
                command.env("ETCD_WAL_DIR", host.separate_wal_dir());
            }
        } else {
            command.envs(self.operator_variables(incident));
        }
        let mut process = Process::spawn(&mut command);
        process.send_line(&format!(
            r#"exec 2>&1 3>&1 4<&0
            journalctl() {{ :; }}
            systemctl() {{ local code; echo "{SYSTEMCTL}$*" >&3; read -ru4 code; return $code; }}"#
        ));
        Shell { process, host, lines_read: 0 }
    }

    /// Runs one line, and returns its last output. After a failure the shell is unusable.
    pub(super) async fn run_line(
        &mut self,
        shell: &mut Shell,
        line: &str,
        reads_password: bool,
    ) -> Outcome<Result<String, String>> {
        self.log(format_args!("{}$ {line}", shell.host.map_or("", |it| &self.hosts[it].name)));
        let input = if reads_password { ROOT_PASSWORD } else { "" };
        let quoted = line.replace('\'', r"'\''");
        shell.process.send_line(&format!("eval '{quoted}' <<<'{input}'; echo {STATUS}$?"));
        let (begun, mut last) = (Instant::now(), String::new());
        while begun.elapsed() < PATIENCE {
            let has_exited = shell.process.ended().is_some();
            tokio::time::sleep(OUTPUT_POLL).await;
            self.supervise()?;
            for output in shell.process.lines_after(shell.lines_read) {
                shell.lines_read += 1;
                if let Some((_, status)) = output.split_once(STATUS) {
                    return Ok(if status.trim() == "0" { Ok(last) } else { Err(last) });
                } else if let Some((_, args)) = output.split_once(SYSTEMCTL) {
                    let is_known = self.systemctl(shell.host, args.trim()).await?;
                    shell.process.send_line(if is_known { "0" } else { "1" });
                } else if !output.is_empty() && output != last {
                    self.log(format_args!("    {output}"));
                    last = output;
                }
            }
            if has_exited {
                return Ok(Err(format!("the shell exits: {last}")));
            }
        }
        Ok(Err(format!("it does not end: {last}")))
    }

    /// Returns false for a call that the tester does not know.
    async fn systemctl(&mut self, host: Option<usize>, args: &str) -> Outcome<bool> {
        let words: Vec<_> = args.split(' ').filter(|word| *word != "--no-block").collect();
        let (Some(slot), &[verb @ ("start" | "stop" | "restart"), "etcd"]) = (host, &words[..])
        else {
            return Ok(false);
        };
        if verb != "start" {
            // systemd kills a process that ignores SIGTERM.
            match self.hosts[slot].state {
                State::Paused => self.kill(slot).await?,
                _ => self.stop(&[slot]).await?,
            }
        }
        if verb != "stop" && self.hosts[slot].running.is_none() {
            self.start(slot, State::Up);
        }
        Ok(true)
    }
}

fn install_tools(dir: &Path, program: Program) {
    std::fs::create_dir(dir).expect("a directory can be made");
    let tools = [program_path(Program::Current, "etcdctl"), program_path(program, "etcdutl")];
    for tool in UTILITIES.split(' ').filter_map(find_utility).chain(tools) {
        let link = dir.join(tool.file_name().expect("a program has a name"));
        std::path::absolute(tool).and_then(|it| symlink(it, link)).expect("a link can be made");
    }
}

fn find_utility(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(name)).find(|file| file.is_file())
}
