//! The preview and the result of a transfer, as text and as JSON.

use retcd_api::mvccpb::KeyValue;
use retcd_command_line::{Failure, is_terminal, window};
use retcd_go_format::json;
use retcd_values::{Options, Readable, may_hold_secret};

use super::plan::Plan;
use super::spool::Spool;
use super::writer::Outcome;
use super::{Action, Counts, Entry};
use crate::columns::{cut, wrap};
use crate::print::color::{self, Line, Style};
use crate::print::{Batched, printable, write_out};

/// Of each action. The limit is per action, so that many new keys cannot hide a deletion.
const SHORT_PREVIEW_KEYS: u64 = 10;
const DIFFERENCE_LINES_MAX: usize = 6;
const DIFFERENCE_COLUMNS_MAX: usize = 200;

/// Each action with its mark, its style and its name in JSON.
const ACTIONS: [(Action, char, Style, &str); 5] = [
    (Action::Create, '+', Style::Added, "create"),
    (Action::Overwrite, '~', Style::Changed, "overwrite"),
    (Action::Delete, '-', Style::Removed, "delete"),
    (Action::Keep, '=', Style::Plain, "keep"),
    (Action::Skip, '!', Style::Remark, "skip"),
];

/// How much of a plan is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preview {
    Short,
    Full,
    Json,
}

impl Preview {
    /// Whether a key is listed as text after so many with the same action.
    pub(super) fn has_differences(self, earlier_keys: u64) -> bool {
        self == Preview::Full || self == Preview::Short && earlier_keys < SHORT_PREVIEW_KEYS
    }
}

/// What a new value changes, in a few lines without secrets.
pub(super) fn difference(current: &KeyValue, new: &[u8]) -> Vec<String> {
    let (old, new) = (Readable::new(&current.value), Readable::new(new));
    if [&old, &new].iter().any(|value| may_hold_secret(&current.key, value)) {
        return vec!["(hidden: this may be a secret)".to_owned()];
    }
    let mut lines = new.changes(Some(&old), Options { hides_secrets: true, ..Options::default() });
    if lines.len() > DIFFERENCE_LINES_MAX {
        let more = lines.drain(DIFFERENCE_LINES_MAX - 1..).count();
        lines.push(format!("… {more} more lines"));
    }
    for line in &mut lines {
        cut(line, DIFFERENCE_COLUMNS_MAX);
    }
    lines
}

/// Prints a sentence, wrapped on a terminal.
pub(crate) fn say(text: &str) -> Result<(), Failure> {
    let text = Line::plain(text).render(false);
    let lines = if is_terminal() { wrap(&text, 0, window::size().0) } else { vec![text] };
    write_out((lines.join("\n") + "\n").as_bytes())
}

pub(crate) fn print_plan(plan: &Plan, preview: Preview) -> Result<(), Failure> {
    let (mut out, mut seen, mut steps) =
        (Batched::default(), Counts::default(), plan.steps.entries());
    let mut omitted = 0;
    while let Some(step) = steps.next()? {
        let (action, mark, style, _) = ACTIONS[step.action() as usize];
        if !preview.has_differences(seen.of(action)) {
            omitted += 1;
            continue;
        }
        seen.add(action);
        let (remark, details) = match action {
            Action::Skip => (format!("skipped: {}", step.notes.concat()), &[][..]),
            Action::Keep => ("kept: differs".to_owned(), &step.notes[..]),
            Action::Create if step.lease != 0 => ("with a lease".to_owned(), &[][..]),
            Action::Create | Action::Overwrite | Action::Delete => (String::new(), &step.notes[..]),
        };
        out.write(line(style, &format!("{mark} {}", printable(&step.key)), &remark))?;
        details
            .iter()
            .try_for_each(|text| out.write(line(Style::Plain, &format!("    {text}"), "")))?;
    }
    if omitted > 0 {
        out.write(line(Style::Remark, &format!("… {omitted} more; --dry-run lists all"), ""))?;
    }
    out.flush()?;
    let (kept, skipped) = (plan.counts.of(Action::Keep), plan.counts.of(Action::Skip));
    let different = if kept > 0 { format!(" {kept} different,") } else { String::new() };
    say(&format!("{}, {} equal,{different} {skipped} skipped.", writes(&plan.counts), plan.equal))?;
    if kept > 0 {
        say("Keys with different values are kept; --overwrite replaces them.")?;
    }
    if plan.leased > 0 {
        say("Keys that had a lease are skipped; --leases writes them with one.")?;
    }
    if !plan.size.is_one_transaction() {
        say("This takes several transactions, so it is not atomic.")?;
    }
    Ok(())
}

pub(crate) fn print_conflicts(outcome: &Outcome) -> Result<(), Failure> {
    let (mut out, mut conflicts) = (Batched::default(), outcome.conflicts.entries());
    while let Some(Entry { key, notes, .. }) = conflicts.next()? {
        out.write(line(Style::Critical, &format!("! {}", printable(&key)), &notes.concat()))?;
    }
    out.flush()
}

pub(crate) fn writes(counts: &Counts) -> String {
    let [new, overwritten, deleted] =
        [Action::Create, Action::Overwrite, Action::Delete].map(|action| counts.of(action));
    format!("{new} new, {overwritten} overwritten, {deleted} deleted")
}

/// On a terminal the text is cut, so that the remark fits.
fn line(style: Style, text: &str, remark: &str) -> String {
    let remark = if remark.is_empty() { String::new() } else { format!("  ({remark})") };
    let mut line = Line::new(style, &text.replace('\t', " "));
    if is_terminal() {
        line.cut(window::size().0.saturating_sub(remark.len()).max(20));
    }
    line.and(Line::new(Style::Remark, &remark)).render(color::is_enabled()) + "\n"
}

/// The whole report as one object. `texts` are further fields.
pub(crate) fn print_json(
    revision: Option<i64>,
    plan: &Plan,
    outcome: &Outcome,
    texts: &[(&str, &str)],
) -> Result<(), Failure> {
    let counts = |counts: &Counts, actions: usize, equal: Option<u64>| {
        json::object(|fields| {
            ACTIONS[..actions].iter().for_each(|it| fields.json(it.3, counts.of(it.0)));
            if let Some(equal) = equal {
                fields.json("equal", equal);
            }
        })
    };
    let summary = json::object(|fields| {
        if let Some(revision) = revision {
            fields.json("source_revision", revision);
        }
        fields.json("planned", counts(&plan.counts, ACTIONS.len(), Some(plan.equal)));
        fields.json("written", counts(&outcome.written, 3, None));
        for (name, text) in texts {
            fields.string_unless_empty(name, text);
        }
    });
    let mut out = Batched::default();
    out.write(summary.strip_suffix('}').unwrap_or(&summary))?;
    write_steps(&mut out, "conflicts", &outcome.conflicts)?;
    write_steps(&mut out, "keys", &plan.steps)?;
    out.write("}\n")?;
    out.flush()
}

fn write_steps(out: &mut Batched, name: &str, steps: &Spool) -> Result<(), Failure> {
    out.write(format!(",\"{name}\":["))?;
    let (mut steps, mut separator) = (steps.entries(), "");
    while let Some(step) = steps.next()? {
        let mut text =
            format!("{separator}{{\"action\":\"{}\",", ACTIONS[step.action() as usize].3);
        retcd_key_file::push_field(&mut text, "key", &step.key);
        if let [reason] = &step.notes[..] {
            text.extend([",\"reason\":", &json::text(reason)]);
        }
        out.write(text + "}")?;
        separator = ",";
    }
    out.write("]")
}
