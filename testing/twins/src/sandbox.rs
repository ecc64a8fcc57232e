//! Mount and network namespaces for the whole run, which volumes and pods need.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::ensure;

/// This variable is set once the program runs in its own namespaces.
const IS_ISOLATED: &str = "RETCD_TWINS_ISOLATED";

/// Restarts the program in new namespaces, unless it is in them already.
pub(crate) fn enter() -> anyhow::Result<()> {
    if std::env::var_os(IS_ISOLATED).is_some() {
        return Ok(());
    }
    let probe = unshared().args(["setpriv", "--pdeathsig=KILL", "true"]).output()?;
    ensure!(probe.status.success(), "{}", String::from_utf8_lossy(&probe.stderr).trim());
    let mut command = unshared();
    command.arg(std::env::current_exe()?).args(std::env::args_os().skip(1));
    Err(command.env(IS_ISOLATED, "1").exec().into())
}

fn unshared() -> Command {
    let script = r#"PATH=$PATH:/usr/sbin:/sbin ip link set lo up && exec "$0" "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "--net", "sh", "-c", script]);
    command
}
