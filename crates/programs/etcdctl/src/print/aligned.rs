//! Tables without borders, aligned to the left.

use super::color::{Line, Style};

/// Spaces between two columns.
const GAP: usize = 2;

/// Cells beyond those of `header` are left out.
pub(crate) fn table(header: &[&str], rows: &[Vec<Line>]) -> Vec<Line> {
    let header: Vec<Line> = header.iter().map(|name| Line::new(Style::Heading, name)).collect();
    let all = || std::iter::once(&header).chain(rows);
    let mut lines = vec![Line::default(); 1 + rows.len()];
    for column in 0..header.len() {
        let start = lines.iter().map(Line::width).max().unwrap_or(0) + GAP * column.min(1);
        for (line, row) in lines.iter_mut().zip(all()) {
            if let Some(cell) = row.get(column) {
                *line = std::mem::take(line).padded(start).and(cell.clone());
            }
        }
    }
    lines
}
