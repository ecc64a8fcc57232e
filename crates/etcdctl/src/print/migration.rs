//! The notes of `endpoint status` on a migration from etcd: the rollback state, and the report of a shadow member.

use std::collections::BTreeMap;
use std::fmt::Write;

use retcd_api::retcdpb::{ComparedMember, ShadowReport};
use retcd_command_line::table;
use retcd_go_format::size;

use super::EndpointStatus;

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
        let _ = writeln!(text, "{}: {}", printable(&endpoints.join(", ")), printable(summary));
    }
    text
}

fn shadow(endpoint: &str, report: &ShadowReport) -> String {
    let rows: Vec<_> = report.members.iter().map(row).collect();
    let table = table::draw(&["MEMBER", "ID", "KEYS", "CPU", "MEMORY", "DB SIZE"], &rows);
    let mut text =
        format!("{} is a shadow. {}\n{table}", printable(endpoint), printable(&report.summary));
    for member in report.members.iter().filter(|member| !member.metrics_error.is_empty()) {
        let (name, error) = (printable(&member.name), printable(&member.metrics_error));
        let _ = writeln!(text, "The shadow cannot read the metrics of {name}: {error}");
    }
    text
}

fn row(member: &ComparedMember) -> [String; 6] {
    let known = |text| if member.database_bytes > 0 { text } else { "-".to_owned() };
    [
        printable(&member.name),
        format!("{:x}", member.member),
        printable(&member.result),
        known(format!("{:.1}%", 100.0 * member.cpu_cores)),
        known(size::format(member.memory_bytes)),
        known(size::format(member.database_bytes)),
    ]
}

fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}
