//! Mount and network namespaces for a tester. Pods and test disks need them, and they keep default
//! addresses such as `localhost:2380` from reaching other programs on the host.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

/// What [`command`] needs.
pub const NEEDS: &str = "root, unshare and ip, for namespaces";
/// Set for a process in a sandbox.
const VARIABLE: &str = "RETCD_TEST_SANDBOX";

static IS_AVAILABLE: LazyLock<bool> = LazyLock::new(|| {
    let mut probe = unshared(Path::new("true"));
    probe.stderr(Stdio::null()).status().is_ok_and(|status| status.success())
});

/// A command that runs a program in a new sandbox. `None` if this host does not allow that.
pub fn command(program: &Path) -> Option<Command> {
    IS_AVAILABLE.then(|| unshared(program))
}

pub fn is_inside() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

fn unshared(program: &Path) -> Command {
    let mut command = Command::new("unshare");
    let script = r#"PATH=$PATH:/usr/sbin:/sbin ip link set lo up && exec "$0" "$@""#;
    command.args(["--mount", "--net", "sh", "-c", script]);
    command.arg(program).env(VARIABLE, "1");
    command
}
