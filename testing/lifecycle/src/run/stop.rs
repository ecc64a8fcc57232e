//! Reasons why a step or a check does not go on.

use std::fmt::Display;

pub(super) type Outcome<T = ()> = Result<T, Stop>;

#[derive(Debug)]
pub(super) enum Stop {
    /// The step does not apply to the cluster as it is. The story goes on.
    Skipped(String),
    /// The step needs a program or a privilege that is missing. The story goes on.
    Lacks(String),
    /// Not true yet. It becomes a violation when the time to wait for it is over.
    Unmet(Finding),
    /// The story ends with a violation.
    Violated(Finding),
    /// The faults were more than the manual has a remedy for. The story ends without a violation.
    Ended(String),
}

/// A violation, without its place in the story.
#[derive(Debug, Clone)]
pub(super) struct Finding {
    pub(super) summary: String,
    pub(super) detail: String,
}

pub(super) fn finding(summary: impl Display, detail: impl Display) -> Finding {
    Finding { summary: summary.to_string(), detail: detail.to_string() }
}

pub(super) fn unmet(summary: impl Display, detail: impl Display) -> Stop {
    Stop::Unmet(finding(summary, detail))
}

pub(super) fn violated(summary: impl Display, detail: impl Display) -> Stop {
    Stop::Violated(finding(summary, detail))
}

/// Skips the step unless a condition holds.
pub(super) fn require(condition: bool, what: &str) -> Outcome {
    if condition { Ok(()) } else { Err(Stop::Skipped(format!("it needs {what}"))) }
}

/// The summary of all failures to get an answer.
pub(super) const NOT_SERVED: &str = "a member does not serve although it has a quorum";

pub(super) trait Answer<T> {
    /// Treats the error of a call as something that may pass.
    fn or_unmet(self, call: impl Display) -> Outcome<T>;
}

impl<T> Answer<T> for Result<T, retcd_client::Error> {
    fn or_unmet(self, call: impl Display) -> Outcome<T> {
        self.map_err(|error| unmet(NOT_SERVED, format_args!("{call}: {error}")))
    }
}
