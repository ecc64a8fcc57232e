//! The programs in the documents: those of the cookbook are the examples, and all can be pasted as they stand.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The pages of the cookbook, but for the one that the crate `retcd` tests.
fn cookbook() -> impl Iterator<Item = PathBuf> {
    let pages = std::fs::read_dir(root().join("docs/develop/cookbook")).unwrap();
    pages.map(|page| page.unwrap().path()).filter(|path| !path.ends_with("tests.md"))
}

/// The Rust code of a page.
fn programs(page: &str) -> Vec<&str> {
    let blocks = page.split("\n```rust").skip(1);
    blocks.map(|block| block.split_once('\n').unwrap().1.split("```").next().unwrap()).collect()
}

/// `UPDATE_DOCS=1` copies the examples into the pages.
#[test]
fn the_cookbook_shows_the_examples() {
    let mut pages = 0;
    for path in cookbook() {
        let page = std::fs::read_to_string(&path).unwrap();
        let [shown] = programs(&page)[..] else {
            assert!(path.ends_with("README.md"), "{} needs a program", path.display());
            continue;
        };
        let example = page.split('`').find(|text| text.strip_suffix(".rs").is_some()).unwrap();
        let source = root().join("crates/client/examples").join(example);
        let source = std::fs::read_to_string(source).unwrap();
        // Without the lines for the reader of the file and for the linter.
        let program = &source[source.find("\nuse ").unwrap() + 1..];
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(&path, page.replace(shown, program)).unwrap();
        } else {
            assert!(shown == program, "{}: run the tests with UPDATE_DOCS=1", path.display());
        }
        pages += 1;
    }
    assert_eq!(pages, 7);
}

#[test]
fn programs_need_no_more_than_the_dependencies_that_are_shown() {
    let mut count = 0;
    for path in cookbook().chain([root().join("docs/develop/client.md")]) {
        let page = std::fs::read_to_string(&path).unwrap();
        for program in programs(&page) {
            assert!(program.contains("async fn main()"), "no whole program:\n{program}");
            for line in program.lines() {
                assert!(!line.starts_with("# "), "a hidden line is visible to others: {line}");
                let used = line.strip_prefix("use ").and_then(|path| path.split("::").next());
                let is_there =
                    used.is_none_or(|used| ["std", "tokio", "retcd_client"].contains(&used));
                assert!(is_there, "{}: {line}", path.display());
            }
            count += 1;
        }
    }
    assert!(count > 15, "{count} programs were found");
}
