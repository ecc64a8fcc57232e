//! Documents that tests generate from the code: a test fails when one is outdated, and with `UPDATE_DOCS=1` writes it.

use std::path::{Path, PathBuf};

/// Checks or writes the file `docs/<name>`.
///
/// # Panics
/// The file is outdated.
pub fn generated_document(name: &str, text: &str) {
    let path = docs().join(name);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, text).expect("documents can be written");
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(written == text, "{name} is outdated; run the tests with UPDATE_DOCS=1");
}

/// Checks or writes what follows the line `mark` in `docs/<name>`; the text above it is written by hand.
///
/// # Panics
/// The text is outdated, or the mark is missing.
pub fn generated_end(name: &str, mark: &str, text: &str) {
    let document = std::fs::read_to_string(docs().join(name)).expect("the document exists");
    let (head, _) = document.split_once(mark).expect("the mark stands in the document");
    generated_document(name, &format!("{head}{mark}{text}"));
}

/// Checks or writes all man pages of a program, each by the name of its page.
///
/// # Panics
/// A page is outdated, or describes a command that does not exist.
pub fn generated_man_pages(program: &str, pages: &[(String, String)]) {
    for (page, text) in pages {
        generated_document(&format!("man/{page}.1"), text);
    }
    for entry in std::fs::read_dir(docs().join("man")).expect("there are man pages") {
        let path = entry.expect("the directory can be read").path();
        let page = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let is_ours = page.split('-').next() == Some(program);
        assert!(!is_ours || pages.iter().any(|(known, _)| *known == page), "{page}: no command");
    }
}

fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs")
}
