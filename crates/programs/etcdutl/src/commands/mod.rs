//! The commands, one file each, and the tree of subcommands.

mod backup;
mod backup_restore;
mod backup_verify;
mod check;
mod database_file;
mod defrag;
mod export;
mod hashkv;
mod kv;
mod migrate;
mod recover;
mod restore;
mod status;
mod version;

use retcd_command_line::{Action, Command, EXTRA, Flag, completion};

use crate::keys;

/// The command `etcdutl` with all its subcommands.
pub(crate) static ROOT: Command = Command {
    short: "An administrative command line tool for etcd's files.",
    inherited_flags: &[
        Flag::duration(
            "timeout",
            "10s",
            "time to wait to obtain a file lock on db file, 0 to block indefinitely",
        ),
        Flag::text(
            "write-out",
            "simple",
            "set the output format (fields, json, protobuf, simple, table)",
        )
        .short('w')
        .one_of(&["fields", "json", "protobuf", "simple", "table"]),
        keys::KEY_FILE,
        keys::KEY_COMMAND,
    ],
    subcommands: &[
        defrag::COMMAND,
        SNAPSHOT,
        hashkv::COMMAND,
        version::COMMAND,
        completion::COMMAND,
        migrate::COMMAND,
        HELP,
        check::COMMAND,
        export::COMMAND,
        backup_restore::COMMAND,
        BACKUP,
        recover::COMMAND,
        kv::COMMAND,
        completion::COMPLETE,
    ],
    ..Command::new("etcdutl", "", Action::Group)
};

const SNAPSHOT: Command = Command {
    operands: "<subcommand>",
    short: "Manages etcd node snapshots",
    subcommands: &[restore::COMMAND, status::COMMAND],
    ..Command::new("snapshot", "", Action::Group)
};

const BACKUP: Command = Command {
    operands: "<subcommand>",
    short: "Manages a continuous backup (etcd --backup-url)",
    subcommands: &[backup::LIST, backup_verify::COMMAND, backup::INIT],
    ..Command::new("backup", EXTRA, Action::Group)
};

const HELP: Command = Command {
    operands: "[command]",
    short: "Shows help for a command",
    ..Command::new("help", "", Action::Help)
};
