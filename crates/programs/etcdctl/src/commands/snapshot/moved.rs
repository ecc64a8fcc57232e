//! Commands of etcdctl 3.4 and 3.5 that work on files. They accept their old flags, and fail with the name of their replacement.

use retcd_command_line::{Action, Command, Exit, Failure};

pub(super) const RESTORE: Command = Command {
    operands: "<filename>",
    short: "Moved: use `etcdutl snapshot restore`",
    takes_other_flags: true,
    ..Command::new("restore", "", Action::Run(|_| Err(to_etcdutl("snapshot restore"))))
};

pub(super) const STATUS: Command = Command {
    operands: "<filename>",
    short: "Moved: use `etcdutl snapshot status`",
    takes_other_flags: true,
    ..Command::new("status", "", Action::Run(|_| Err(to_etcdutl("snapshot status"))))
};

/// Commands that read files belong to etcdutl since etcd 3.6.
pub(in crate::commands) fn to_etcdutl(command: &str) -> Failure {
    let message =
        format!("`etcdctl {command}` has moved: use `etcdutl {command}` with the same arguments");
    Failure::new(Exit::Error, message)
}
