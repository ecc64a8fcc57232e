//! Writes log lines to stderr in the layout of etcd's console logger: time, level, message and fields, separated by
//! tabs.

use std::time::SystemTime;

use retcd_go_format::{json, time};

pub(crate) fn info(message: &str, fields: &[(&str, &str)]) {
    if !retcd_command_line::is_terminal_reserved() {
        line("info", message, fields);
    }
}

pub(crate) fn warn(message: &str, fields: &[(&str, &str)]) {
    line("warn", message, fields);
}

pub(crate) fn error(message: &str, fields: &[(&str, &str)]) {
    line("error", message, fields);
}

fn line(level: &str, message: &str, fields: &[(&str, &str)]) {
    let now = time::format_seconds(&time::local(SystemTime::now())).to_string();
    let field =
        |(name, value): &(&str, &str)| format!("{}: {}", json::text(name), json::text(value));
    let fields: Vec<String> = fields.iter().map(field).collect();
    let suffix =
        if fields.is_empty() { String::new() } else { format!("\t{{{}}}", fields.join(", ")) };
    retcd_command_line::write_err(format!("{now}\t{level}\t{message}{suffix}\n").as_bytes());
}
