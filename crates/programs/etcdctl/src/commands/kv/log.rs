//! `kv log`: the changes under a prefix, newest first, as a table or as JSON.

use retcd_api::retcdpb::Stamp;
use retcd_command_line::moment::time_ms;
use retcd_command_line::{Action, Command, Failure, Flag, Invocation, is_terminal, window};
use retcd_go_format::json;

use super::command_text::{etcdctl, quote, with_operand};
use super::flags::{is_on, operand, text};
use super::place::Place;
use crate::print::color::{self, Line, Style};
use crate::print::{self, Batched, printable};
use crate::session::Session;
use crate::transfer::changes::{Change, Changes};
use crate::transfer::log::{Leases, Log, Run, Runs};
use crate::transfer::report::{self, Preview};
use crate::transfer::revisions::Revisions;
use crate::transfer::{self, directory};

const SINCE: Flag = Flag::text(
    "since",
    "",
    "first revision or time to list: 476, 2026-01-31T12:00:00Z, or 10m for ten minutes ago",
);
const DIFF: Flag = Flag::bool("diff", "also list each key, and what changed in its value");
const LEASES: Flag = Flag::bool("leases", "also list the changes of keys with leases");

/// So many unlisted changes are reported at once, instead of at the end.
const LEASED_MAX: u64 = 50_000;
/// The command line, the heading, the remarks and the next prompt.
const OTHER_SCREEN_LINES: usize = 6;

