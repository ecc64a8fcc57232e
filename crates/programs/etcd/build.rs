//! Tells the programs which commit they are built from, and its date, in `RETCD_BUILD`.
//!
//! The date is the commit's: two builds of one commit are the same to the byte. Without a repository, as in an unpacked
//! archive of the source, the variable is empty, or what the one who builds has given.

use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=RETCD_BUILD");
    let given = std::env::var("RETCD_BUILD").ok();
    let build = given.or_else(of_repository).unwrap_or_default();
    println!("cargo:rustc-env=RETCD_BUILD={build}");
}

/// `8f0b21c3a7, 2026-01-31`
fn of_repository() -> Option<String> {
    // The source may be unpacked within another repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    // Each commit and each checkout of another one adds a line to this file.
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    println!("cargo:rerun-if-changed={log}");
    git(&["log", "-1", "--no-show-signature", "--abbrev=10", "--format=%h, %cs"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
