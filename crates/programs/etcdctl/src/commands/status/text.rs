//! The summary of `status` as text that fits a terminal.

use retcd_health::Level;

use super::summary::{Backup, Member, Summary};
use crate::columns::wrap;
use crate::doctor::{severity_label, verdict_style};
use crate::print::color::{Line, Style};
use crate::print::{aligned, size};

const HEADER: [&str; 6] = ["MEMBER", "ROLE", "RELEASE", "DATABASE", "BEHIND", "ENDPOINT"];
/// Names are not shortened to fewer characters.
const NAME_LENGTH_MIN: usize = 8;

pub(super) fn lines(summary: &Summary<'_>, columns: usize) -> Vec<Line> {
    let sentence = |style, text: &str| {
        // Escapes take columns too.
        let lines = wrap(&Line::plain(text).render(false), 0, columns);
        lines.into_iter().map(move |line| Line::new(style, &line))
    };
    let mut lines: Vec<_> =
        sentence(verdict_style(summary.verdict.level), &title(summary)).collect();
    if !summary.members.is_empty() {
        lines.extend(table(&summary.members, columns));
        lines.extend(sentence(Style::Plain, &figures(summary)));
    }
    for finding in &summary.findings {
        let (style, severity) = severity_label(finding.severity);
        lines.extend(sentence(style, &format!("{severity} {}", finding.message)));
    }
    if !summary.findings.is_empty() {
        lines.extend(sentence(
            Style::Plain,
            "For a plan, run `etcdctl doctor` with the same flags.",
        ));
    }
    for line in &mut lines {
        line.cut(columns);
    }
    lines
}

fn title(summary: &Summary<'_>) -> String {
    let subject = match (summary.context, &summary.cluster_id) {
        (Some(context), Some(id)) => format!("{context} ({id})"),
        (Some(context), None) => context.to_owned(),
        (None, Some(id)) => format!("Cluster {id}"),
        (None, None) => "Cluster".to_owned(),
    };
    let level = match summary.verdict.level {
        Level::Healthy => "healthy",
        Level::Unknown => "unknown",
        Level::Degraded => "degraded",
        Level::Critical => "critical",
    };
    format!("{subject}: {level}. {}.", summary.verdict.summary)
}

fn figures(summary: &Summary<'_>) -> String {
    let revision = summary.revision.map_or_else(|| "unknown".to_owned(), |it| it.to_string());
    let alarms = match summary.alarms.as_deref() {
        None => "Alarms unknown".to_owned(),
        Some([]) => "No alarms".to_owned(),
        Some(active) => format!("Alarms: {}", active.join(", ")),
    };
    let backup = match summary.backup {
        None => String::new(),
        Some(Backup { is_failing: true, .. }) => " Backup failing.".to_owned(),
        Some(Backup { lag_seconds: None, .. }) => " Backup lag unknown.".to_owned(),
        Some(Backup { lag_seconds: Some(lag), .. }) => format!(" Backup {}s behind.", lag.ceil()),
    };
    format!("Revision {revision}. {alarms}.{backup}")
}

/// A table that is too wide first loses the endpoints, and then the middle of long names.
fn table(members: &[Member<'_>], columns: usize) -> Vec<Line> {
    let draw = |header: &[&str], name_length| {
        let rows: Vec<_> = members.iter().map(|member| row(member, name_length)).collect();
        aligned::table(header, &rows)
    };
    let fits = |lines: &Vec<Line>| lines.iter().all(|line| line.width() <= columns);
    let whole = draw(&HEADER, usize::MAX);
    if fits(&whole) {
        return whole;
    }
    let narrow = |name_length| draw(&HEADER[..HEADER.len() - 1], name_length);
    let fitting = (NAME_LENGTH_MIN..columns).rev().map(narrow).find(fits);
    let mut lines = fitting.unwrap_or_else(|| narrow(NAME_LENGTH_MIN));
    lines.push(Line::new(Style::Remark, "(too narrow for ENDPOINT)"));
    lines
}

fn row(member: &Member<'_>, name_length: usize) -> Vec<Line> {
    let style = match member.role {
        "leader" => Style::Leader,
        "down" => Style::Critical,
        "unknown" => Style::Warning,
        _ => Style::Plain,
    };
    let database = member.db_size.map(|bytes| match member.db_size_quota {
        Some(quota) => format!("{} ({}%)", size(bytes), bytes.saturating_mul(100) / quota),
        None => size(bytes),
    });
    let behind = member.behind.map(|count| count.to_string());
    let address = member.endpoint.map(|url| {
        ["http://", "https://"].iter().find_map(|scheme| url.strip_prefix(scheme)).unwrap_or(url)
    });
    let name = shortened(member.name, name_length);
    let figures = [member.release, database.as_deref(), behind.as_deref(), address];
    let figures = figures.into_iter().map(|cell| Line::plain(cell.unwrap_or("-")));
    [Line::new(style, &name), Line::new(style, member.role)].into_iter().chain(figures).collect()
}

/// The names of a cluster differ at their start, as host names do, or at their end, as pods do.
fn shortened(name: &str, length: usize) -> String {
    let mut letters: Vec<char> = name.chars().collect();
    if letters.len() > length {
        letters.splice(length / 2..letters.len() - (length - 1) / 2, ['…']);
    }
    letters.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drawn(name: &str, endpoint: &str) -> Vec<String> {
        let leader = Member {
            name,
            role: "leader",
            release: Some("etcd 3.7.4"),
            db_size: Some(131_000_000),
            db_size_quota: Some(2 << 30),
            behind: Some(0),
            endpoint: Some(endpoint),
            ..Member::default()
        };
        let down = Member { name: "m2", role: "down", ..Member::default() };
        table(&[leader, down], 80).iter().map(|line| line.render(false)).collect()
    }

    #[test]
    fn unknown_figures_are_dashes() {
        let expected = [
            "MEMBER  ROLE    RELEASE     DATABASE     BEHIND  ENDPOINT",
            "m1      leader  etcd 3.7.4  131 MB (6%)  0       10.0.0.1:2379",
            "m2      down    -           -            -       -",
        ];
        assert_eq!(drawn("m1", "https://10.0.0.1:2379"), expected);
    }

    #[test]
    fn a_wide_table_loses_endpoints_and_then_the_middle_of_names() {
        let lines = drawn("etcd-0", "https://etcd-0.etcd.kube-system.svc.cluster.local:2379");
        assert_eq!(lines[1], "etcd-0  leader  etcd 3.7.4  131 MB (6%)  0");
        assert_eq!(lines[3], "(too narrow for ENDPOINT)");
        let lines = drawn(&format!("a{}1", "世".repeat(50)), "a:1");
        let half = "世".repeat(9);
        assert!(lines[1].starts_with(&format!("a{half}…{half}1  leader")), "{lines:#?}");
        assert!(lines.iter().all(|line| Line::plain(line).width() <= 80), "{lines:#?}");
    }
}
