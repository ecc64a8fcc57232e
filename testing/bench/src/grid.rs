//! Tables as text or Markdown. The first line is the heading. Two columns of labels are followed by
//! columns of numbers.

const LABEL_COLUMNS: usize = 2;

pub(crate) fn aligned(grid: &[Vec<String>]) -> Vec<String> {
    let pad = |(column, text): (usize, &String)| {
        let width = grid.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
        if column < LABEL_COLUMNS { format!("{text:<width$}") } else { format!("{text:>width$}") }
    };
    let line = |line: &Vec<_>| line.iter().enumerate().map(pad).collect::<Vec<_>>().join("  ");
    grid.iter().map(line).collect()
}

pub(crate) fn markdown(grid: &[Vec<String>]) -> Vec<String> {
    let mut lines: Vec<_> = grid.iter().map(|line| format!("| {} |", line.join(" | "))).collect();
    let numbers = "--:|".repeat(grid[0].len() - LABEL_COLUMNS);
    lines.insert(1, format!("|{}{numbers}", "---|".repeat(LABEL_COLUMNS)));
    lines
}
