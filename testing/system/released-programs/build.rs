//! Copies the Rust programs of the last release from the Git history into `OUT_DIR`.
//!
//! `programs.rs` has a module for each program, and the table `PROGRAMS`. `tests.rs` has the
//! documents' code blocks that are tests. Without the release's commit, both are empty.

use std::error::Error;
use std::fmt::Write;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

#[path = "../tests/system/last_release/intended.rs"]
mod intended;

const RELEASE: &str = "../../packaging/last-release";
const EXAMPLES: &str = "crates/api/examples crates/client/examples crates/embed/examples";
const PAGES: &str =
    "crates/api/README.md crates/client/README.md crates/embed/README.md docs/develop";
const NO_LINTS: &str = r#"#[allow(warnings, clippy::all, reason = "released code")]"#;
/// Appended to each program, whose `main` is private.
const ENTRY_POINT: &str =
    "\npub(super) const RUN: super::Run = || std::process::Termination::report(main());\n";

/// An example is named by its file's stem, and a code block by `page.md: Heading`.
struct Program {
    name: String,
    source: String,
}

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={RELEASE}");
    if env::var_os("CARGO_FEATURE_SYSTEM").is_none() {
        return Ok(());
    }
    let commit = fs::read_to_string(RELEASE)?.trim().to_owned();
    let programs = if git(&["cat-file", "-e", &commit]).is_ok() {
        programs(&commit)?
    } else {
        // A file that does not exist makes Cargo try again in the next build.
        println!("cargo::rerun-if-changed=missing-history");
        Vec::new()
    };

    let out = env::var("OUT_DIR")?;
    let (mut modules, mut table, mut tests) = (String::new(), String::new(), String::new());
    for (number, Program { name, mut source }) in programs.into_iter().enumerate() {
        let words = name.to_lowercase().replace(|letter: char| !letter.is_alphanumeric(), "_");
        let module = format!("{words}_{number}");
        let is_test = source.contains("test]") && !source.contains("fn main(");
        if !is_test {
            source += ENTRY_POINT;
            writeln!(table, "({name:?}, {module}::RUN),")?;
        }
        let file = format!("{out}/{module}.rs");
        fs::write(&file, source)?;
        writeln!(
            if is_test { &mut tests } else { &mut modules },
            "{NO_LINTS} #[path = {file:?}] mod {module};"
        )?;
    }
    writeln!(modules, "const PROGRAMS: &[(&str, Run)] = &[\n{table}];")?;
    fs::write(format!("{out}/programs.rs"), modules)?;
    Ok(fs::write(format!("{out}/tests.rs"), tests)?)
}

/// The examples, and the documents' Rust code that is not a copy of an example, without the
/// intended breaks.
fn programs(commit: &str) -> Result<Vec<Program>, Box<dyn Error>> {
    let files = |paths: &str| {
        let list = ["ls-tree", "-r", "--name-only", "--full-tree", commit];
        git(&list.into_iter().chain(paths.split(' ')).collect::<Vec<_>>())
    };
    let read = |path| git(&["show", &format!("{commit}:{path}")]);
    let stem = |path| Path::new(path).file_stem().unwrap_or_default().to_string_lossy();

    let (examples, pages, mut programs) = (files(EXAMPLES)?, files(PAGES)?, Vec::new());
    for path in examples.lines() {
        programs.push(Program { name: stem(path).into_owned(), source: read(path)? });
    }
    for path in pages.lines() {
        let (page, mut heading) = (read(path)?, "");
        let mut lines = page.lines();
        while let Some(line) = lines.next() {
            if line.starts_with('#') {
                heading = line.trim_start_matches(['#', ' ']);
            } else if let Some(language) = line.strip_prefix("```") {
                let code = lines.by_ref().take_while(|line| *line != "```");
                let source: String = code.flat_map(|line| [line, "\n"]).collect();
                let is_copy = programs.iter().any(|program| program.source.ends_with(&source));
                if language.starts_with("rust") && !is_copy {
                    programs
                        .push(Program { name: format!("{}.md: {heading}", stem(path)), source });
                }
            }
        }
    }
    for name in intended::PROGRAMS {
        let at = programs.iter().position(|program| program.name == *name);
        programs.remove(at.ok_or_else(|| format!("remove {name:?} from intended.rs"))?);
    }
    Ok(programs)
}

fn git(args: &[&str]) -> Result<String, Box<dyn Error>> {
    let output = Command::new("git").args(args).output()?;
    if !output.status.success() {
        return Err(format!("git {args:?}: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
