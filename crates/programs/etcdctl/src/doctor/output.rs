//! A report as text.

use std::collections::BTreeMap;

use retcd_health::facts::Facts;
use retcd_health::{Finding, Level, Report, Severity, Step};

use crate::columns::wrap;
use crate::print::color::{Line, Style};

/// `columns` is the width of the terminal; `None` in a pipe. Commands are never wrapped, so that
/// they can be pasted.
pub(crate) fn text(facts: &Facts, report: &Report, columns: Option<usize>) -> Vec<Line> {
    let mut page = Page { lines: Vec::new(), columns: columns.unwrap_or(usize::MAX) };
    let findings = report.findings();
    if !facts.members.is_empty() {
        let members: Vec<_> =
            facts.members.iter().map(|it| format!("{} ({})", it.name, it.kind.name())).collect();
        page.add(Style::Plain, 0, &format!("Members: {}", members.join(", ")));
        let style = verdict_style(report.verdict.level);
        page.add(style, 0, &format!("Verdict: {}.", report.verdict.summary));
        page.lines.push(Line::default());
    }
    for finding in &findings {
        page.finding(finding);
    }
    page.plan(&report.plan);
    for notice in &report.notices {
        page.add(Style::Warning, 0, &format!("Notice: {notice}"));
    }
    page.skipped(report, &facts.members.iter().map(|it| it.name.as_str()).collect::<Vec<_>>());
    // With another verdict, the findings and the skipped checks name the gaps.
    for gap in report.verdict.unknown.iter().filter(|_| report.verdict.level == Level::Healthy) {
        page.add(Style::Remark, 0, &format!("Unknown: {gap}"));
    }
    page.checks(report);
    page.lines
}

pub(crate) fn verdict_style(level: Level) -> Style {
    match level {
        Level::Healthy => Style::Leader,
        Level::Unknown | Level::Degraded => Style::Warning,
        Level::Critical => Style::Critical,
    }
}

pub(crate) fn severity_label(severity: Severity) -> (Style, &'static str) {
    match severity {
        Severity::Warning => (Style::Warning, "WARNING"),
        Severity::Critical => (Style::Critical, "CRITICAL"),
    }
}

struct Page {
    lines: Vec<Line>,
    columns: usize,
}

impl Page {
    fn add(&mut self, style: Style, indent: usize, text: &str) {
        // Escapes take columns too.
        let text = Line::plain(text).render(false);
        self.lines.extend(wrap(&text, indent, self.columns).iter().map(|it| Line::new(style, it)));
    }

    fn finding(&mut self, finding: &Finding) {
        let (style, severity) = severity_label(finding.severity);
        self.add(style, 0, &format!("{severity} {}: {}", finding.id, finding.message));
        finding.detail.iter().for_each(|detail| self.add(Style::Plain, 2, detail));
        let fix = match finding.steps.iter().min().zip(finding.steps.iter().max()) {
            None => "Follow the plan, which fixes other findings first.".to_owned(),
            Some((first, last)) if first == last => format!("See step {first} of the plan."),
            Some((first, last)) => format!("See steps {first} to {last} of the plan."),
        };
        self.add(Style::Plain, 2, &format!("Fix: {fix}"));
        self.lines.push(Line::default());
    }

    fn plan(&mut self, plan: &[Step]) {
        if plan.is_empty() {
            return;
        }
        let mut heading =
            "Plan: Follow the steps in order, in this shell unless they name a host. \
                           Keep this plan until it is done: doctor cannot resume it. If a command \
                           fails, fix the cause and repeat it before you go on."
                .to_owned();
        if plan.iter().any(|step| step.host.is_some()) {
            heading += " Commands for a host assume root and the systemd unit etcd.";
        }
        self.add(Style::Heading, 0, &heading);
        for (number, step) in (1..).zip(plan) {
            self.add(Style::Plain, 2, &format!("{number}. {}", step.sentence()));
            let commands = step.commands.iter();
            self.lines.extend(commands.map(|it| Line::spaces(4).and(Line::new(Style::Prefix, it))));
        }
        self.lines.push(Line::default());
    }

    /// Those of `members` that are skipped for the same reason share a line.
    fn skipped(&mut self, report: &Report, members: &[&str]) {
        let mut skipped: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for check in &report.checks {
            for reason in &check.skipped {
                skipped.entry(reason).or_default().push(check.name);
            }
        }
        let mut lines: BTreeMap<(&str, String), Vec<&str>> = BTreeMap::new();
        for (reason, checks) in skipped {
            let (name, rest) =
                reason.split_once(": ").filter(|(name, _)| members.contains(name)).unzip();
            lines.entry((rest.unwrap_or(reason), checks.join(", "))).or_default().extend(name);
        }
        for ((reason, checks), names) in lines {
            let names = if names.is_empty() { String::new() } else { names.join(", ") + ": " };
            self.add(Style::Remark, 0, &format!("Skipped ({checks}): {names}{reason}"));
        }
    }

    fn checks(&mut self, report: &Report) {
        let with_result = |result| report.checks.iter().filter(move |it| it.result() == result);
        let passed: Vec<_> = with_result("passed").map(|check| check.name).collect();
        if !passed.is_empty() {
            self.add(Style::Added, 0, &format!("Passed: {}", passed.join(", ")));
        }
        let found = match report.findings().len() {
            0 => "No problems".to_owned(),
            1 => "1 problem".to_owned(),
            count => format!("{count} problems"),
        };
        let [passed, failed, skipped] =
            ["passed", "failed", "skipped"].map(|it| with_result(it).count());
        let counts = format!("{passed} passed, {failed} failed, {skipped} skipped");
        self.add(Style::Heading, 0, &format!("{found} found. Checks: {counts}."));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_gets_colored_lines_of_whole_words_and_whole_commands() {
        let silent = ("http://a-host-with-a-long-name:2379".to_owned(), "\x1b[2J".to_owned());
        let facts = Facts { silent_endpoints: vec![silent], ..Facts::default() };
        let report = retcd_health::examine(&facts);
        let [piped, wrapped] = [None, Some(40)].map(|columns| text(&facts, &report, columns));
        let joined =
            |lines: &[Line]| lines.iter().map(|it| it.render(false) + " ").collect::<String>();
        assert!(joined(&piped).split_whitespace().eq(joined(&wrapped).split_whitespace()));
        assert!(joined(&piped).contains("\u{fffd}[2J"));
        assert!(wrapped[0].render(true).starts_with("\x1b[1;31mCRITICAL"));
        let long: Vec<_> = wrapped.into_iter().filter(|it| it.width() > 40).collect();
        assert!(joined(&long[..1]).ends_with(":2379 endpoint status "), "{long:?}");
        assert!(long.iter().all(|it| it.render(false).starts_with("    etcdctl ")));
    }
}
