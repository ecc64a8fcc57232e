//! The output of `locks` and `services`: a table or JSON on stdout, and notes on stderr.

use std::collections::BTreeSet;

use retcd_api::retcdpb::Stamp;
use retcd_client::{Error, RpcError};
use retcd_command_line::{Failure, Invocation, is_terminal, window};
use retcd_go_format::json::Fields;
use retcd_key_file::lease_text;
use unicode_width::UnicodeWidthStr;

use super::source::{Owner, SCANNED_KEYS_MAX, Source, Ttl};
use crate::columns::{cut, wrap};
use crate::failure;
use crate::print::color::{self, Style};
use crate::print::{Batched, escape, printable, write_out};
use crate::session::Session;

/// Spaces between two columns.
const GAP: usize = 2;
/// No column is cut to less than this, which fits a lease ID with a sign.
const COLUMN_MIN: usize = 17;

/// Opens the session, and returns it with the prefix or name.
pub(crate) fn open(invocation: &Invocation) -> Result<(Session, &[u8]), Failure> {
    let prefix = match invocation.args.as_slice() {
        [] => &[][..],
        [prefix] => prefix.as_slice(),
        _ => {
            let name = invocation.command().name;
            return Err(Failure::bad_args(format!("{name} command takes one argument at most")));
        }
    };
    let session = Session::open_for_data(invocation)?;
    session.printer.simple_or_json()?;
    Ok((session, prefix))
}

pub(crate) fn explained(error: &Error) -> Failure {
    match error {
        Error::Rpc(RpcError::PermissionDenied) => failure::request(error)
            .with_cause(Some("pass a prefix that this user may read".to_owned())),
        error => failure::request(error),
    }
}

/// Formats cells, and collects notes about what is unknown or left out.
pub(crate) struct Report {
    is_retcd: bool,
    /// Seconds since 1970.
    now: i64,
    notes: BTreeSet<String>,
}

impl Report {
    /// To be called after all reads, so that no stamp is newer than the clock.
    pub(crate) async fn new(source: &Source) -> Self {
        Report { is_retcd: source.is_retcd, now: source.now().await, notes: BTreeSet::new() }
    }

    pub(crate) fn note(&mut self, text: impl Into<String>) {
        self.notes.insert(text.into());
    }

    /// Notes which keys under `prefix` were not read.
    pub(crate) fn note_gaps(&mut self, prefix: &[u8], is_narrowed: bool, is_cut: bool) {
        if is_narrowed {
            let prefix = printable(prefix);
            self.note(format!("Only {prefix}/ was read: this user may not read the other keys."));
        }
        if is_cut && prefix.is_empty() {
            self.note(format!(
                "Incomplete: the search stops after {SCANNED_KEYS_MAX} keys or results. Pass a prefix."
            ));
        } else if is_cut {
            self.note("Incomplete: there are too many results. Pass a longer prefix.");
        }
    }

    /// The author of a stamp, if it is known.
    pub(crate) fn who(stamp: Option<&Stamp>) -> Option<String> {
        stamp.filter(|stamp| !stamp.name.is_empty()).map(|stamp| printable(stamp.name.as_bytes()))
    }

    /// The time since a stamp, if it is known.
    pub(crate) fn age(&mut self, stamp: Option<&Stamp>) -> Option<String> {
        let Some(stamp) = stamp.filter(|stamp| stamp.time_ms > 0) else {
            self.note(if self.is_retcd {
                "Some authors and times are compacted, or were not recorded."
            } else {
                "etcd members do not record authors and times."
            });
            return None;
        };
        let seconds = self.now - stamp.time_ms / 1000;
        // Clocks that differ by a few milliseconds can be in different seconds.
        if seconds < -1 {
            self.note("Some times are in the future: the clocks differ. Run `etcdctl doctor`.");
            return None;
        }
        Some(span(seconds.max(0)))
    }

    /// Prints a table, which is cut to fit a terminal, or `otherwise` if it has no rows.
    pub(crate) fn print_table<const N: usize>(
        self,
        header: [&str; N],
        rows: &[[String; N]],
        otherwise: &str,
    ) -> Result<(), Failure> {
        let mut out = Batched::default();
        if rows.is_empty() {
            out.write(format!("{otherwise}\n"))?;
        } else {
            let header = header.map(str::to_owned);
            let widths = widths(&header, rows, is_terminal().then(|| window::size().0));
            out.write(Style::Heading.paint(&line(&header, widths), color::is_enabled()) + "\n")?;
            rows.iter().try_for_each(|row| out.write(line(row, widths) + "\n"))?;
        }
        out.flush()?;
        self.print_notes();
        Ok(())
    }

    pub(crate) fn print_json(self, json: &str) -> Result<(), Failure> {
        write_out(format!("{}\n", escape::for_stdout(json)).as_bytes())?;
        self.print_notes();
        Ok(())
    }

