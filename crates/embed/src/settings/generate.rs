//! Writes `table.rs` from the flags of the program.

use std::fmt::Write;

use retcd_config::ValueType;
use retcd_config::flags::{FLAGS, Flag};

use crate::config::OF_THE_PROCESS;

/// They have methods in `config.rs`.
const BY_HAND: &[&str] = &[
    "auto-compaction-mode",
    "auto-compaction-retention",
    "data-dir",
    "feature-gates",
    "initial-cluster",
];
/// They have only one value that does anything.
const WITHOUT_CHOICE: &[&str] = &["discovery-fallback", "v2-deprecation"];

fn has_method(flag: &Flag) -> bool {
    let is_listed = [OF_THE_PROCESS, BY_HAND, WITHOUT_CHOICE].concat().contains(&flag.name);
    !is_listed && !flag.help().starts_with("accepted and ignored")
}

/// The kind for the macro `setting`.
fn kind(flag: &Flag) -> &'static str {
    match (flag.name, flag.kind) {
        ("heartbeat-interval" | "election-timeout", _) => "duration in 1_000_000",
        ("auth-token-ttl", _) => "duration in 1_000_000_000",
        ("initial-cluster-state", _) => "choice ClusterState",
        ("console", _) => "choice Console",
        ("metrics", _) => "choice Metrics",
        ("tls-min-version" | "tls-max-version", _) => "choice TlsVersion",
        ("access-log" | "discovery-cacert" | "discovery-cert" | "discovery-key", _) => "path",
        (name, ValueType::Text) if name.ends_with("-file") || name.ends_with("-dir") => "path",
        (_, ValueType::Text) => "text",
        (_, ValueType::Bool) => "bool",
        (_, ValueType::Int) => "i64",
        (_, ValueType::Uint) => "u64",
        (_, ValueType::Uint32) => "u32",
        (_, ValueType::Duration) => "duration",
        (_, ValueType::List | ValueType::Urls) => "list",
        (name, ValueType::OneOf(_) | ValueType::OneOfQuoted(_) | ValueType::Gates) => {
            panic!("--{name} needs a type")
        }
    }
}

fn documentation(flag: &Flag) -> String {
    let help = flag.help().replace('<', "\\<").replace('[', "\\[").replace('*', "\\*");
    // The URLs of the program's defaults are not opened here.
    let has_default = !flag.default.is_empty() && flag.kind != ValueType::Urls;
    let default =
        if has_default { format!(" Default: `{}`.", flag.default) } else { String::new() };
    format!("`--{}`: {help}.{default}", flag.name)
}

#[test]
fn the_table_has_every_flag() {
    let mut table = "// Written by a test of generate.rs.\nsettings! {\n".to_owned();
    for flag in FLAGS.iter().filter(|flag| has_method(flag)) {
        let (method, name) = (flag.name.replace('-', "_"), flag.name);
        writeln!(
            table,
            "    /// {}\n    {method}({}) = {name:?};",
            documentation(flag),
            kind(flag)
        )
        .unwrap();
    }
    table.push_str("}\n");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/src/settings/table.rs"), table)
            .unwrap();
    } else {
        assert!(table == include_str!("table.rs"), "run the tests with UPDATE_DOCS=1");
    }
}
