//! `hashkv`: prints the hash over all keys and revisions of a database file, as members compute it to compare their
//! data.

use retcd_command_line::progress::Progress;
use retcd_command_line::{Action, Command, Failure, Flag, Invocation};
use retcd_state_machine::{Config, ReadError, Rejection, StateMachine};

use crate::file::{LockedDatabase, path_of, require_exists};
use crate::keys;
use crate::print::{Column, Format, Value};

pub(super) const COMMAND: Command = Command {
    operands: "<filename>",
    short: "Prints the hash of all keys and their history in a file",
    flags: &[Flag::int("rev", "maximum revision to hash (default: latest revision)")],
    takes_files: true,
    ..Command::new("hashkv", "", Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let [file] = invocation.args.as_slice() else { return Err(invocation.wrong_count("1")) };
    let format = Format::of(invocation)?;
    let path = path_of(file);
    require_exists(&path)?;
    let stored = LockedDatabase::open(&path, invocation, &keys::read(invocation)?)?;
    let progress = Progress::elapsed("hashkv");
    let machine = StateMachine::open(stored.backend.clone(), Config::default());
    let machine = machine.map_err(|error| Failure::error(&error))?;
    let hash =
        machine.reader().hash_kv(invocation.flags.int("rev")).map_err(with_message_of_etcd)?;
    drop(progress);
    format.print(&[
        Column {
            title: "HASH",
            field: "Hash",
            key: "hash",
            value: Value::Number(hash.hash.into()),
        },
        Column {
            title: "HASH REVISION",
            field: "Hash revision",
            key: "hashRevision",
            value: Value::Number(hash.hash_revision),
        },
        Column {
            title: "COMPACT REVISION",
            field: "Compact revision",
            key: "compactRevision",
            value: Value::Number(hash.compact_revision),
        },
    ])
}

fn with_message_of_etcd(error: ReadError) -> Failure {
    match error {
        ReadError::Rejection(Rejection::Compacted { .. }) => {
            Failure::error(&"mvcc: required revision has been compacted")
        }
        ReadError::Rejection(Rejection::FutureRevision { .. }) => {
            Failure::error(&"mvcc: required revision is a future revision")
        }
        error => Failure::error(&error),
    }
}