    fn print_notes(&self) {
        for line in self.notes.iter().flat_map(|note| wrap(note, 0, window::size().0)) {
            eprintln!("{}", escape::for_stderr(&line));
        }
    }
}

pub(crate) fn or_unknown(cell: Option<String>) -> String {
    cell.unwrap_or_else(|| "-".to_owned())
}

pub(crate) fn ttl(ttl: Ttl) -> String {
    match ttl {
        Ttl::NoLease => "never".to_owned(),
        Ttl::Seconds(..0) => "expired".to_owned(),
        Ttl::Seconds(seconds) => span(seconds),
    }
}

/// Adds bytes as text, or under `NAME_base64` if they are not UTF-8.
pub(crate) fn json_bytes(fields: &mut Fields, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => fields.string(name, text),
        Err(_) => fields.bytes_unless_empty(&format!("{name}_base64"), bytes),
    }
}

/// Adds what is known about a key.
pub(crate) fn json_owner(fields: &mut Fields, owner: &Owner) {
    json_bytes(fields, "key", &owner.kv.key);
    fields.json("create_revision", owner.kv.create_revision);
    if let Some(created) = &owner.created {
        fields.number_unless_zero("create_time_ms", created.time_ms);
        fields.string_unless_empty("author", &created.name);
    }
    if let Ttl::Seconds(seconds) = owner.ttl {
        fields.string("lease", &lease_text(owner.kv.lease));
        fields.json("ttl", seconds);
    }
}

/// A duration in its two largest units.
fn span(seconds: i64) -> String {
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86_400);
    match seconds {
        ..60 => format!("{seconds}s"),
        60..3600 => format!("{minutes}m{:02}s", seconds % 60),
        3600..86_400 => format!("{hours}h{:02}m", minutes % 60),
        86_400.. => format!("{days}d{:02}h", hours % 24),
    }
}

/// The width of each column. The widest ones shrink until the table fits. The first column
/// identifies a row, so it shrinks last.
fn widths<const N: usize>(
    header: &[String; N],
    rows: &[[String; N]],
    columns: Option<usize>,
) -> [usize; N] {
    let width = |at: usize| rows.iter().chain([header]).map(|row| row[at].width()).max();
    let mut widths: [usize; N] = std::array::from_fn(|at| width(at).unwrap_or(0));
    let Some(columns) = columns else { return widths };
    let excess =
        |widths: &[usize]| (widths.iter().sum::<usize>() + GAP * (N - 1)).saturating_sub(columns);
    for most in (COLUMN_MIN..=columns).rev() {
        if excess(&widths) > 0 {
            widths[1..].iter_mut().for_each(|width| *width = most.min(*width));
        }
    }
    widths[0] = widths[0].saturating_sub(excess(&widths)).max(widths[0].min(COLUMN_MIN));
    widths
}

fn line<const N: usize>(cells: &[String; N], widths: [usize; N]) -> String {
    let padded = |(cell, width): (&String, usize)| {
        let cell = shortened(cell, width);
        let spaces = " ".repeat(GAP + width.saturating_sub(cell.width()));
        cell + &spaces
    };
    cells.iter().zip(widths).map(padded).collect::<String>().trim_end().to_owned()
}

/// Cuts out the middle of a text that is too wide: names often differ only at their ends.
fn shortened(text: &str, columns: usize) -> String {
    let mut start = text.to_owned();
    if text.width() <= columns {
        return start;
    }
    let ends = text.char_indices().rev().take(columns).map(|(at, _)| &text[at..]);
    let end = ends.take_while(|end| end.width() < columns / 2).last().unwrap_or_default();
    cut(&mut start, columns - end.width());
    start + end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_two_units() {
        assert_eq!([59, 182, 11_520, 781_200].map(span), ["59s", "3m02s", "3h12m", "9d01h"]);
    }

    #[test]
    fn a_time_in_the_future_is_unknown_and_noted() {
        let mut report = Report { is_retcd: true, now: 100, notes: BTreeSet::new() };
        let at = |time_ms| Stamp { time_ms, ..Stamp::default() };
        assert_eq!(report.age(Some(&at(90_500))).as_deref(), Some("10s"));
        assert_eq!(report.age(Some(&at(101_001))).as_deref(), Some("0s"));
        assert!(report.notes.is_empty());
        assert_eq!(report.age(Some(&at(160_000))), None);
        assert!(report.notes.first().unwrap().contains("clocks differ"));
    }

    #[test]
    fn the_widest_columns_lose_their_middle() {
        let header = ["NAME", "WHO", "TTL"].map(str::to_owned);
        let rows = [[format!("a{}z", "世".repeat(40)), "w".repeat(18), "8s".to_owned()]];
        let fitted = line(&rows[0], widths(&header, &rows, Some(45)));
        assert_eq!(fitted, "a世世世世世…世世世世z  wwwwwwwww…wwwwwww  8s");
        assert!(line(&rows[0], widths(&header, &rows, None)).starts_with(&rows[0][0]));
    }
}
