//! The reference keeps the last release's flags, metrics, commands, exit codes, routes and fields.
//!
//! Other tests generate these files from the code. Descriptions may change, and rows may be added.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use retcd_testkit::skip_without;
use serde_json::Value;

use super::intended::ROWS;

const FILES: [&str; 5] = [
    "reference/configuration.md",
    "reference/metrics.md",
    "reference/etcdctl.md",
    "reference/etcdutl.md",
    "openapi.json",
];

#[test]
fn the_reference_keeps_its_rows() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let commit = std::fs::read_to_string(root.join("packaging/last-release")).unwrap();
    let mut lost = BTreeSet::new();
    for file in FILES {
        let object = format!("{}:docs/{file}", commit.trim());
        let old = Command::new("git").current_dir(&root).args(["show", &object]).output().unwrap();
        if !old.status.success() {
            return skip_without("the last release in the Git history");
        }
        let new = std::fs::read_to_string(root.join("docs").join(file)).unwrap();
        let name = file.trim_start_matches("reference/");
        let [old, new] = [String::from_utf8(old.stdout).unwrap(), new].map(|it| rows(name, &it));
        assert!(old.len() > 20, "{file} has only these rows: {old:?}");
        lost.extend(old.difference(&new).map(|row| format!("{name}: {row}")));
    }
    for start in ROWS {
        assert!(lost.extract_if(.., |row| row.starts_with(start)).count() > 0, "{start} is kept");
    }
    assert!(lost.is_empty(), "these rows are lost, and not in intended.rs: {lost:#?}");
}

fn rows(name: &str, text: &str) -> BTreeSet<String> {
    let mut rows = BTreeSet::new();
    if name == "openapi.json" {
        add_leaves("", &serde_json::from_str(text).unwrap(), &mut rows);
        return rows;
    }
    let is_of_program = name.starts_with("etcd");
    let generated = text.split_once("<!-- the rest is written by a test").map_or(text, |it| it.1);
    let mut command = "";
    for line in generated.lines() {
        if let Some(name) = line.strip_prefix("### ").filter(|_| is_of_program) {
            command = name;
            rows.insert(command.to_owned());
        } else if let Some(row) = line.strip_prefix("| ").and_then(|it| it.strip_suffix(" |")) {
            // The last cell is the description.
            let (cells, _) = row.rsplit_once(" | ").unwrap_or_default();
            rows.insert(format!("{command} {cells}").trim_start().to_owned());
        }
    }
    rows
}

/// Adds each value of an API description with its path, except for prose.
fn add_leaves(path: &str, value: &Value, rows: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let is_prose = value.is_string() && ["description", "summary"].contains(&&**name);
                if !is_prose && name != "info" {
                    add_leaves(&format!("{path} {name}"), value, rows);
                }
            }
        }
        Value::Array(values) => values.iter().for_each(|value| add_leaves(path, value, rows)),
        leaf => drop(rows.insert(format!("{} = {leaf}", path.trim_start()))),
    }
}
