//! The judge: TLC with `model/Trace.tla`.

use std::io::{BufWriter, Write as _};
use std::path::PathBuf;
use std::process::Command;

use retcd_sim::model::Line;
use retcd_testkit::skip_without;

use crate::fixture::from_environment;

const TLC: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sim/model/tlc.sh");
/// The script's exit code when a program is missing, or a download fails.
const MISSING: i32 = 77;
/// Lines before a refused one that are shown with it.
const CONTEXT_LINES: usize = 25;

/// Where the model could not follow a trace.
pub(crate) struct Refusal {
    /// Counted from 0.
    pub(crate) line: usize,
    /// What the model knows of the line's member.
    state: String,
}

impl Refusal {
    /// The refused line with those before it.
    pub(crate) fn describe(&self, trace: &[Line]) -> String {
        let shown = &trace[self.line.saturating_sub(CONTEXT_LINES)..=self.line];
        let shown: Vec<_> = shown.iter().map(json).collect();
        let (line, state) = (self.line + 1, &self.state);
        format!("{}\nthis line, number {line}, is refused; the model has {state}", shown.join("\n"))
    }
}

pub(crate) fn json(line: &Line) -> String {
    serde_json::to_string(line).unwrap()
}

/// Gets TLC and etcd's model. Without them the tests are skipped, unless the variable `CI` is set.
pub(crate) fn is_available() -> bool {
    let output = Command::new(TLC).output().unwrap();
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(MISSING), "{error}");
        skip_without(format_args!("TLC and etcd's model of Raft: {}", error.trim()));
    }
    output.status.success()
}

/// Visits all states of a module, within the bounds of its `.cfg` file.
pub(crate) fn check_module(name: &str) {
    let output = Command::new(TLC).arg(name).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains("No error has been found"), "{said}");
}

/// Judges traces in one run of TLC. `None` stands for an accepted one.
pub(crate) fn judge(traces: &[Vec<Line>]) -> Vec<Option<Refusal>> {
    if traces.is_empty() {
        return Vec::new();
    }
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("traces.ndjson");
    let mut file = BufWriter::new(std::fs::File::create(&path).unwrap());
    for line in traces.iter().flatten() {
        writeln!(file, "{}", json(line)).unwrap();
    }
    file.flush().unwrap();
    if let Some(dir) = from_environment::<PathBuf>("MODEL_KEEP") {
        std::fs::copy(&path, dir.join("traces.ndjson")).unwrap();
    }
    let output = Command::new(TLC).arg("Trace").current_dir(&scratch).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{said}{}", String::from_utf8_lossy(&output.stderr));

    let verdicts: Vec<_> = said.lines().filter_map(verdict).collect();
    let mut first = 0;
    let results = traces.iter().map(|trace| {
        let lines = first..first + trace.len();
        first = lines.end;
        let mut own = verdicts.iter().filter(|(line, _)| lines.contains(line));
        let (Some((line, state)), None) = (own.next(), own.next()) else {
            panic!("not one verdict for lines {lines:?}:\n{said}");
        };
        assert!(state.is_some() || line + 1 == lines.end, "accepted before its end:\n{said}");
        state.clone().map(|state| Refusal { line: line - lines.start, state })
    });
    results.collect()
}

/// Reads `<<"accepted", 7>>` and `<<"refused", 7, "state">>`. Returns the line of the file, from 0.
fn verdict(text: &str) -> Option<(usize, Option<String>)> {
    let mut parts = text.strip_prefix("<<")?.strip_suffix(">>")?.splitn(3, ", ");
    let (word, line) = (parts.next()?, parts.next()?.parse::<usize>().ok()?);
    let state = parts.next().unwrap_or_default().replace(['"', '\\'], "");
    Some((line - 1, (word != "\"accepted\"").then_some(state)))
}
