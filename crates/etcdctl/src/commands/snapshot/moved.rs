//! Commands of etcdctl 3.4 and 3.5 that work on files. They accept their old flags, and fail with the name of their replacement.

use retcd_command_line::{Action, Command, EXTRA, Exit, Failure};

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

#[cfg_attr(not(test), expect(dead_code, reason = "not yet among the commands of the program"))]
pub(in crate::commands) const BACKUP: Command = Command {
    short: "Removed: use `etcdctl snapshot save`",
    takes_other_flags: true,
    ..Command::new("backup", EXTRA, Action::Run(|_| Err(Failure::new(Exit::Error, NO_BACKUP))))
};

#[cfg_attr(not(test), expect(dead_code, reason = "not yet among the commands of the program"))]
pub(in crate::commands) const MIGRATE: Command = Command {
    short: "Removed: see `etcdutl migrate`",
    takes_other_flags: true,
    ..Command::new("migrate", EXTRA, Action::Run(|_| Err(Failure::new(Exit::Error, NO_MIGRATE))))
};

const NO_BACKUP: &str = "`etcdctl backup` was removed with the v2 API: use `etcdctl snapshot save`, and \
                         `etcdutl snapshot restore` to make a data directory of the snapshot";
const NO_MIGRATE: &str = "`etcdctl migrate` was removed with the v2 API: only etcdctl 3.4 converts v2 keys; \
                          `etcdutl migrate` changes the storage version of a data directory";

/// Commands that read files belong to etcdutl since etcd 3.6.
pub(in crate::commands) fn to_etcdutl(command: &str) -> Failure {
    let message =
        format!("`etcdctl {command}` has moved: use `etcdutl {command}` with the same arguments");
    Failure::new(Exit::Error, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_of_the_v2_api_name_their_replacement() {
        static ROOT: Command = Command {
            subcommands: &[BACKUP, MIGRATE],
            ..Command::new("etcdctl", "", Action::Group)
        };
        for (line, message) in [
            ("backup --data-dir a --backup-dir=b --with-v3", NO_BACKUP),
            ("migrate --data-dir a --no-ttl", NO_MIGRATE),
        ] {
            let args: Vec<Vec<u8>> = line.split(' ').map(Vec::from).collect();
            let result = retcd_command_line::run(&ROOT, &args);
            assert_eq!(result, Err(Failure::new(Exit::Error, message)));
        }
    }
}
