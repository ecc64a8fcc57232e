//! Differences between two texts, line by line.

use std::time::{Duration, Instant};

use similar::{Algorithm, DiffTag, capture_diff_slices_deadline};

/// Longer texts are not compared by line, since a line takes more memory than a short one has bytes.
const LINES_MAX: usize = 100_000;
/// For all texts in one pair of values. Lines that are not matched by then are shown as replaced.
pub(super) const TIME_MAX: Duration = Duration::from_secs(1);

pub(super) fn are_few(text: &str) -> bool {
    text.lines().nth(LINES_MAX).is_none()
}

/// The removed and added lines, each after its sign and the `gap`.
pub(super) fn between(old: &str, new: &str, gap: &str, deadline: Instant) -> Vec<String> {
    let (old, new): (Vec<&str>, Vec<&str>) = (old.lines().collect(), new.lines().collect());
    let mut lines = Vec::new();
    for change in capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(deadline)) {
        if change.tag() != DiffTag::Equal {
            lines.extend(old[change.old_range()].iter().map(|line| format!("-{gap}{line}")));
            lines.extend(new[change.new_range()].iter().map(|line| format!("+{gap}{line}")));
        }
    }
    lines
}
