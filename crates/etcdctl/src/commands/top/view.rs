//! One frame of `top`, as lines.

use retcd_api::retcdpb::LimitUse;
use unicode_width::UnicodeWidthStr;

use super::keys::Prefixes;
use super::members::{Members, State, is_leader};
use crate::columns::{cut, padded};
use crate::print::{limits, printable, size};
use retcd_go_format::duration;

/// Prefixes to show without a terminal.
const PREFIXES_MAX: usize = 10;
/// Rows that prefixes get even when there are many members.
const PREFIXES_MIN: usize = 3;

/// Limits to show: those that have refused the most.
const LIMITS_MAX: usize = 5;

const HEADER: [&str; 14] = [
    "MEMBER", "ROLE", "VERSION", "DB SIZE", "IN USE", "INDEX", "BEHIND", "PUT/S", "READ/S",
    "TXN/S", "SLOW/S", "SYNC", "WATCHERS", "MEMORY",
];

/// Spaces between two columns.
const GAP: usize = 2;
/// Columns that a narrow terminal does without, the least important first.
const DISPENSABLE: [&str; 12] = [
    "TXN/S", "WATCHERS", "IN USE", "VERSION", "INDEX", "SLOW/S", "MEMORY", "SYNC", "BEHIND",
    "DB SIZE", "READ/S", "PUT/S",
];
/// The columns that stay for a prefix, at least.
const PREFIX_WIDTH_MIN: usize = 16;

/// Draws a frame. `columns_and_rows` is what it must fit into, if anything.
pub(super) fn frame(
    members: &Members,
    limits: &[LimitUse],
    prefixes: Option<&Prefixes>,
    columns_and_rows: Option<(usize, usize)>,
) -> Vec<String> {
    let columns = columns_and_rows.map(|(columns, _)| columns);
    let mut lines = joined(&title(members), columns.unwrap_or(usize::MAX));
    lines.push(String::new());
    let rows: Vec<_> = members.states.iter().map(|state| row(members, state)).collect();
    lines.extend(member_lines(&rows, columns));
    let notes = members.errors().chain(members.notes.iter().cloned());
    lines.extend(notes.flat_map(|note| wrapped(&note, columns.unwrap_or(usize::MAX))));
    if !limits.is_empty() {
        lines.push(String::new());
        lines.extend(limit_lines(limits.to_vec()));
    }
    if let Some(prefixes) = prefixes {
        let count = columns_and_rows.map_or(PREFIXES_MAX, |(_, rows)| {
            rows.saturating_sub(lines.len() + 4).max(PREFIXES_MIN)
        });
        lines.push(String::new());
        lines.extend(prefix_lines(prefixes, count, columns));
    }
    if let Some((columns, rows)) = columns_and_rows {
        lines.truncate(rows);
        for line in &mut lines {
            cut(line, columns);
        }
    }
    lines
}

fn limit_lines(mut all: Vec<LimitUse>) -> Vec<String> {
    all.sort_by_key(|limit| std::cmp::Reverse(limit.refused));
    let others = all.split_off(all.len().min(LIMITS_MAX)).len();
    let rows: Vec<_> = limits::rows(&all).into_iter().map(Vec::from).collect();
    let mut lines = table(&limits::HEADER.map(ToOwned::to_owned), &rows);
    lines.extend((others > 0).then(|| format!("({others} more: etcdctl limit list)")));
    lines
}

/// What is the same for all members, in parts.
fn title(members: &Members) -> Vec<String> {
    let reachable = members.states.iter().filter(|state| state.status.is_ok()).count();
    let total = members.states.len();
    let Some(status) = members.reference() else {
        return vec![format!("etcdctl top - none of {total} endpoints answers")];
    };
    let header = status.header.unwrap_or_default();
    let has_only_members = members.shows_all && members.states.iter().all(|it| it.id.is_some());
    let leader = match members.names.get(&status.leader) {
        _ if status.leader == 0 => "none".to_owned(),
        Some(name) => name.clone(),
        None => format!("{:x}", status.leader),
    };
    vec![
        format!("etcdctl top - cluster {:x}", header.cluster_id),
        format!("leader {leader}"),
        format!("term {}", status.raft_term),
        format!("revision {}", header.revision),
        format!(
            "{reachable} of {total} {}",
            if has_only_members { "members" } else { "endpoints" }
        ),
    ]
}

/// Parts with commas between them, on as many lines as they need.
fn joined(parts: &[String], columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for part in parts {
        match lines.last_mut() {
            // There is a comma at the end of each line but the last.
            Some(line) if line.width() + part.width() + 3 <= columns => {
                line.push_str(", ");
                line.push_str(part);
            }
            Some(line) => {
                line.push(',');
                lines.push(part.clone());
            }
            None => lines.push(part.clone()),
        }
    }
    lines
}

