//! `history`: the versions of a key that are still stored, with what changed.

mod restore;

use std::time::{Duration, Instant};

use retcd_api::mvccpb::event::EventType;
use retcd_api::mvccpb::{Event, KeyValue};
use retcd_api::retcdpb::stamp::Kind;
use retcd_api::retcdpb::{HistoryRequest, HistoryResponse, Stamp};
use retcd_client::{Code, Error, Get};
use retcd_command_line::{Action, Command, EXTRA, Exit, Failure, Flag, Invocation, is_terminal};
use retcd_go_format::time::utc;

use crate::print::color::{self, Style};
use crate::print::history::Encoder;
use crate::print::{Batched, Format, printable, size};
use crate::session::Session;
use crate::{decode, failure};

const LAG_PAUSE: Duration = Duration::from_millis(50);

pub(super) const COMMAND: Command = Command {
    operands: "[options] <key>",
    short: "Shows the versions of a key: when, by whom, and what changed",
    long: "Shows the stored versions of a key, newest first, even after its deletion: when and by whom each \
           was written, and what changed. JSON and Kubernetes objects are compared field by field, other text line by line.\n\n\
           etcd members do not support this; use `etcdctl watch --rev` with them.\n\n\
           --restore writes back the value that the key had at a revision, byte for byte. For the revision of a deletion \
           that is the value before it. The key keeps its current lease, and a deleted key gets its former one. It is refused if that lease has ended, if the key has another lease now, \
           or if a lock or an election has released the key. Nothing is written if another client changes the key at the same time. --restore-from reads the value from another cluster, such as one that was restored from a backup.",
    flags: &[
        Flag::int_of("limit", "20", "maximum number of versions to show (0 means all)"),
        Flag::int("before", "show only versions before this revision"),
        Flag::bool("values", "show whole values instead of changes"),
        Flag::int("restore", "revision whose value to restore"),
        Flag::text(
            "restore-from",
            "",
            "endpoint of another cluster to read the value from (the latest without --restore)",
        ),
    ],
    ..Command::new("history", EXTRA, Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let [key] = invocation.args.as_slice() else {
        return Err(Failure::bad_args("history command needs one argument as key"));
    };
    let flags = &invocation.flags;
    let limit = match usize::try_from(flags.int("limit")) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(limit) => limit,
    };
    let (revision, other) = (flags.int("restore"), flags.text("restore-from"));
    if flags.is_changed("restore") && revision <= 0 {
        return Err(Failure::bad_args(
            "--restore needs a revision, which `etcdctl history <key>` shows",
        ));
    }
    let session = Session::open(invocation)?;
    if revision > 0 || !other.is_empty() {
        return restore::run(&session, key, revision, other);
    }
    let before_revision = flags.int("before").max(0);
    let request = HistoryRequest { key: key.clone().into(), before_revision, ..Default::default() };
    let now = newest_revision(&session, key)?;
    let (start, mut versions) = (Instant::now(), Versions::open(&session, request.clone(), limit)?);
    // Another endpoint may have served the linearizable read.
    while versions.page.header.is_some_and(|header| header.revision < now) {
        if start.elapsed() > session.command_timeout() {
            return Err(Failure::error(
                &"the member lags behind the cluster; use another endpoint",
            ));
        }
        std::thread::sleep(LAG_PAUSE);
        versions = Versions::open(&session, request.clone(), limit)?;
    }
    if matches!(session.printer.format, Format::Json | Format::Protobuf) {
        return print_encoded(&mut versions, session.printer.format);
    }
    session.printer.simple_only()?;
    print_text(&mut versions, flags.bool("values"))
}

/// A member lists its own history, even if it is cut off. 0 at a learner, which refuses this read.
fn newest_revision(session: &Session, key: &[u8]) -> Result<i64, Failure> {
    match session.block_on(session.client().range(Get::key(key.to_vec()).count_only())) {
        Err(error) if failure::is_unanswered(&error) => Err(failure::request(&error)),
        reply => Ok(reply.ok().and_then(|reply| reply.header).map_or(0, |header| header.revision)),
    }
}

fn print_encoded(versions: &mut Versions<'_>, format: Format) -> Result<(), Failure> {
    let (mut encoder, mut last_revision) = (Encoder::start(format, versions.page.header)?, 0);
    while let Some((event, stamp)) = versions.next()? {
        // The versions of one revision share a stamp.
        let stamp = stamp.filter(|stamp| stamp.revision != last_revision);
        last_revision = revision_of(&event);
        encoder.version(event, stamp.as_ref())?;
    }
    encoder.finish(versions.peek().is_some(), versions.page.compact_revision)
}

fn print_text(versions: &mut Versions<'_>, shows_values: bool) -> Result<(), Failure> {
    let (mut out, is_colored) = (Batched::default(), color::is_enabled());
    let mut line = |style, text: &str| out.write(rendered(style, text, is_terminal(), is_colored));
    if versions.peek().is_none() {
        line(Style::Plain, "no version of this key is stored")?;
    }
    while let Some((event, stamp)) = versions.next()? {
        let stamp = stamp.as_ref().map_or_default(stamp_text);
        describe(&event, &stamp, versions.peek(), shows_values, &mut line)?;
    }
    if versions.peek().is_some() {
        line(Style::Remark, "(older versions: --limit 0)")?;
    }
    out.flush()
}

