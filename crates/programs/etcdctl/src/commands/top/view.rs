//! One frame of `top`, as lines.

use retcd_api::retcdpb::{Curve, LimitUse};
use retcd_client::Error;
use retcd_go_format::duration;
use retcd_health::facts::Kind;
use unicode_width::UnicodeWidthStr;

use super::keys::Prefixes;
use super::members::Members;
use super::names;
use super::notes;
use crate::columns::wrap;
use crate::print::color::{Line, Style};
use crate::print::{limits, size, without_controls};
use crate::survey::etcd_status::UNNAMED_LEADER;
use crate::survey::monitor::{State, behind, is_leader};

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

const KEYS_PERMISSION: &str =
    "this user may not read all keys, so prefixes are not shown; pass another --user, or --no-keys";

/// Draws a frame. `columns_and_rows` is what it must fit into, if anything.
pub(super) fn frame(
    members: &Members,
    limits: &[LimitUse],
    prefixes: Option<&Prefixes>,
    columns_and_rows: Option<(usize, usize)>,
) -> Vec<Line> {
    let columns = columns_and_rows.map(|(columns, _)| columns);
    let width = columns.unwrap_or(usize::MAX);
    let has_leader = members.reference().is_some_and(|status| status.leader != 0);
    let style = if has_leader { Style::Heading } else { Style::Critical };
    let mut lines: Vec<_> =
        joined(&title(members), width).iter().map(|line| Line::new(style, line)).collect();
    lines.extend(joined(&summary(&members.summary), width).iter().map(|line| Line::plain(line)));
    lines.push(Line::default());
    let rows: Vec<_> = members.states.iter().map(|state| row(members, state)).collect();
    let table = member_lines(&rows, columns);
    let shows_releases = table[0].render(false).contains("VERSION");
    lines.extend(table);
    let mut notes = notes::of(members);
    let releases = notes::releases(members).filter(|_| !shows_releases);
    notes.extend(releases.map(|text| (Style::Plain, text)));
    let denial = prefixes.and_then(|prefixes| prefixes.denial);
    let denied = denial.map(|denial| (Style::Warning, denial.explain(KEYS_PERMISSION)));
    notes.extend(denied.filter(|note| !notes.contains(note)));
    let overdue = prefixes.and_then(|prefixes| prefixes.overdue).filter(|_| denial.is_none());
    notes.extend(overdue.map(|age| {
        (
            Style::Warning,
            format!("prefixes are {} s old: --endpoints do not return them", age.as_secs()),
        )
    }));
    for (style, text) in notes {
        lines
            .extend(wrap(&without_controls(&text), 2, width).iter().map(|it| Line::new(style, it)));
    }
    if !limits.is_empty() {
        lines.push(Line::default());
        lines.extend(limit_lines(limits.to_vec()));
    }
    if let Some(prefixes) = prefixes.filter(|_| denial.is_none()) {
        let count = columns_and_rows.map_or(PREFIXES_MAX, |(_, rows)| {
            rows.saturating_sub(lines.len() + 4).max(PREFIXES_MIN)
        });
        lines.push(Line::default());
        lines.extend(prefix_lines(prefixes, count, columns));
    }
    if let Some((columns, rows)) = columns_and_rows {
        lines.truncate(rows);
        for line in &mut lines {
            line.cut(columns);
        }
    }
    lines
}

fn limit_lines(mut all: Vec<LimitUse>) -> Vec<Line> {
    all.sort_by_key(|limit| std::cmp::Reverse(limit.refused));
    let others = all.split_off(all.len().min(LIMITS_MAX)).len();
    let cells =
        |row: &[String; limits::HEADER.len()]| row.iter().map(|it| Line::plain(it)).collect();
    let rows: Vec<_> = limits::rows(&all).iter().map(cells).collect();
    let mut lines = table(&limits::HEADER, &rows);
    lines.extend((others > 0).then(|| remark(&format!("{others} more: etcdctl limit list"))));
    lines
}

fn remark(text: &str) -> Line {
    Line::new(Style::Remark, &format!("({text})"))
}

