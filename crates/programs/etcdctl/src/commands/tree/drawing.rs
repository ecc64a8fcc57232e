//! The lines of the tree: the largest names under each prefix, and then the sum of the others.

use std::cmp::Reverse;

use super::Layout;
use super::scan::{Rank, Row, Total};
use crate::print::color::{Line, Style};
use crate::print::{printable, size};

/// The most lines of a tree with the default depth.
const LINES_MAX: usize = 100;
/// The greatest default depth of a tree whose rows do not fit in memory at once.
const LARGE_TREE_DEPTH: usize = 2;

pub(super) struct Drawing<'a> {
    layout: Layout<'a>,
    /// The width of the terminal, to which lines are cut.
    columns: Option<usize>,
    cut_lines: usize,
    /// The last row that was drawn, and its ancestors.
    path: Vec<Parent>,
}

struct Parent {
    /// Of its children.
    indent: String,
    children: usize,
    rank_min: Rank,
    seen: usize,
    omitted: Total,
}

impl<'a> Drawing<'a> {
    pub(super) fn new(layout: Layout<'a>, columns: Option<usize>) -> Self {
        Drawing { layout, columns, cut_lines: 0, path: Vec::new() }
    }

    /// Limits the depth to the levels that fit in [`LINES_MAX`], but shows at least one.
    pub(super) fn fit_depth(&mut self, rows: &[Row], has_all_rows: bool) {
        let is_too_long = |depth| {
            let mut trial = Drawing::new(Layout { depth, ..self.layout }, self.columns);
            let lines = rows.iter().flat_map(|row| trial.add(row)).take(LINES_MAX + 1).count();
            lines + trial.finish().len() > LINES_MAX
        };
        let (deepest, fallback) = if has_all_rows {
            (rows.iter().map(|row| row.level).max().unwrap_or(0), usize::MAX)
        } else {
            (LARGE_TREE_DEPTH, LARGE_TREE_DEPTH)
        };
        self.layout.depth = (1..deepest).find(|depth| is_too_long(depth + 1)).unwrap_or(fallback);
    }

    /// The lines up to this row.
    pub(super) fn add(&mut self, row: &Row) -> Vec<Line> {
        let mut lines = self.close_from(row.level);
        if row.level > self.path.len() {
            // An ancestor is omitted.
            return lines;
        }
        let (branch, indent) = if let Some(parent) = self.path.last_mut() {
            parent.seen += 1;
            let is_limited = parent.children > self.layout.limit;
            if is_limited && (row.total.bytes, Reverse(parent.seen)) < parent.rank_min {
                parent.omitted.add(row.total);
                return lines;
            }
            let is_last = !is_limited && parent.seen == parent.children;
            let (branch, deeper) =
                if is_last { ("└── ", "    ") } else { ("├── ", "│   ") };
            (parent.indent.clone() + branch, parent.indent.clone() + deeper)
        } else {
            lines.push(Line::new(Style::Heading, &format!("{:>9} {:>8}", "KEYS", "SIZE")));
            (String::new(), String::new())
        };
        let is_prefix = row.level == 0 || row.name.ends_with(self.layout.separator);
        let style = if is_prefix { Style::Prefix } else { Style::Plain };
        let name = if row.name.is_empty() { "(all keys)".to_owned() } else { printable(&row.name) };
        lines.push(self.line(row.total, &branch, Line::new(style, &name)));
        if row.level == self.layout.depth {
            return lines;
        }
        let Row { children, rank_min, .. } = *row;
        self.path.push(Parent { indent, children, rank_min, seen: 0, omitted: Total::default() });
        lines
    }

    /// The remaining lines. On a terminal the last one says what is not shown.
    pub(super) fn finish(mut self) -> Vec<Line> {
        let mut lines = self.close_from(0);
        let depth = self.layout.depth;
        let levels =
            (depth != usize::MAX).then(|| format!("levels shown: {depth}; --depth 0 shows all"));
        let names = (self.cut_lines > 0).then(|| format!("ends of names cut: {}", self.cut_lines));
        let notes: Vec<String> = levels.into_iter().chain(names).collect();
        if self.columns.is_some() && !notes.is_empty() {
            lines.push(Line::new(Style::Remark, &format!("({})", notes.join(", "))));
        }
        lines
    }

    fn close_from(&mut self, level: usize) -> Vec<Line> {
        let mut lines = Vec::new();
        while self.path.len() > level
            && let Some(parent) = self.path.pop()
        {
            let count = parent.children.saturating_sub(self.layout.limit);
            if count > 0 {
                let name = Line::new(Style::Remark, &format!("… {count} more"));
                lines.push(self.line(parent.omitted, &(parent.indent + "└── "), name));
            }
        }
        lines
    }

    fn line(&mut self, total: Total, branch: &str, name: Line) -> Line {
        let size = size(i64::try_from(total.bytes).unwrap_or(i64::MAX));
        let mut line = Line::plain(&format!("{:>9} {size:>8}  {branch}", total.keys)).and(name);
        self.cut_lines += usize::from(self.columns.is_some_and(|columns| line.cut(columns)));
        line
    }
}
