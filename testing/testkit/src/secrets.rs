//! Searches files for what must not be readable in them.

use std::path::Path;
use std::process::Command;

/// The files below a directory that have one of these texts.
///
/// # Panics
/// `grep` cannot be run.
pub fn files_with(dir: &Path, texts: &[&str]) -> Vec<String> {
    let mut grep = Command::new("grep");
    grep.env("LC_ALL", "C")
        .args(["-r", "-l", "-a", "-F"])
        .args(texts.iter().flat_map(|text| ["-e", text]));
    assert!(dir.is_dir(), "{} is there", dir.display());
    let found = grep.arg(dir).output().expect("grep can be run").stdout;
    String::from_utf8_lossy(&found).lines().map(str::to_owned).collect()
}