/// What is the same for all members, in parts.
fn title(members: &Members) -> Vec<String> {
    let reachable = members.states.iter().filter(|state| state.answers()).count();
    let total = members.states.len();
    let Some(status) = members.reference() else {
        return match members.states.iter().find_map(State::denial) {
            Some(denial) => vec![
                format!("etcdctl top - {}", denial.summary()),
                format!("{reachable} of {total} endpoints"),
            ],
            None => vec![format!("etcdctl top - none of {total} endpoints answers")],
        };
    };
    let header = status.header.unwrap_or_default();
    let has_only_members =
        members.monitor.shows_all && members.states.iter().all(|it| it.id.is_some());
    let leader = match members.names.get(&status.leader) {
        _ if status.leader == 0 => "none".to_owned(),
        _ if status.leader == UNNAMED_LEADER => "unknown".to_owned(),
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

/// The keys, and the rates and percentiles of the last 30 seconds, in parts.
fn summary(curves: &[Curve]) -> Vec<String> {
    let latest = |name: &str| retcd_load::latest(curves, name);
    let requests = ["write", "read"].into_iter().filter_map(|kind| {
        let rate = format!("{:.1} {kind}s/s", latest(&format!("{kind}s"))?);
        Some(match ["p50", "p99"].map(|name| latest(&format!("{kind}_{name}_seconds"))) {
            [Some(p50), Some(p99)] => {
                format!("{rate} (p50 {:.2}ms, p99 {:.2}ms)", 1e3 * p50, 1e3 * p99)
            }
            _ => rate,
        })
    });
    latest("keys").map(|keys| format!("{keys} keys")).into_iter().chain(requests).collect()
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

/// The table of members, in the columns that fit. Below it stand the names of the others.
fn member_lines(rows: &[[Line; HEADER.len()]], columns: Option<usize>) -> Vec<Line> {
    let mut hidden = &DISPENSABLE[..0];
    loop {
        let shown = |row: &[Line; HEADER.len()]| -> Vec<Line> {
            let cells = HEADER.iter().zip(row).filter(|(name, _)| !hidden.contains(name));
            cells.map(|(_, cell)| cell.clone()).collect()
        };
        let header: Vec<&str> = HEADER.into_iter().filter(|name| !hidden.contains(name)).collect();
        let mut lines = table(&header, &rows.iter().map(shown).collect::<Vec<_>>());
        let fits = columns.is_none_or(|columns| lines[0].width() <= columns);
        if fits || hidden.len() == DISPENSABLE.len() {
            let names: Vec<&str> =
                HEADER.into_iter().filter(|name| hidden.contains(name)).collect();
            lines.extend(
                (!names.is_empty())
                    .then(|| remark(&format!("too narrow for {}", names.join(", ")))),
            );
            return lines;
        }
        hidden = &DISPENSABLE[..=hidden.len()];
    }
}

fn row(members: &Members, state: &State) -> [Line; HEADER.len()] {
    let number =
        |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.0}"));
    let rate =
        |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.1}"));
    let figures = members.figures.get(state.endpoint()).and_then(|it| it.as_ref().ok());
    let (counters, rates) = (figures.map(|it| &it.0), figures.and_then(|it| it.1));
    let mut row = [const { String::new() }; HEADER.len()];
    row.fill("-".to_owned());
    members.name(state).clone_into(&mut row[0]);
    // Only other members can tell whether one without a client URL is up.
    let is_unknown =
        matches!(state.status, Err(Error::NoEndpoints)) && members.reference().is_none();
    let absence = if is_unknown { "unknown" } else { "down" };
    if state.answers() { "denied" } else { absence }.clone_into(&mut row[1]);
    if let Ok(status) = &state.status {
        let kind = state.id.and_then(|id| members.facts.member(id)).map(|it| it.kind);
        let role = if let Some(kind @ (Kind::Arbiter | Kind::Observer)) = kind {
            kind.name()
        } else if is_leader(status) {
            "leader"
        } else if status.is_learner {
            "learner"
        } else {
            "follower"
        };
        role.clone_into(&mut row[1]);
        row[2].clone_from(&status.version);
        row[3] = size(status.db_size);
        row[4] = size(status.db_size_in_use);
        row[5] = status.raft_applied_index.to_string();
        row[6] = behind(&members.states, status).to_string();
    }
    if !state.overview.release.is_empty() {
        row[2].clone_from(&state.overview.release);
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
    row[12] = number(counters.map(|counters| counters.watchers));
    row[13] =
        counters.map_or_else(|| "-".to_owned(), |counters| size(whole(counters.memory_bytes)));
    let style = match &state.status {
        Ok(status) if is_leader(status) => Style::Leader,
        Ok(_) => Style::Plain,
        Err(_) if state.answers() => Style::Warning,
        Err(_) => Style::Critical,
    };
    // The name and the role have the color.
    std::array::from_fn(|at| Line::new(if at < 2 { style } else { Style::Plain }, &row[at]))
}

#[allow(clippy::cast_possible_truncation, reason = "sizes of memory are far below 2^63")]
fn whole(bytes: f64) -> i64 {
    bytes as i64
}

/// The hottest prefixes on the left and the largest on the right.
fn prefix_lines(prefixes: &Prefixes, count: usize, columns: Option<usize>) -> Vec<Line> {
    // Beside the prefixes stand gaps and numbers.
    let width = columns.map(|columns| (columns.saturating_sub(38) / 2).max(PREFIX_WIDTH_MIN));
    let name = |prefix: &[u8]| {
        let mut name = Line::new(Style::Prefix, &names::text(prefix));
        if let Some(width) = width {
            name.cut(width);
        }
        name
    };
    let hottest = prefixes.hottest.iter().take(count);
    let hottest: Vec<Vec<Line>> = hottest
        .map(|(prefix, rate)| vec![name(prefix), Line::plain(&format!("{rate:.1}"))])
        .collect();
    let largest = prefixes.largest.iter().take(count);
    let largest: Vec<Vec<Line>> = largest
        .map(|(prefix, found)| {
            let bytes = i64::try_from(found.bytes).unwrap_or(i64::MAX);
            vec![name(prefix), Line::plain(&found.keys.to_string()), Line::plain(&size(bytes))]
        })
        .collect();
    let title = if prefixes.is_complete { "LARGEST PREFIXES" } else { "LARGEST PREFIXES SO FAR" };
    let left = table(&["HOTTEST PREFIXES", "CHANGES/S"], &hottest);
    let right = table(&[title, "KEYS", "SIZE"], &largest);
    let width = left.iter().map(Line::width).max().unwrap_or(0) + 4;
    let line = |at: usize| {
        let line = left.get(at).cloned().unwrap_or_default();
        match right.get(at) {
            Some(right) => line.padded(width).and(right.clone()),
            None => line,
        }
    };
    let more = prefixes.hottest.len().max(prefixes.largest.len()).saturating_sub(count);
    let bound = if more + count >= names::KEPT { "at least " } else { "" };
    let more = (more > 0).then(|| remark(&format!("{bound}{more} more")));
    (0..left.len().max(right.len())).map(line).chain(more).collect()
}

/// Columns two spaces apart, the first to the left and the others to the right.
fn table(header: &[&str], rows: &[Vec<Line>]) -> Vec<Line> {
    let header: Vec<Line> = header.iter().map(|name| Line::new(Style::Heading, name)).collect();
    let all = || std::iter::once(&header).chain(rows);
    let width = |column: usize| all().map(|row| row[column].width()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..header.len()).map(width).collect();
    let line = |row: &Vec<Line>| {
        let rest = row.iter().zip(&widths).skip(1);
        rest.fold(row[0].clone().padded(widths[0]), |line, (cell, width)| {
            line.and(Line::spaces(GAP + width - cell.width())).and(cell.clone())
        })
    };
    all().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::super::keys::Size;
    use super::*;

    fn plain(lines: &[Line]) -> Vec<String> {
        lines.iter().map(|line| line.render(false)).collect()
    }

    #[test]
    fn tables_line_up_with_wide_letters() {
        let row = |cells: [&str; 2]| cells.map(Line::plain).to_vec();
        let rows = [row(["世界", "1"]), row(["x", "22"])];
        assert_eq!(plain(&table(&["KEY", "N"], &rows)), ["KEY    N", "世界   1", "x     22"]);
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
            denial: None,
            overdue: None,
        };
        assert_eq!(
            plain(&prefix_lines(&prefixes, 10, None)),
            [
                "HOTTEST PREFIXES  CHANGES/S    LARGEST PREFIXES  KEYS    SIZE",
                "/a/                     2.0    /b/                  3  2.0 kB",
                "                               /a/                  1     5 B",
            ]
        );
        assert_eq!(plain(&prefix_lines(&prefixes, 1, None))[2], "(1 more)");
    }

    #[test]
    fn a_narrow_terminal_gets_the_most_important_columns() {
        let row: [Line; HEADER.len()] = std::array::from_fn(|_| Line::plain("123456"));
        let lines = plain(&member_lines(std::slice::from_ref(&row), Some(80)));
        assert_eq!(
            lines[0],
            "MEMBER    ROLE  DB SIZE   INDEX  BEHIND   PUT/S  READ/S  SLOW/S    SYNC  MEMORY"
        );
        assert_eq!(lines.last().unwrap(), "(too narrow for VERSION, IN USE, TXN/S, WATCHERS)");
        assert!(lines.iter().all(|line| line.width() <= 80), "{lines:?}");
        let all = plain(&member_lines(&[row], None));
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
            denial: None,
            overdue: None,
        };
        let lines = plain(&prefix_lines(&prefixes, 1, Some(80)));
        assert!(lines.iter().all(|line| line.width() <= 80), "{lines:?}");
        assert!(lines[1].contains("xx…  "), "{lines:?}");
        assert_eq!(lines[2], "(1 more)");
    }
}
