//! `history`: the versions of a key that are still stored, with what changed.

mod restore;

use std::io::IsTerminal;

use retcd_api::mvccpb::event::EventType;
use retcd_api::mvccpb::{Event, KeyValue};
use retcd_api::retcdpb::stamp::Kind;
use retcd_api::retcdpb::{HistoryRequest, HistoryResponse, Stamp};
use retcd_client::{Code, Error, Inspection};
use retcd_go_format::time::DateTime;

use crate::print::color::{self, Style};
use crate::print::{printable, size};
use crate::session::Session;
use crate::{decode, failure};
use retcd_command_line::{Action, Command, EXTRA, Exit, Failure, Flag, Invocation};

pub(super) const COMMAND: Command = Command {
    operands: "[options] <key>",
    short: "Shows the versions of a key: when, by whom, and what changed",
    long: "Shows the stored versions of a key, newest first, even after its deletion: when and by whom each \
           was written, and what changed. JSON and Kubernetes objects are compared field by field, other text line by line.\n\n\
           etcd members do not support this; use `etcdctl watch --rev` with them.\n\n\
           --restore writes back the value that the key had at a revision, byte for byte. For the revision of a deletion \
           that is the value before it. The key gets no lease. Nothing is written if another client changes the key at the \
           same time. --restore-from reads the value from another cluster, such as one that was restored from a backup.",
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
    // One more than is shown, to tell what the last one changed.
    let reading = read(session.client().inspection(), request, limit.saturating_add(1));
    let mut history = session.block_on(reading).map_err(|error| explained(&error))?;
    let is_cut = history.versions.len() > limit;
    let cut = if is_cut { history.versions.pop() } else { None };
    history.more |= is_cut;
    let oldest = history.versions.last().map_or(0, revision_of);
    history.stamps.retain(|stamp| stamp.revision >= oldest);
    session.printer.print_history(&history, || {
        let lines = shown(&history, cut.as_ref(), flags.bool("values"));
        rendered(&lines, std::io::stdout().is_terminal(), color::is_enabled())
    })
}

/// Values keep their tabs. A pipe also gets their other control characters.
fn rendered(lines: &[(Style, String)], is_terminal: bool, is_colored: bool) -> String {
    let is_unsafe = |c: char| is_terminal && c.is_control() && c != '\t';
    let line = |(style, text): &(Style, String)| {
        style.paint(&text.replace(is_unsafe, "\u{fffd}"), is_colored) + "\n"
    };
    lines.iter().map(line).collect()
}

/// The lines of all versions. `cut` is the one before the last one that is shown.
fn shown(
    history: &HistoryResponse,
    cut: Option<&Event>,
    shows_values: bool,
) -> Vec<(Style, String)> {
    let before = history.versions.iter().skip(1).map(Some).chain([cut]);
    let mut lines: Vec<_> = history
        .versions
        .iter()
        .zip(before)
        .flat_map(|(event, before)| {
            describe(event, &stamp_text(&history.stamps, revision_of(event)), before, shows_values)
        })
        .collect();
    if history.versions.is_empty() {
        lines.push((Style::Plain, "no version of this key is stored".to_owned()));
    } else if history.more {
        lines.push((Style::Remark, "(older versions: --limit 0)".to_owned()));
    }
    lines
}

/// Reads page by page.
async fn read(
    inspection: Inspection,
    mut request: HistoryRequest,
    count: usize,
) -> Result<HistoryResponse, Error> {
    let mut all = HistoryResponse::default();
    loop {
        request.limit = i64::try_from(count - all.versions.len()).unwrap_or(i64::MAX);
        let page = inspection.history(request.clone()).await?;
        all.versions.extend(page.versions);
        all.stamps.extend(page.stamps);
        all = HistoryResponse { versions: all.versions, stamps: all.stamps, ..page };
        if !all.more || all.versions.len() >= count {
            return Ok(all);
        }
        request.before_revision = all.versions.last().map_or(0, revision_of);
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

/// When and by whom a revision was written, as the end of its line. `stamps`: the newest first.
fn stamp_text(stamps: &[Stamp], revision: i64) -> String {
    let Ok(at) = stamps.binary_search_by(|stamp| revision.cmp(&stamp.revision)) else {
        return String::new();
    };
    let (stamp, name) = (&stamps[at], printable(stamps[at].name.as_bytes()));
    let when = match stamp.time_ms {
        0 => String::new(),
        time => format!(
            " at {}.{:03}Z",
            DateTime::from_unix(time.div_euclid(1000)),
            time.rem_euclid(1000)
        ),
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
) -> Vec<(Style, String)> {
    let empty = KeyValue::default();
    let kv = event.kv.as_ref().unwrap_or(&empty);
    if event.r#type() == EventType::Delete {
        return vec![(Style::Critical, format!("{}  deleted{stamp}", kv.mod_revision))];
    }
    let bytes = size(i64::try_from(kv.value.len()).unwrap_or(i64::MAX));
    let lease = if kv.lease == 0 { String::new() } else { format!(", lease {:x}", kv.lease) };
    let heading = format!("{}  version {}, {bytes}{lease}{stamp}", kv.mod_revision, kv.version);
    let old =
        before.filter(|event| event.r#type() == EventType::Put).and_then(|event| event.kv.as_ref());
    let lines = match old {
        _ if shows_values => decode::text(kv, false).0.lines().map(str::to_owned).collect(),
        None if kv.version > 1 => vec!["(the version before is compacted)".to_owned()],
        old => decode::changes(old, kv),
    };
    let style = |line: &str| match line.chars().next() {
        _ if shows_values => Style::Plain,
        Some('+') => Style::Added,
        Some('-') => Style::Removed,
        Some('~') => Style::Changed,
        _ => Style::Plain,
    };
    let lines = lines.iter().map(|line| (style(line), format!("    {line}")));
    std::iter::once((Style::Heading, heading)).chain(lines).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_cannot_control_the_terminal() {
        let lines = [(Style::Added, "+ a\tb\r\x1b[2J\u{9b}".to_owned())];
        let colored = "\x1b[32m+ a\tb\u{fffd}\u{fffd}[2J\u{fffd}\x1b[0m\n";
        assert_eq!(rendered(&lines, true, true), colored);
        assert_eq!(rendered(&lines, false, false), "+ a\tb\r\x1b[2J\u{9b}\n");
    }
}
