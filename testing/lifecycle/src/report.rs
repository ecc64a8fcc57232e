//! Reports: what one run has done, and which promises the cluster has broken.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::story::Choices;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The setup, and the effects of all steps that were not skipped.
    pub(crate) choices: Choices,
    pub(crate) violations: Vec<Violation>,
    pub(crate) skipped_steps: usize,
    /// Programs and privileges for lack of which the story or some of its steps were skipped.
    pub(crate) lacks: Vec<String>,
}

/// A broken promise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Violation {
    /// What is wrong, in words that are the same in each run. Shrinking preserves them.
    pub(crate) summary: String,
    /// Hosts, numbers and messages.
    pub(crate) detail: String,
    /// The step during or after which it was found.
    pub(crate) step: String,
    /// The number of steps that had begun.
    pub(crate) steps_begun: usize,
    /// The choices of the run until then.
    pub(crate) choices: Choices,
}

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "after `{}`: {}: {}", self.step, self.summary, self.detail)
    }
}
