//! `top`: a live view of members and keys.
//!
//! ```text
//!   members.rs   a row for each member of the survey               ┐
//!   notes.rs     alarms, errors, and why figures are missing       │
//!   keys.rs      changes and sizes of prefixes                     ├→  view.rs  one frame of text
//!   usage.rs       … from a retcd member                           │
//!   split.rs       … the prefix of a key                           │
//!   screen.rs    the terminal: draws frames, reads keys            ┘
//! ```
//!
//! Counters only grow, so rates are the difference of two samples. If stdout is not a terminal, the frames are printed
//! one after the other, without escape sequences.

mod keys;
pub(super) mod members;
mod names;
mod notes;
mod screen;
mod split;
mod usage;
mod view;

use std::time::Duration;

use retcd_api::retcdpb::LimitUse;
use tokio::time::{MissedTickBehavior, interval};

use self::keys::Keys;
use self::members::Members;
use self::screen::{Input, Screen};
use super::limit::hide_passwords;
use crate::failure;
use crate::interrupts::Interrupts;
use crate::session::Session;
use retcd_command_line::Failure;
use retcd_command_line::{Action, Command, EXTRA, Flag, Invocation};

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
        Flag::duration("interval", "2s", "refresh interval"),
        Flag::int("count", "frames to show (0 means until interrupted)"),
        Flag::int_of("depth", "2", "number of key segments in a prefix"),
        Flag::text("separator", "/", "separator between key segments"),
        Flag::bool("no-keys", "show members only, and read no keys"),
        Flag::on("cluster", "show all members, not only the endpoints"),
    ],
    ..Command::new("top", EXTRA, Action::Run(run))
};

/// The shortest interval: a faster one would only load the members.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A member that does not answer within this time is shown as down, so that it does not delay the
/// frame.
const TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// A frame waits no longer for the limits, nor the first one for prefixes.
const EXTRAS_TIMEOUT: Duration = Duration::from_millis(500);

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let flags = &invocation.flags;
    if !invocation.args.is_empty() {
        return Err(Failure::bad_args("top command does not accept any arguments"));
    }
    let pause = flags.duration("interval").max(INTERVAL_MIN);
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
        let mut members = Members::new(session.connector(), flags.bool("cluster"), timeout);
        let keys = (!flags.bool("no-keys"))
            .then(|| Keys::start(&session.connector().client, separator.into_bytes(), depth));
        show(&mut members, session.client(), keys, pause, frames).await
    })
}

async fn show(
    members: &mut Members,
    mut client: retcd_client::Client,
    mut keys: Option<Keys>,
    pause: Duration,
    frames: Option<u64>,
) -> Result<(), Failure> {
    let mut interrupts = Interrupts::listen()?;
    let (mut screen, mut input) = Screen::open(frames.is_some());
    let mut ticks = interval(pause);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut shown = 0;
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = interrupts.next() => return Ok(()),
            pressed = input.next() => match pressed {
                Input::Quit => return Ok(()),
                Input::Refresh => ticks.reset(),
            },
        }
        let poll = async {
            let is_first = shown == 0;
            let ((), limits) =
                tokio::join!(members.poll(), extras(&client, keys.as_ref().filter(|_| is_first)));
            let Some(replacement) = members.replacement_client() else { return limits };
            client = replacement;
            if let Some(keys) = &mut keys {
                keys.restart(&client);
            }
            extras(&client, keys.as_ref().filter(|_| is_first)).await
        };
        let limits = tokio::select! {
            limits = poll => limits,
            () = interrupts.next() => return Ok(()),
        };
        if let Some(error) = members.permanent_error().filter(|_| shown == 0) {
            return Err(failure::request(error));
        }
        let prefixes = keys.as_ref().map(Keys::take);
        screen.show(&view::frame(members, &limits, prefixes.as_ref(), screen.size()))?;
        shown += 1;
        if frames == Some(shown) {
            return Ok(());
        }
    }
}

/// Reads the limits, and waits for the first prefixes of `keys`. Takes at most [`EXTRAS_TIMEOUT`].
async fn extras(client: &retcd_client::Client, keys: Option<&Keys>) -> Vec<LimitUse> {
    let limits = tokio::time::timeout(EXTRAS_TIMEOUT, async {
        // Members of etcd have none.
        let mut limits = client.inspection().limits().await.unwrap_or_default().limits;
        hide_passwords(client, &mut limits).await;
        limits
    });
    let first_prefixes = tokio::time::timeout(EXTRAS_TIMEOUT, async {
        if let Some(keys) = keys {
            keys.first_result().await;
        }
    });
    tokio::join!(limits, first_prefixes).0.unwrap_or_default()
}
