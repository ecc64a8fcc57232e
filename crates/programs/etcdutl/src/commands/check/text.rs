//! The report of `check` as text: sections with one line per item, and the verdict last.

use retcd_go_format::size::format as size;
use retcd_preflight::{Contents, Estimate, Finding, Report};

pub(super) fn render(report: &Report) -> String {
    let messages = |findings: &[Finding]| findings.iter().map(|it| it.message.clone()).collect();
    let sections: [(&str, Vec<String>); 6] = [
        (
            "Checked",
            report.path.iter().cloned().chain(report.contents.iter().map(contents)).collect(),
        ),
        ("Estimates", report.estimate.iter().flat_map(estimate).collect()),
        ("Changes", report.changes.clone()),
        ("Rollback", report.rollback.clone()),
        ("Warnings", messages(&report.warnings)),
        ("Errors", messages(&report.errors)),
    ];
    let sections = sections.iter().filter(|(_, items)| !items.is_empty());
    let sections =
        sections.map(|(title, items)| format!("{title}:\n  - {}\n\n", items.join("\n  - ")));
    let verdict = format!(
        "{} to migrate: {}, {}.\n",
        if report.is_safe() { "Safe" } else { "NOT safe" },
        counted(report.errors.len() as u64, "error"),
        counted(report.warnings.len() as u64, "warning"),
    );
    sections.chain([verdict]).collect()
}

fn contents(contents: &Contents) -> String {
    format!(
        "The database has {} and {}, at revision {}. The cluster version is {}.",
        size(contents.database_bytes),
        counted(contents.key_versions, "key version"),
        contents.revision,
        contents.cluster_version.as_deref().unwrap_or("unknown"),
    )
}

fn estimate(estimate: &Estimate) -> [String; 3] {
    [
        format!("The conversion takes about {} on an SSD.", counted(estimate.seconds, "second")),
        format!(
            "The member needs up to {} of free disk space, and about {} of memory before clients connect.",
            size(estimate.disk_bytes),
            size(estimate.memory_bytes)
        ),
        format!("The database will have about {}.", size(estimate.database_bytes)),
    ]
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
