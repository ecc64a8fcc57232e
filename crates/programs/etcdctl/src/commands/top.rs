//! `top`: a live view of members and keys.
//!
//! ```text
//!   members.rs   a row for each state of the monitor               ┐
//!   rates.rs       … its figures from the metrics                  │
//!   notes.rs     alarms, errors, and why figures are missing       │
//!   keys.rs      changes and sizes of prefixes                     ├→  view.rs  one frame of text
//!   usage.rs       … from a retcd member                           │
//!   split.rs       … the prefix of a key                           │
//!   screen.rs    the terminal: draws frames, reads keys            ┘
//!   redraw_loop.rs  when a frame is drawn, and how long it waits
//! ```
//!
//! If stdout is not a terminal, the frames are printed one after the other, without escape
//! sequences.

mod keys;
mod members;
mod names;
mod notes;
mod rates;
mod redraw_loop;
mod screen;
mod split;
mod usage;
mod view;

use self::keys::Keys;
use self::members::Members;
use self::redraw_loop::{INTERVAL, TIMEOUT_MAX};
use crate::session::Session;
use crate::survey::monitor::Monitor;
use retcd_command_line::{Action, Command, EXTRA, Failure, Flag, Invocation};

pub(super) const COMMAND: Command = Command {
    operands: "[options]",
    short: "Shows members, rates and prefixes, live",
    long: "Shows members, rates and prefixes, live.\n\n\
           The second line has the keys and the request rates and latencies of the last 30 seconds, as \
           in the console.\n\n\
           The upper half has one line per member: role, release, size of the database and the part in use, applied \
           index and lag, puts, reads and transactions per second, slow requests per second, mean fsync time, watchers \
           and memory. Every member applies all puts, but counts only its own reads. Rates and memory are read from the \
           endpoints' /metrics. Limits follow, with their usage at one member. Notes name alarms, errors and missing \
           members, and say what they mean. --cluster=false shows only the endpoints.\n\n\
           The lower half has the prefixes with the most changes, and the largest ones. etcd members do not report \
           them, so top watches all changes and reads all keys, page by page; --no-keys disables this. The user must be \
           allowed to read all keys.\n\n\
           q or Ctrl-C quits, the space bar refreshes. If the output is not a terminal, frames are printed one after \
           the other. NO_COLOR turns colors off.",
    flags: &[
        INTERVAL,
        Flag::int("count", "frames to show (0 means until interrupted)"),
        Flag::int_of("depth", "2", "number of key segments in a prefix"),
        Flag::text("separator", "/", "separator between key segments"),
        Flag::bool("no-keys", "show members only, and read no keys"),
        Flag::on("cluster", "show all members, not only the endpoints"),
    ],
    ..Command::new("top", EXTRA, Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let flags = &invocation.flags;
    if !invocation.args.is_empty() {
        return Err(Failure::bad_args("top command does not accept any arguments"));
    }
    let pause = flags.duration(INTERVAL.name);
    let frames = u64::try_from(flags.int("count")).ok().filter(|count| *count > 0);
    let depth = usize::try_from(flags.int("depth")).unwrap_or(0).max(1);
    let separator = flags.text("separator").to_owned();
    if separator.is_empty() {
        return Err(Failure::bad_args("--separator must not be empty"));
    }
    let session = Session::open(invocation)?;
    session.printer.simple_only()?;
    session.block_on(async {
        let timeout = session.command_timeout().min(TIMEOUT_MAX);
        let mut members =
            Members::new(Monitor::new(session.connector(), flags.bool("cluster"), timeout));
        let keys = (!flags.bool("no-keys"))
            .then(|| Keys::start(&session.connector().client, separator.into_bytes(), depth));
        redraw_loop::run(&mut members, session.client(), keys, pause, frames).await
    })
}
