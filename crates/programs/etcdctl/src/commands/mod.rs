//! The commands, one file each, and the tree that names them.
//!
//! A command reads its arguments into a request, sends it through a [`crate::session::Session`], and prints the
//! reply. Arguments are checked before the session is opened, so a bad argument is reported even without a cluster.

mod access;
mod alarm;
mod auth;
mod check;
mod compaction;
mod completion;
mod console;
mod context;
mod defrag;
mod del;
mod doctor;
mod downgrade;
mod elect;
mod endpoint;
mod get;
mod history;
mod kv;
mod lease;
pub(crate) mod limit;
mod lock;
mod locks;
mod make_mirror;
mod member;
mod member_list;
mod move_leader;
mod options;
mod put;
mod role;
mod services;
mod snapshot;
mod status;
mod top;
mod tree;
pub(crate) mod txn;
mod user;
mod version;
pub(crate) mod watch;

use crate::failure;
use crate::session::{GLOBAL_FLAGS, Session};
use retcd_client::Error;
use retcd_command_line::{Action, Command, EXTRA, Failure, Flag};
use retcd_go_format::number::{parse_int, parse_uint};

/// The order in which the program lists its commands.
pub(crate) const HEADINGS: [(&str, &str); 6] = [
    ("kv", "Key-value commands"),
    ("cluster", "Cluster maintenance commands"),
    ("concurrency", "Concurrency commands"),
    ("auth", "Authentication commands"),
    ("utility", "Utility commands"),
    (EXTRA, "Commands only in retcd"),
];

/// The whole of etcdctl. The order is the one in which suggestions are made.
pub(crate) static ROOT: Command = Command {
    short: "A command line client for etcd.",
    headings: &HEADINGS,
    inherited_flags: &GLOBAL_FLAGS,
    subcommands: &[
        get::COMMAND,
        put::COMMAND,
        del::COMMAND,
        txn::COMMAND,
        compaction::COMMAND,
        alarm::COMMAND,
        defrag::COMMAND,
        endpoint::COMMAND,
        move_leader::COMMAND,
        watch::COMMAND,
        version::COMMAND,
        lease::COMMAND,
        member::COMMAND,
        snapshot::COMMAND,
        make_mirror::COMMAND,
        lock::COMMAND,
        elect::COMMAND,
        auth::COMMAND,
        user::COMMAND,
        role::COMMAND,
        check::COMMAND,
        completion::COMMAND,
        downgrade::COMMAND,
        options::COMMAND,
        HELP,
        console::COMMAND,
        context::COMMAND,
        doctor::COMMAND,
        history::COMMAND,
        kv::COMMAND,
        limit::COMMAND,
        locks::COMMAND,
        services::COMMAND,
        status::COMMAND,
        top::COMMAND,
        tree::COMMAND,
        retcd_command_line::completion::COMPLETE,
    ],
    ..Command::new("etcdctl", "", Action::Group)
};

const HELP: Command = Command {
    operands: "[command]",
    short: "Shows help for a command",
    ..Command::new("help", "utility", Action::Help)
};

/// Whether an answer must be linearizable.
const CONSISTENCY: Flag =
    Flag::text("consistency", "l", "linearizable (l) or serializable (s)").one_of(&["l", "s"]);

impl Session {
    /// Waits for a request, whose error becomes the failure of the command.
    fn call<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
        self.block_on(request).map_err(|error| failure::request(&error))
    }
}

/// The value of `--consistency`: whether one member may answer from its own data.
fn is_serializable(consistency: &str) -> Result<bool, Failure> {
    match consistency {
        "l" => Ok(false),
        "s" => Ok(true),
        other => {
            let message = format!("unknown consistency flag {other:?}");
            Err(Failure::new(retcd_command_line::Exit::BadFeature, message))
        }
    }
}

/// Reads a lease id in hexadecimal. `what` is its name in the error.
fn lease_id(text: &[u8], what: &str) -> Result<i64, Failure> {
    let parsed = parse_int(&String::from_utf8_lossy(text), 16);
    parsed.map_err(|error| Failure::bad_args(format!("bad {what} ({error}), expecting ID in Hex")))
}

/// Reads the id of a member in hexadecimal; the error is Go's.
fn member_id(text: &[u8]) -> Result<u64, String> {
    parse_uint(&String::from_utf8_lossy(text), 16).map_err(|error| error.to_string())
}

/// An argument for a string field. The error for invalid UTF-8 is that of Go's gRPC.
fn text(argument: &[u8]) -> Result<String, Failure> {
    String::from_utf8(argument.to_vec()).map_err(|_| {
        let message = "rpc error: code = Internal desc = grpc: error while marshaling: \
                       string field contains invalid UTF-8";
        Failure::new(retcd_command_line::Exit::Error, message)
    })
}

/// The failure of flags that exclude each other.
fn either_prefix_or_from_key() -> Failure {
    Failure::bad_args("`--prefix` and `--from-key` cannot be set at the same time, choose one")
}

/// The failure of a range end beside a flag that implies one.
fn range_end_is_implied() -> Failure {
    Failure::bad_args(
        "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
    )
}

/// Refuses operands: the command would succeed for another member than the one that they name.
fn no_endpoint_operands(invocation: &retcd_command_line::Invocation) -> Result<(), Failure> {
    access::no_arguments(
        invocation,
        "this command takes no arguments; name members with --endpoints",
    )
}