/// A note, indented, on as many lines as it needs.
fn wrapped(note: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in note.split(' ') {
        match lines.last_mut() {
            Some(line) if line.width() + word.width() < columns => line.extend([" ", word]),
            Some(_) => lines.push(format!("    {word}")),
            None => lines.push(format!("  {word}")),
        }
    }
    lines
}

/// The table of members, in the columns that fit. Below it stand the names of the others.
fn member_lines(rows: &[[String; HEADER.len()]], columns: Option<usize>) -> Vec<String> {
    let header = HEADER.map(ToOwned::to_owned);
    let mut hidden = &DISPENSABLE[..0];
    loop {
        let shown = |row: &[String; HEADER.len()]| -> Vec<String> {
            let cells = HEADER.iter().zip(row).filter(|(name, _)| !hidden.contains(name));
            cells.map(|(_, cell)| cell.clone()).collect()
        };
        let mut lines = table(&shown(&header), &rows.iter().map(shown).collect::<Vec<_>>());
        let fits = columns.is_none_or(|columns| lines[0].width() <= columns);
        if fits || hidden.len() == DISPENSABLE.len() {
            let names: Vec<&str> =
                HEADER.into_iter().filter(|name| hidden.contains(name)).collect();
            lines.extend(
                (!names.is_empty()).then(|| format!("(too narrow for {})", names.join(", "))),
            );
            return lines;
        }
        hidden = &DISPENSABLE[..=hidden.len()];
    }
}

fn row(members: &Members, state: &State) -> [String; HEADER.len()] {
    let number =
        |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.0}"));
    let rate =
        |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.1}"));
    let rates = state.rates.as_ref();
    let mut row = [const { String::new() }; HEADER.len()];
    row.fill("-".to_owned());
    row[0].clone_from(state.id.and_then(|id| members.names.get(&id)).unwrap_or(&state.endpoint));
    "down".clone_into(&mut row[1]);
    if let Ok(status) = &state.status {
        let role = if let Some(kind) = state.kind {
            kind
        } else if is_leader(status) {
            "leader"
        } else if status.is_learner {
            "learner"
        } else {
            "follower"
        };
        let newest = members.states.iter().filter_map(|state| state.status.as_ref().ok());
        let newest = newest.map(|status| status.raft_index).max().unwrap_or(0);
        role.clone_into(&mut row[1]);
        row[2].clone_from(&status.version);
        row[3] = size(status.db_size);
        row[4] = size(status.db_size_in_use);
        row[5] = status.raft_applied_index.to_string();
        row[6] = newest.saturating_sub(status.raft_applied_index).to_string();
    }
    row[7] = rate(rates.map(|rates| rates.puts));
    row[8] = rate(rates.map(|rates| rates.reads));
    row[9] = rate(rates.map(|rates| rates.transactions));
    row[10] = rate(rates.map(|rates| rates.slow));
    if let Some(sync) = rates.and_then(|rates| rates.sync) {
        // Rounded to microseconds.
        let micros = u64::try_from(sync.as_micros()).unwrap_or(u64::MAX);
        row[11] = duration::format(std::time::Duration::from_micros(micros));
    }
    let counters = state.counters.as_ref();
    row[12] = number(counters.map(|counters| counters.watchers));
    row[13] =
        counters.map_or_else(|| "-".to_owned(), |counters| size(whole(counters.memory_bytes)));
    row
}

#[allow(clippy::cast_possible_truncation, reason = "sizes of memory are far below 2^63")]
fn whole(bytes: f64) -> i64 {
    bytes as i64
}

