//! The notes of `endpoint status` on a migration from etcd: the rollback state, and the report of a shadow member.

use std::collections::BTreeMap;
use std::fmt::Write;

use retcd_api::retcdpb::{ComparedMember, ShadowReport};
use retcd_command_line::table;
use retcd_go_format::size;

use super::{EndpointStatus, without_controls};

/// Outside a migration, only a terminal gets the rollback state.
pub(crate) fn notes(all: &[EndpointStatus], is_terminal: bool) -> String {
    let mut text = String::new();
    let mut rollbacks = BTreeMap::<&str, Vec<&str>>::new();
    for status in all {
        let rollback = status.migration.rollback.as_ref();
        if let Some(rollback) = rollback
            .filter(|it| is_terminal || it.is_held || it.etcd_version != retcd_api::API_VERSION)
        {
            rollbacks.entry(&rollback.summary).or_default().push(&status.endpoint);
        }
        if let Some(report) = &status.migration.shadow {
            text += &shadow(&status.endpoint, report);
        }
    }
    for (summary, endpoints) in rollbacks {
        let _ = writeln!(
            text,
            "{}: {}",
            without_controls(&endpoints.join(", ")),
            without_controls(summary)
        );
    }
    text
}

fn shadow(endpoint: &str, report: &ShadowReport) -> String {
    let rows: Vec<_> = report.members.iter().map(row).collect();
    let table =
        table::draw(&["MEMBER", "ID", "KEYS", "HASH PERIOD", "CPU", "MEMORY", "DB SIZE"], &rows);
    let mut text = format!(
        "{} is a shadow. {}\n{table}",
        without_controls(endpoint),
        without_controls(&report.summary)
    );
    for member in &report.members {
        for (problem, error) in [
            ("compares only hashes, because it cannot watch all keys", &member.watch_error),
            ("cannot read the metrics", &member.metrics_error),
        ] {
            if !error.is_empty() {
                text +=
                    &without_controls(&format!("The shadow {problem} of {}: {error}", member.name));
                text.push('\n');
            }
        }
    }
    text
}

fn row(member: &ComparedMember) -> [String; 7] {
    let known = |text| if member.database_bytes > 0 { text } else { "-".to_owned() };
    [
        without_controls(&member.name),
        format!("{:x}", member.member),
        without_controls(&member.result),
        match member.hash_period_seconds {
            0 => "-".to_owned(),
            seconds => format!("{seconds} s"),
        },
        known(format!("{:.1}%", 100.0 * member.cpu_cores)),
        known(size::format(member.memory_bytes)),
        known(size::format(member.database_bytes)),
    ]
}
