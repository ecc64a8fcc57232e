//! Doctests that would never run. Crates without any set `doctest = false`, to save a rustdoc run.

use crate::{Finding, Tree};

/// The words after a code fence with which rustdoc still takes the block for Rust.
const RUST_FENCES: [&str; 5] = ["", "rust", "no_run", "should_panic", "compile_fail"];

/// Rust code blocks and included pages in the documentation of crates with `doctest = false`.
pub fn disabled(tree: &Tree) -> Vec<Finding> {
    let crates: Vec<_> = (tree.texts.iter())
        .filter_map(|file| Some((file.path.strip_suffix("/Cargo.toml")?, &file.text)))
        .filter_map(|(dir, manifest)| manifest.contains("doctest = false").then_some(dir))
        .collect();
    let mut findings = Vec::new();
    for file in &tree.texts {
        let Some(dir) = file.crate_of_source().filter(|dir| crates.contains(dir)) else { continue };
        let lines = || (1..).zip(file.text.lines().map(str::trim_start));
        let fences = lines().filter_map(|(number, line)| Some((number, fence(line)?)));
        let blocks = fences.step_by(2).filter(|(_, word)| RUST_FENCES.contains(word));
        let pages =
            lines().filter(|(_, line)| line.starts_with('#') && line.contains("[doc = include"));
        findings.extend(blocks.chain(pages).map(|(line, _)| Finding {
            path: file.path.clone(),
            line,
            advice: format!("remove `doctest = false` from {dir}/Cargo.toml"),
        }));
    }
    findings
}

/// The first word after the backquotes, if the line is a code fence in a doc comment.
fn fence(line: &str) -> Option<&str> {
    let text = line.strip_prefix("///").or_else(|| line.strip_prefix("//!"))?;
    text.trim().strip_prefix("```")?.split(',').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rust_blocks_of_crates_without_doctests_are_found() {
        let source = "//! ```text\n//! ```\n/// ```\n/// ```\n  /// ```rust,no_run\n  /// ```\n";
        let tree = Tree::of(&[
            ("crates/a/Cargo.toml", "[lib]\ndoctest = false\n"),
            ("crates/a/src/lib.rs", source),
            ("crates/b/Cargo.toml", ""),
            ("crates/b/src/lib.rs", source),
        ]);
        let findings = disabled(&tree);
        let places: Vec<_> = findings.iter().map(|it| (it.path.as_str(), it.line)).collect();
        assert_eq!(places, [("crates/a/src/lib.rs", 3), ("crates/a/src/lib.rs", 5)]);
    }
}