/// Values keep their tabs. A pipe also gets their other control characters.
fn rendered(style: Style, text: &str, is_terminal: bool, is_colored: bool) -> String {
    let is_unsafe = |c: char| is_terminal && c.is_control() && c != '\t';
    style.paint(&text.replace(is_unsafe, "\u{fffd}"), is_colored) + "\n"
}

/// The versions of a key, newest first. One page is in memory at a time.
struct Versions<'a> {
    session: &'a Session,
    request: HistoryRequest,
    /// Has the versions that were not returned yet, oldest first.
    page: HistoryResponse,
    /// How many more may be returned.
    remaining: usize,
}

impl<'a> Versions<'a> {
    fn open(session: &'a Session, request: HistoryRequest, limit: usize) -> Result<Self, Failure> {
        let mut versions =
            Versions { session, request, page: HistoryResponse::default(), remaining: limit };
        versions.read_page()?;
        Ok(versions)
    }

    fn next(&mut self) -> Result<Option<(Event, Option<Stamp>)>, Failure> {
        let Some(event) = self.page.versions.pop_if(|_| self.remaining > 0) else {
            return Ok(None);
        };
        self.remaining -= 1;
        let (revision, stamps) = (revision_of(&event), &self.page.stamps);
        let found = stamps.binary_search_by(|stamp| revision.cmp(&stamp.revision));
        let stamp = found.ok().map(|at| stamps[at].clone());
        if self.page.versions.is_empty() && self.page.more {
            self.request.before_revision = revision;
            self.read_page()?;
        }
        Ok(Some((event, stamp)))
    }

    /// The next older version, even beyond the limit.
    fn peek(&self) -> Option<&Event> {
        self.page.versions.last()
    }

    fn read_page(&mut self) -> Result<(), Failure> {
        // One more than is shown, to tell what the last one changed.
        self.request.limit = i64::try_from(self.remaining.saturating_add(1)).unwrap_or(i64::MAX);
        let inspection = self.session.client().inspection();
        let page = self.session.block_on(inspection.history(self.request.clone()));
        self.page = page.map_err(|error| explained(&error))?;
        self.page.versions.reverse();
        Ok(())
    }
}

fn explained(error: &Error) -> Failure {
    match error {
        Error::Rpc(error) if error.code() == Code::Unimplemented => {
            let text = "this member does not serve key history; `etcdctl watch --rev` shows the changes of a key";
            Failure::new(Exit::Error, text)
        }
        error => failure::request(error),
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// When and by whom a revision was written, as the end of its line.
fn stamp_text(stamp: &Stamp) -> String {
    let name = printable(stamp.name.as_bytes());
    let when = match stamp.time_ms {
        0 => String::new(),
        time => format!(" at {}.{:03}Z", utc(time.div_euclid(1000)), time.rem_euclid(1000)),
    };
    let who = match stamp.kind() {
        Kind::Unknown => String::new(),
        Kind::User => format!(" by user {name}"),
        Kind::Certificate => format!(" by certificate {name}"),
        Kind::Address => format!(" from {name}"),
        Kind::LeaseExpiry => " when its lease expired".to_owned(),
    };
    format!(" {when}{who}")
}

/// One version: a line about it, and what changed.
fn describe(
    event: &Event,
    stamp: &str,
    before: Option<&Event>,
    shows_values: bool,
    line: &mut impl FnMut(Style, &str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let empty = KeyValue::default();
    let kv = event.kv.as_ref().unwrap_or(&empty);
    if event.r#type() == EventType::Delete {
        return line(Style::Critical, &format!("{}  deleted{stamp}", kv.mod_revision));
    }
    let bytes = size(i64::try_from(kv.value.len()).unwrap_or(i64::MAX));
    let lease = if kv.lease == 0 { String::new() } else { format!(", lease {:x}", kv.lease) };
    let heading = format!("{}  version {}, {bytes}{lease}{stamp}", kv.mod_revision, kv.version);
    line(Style::Heading, &heading)?;
    if shows_values {
        let (value, _) = decode::text(kv, false);
        return value.lines().try_for_each(|text| line(Style::Plain, &format!("    {text}")));
    }
    let old =
        before.filter(|event| event.r#type() == EventType::Put).and_then(|event| event.kv.as_ref());
    let lines = match old {
        None if kv.version > 1 => vec!["(the version before is compacted)".to_owned()],
        old => decode::changes(old, kv),
    };
    let style = |line: &str| match line.chars().next() {
        Some('+') => Style::Added,
        Some('-') => Style::Removed,
        Some('~') => Style::Changed,
        _ => Style::Plain,
    };
    lines.iter().try_for_each(|text| line(style(text), &format!("    {text}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_cannot_control_the_terminal() {
        let text = "+ a\tb\r\x1b[2J\u{9b}";
        let colored = "\x1b[32m+ a\tb\u{fffd}\u{fffd}[2J\u{fffd}\x1b[0m\n";
        assert_eq!(rendered(Style::Added, text, true, true), colored);
        assert_eq!(rendered(Style::Added, text, false, false), "+ a\tb\r\x1b[2J\u{9b}\n");
    }
}
