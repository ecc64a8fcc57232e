//! How large a crate may become before it is several.

use std::collections::BTreeMap;

use crate::{Finding, Tree};

/// Crates with more than `lines_max` lines of Rust below their `src`.
pub fn large_crates(tree: &Tree, lines_max: usize) -> Vec<Finding> {
    let mut lines: BTreeMap<&str, usize> = BTreeMap::new();
    for file in &tree.texts {
        if let Some(name) = file.crate_of_source() {
            *lines.entry(name).or_default() += file.text.lines().count();
        }
    }
    let large = lines.into_iter().filter(|&(_, lines)| lines > lines_max);
    let finding = |(name, lines)| Finding {
        path: format!("{name}/src"),
        line: 1,
        advice: format!(
            "{lines} lines are more than {lines_max}: move a part that others need not know into a crate of its own"
        ),
    };
    large.map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sources_count() {
        let tree = Tree::of(&[
            ("crates/a/src/lib.rs", "1\n2\n"),
            ("crates/a/src/b/mod.rs", "3\n"),
            ("crates/a/tests/c.rs", "4\n"),
            ("crates/d/src/lib.rs", "1\n2\n"),
        ]);
        assert_eq!(large_crates(&tree, 3), []);
        let paths: Vec<_> =
            large_crates(&tree, 2).into_iter().map(|finding| finding.path).collect();
        assert_eq!(paths, ["crates/a/src"]);
    }
}
