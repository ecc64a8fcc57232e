//! The preview and the result of a transfer, as text and as JSON.

use retcd_api::retcdpb::{Stamp, stamp::Kind};
use retcd_command_line::{Failure, is_terminal, window};
use retcd_go_format::json;
use retcd_go_format::time::utc;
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
const ACTIONS: [(Action, char, Style, &str); 6] = [
    (Action::Create, '+', Style::Added, "create"),
    (Action::Overwrite, '~', Style::Changed, "overwrite"),
    (Action::Delete, '-', Style::Removed, "delete"),
    (Action::Keep, '=', Style::Plain, "keep"),
    (Action::Skip, '!', Style::Remark, "skip"),
    (Action::Conflict, '!', Style::Critical, "conflict"),
];

/// How much of a plan is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preview {
    Short,
    Full,
    /// Only the keys, without their differences.
    Keys,
}

impl Preview {
    /// Whether a key is listed with its differences after so many with the same action.
    pub(super) fn lists(self, action: Action, earlier_keys: u64) -> bool {
        match self {
            Preview::Short => earlier_keys < SHORT_PREVIEW_KEYS || action == Action::Conflict,
            Preview::Full => true,
            Preview::Keys => false,
        }
    }
}

/// What a new value changes, without secrets. A short preview gets only a few lines.
pub(crate) fn difference(
    key: &[u8],
    old: Option<&[u8]>,
    new: &[u8],
    preview: Preview,
) -> Vec<String> {
    let (old, new) = (old.map(Readable::new), Readable::new(new));
    if old.iter().chain([&new]).any(|value| may_hold_secret(key, value)) {
        return vec!["(hidden: this may be a secret)".to_owned()];
    }
    let mut lines =
        new.changes(old.as_ref(), Options { hides_secrets: true, ..Options::default() });
    if preview == Preview::Short {
        if lines.len() > DIFFERENCE_LINES_MAX {
            let more = lines.drain(DIFFERENCE_LINES_MAX - 1..).count();
            lines.push(format!("… {more} more lines; --dry-run shows all"));
        }
        for line in &mut lines {
            cut(line, DIFFERENCE_COLUMNS_MAX);
        }
    }
    lines
}

/// Empty if the author is unknown.
pub(crate) fn author(stamp: &Stamp) -> String {
    match stamp.kind() {
        Kind::LeaseExpiry => "(expiry)".to_owned(),
        Kind::Unknown | Kind::User | Kind::Certificate | Kind::Address => {
            printable(stamp.name.as_bytes())
        }
    }
}

/// Rounded down to a second, so that as `--to-time` it selects the state before the change.
pub(crate) fn time(time_ms: i64) -> String {
    format!("{}Z", utc((time_ms - 1).div_euclid(1000)))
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
        if !preview.lists(action, seen.of(action)) {
            omitted += 1;
            continue;
        }
        seen.add(action);
        let (remark, details) = match action {
            Action::Skip => (format!("skipped: {}", step.notes.concat()), &[][..]),
            Action::Conflict => (step.notes.concat(), &[][..]),
            Action::Keep => ("kept: differs".to_owned(), &step.notes[..]),
            Action::Create if step.lease != 0 => ("with a lease".to_owned(), &[][..]),
            Action::Create | Action::Overwrite | Action::Delete => (String::new(), &step.notes[..]),
        };
        let is_cut = preview == Preview::Short;
        out.write(line(style, &format!("{mark} {}", printable(&step.key)), &remark, is_cut))?;
        for text in details {
            out.write(line(Style::Plain, &format!("    {text}"), "", is_cut))?;
        }
    }
    if omitted > 0 {
        out.write(line(
            Style::Remark,
            &format!("… {omitted} more; --dry-run lists all"),
            "",
            true,
        ))?;
    }
    out.flush()?;
    let (kept, skipped) = (plan.counts.of(Action::Keep), plan.counts.of(Action::Skip));
    let unless_zero =
        |count, what| if count > 0 { format!(" {count} {what},") } else { String::new() };
    let different = unless_zero(kept, "different")
        + &unless_zero(plan.counts.of(Action::Conflict), "in conflict");
    say(&format!("{}, {} equal,{different} {skipped} skipped.", writes(&plan.counts), plan.equal))?;
    if kept > 0 {
        say("Keys with different values are kept; --overwrite replaces them.")?;
    }
    if plan.counts.of(Action::Conflict) > 0 {
        say("To undo later changes too, add their revisions to the list, as in `3-5,8 PREFIX`.")?;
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
        out.write(line(
            Style::Critical,
            &format!("! {}", printable(&key)),
            &notes.concat(),
            false,
        ))?;
    }
    out.flush()
}

pub(crate) fn writes(counts: &Counts) -> String {
    let [new, overwritten, deleted] =
        [Action::Create, Action::Overwrite, Action::Delete].map(|action| counts.of(action));
    format!("{new} new, {overwritten} overwritten, {deleted} deleted")
}

/// With `is_cut`, a terminal gets only so much of the text that the remark fits.
fn line(style: Style, text: &str, remark: &str, is_cut: bool) -> String {
    let remark = if remark.is_empty() { String::new() } else { format!("  ({remark})") };
    let mut line = Line::new(style, &text.replace('\t', " "));
    if is_cut && is_terminal() {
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
    out.write(",\"conflicts\":[")?;
    let mut separator = "";
    write_steps(&mut out, &mut separator, &plan.steps, Some(Action::Conflict))?;
    write_steps(&mut out, &mut separator, &outcome.conflicts, None)?;
    out.write("],\"keys\":[")?;
    write_steps(&mut out, &mut "", &plan.steps, None)?;
    out.write("]}\n")?;
    out.flush()
}

fn write_steps(
    out: &mut Batched,
    separator: &mut &str,
    steps: &Spool,
    only: Option<Action>,
) -> Result<(), Failure> {
    let mut steps = steps.entries();
    while let Some(step) = steps.next()? {
        if only.is_none_or(|action| action == step.action()) {
            out.write(std::mem::replace(separator, ","))?;
            out.write(key_json(step.action(), &step.key, &step.notes))?;
        }
    }
    Ok(())
}

/// `notes` are the reason if the key is skipped or a conflict, and otherwise the differences.
pub(crate) fn key_json(action: Action, key: &[u8], notes: &[String]) -> String {
    let mut text = format!("{{\"action\":\"{}\",", ACTIONS[action as usize].3);
    retcd_key_file::push_field(&mut text, "key", key);
    if matches!(action, Action::Skip | Action::Conflict) {
        text.extend([",\"reason\":", &json::text(&notes.concat())]);
    } else if !notes.is_empty() {
        text.extend([",\"changes\":", &json::array(notes.iter().map(|line| json::text(line)))]);
    }
    text + "}"
}

/// The key with the mark of its action, and the lines of its difference.
pub(crate) fn key_text(action: Action, key: &[u8], notes: &[String]) -> String {
    let (_, mark, style, _) = ACTIONS[action as usize];
    let details =
        notes.iter().map(|text| line(Style::Plain, &format!("        {text}"), "", false));
    line(style, &format!("    {mark} {}", printable(key)), "", false) + &details.collect::<String>()
}