pub(super) const COMMAND: Command = Command {
    operands: "<prefix> [options]",
    short: "Lists the changes under a prefix, newest first",
    long: "Lists the changes under a prefix, newest first, back to the last compaction. \
           A row is a revision, or a run of like changes by one author; `kv revert` undoes it. \
           A terminal gets one screen, unless --since is given. etcd knows no times and authors.",
    flags: &[SINCE, DIFF, LEASES],
    ..Command::new("log", "", Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let (prefix, since) = (operand(invocation, "a prefix")?, text(invocation, &SINCE)?);
    let (first, since_ms) = match since.map(|text| text.trim().parse::<i64>()) {
        Some(Ok(revision)) => (revision, None),
        Some(Err(_)) => (0, Some(time_ms(&invocation.flags, &SINCE)?)),
        None => (0, None),
    };
    let session = Session::open_for_data(invocation)?;
    let is_json = session.printer.simple_or_json()?;
    let place = Place::open(&session, prefix)?;
    if first > place.now.revision + 1 {
        return Err(place.future(first));
    }
    let changes = place.changes();
    if since_ms.is_some() && !changes.has_stamps() {
        return Err(Failure::error(
            &"a time needs the endpoint of a retcd member; give --since a revision",
        ));
    }
    let leases = if is_on(invocation, &LEASES) { Leases::All } else { Leases::None };
    let is_screen = is_terminal() && since.is_none() && !is_json;
    let mut output = Output {
        place: &place,
        diff: is_on(invocation, &DIFF).then_some((&changes, leases)),
        table: (!is_json).then(|| Table::new(prefix, changes.has_stamps())),
        out: Batched::default(),
        rows: 0,
        lines_left: is_screen.then(|| window::size().1.saturating_sub(OTHER_SCREEN_LINES).max(1)),
        is_cut: false,
    };
    let (mut log, mut runs, mut leased) =
        (Log::new(&changes, prefix, leases, (first, place.now.revision)), Runs::new(prefix), 0);
    while !output.is_cut
        && let Some(revisions) = session.block_on(log.next())?
    {
        let mut ended = Vec::new();
        for revision in revisions {
            // The log goes on, since a wrong clock may have stamped this revision.
            if revision.time_ms().is_some_and(|time| Some(time) < since_ms) {
                ended.extend(runs.finish());
            } else {
                leased += revision.leased;
                ended.extend(runs.push(revision));
            }
        }
        let reports_leased = leased >= LEASED_MAX && !is_json;
        ended.extend((reports_leased || log.is_done()).then(|| runs.finish()).flatten());
        output.rows(&ended)?;
        if reports_leased {
            output.leased(std::mem::take(&mut leased))?;
        }
        output.out.flush()?;
    }
    let compacted = log.earlier.compacted;
    let is_older =
        since_ms.is_some_and(|since| (1..since).contains(&log.earlier.compacted_time_ms));
    output.finish(leased, if compacted >= first.max(2) && !is_older { compacted } else { 0 })
}

struct Output<'a> {
    place: &'a Place<'a>,
    /// With `--diff`.
    diff: Option<(&'a Changes, Leases)>,
    /// `None` for JSON.
    table: Option<Table<'a>>,
    out: Batched,
    rows: u64,
    /// Of the screen.
    lines_left: Option<usize>,
    is_cut: bool,
}

impl Output<'_> {
    fn rows(&mut self, runs: &[Run]) -> Result<(), Failure> {
        if let Some(table) = &mut self.table {
            table.fit(&runs[..runs.len().min(self.lines_left.unwrap_or(usize::MAX))]);
        }
        for run in runs {
            if self.lines_left == Some(0) {
                self.is_cut = true;
                break;
            }
            self.rows += 1;
            if let Some(table) = &mut self.table {
                let row = table.row(run);
                self.write(&row)?;
                self.differences(run)?;
            } else {
                self.out.write(if self.rows == 1 { "{\"changes\":[" } else { "," })?;
                self.out.write(run_json(run, self.place.prefix, None))?;
                if self.diff.is_some() {
                    self.out.write(",\"keys\":[")?;
                    self.differences(run)?;
                    self.out.write("]")?;
                }
                self.out.write("}")?;
            }
        }
        Ok(())
    }

    fn write(&mut self, text: &str) -> Result<(), Failure> {
        self.lines_left = self.lines_left.map(|left| left.saturating_sub(text.lines().count()));
        self.out.write(text)
    }

    fn differences(&mut self, run: &Run) -> Result<(), Failure> {
        let Some((changes, leases)) = self.diff else { return Ok(()) };
        let (place, mut separator) = (self.place, "");
        let mut visit = |change: Change, _: Option<&Stamp>| {
            if !leases.lists(&change) {
                return Ok(());
            }
            let (key, old) = (&change.key, change.before.as_ref().map(|kv| &kv.value[..]));
            let lines = change
                .after
                .as_ref()
                .map_or_default(|kv| report::difference(key, old, &kv.value, Preview::Full));
            let action = match (old, &change.after) {
                (None, _) => transfer::Action::Create,
                (Some(_), Some(_)) => transfer::Action::Overwrite,
                (Some(_), None) => transfer::Action::Delete,
            };
            if self.table.is_some() {
                return self.write(&report::key_text(action, key, &lines));
            }
            self.out.write(std::mem::replace(&mut separator, ","))?;
            self.out.write(report::key_json(action, key, &lines))
        };
        let earlier = place.session.block_on(changes.read(
            &run.prefix,
            run.first..=run.last,
            true,
            &mut visit,
        ))?;
        if earlier.compacted >= run.first {
            return Err(place.compacted(run.first - 1));
        }
        // Each row takes a call.
        self.out.flush()
    }

    fn remark(&mut self, text: &str) -> Result<(), Failure> {
        self.out.write(Line::new(Style::Remark, text).render(color::is_enabled()) + "\n")
    }

    fn leased(&mut self, count: u64) -> Result<(), Failure> {
        let changes =
            if count == 1 { "change of a key with a lease" } else { "changes of keys with leases" };
        self.remark(&format!("({count} {changes}: --leases)"))
    }

    /// `compacted` is 0 unless a compaction has removed a part of what was asked for.
    fn finish(mut self, leased: u64, compacted: i64) -> Result<(), Failure> {
        if self.table.is_none() {
            let start = if self.rows == 0 { "{\"changes\":[" } else { "" };
            self.out.write(format!(
                "{start}],\"leased\":{leased},\"compact_revision\":{compacted}}}\n"
            ))?;
            return self.out.flush();
        }
        if self.rows == 0 {
            self.remark(&format!("(no changes to list under '{}')", printable(self.place.prefix)))?;
        }
        if leased > 0 {
            self.leased(leased)?;
        }
        if self.is_cut {
            self.remark("(older changes: --since, or a pipe)")?;
        } else if compacted > 0 {
            self.remark("(older changes are compacted)")?;
        }
        if self.rows > 0 && is_terminal() {
            let revert = etcdctl(self.place.session, "revert") + " REV";
            self.remark(&format!(
                "To undo a row: {}",
                with_operand(&revert, self.place.prefix, "")
            ))?;
        }
        self.out.flush()
    }
}

