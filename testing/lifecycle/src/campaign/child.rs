//! The child process that runs one story, in a process group and a sandbox of its own.

use std::fs::File;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use retcd_testkit::sandbox;
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use crate::report::{Report, Violation};
use crate::story::Story;
use crate::terminal;

/// The names of files in the directory of a story.
pub(crate) const STORY_FILE: &str = "story";
pub(crate) const REPORT_FILE: &str = "report.json";
const LOG_FILE: &str = "log";

const EXIT_POLL: Duration = Duration::from_millis(50);

/// Runs a story, whose logs are written to `dir`. The report means nothing after an interruption.
pub(super) fn execute(story: &Story, dir: &Path, is_verbose: bool) -> anyhow::Result<Report> {
    std::fs::write(dir.join(STORY_FILE), story.to_string())?;
    // It is removed here, also if the child is killed.
    let scratch = TempDir::with_prefix("etcd-lifecycle-")?;
    let log = File::create(dir.join(LOG_FILE))?;
    let program = std::env::current_exe()?;
    let mut command = sandbox::command(&program).unwrap_or_else(|| Command::new(program));
    command.arg("execute").arg(dir).env("TMPDIR", scratch.path()).process_group(0);
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let followed = is_verbose.then(|| File::open(dir.join(LOG_FILE))).transpose()?;
    let status = wait(command.spawn()?, followed)?;
    if status.success() {
        return Ok(serde_json::from_slice(&std::fs::read(dir.join(REPORT_FILE))?)?);
    }
    let crash = Violation {
        summary: "the tester has crashed".to_owned(),
        detail: format!("{status}; see its log"),
        step: "an unknown step".to_owned(),
        steps_begun: story.steps.len(),
        choices: story.setup.clone(),
    };
    Ok(Report { violations: vec![crash], ..Report::default() })
}

/// Waits for the child, and prints its log meanwhile. No member outlives it, not even a paused one.
fn wait(mut child: Child, mut log: Option<File>) -> std::io::Result<ExitStatus> {
    loop {
        let status = child.try_wait()?;
        if let Some(log) = &mut log {
            let mut bytes = Vec::new();
            log.read_to_end(&mut bytes)?;
            terminal::print(String::from_utf8_lossy(&bytes));
        }
        if status.map_or_else(terminal::is_interrupted, |status| !status.success()) {
            // The group may be empty already.
            let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        }
        match status {
            Some(status) => return Ok(status),
            None => std::thread::sleep(EXIT_POLL),
        }
    }
}
