//! Differences between two texts, line by line.

/// Longer texts are not compared by line, since a line takes more memory than a short one has bytes.
const LINES_MAX: usize = 100_000;
/// Cells that the tables of one comparison may have together. Texts that would need more are shown as replaced.
pub(super) const CELLS_MAX: usize = 4_000_000;

pub(super) fn are_few(text: &str) -> bool {
    text.lines().nth(LINES_MAX).is_none()
}

/// The removed and added lines, each after its sign and the `gap`. `cells` is what is left of [`CELLS_MAX`].
pub(super) fn between(old: &str, new: &str, gap: &str, cells: &mut usize) -> Vec<String> {
    let (old, new): (Vec<&str>, Vec<&str>) = (old.lines().collect(), new.lines().collect());
    let start = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
    let (old, new) = (&old[start..], &new[start..]);
    let end = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
    let (old, new) = (&old[..old.len() - end], &new[..new.len() - end]);
    fewest(old, new, gap, cells)
}

/// The fewest changes from one list of lines to the other: keeps a longest common subsequence.
fn fewest(old: &[&str], new: &[&str], gap: &str, cells: &mut usize) -> Vec<String> {
    let removed = |line: &&str| format!("-{gap}{line}");
    let added = |line: &&str| format!("+{gap}{line}");
    let width = new.len() + 1;
    let Some(left) = cells.checked_sub((old.len() + 1).saturating_mul(width)) else {
        return old.iter().map(removed).chain(new.iter().map(added)).collect();
    };
    *cells = left;
    // common[i * width + j]: how many lines old[i..] and new[j..] can have in common.
    let mut common = vec![0_u32; (old.len() + 1) * width];
    for i in (0..old.len()).rev() {
        for j in (0..new.len()).rev() {
            common[i * width + j] = if old[i] == new[j] {
                common[(i + 1) * width + j + 1] + 1
            } else {
                common[(i + 1) * width + j].max(common[i * width + j + 1])
            };
        }
    }
    let (mut i, mut j, mut lines) = (0, 0, Vec::new());
    while i < old.len() || j < new.len() {
        if i < old.len() && j < new.len() && old[i] == new[j] {
            (i, j) = (i + 1, j + 1);
        } else if j == new.len()
            || i < old.len() && common[(i + 1) * width + j] >= common[i * width + j + 1]
        {
            lines.push(removed(&old[i]));
            i += 1;
        } else {
            lines.push(added(&new[j]));
            j += 1;
        }
    }
    lines
}