/// Rows are printed before all are known, so the columns can only widen.
pub(super) struct Table<'a> {
    prefix: &'a [u8],
    /// Of the columns before the last.
    widths: Vec<usize>,
    has_heading: bool,
}

impl<'a> Table<'a> {
    const HEADINGS: [&'static str; 3] = ["REV", "WHEN", "WHO"];

    pub(super) fn new(prefix: &'a [u8], has_stamps: bool) -> Self {
        let headings = &Self::HEADINGS[..if has_stamps { 3 } else { 1 }];
        Table { prefix, widths: headings.iter().map(|it| it.len()).collect(), has_heading: false }
    }

    pub(super) fn fit(&mut self, runs: &[Run]) {
        for run in runs {
            for (width, cell) in self.widths.iter_mut().zip(cells(run, self.prefix)) {
                *width = Line::plain(&cell).width().max(*width);
            }
        }
    }

    /// The first row comes with the heading.
    pub(super) fn row(&mut self, run: &Run) -> String {
        let is_first = !std::mem::replace(&mut self.has_heading, true);
        let line = |style, cells: [String; 3], last: &str| {
            let padded = self
                .widths
                .iter()
                .zip(cells)
                .map(|(width, cell)| Line::new(style, &cell).padded(width + 2));
            padded
                .fold(Line::default(), Line::and)
                .and(Line::new(style, last))
                .render(color::is_enabled())
                + "\n"
        };
        let heading =
            is_first.then(|| line(Style::Heading, Self::HEADINGS.map(str::to_owned), "CHANGE"));
        heading.unwrap_or_default() + &line(Style::Plain, cells(run, self.prefix), &describe(run))
    }
}

/// The operand of `kv revert` for a row. A range that spans other revisions comes with the log's
/// prefix, so that it selects the same changes wherever it is pasted.
fn operand_of(run: &Run, prefix: &[u8]) -> Vec<u8> {
    let range = Revisions::of(run.first..=run.last).to_string();
    let has_gaps = run.revisions <= run.last - run.first && !prefix.is_empty();
    if has_gaps { [range.as_bytes(), b":", prefix].concat() } else { range.into() }
}

fn cells(run: &Run, prefix: &[u8]) -> [String; 3] {
    let (time, author) = (run.time_ms().map(report::time), run.stamp.as_ref().map(report::author));
    let or_dash =
        |text: Option<String>| text.filter(|it| !it.is_empty()).unwrap_or_else(|| "-".to_owned());
    [quote(&operand_of(run, prefix)), or_dash(time), or_dash(author)]
}

/// Such as "deleted 20 keys under app/config/".
pub(super) fn describe(run: &Run) -> String {
    let counts = [("created", run.created), ("changed", run.changed), ("deleted", run.deleted)];
    let mut counts = counts.into_iter().filter(|(_, count)| *count > 0).peekable();
    if let Some((verb, _)) = counts.next_if(|_| run.keys() == 1) {
        return format!("{verb} {}", printable(&run.prefix));
    }
    let counts: Vec<String> = counts.map(|(verb, count)| format!("{verb} {count}")).collect();
    match directory(&run.prefix) {
        [] => format!("{} keys", counts.join(", ")),
        directory => format!("{} keys under {}", counts.join(", "), printable(directory)),
    }
}

/// An object that is left open for further fields.
pub(super) fn run_json(run: &Run, prefix: &[u8], revert: Option<&str>) -> String {
    let mut text = json::object(|fields| {
        fields.string_unless_empty(
            "revisions",
            str::from_utf8(&operand_of(run, prefix)).unwrap_or(""),
        );
        fields.json("first_revision", run.first);
        fields.json("last_revision", run.last);
        if let Some(stamp) = &run.stamp {
            fields.json("stamp", print::json::stamp(stamp));
        }
        fields.json("created", run.created);
        fields.json("changed", run.changed);
        fields.json("deleted", run.deleted);
        fields.string_unless_empty("revert", revert.unwrap_or_default());
    });
    text.pop();
    text.push(',');
    let (name, bytes) =
        if run.keys() == 1 { ("key", &run.prefix[..]) } else { ("prefix", directory(&run.prefix)) };
    retcd_key_file::push_field(&mut text, name, bytes);
    text
}
