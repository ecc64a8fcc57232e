//! Log lines on stderr, as JSON in the layout of etcd's logger.

use std::time::SystemTime;

use retcd_go_format::{json, time};

pub(crate) fn unknown_environment(variable: &str) {
    line("warn", "unrecognized environment variable", &[("environment-variable", variable)]);
}

pub(crate) fn bad_environment(variable: &str, error: &str) {
    line(
        "warn",
        "ignoring environment variable",
        &[("environment-variable", variable), ("error", error)],
    );
}

pub(crate) fn shadowed_environment(variable: &str) {
    let message = "conflicting environment variable is shadowed by corresponding command-line flag \
                   (either unset environment variable or disable flag))";
    line("fatal", message, &[("environment-variable", variable)]);
}

/// No endpoint could be reached before the time ran out.
pub(crate) fn retry(last_attempt: &retcd_client::Interruption) {
    eprintln!("{}", retry_line(last_attempt));
}

pub(crate) fn retry_line(last_attempt: &retcd_client::Interruption) -> String {
    let error = format!(
        "rpc error: code = DeadlineExceeded desc = latest balancer error: last connection error: {last_attempt}"
    );
    text(
        "warn",
        "retrying of unary invoker failed",
        &[("logger", "etcd-client"), ("error", &error)],
    )
}

/// A step of a long command.
pub(crate) fn info(message: &str, fields: &[(&str, &str)]) {
    line("info", message, fields);
}

pub(crate) fn warn(message: &str, fields: &[(&str, &str)]) {
    line("warn", message, fields);
}

fn line(level: &str, message: &str, fields: &[(&str, &str)]) {
    eprintln!("{}", text(level, message, fields));
}

fn text(level: &str, message: &str, fields: &[(&str, &str)]) -> String {
    let now = time::format_for_log(&time::local(SystemTime::now())).to_string();
    json::object(|object| {
        object.string("level", level);
        object.string("ts", &now);
        object.string("msg", message);
        for (name, value) in fields {
            object.string(name, value);
        }
    })
}
