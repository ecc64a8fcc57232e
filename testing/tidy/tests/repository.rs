//! The rules, applied to this repository.

use std::sync::LazyLock;

use retcd_tidy::{
    Finding, Tree, callers, cycles, doctests, error_texts, layers, manual, references, size,
    vocabulary,
};

static TREE: LazyLock<Tree> =
    LazyLock::new(|| Tree::of_repository().expect("the repository can be read"));

/// Beginnings of paths whose words stay, with the reason.
const OTHER_WORDS: &[(&str, &str)] = &[
    ("crates/transport/console/dist/", "built from `web/`, with the licences of libraries"),
    ("testing/system/tests/data/", "a user in the kept data directories has such a name"),
    ("testing/tidy/src/vocabulary.rs", "it lists the words"),
];

#[test]
fn documents_name_what_exists() {
    let mut documents = vec!["ARCHITECTURE.md", "CONTRIBUTING.md"];
    let paths = TREE.texts.iter().map(|file| file.path.as_str());
    documents.extend(paths.filter(|path| path.starts_with("docs/internals/decisions/")));
    check("code in backquotes exists", references::missing_names(&TREE, &documents));
}

#[test]
fn the_architecture_names_all_crates() {
    check("every crate has a row", references::unnamed_crates(&TREE, "ARCHITECTURE.md"));
}

#[test]
fn links_of_documents_lead_somewhere() {
    check("links have targets", references::broken_links(&TREE));
}

#[test]
fn the_contents_list_every_page() {
    check("every page is in the table of contents", manual::unlisted_pages(&TREE));
}

#[test]
fn the_manual_is_short() {
    let mut findings = manual::long_pages(&TREE, 1_200);
    // This page covers a whole library.
    findings.retain(|finding| finding.path != "docs/develop/client.md");
    check("no page is too long", findings);
}

#[test]
fn error_messages_stand_in_one_place() {
    check("an error message has one definition", error_texts::repeated(&TREE));
}

#[test]
fn concepts_have_the_words_of_the_field() {
    let mut findings = vocabulary::replaced_words(&TREE);
    findings
        .retain(|finding| !OTHER_WORDS.iter().any(|(start, _)| finding.path.starts_with(start)));
    check("one word for one concept", findings);
}

#[test]
fn public_items_have_callers() {
    check(
        "no public item without a caller",
        callers::missing(&TREE, &["api", "client", "embed", "protobuf-build"]),
    );
}

#[test]
fn crates_are_small_enough() {
    check("no crate is too large", size::large_crates(&TREE, 25_000));
}

#[test]
fn crates_depend_only_on_their_own_layer_and_lower_ones() {
    check("dependencies point down", layers::upward_dependencies(&TREE));
}

#[test]
fn the_modules_of_the_server_and_the_state_machine_form_no_cycle() {
    for directory in ["crates/member/server/src/", "crates/core/state-machine/src/"] {
        check("imports point down", cycles::among_modules(&TREE, directory));
    }
}

#[test]
fn all_doctests_run() {
    check("a crate with `doctest = false` has no doctests", doctests::disabled(&TREE));
}

fn check(rule: &str, mut findings: Vec<Finding>) {
    findings.sort();
    let lines: Vec<_> = findings.iter().map(|finding| format!("  {finding}\n")).collect();
    assert!(
        lines.is_empty(),
        "{} places break the rule \"{rule}\":\n{}",
        lines.len(),
        lines.concat()
    );
}