/// The hottest prefixes on the left and the largest on the right.
fn prefix_lines(prefixes: &Prefixes, count: usize, columns: Option<usize>) -> Vec<String> {
    // Beside the prefixes stand gaps and numbers.
    let width = columns.map(|columns| (columns.saturating_sub(38) / 2).max(PREFIX_WIDTH_MIN));
    let name = |prefix: &[u8]| {
        let mut name = printable(prefix);
        if let Some(width) = width {
            cut(&mut name, width);
        }
        name
    };
    let hottest = prefixes.hottest.iter().take(count);
    let hottest: Vec<Vec<String>> =
        hottest.map(|(prefix, rate)| vec![name(prefix), format!("{rate:.1}")]).collect();
    let largest = prefixes.largest.iter().take(count);
    let largest: Vec<Vec<String>> = largest
        .map(|(prefix, found)| {
            let bytes = i64::try_from(found.bytes).unwrap_or(i64::MAX);
            vec![name(prefix), found.keys.to_string(), size(bytes)]
        })
        .collect();
    let title = if prefixes.is_complete { "LARGEST PREFIXES" } else { "LARGEST PREFIXES SO FAR" };
    let left = table(&["HOTTEST PREFIXES", "CHANGES/S"].map(ToOwned::to_owned), &hottest);
    let right = table(&[title, "KEYS", "SIZE"].map(ToOwned::to_owned), &largest);
    let width = left.iter().map(|line| line.width()).max().unwrap_or(0) + 4;
    let empty = String::new();
    let line = |at| {
        let (left, right) = (left.get(at).unwrap_or(&empty), right.get(at).unwrap_or(&empty));
        format!("{}{right}", padded(left, width)).trim_end().to_owned()
    };
    let more = prefixes.hottest.len().max(prefixes.largest.len()).saturating_sub(count);
    let more = (more > 0).then(|| format!("({more} more)"));
    (0..left.len().max(right.len())).map(line).chain(more).collect()
}

/// Columns two spaces apart, the first to the left and the others to the right.
fn table(header: &[String], rows: &[Vec<String>]) -> Vec<String> {
    let all = || std::iter::once(header).chain(rows.iter().map(Vec::as_slice));
    let width = |column: usize| all().map(|row| row[column].width()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..header.len()).map(width).collect();
    let line = |row: &[String]| {
        let cells = row.iter().zip(&widths).enumerate().map(|(column, (cell, width))| {
            if column == 0 {
                padded(cell, *width)
            } else {
                format!("{}{cell}", " ".repeat(width - cell.width()))
            }
        });
        cells.collect::<Vec<_>>().join(&" ".repeat(GAP))
    };
    all().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::super::keys::Size;
    use super::*;

    #[test]
    fn tables_line_up_with_wide_letters() {
        let row = |cells: [&str; 2]| cells.map(str::to_owned).to_vec();
        let rows = [row(["世界", "1"]), row(["x", "22"])];
        assert_eq!(table(&row(["KEY", "N"]), &rows), ["KEY    N", "世界   1", "x     22"]);
    }

    #[test]
    fn prefixes_stand_side_by_side() {
        let prefixes = Prefixes {
            hottest: vec![(b"/a/".to_vec(), 2.0)],
            largest: vec![
                (b"/b/".to_vec(), Size { keys: 3, bytes: 2_000 }),
                (b"/a/".to_vec(), Size { keys: 1, bytes: 5 }),
            ],
            is_complete: true,
        };
        assert_eq!(
            prefix_lines(&prefixes, 10, None),
            [
                "HOTTEST PREFIXES  CHANGES/S    LARGEST PREFIXES  KEYS    SIZE",
                "/a/                     2.0    /b/                  3  2.0 kB",
                "                               /a/                  1     5 B",
            ]
        );
        assert_eq!(prefix_lines(&prefixes, 1, None)[2], "(1 more)");
    }

    #[test]
    fn a_narrow_terminal_gets_the_most_important_columns() {
        let row: [String; HEADER.len()] = std::array::from_fn(|_| "123456".to_owned());
        let lines = member_lines(std::slice::from_ref(&row), Some(80));
        assert_eq!(
            lines[0],
            "MEMBER    ROLE  DB SIZE   INDEX  BEHIND   PUT/S  READ/S  SLOW/S    SYNC  MEMORY"
        );
        assert_eq!(lines.last().unwrap(), "(too narrow for VERSION, IN USE, TXN/S, WATCHERS)");
        assert!(lines.iter().all(|line| line.width() <= 80), "{lines:?}");
        let all = member_lines(&[row], None);
        assert_eq!((all.len(), all[0].split("  ").count() >= HEADER.len()), (2, true));
    }

    #[test]
    fn long_titles_and_prefixes_fit() {
        let parts = ["cluster cdf818194e3a8c32", "leader infra1", "term 2"].map(str::to_owned);
        assert_eq!(joined(&parts, 40), ["cluster cdf818194e3a8c32, leader infra1,", "term 2"]);
        let long = |last: u8| [vec![b'x'; 70], vec![last]].concat();
        let prefixes = Prefixes {
            hottest: vec![(long(b'a'), 2.0), (long(b'b'), 1.0)],
            largest: vec![(long(b'a'), Size { keys: 3, bytes: 2_000 })],
            is_complete: true,
        };
        let lines = prefix_lines(&prefixes, 1, Some(80));
        assert!(lines.iter().all(|line| line.width() <= 80), "{lines:?}");
        assert!(lines[1].contains("xx…  "), "{lines:?}");
        assert_eq!(lines[2], "(1 more)");
    }
}
