//! Rules that the compiler does not know, checked by reading the repository as text. `tests/repository.rs` applies them.
//!
//! A rule is a function from the [`Tree`] to its [`Finding`]s. It knows nothing of exceptions: these stand in the test, each
//! with its reason.

use std::fmt;

pub mod callers;
pub mod cycles;
pub mod doctests;
pub mod error_texts;
pub mod layers;
pub mod manual;
pub mod references;
mod shipped;
pub mod size;
mod tokens;
mod tree;
pub mod vocabulary;

pub use tree::{TextFile, Tree};

/// A place that breaks a rule, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub path: String,
    /// Counted from 1.
    pub line: usize,
    pub advice: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path, self.line, self.advice)
    }
}
