//! The result: rows with their ratios, worst first, as text, Markdown or JSON.

use serde::{Serialize, Serializer};

use crate::grid;
use crate::report::rounded;

/// Less is better in every unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Cpu,
    Seconds,
    Millis,
    Mib,
    Kib,
    Count,
}

impl Unit {
    pub(super) fn label(self) -> &'static str {
        match self {
            Unit::Cpu => "CPU s",
            Unit::Seconds => "s",
            Unit::Millis => "ms",
            Unit::Mib => "MiB",
            Unit::Kib => "KiB",
            Unit::Count => "count",
        }
    }
}

impl Serialize for Unit {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.label())
    }
}

/// The values of both servers at one size.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Cell {
    size: u64,
    a: Option<f64>,
    b: Option<f64>,
    /// `b / a`. Infinite if only `a` is zero, which is `null` in JSON.
    pub(super) ratio: Option<f64>,
}

impl Cell {
    pub(super) fn new(size: u64, a: Option<f64>, b: Option<f64>) -> Cell {
        Cell { size, a, b, ratio: quotient(b, a) }
    }
}

fn quotient(dividend: Option<f64>, divisor: Option<f64>) -> Option<f64> {
    let (dividend, divisor) = (dividend?, divisor?);
    Some(if dividend == 0.0 && divisor == 0.0 { 1.0 } else { dividend / divisor })
}

#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub(super) name: String,
    workload: &'static str,
    pub(super) unit: Unit,
    pub(super) usual: Cell,
    pub(super) large: Cell,
    /// The large value of `b`, divided by its usual value.
    growth: Option<f64>,
    pub(super) failures: Vec<String>,
}

impl Row {
    pub(super) fn new(
        name: String,
        workload: &'static str,
        unit: Unit,
        [usual, large]: [Cell; 2],
        failures: Vec<String>,
    ) -> Row {
        Row { name, workload, unit, usual, large, growth: quotient(large.b, usual.b), failures }
    }

    fn ratios(&self) -> impl Iterator<Item = f64> {
        self.usual.ratio.into_iter().chain(self.large.ratio)
    }

    pub(super) fn worst_ratio(&self) -> Option<f64> {
        self.ratios().reduce(f64::max)
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Table {
    pub(super) a: Option<String>,
    pub(super) b: String,
    /// Of the ratios of the CPU rows at all measured sizes.
    pub(super) cpu_geometric_mean: Option<f64>,
    cpu_ratios: usize,
    /// Rows with failures first, then by their worst ratio.
    pub(super) rows: Vec<Row>,
}

impl Table {
    pub(super) fn new(a: Option<&str>, b: &str, mut rows: Vec<Row>) -> Table {
        let worst = |row: &Row| row.worst_ratio().unwrap_or(0.0);
        rows.sort_by(|x, y| {
            x.failures.is_empty().cmp(&y.failures.is_empty()).then(worst(y).total_cmp(&worst(x)))
        });
        let cpu = rows.iter().filter(|row| row.unit == Unit::Cpu).flat_map(Row::ratios);
        let logs: Vec<_> = cpu.map(f64::ln).filter(|log| log.is_finite()).collect();
        let cpu_ratios = logs.len();
        let cpu_geometric_mean =
            (cpu_ratios > 0).then(|| (logs.iter().sum::<f64>() / cpu_ratios as f64).exp());
        Table { a: a.map(str::to_owned), b: b.to_owned(), cpu_geometric_mean, cpu_ratios, rows }
    }

    pub(super) fn text(&self) -> String {
        self.with_summary(grid::aligned(&self.grid()))
    }

    pub(super) fn markdown(&self) -> String {
        self.with_summary(grid::markdown(&self.grid()))
    }

    /// The heading and the rows.
    fn grid(&self) -> Vec<Vec<String>> {
        let (a, b) = (self.a.as_deref().unwrap_or("-"), self.b.as_str());
        let heading = ["row", "unit", "usual N", a, b, "ratio", "large N", a, b, "ratio", "growth"];
        let mut grid = vec![heading.map(str::to_owned).to_vec()];
        for row in &self.rows {
            let mut line = vec![row.name.clone(), row.unit.label().to_owned()];
            for Cell { size, a, b, ratio } in [row.usual, row.large] {
                line.extend([size.to_string(), number(a), number(b), number(ratio)]);
            }
            line.push(number(row.growth));
            grid.push(line);
        }
        // Omit the columns of a server or a size that did not run.
        let has_values = |column: usize| grid[1..].iter().any(|line| line[column] != "-");
        let is_shown = |&column: &usize| match column {
            0 | 1 => true,
            2 | 6 => has_values(column + 1) || has_values(column + 2),
            _ => has_values(column),
        };
        let columns: Vec<_> = (0..heading.len()).filter(is_shown).collect();
        grid.iter().map(|line| columns.iter().map(|&at| line[at].clone()).collect()).collect()
    }

    fn with_summary(&self, mut lines: Vec<String>) -> String {
        if let (Some(a), Some(mean)) = (&self.a, self.cpu_geometric_mean) {
            let (count, b, mean) = (self.cpu_ratios, &self.b, rounded(mean));
            lines.push(format!("\nGeometric mean of {count} CPU ratios, {b} / {a}: {mean}"));
        }
        if self.rows.iter().any(|row| !row.failures.is_empty()) {
            lines.push("\nNot measured:\n".to_owned());
        }
        for Row { name, failures, .. } in &self.rows {
            lines
                .extend(failures.iter().map(|text| format!("- {name}, {text}").replace('\n', " ")));
        }
        lines.join("\n") + "\n"
    }
}

pub(super) fn number(value: Option<f64>) -> String {
    match value {
        None => "-".to_owned(),
        Some(0.0) => "0".to_owned(),
        Some(f64::INFINITY) => "∞".to_owned(),
        Some(value) => rounded(value),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn example() -> Table {
        let row = |name: &str, unit, values: [(f64, f64); 2]| {
            let cells = values.map(|(a, b)| Cell::new(1, Some(a), Some(b)));
            Row::new(name.to_owned(), "", unit, cells, Vec::new())
        };
        let missing = [Cell::new(1, Some(1.0), None); 2];
        let rows = vec![
            row("fast", Unit::Cpu, [(8.0, 1.0), (80.0, 10.0)]),
            row("memory", Unit::Mib, [(1.0, 3.0), (1.0, 3.0)]),
            row("quadratic", Unit::Cpu, [(2.0, 1.0), (10.0, 80.0)]),
            row("refused", Unit::Count, [(0.0, 0.0), (0.0, 5.0)]),
            Row::new("cold".to_owned(), "", Unit::Cpu, missing, vec!["needs root".to_owned()]),
        ];
        Table::new(Some("old"), "<new>", rows)
    }

    #[test]
    fn failures_come_first_and_then_the_worst_ratio_at_any_size() {
        let names: Vec<_> = example().rows.into_iter().map(|row| row.name).collect();
        assert_eq!(names, ["cold", "refused", "quadratic", "memory", "fast"]);
    }

    #[test]
    fn the_mean_covers_only_measured_cpu_ratios() {
        assert!((example().cpu_geometric_mean.unwrap() - 0.5).abs() < 1e-9);
        assert_eq!(Table::new(None, "b", Vec::new()).cpu_geometric_mean, None);
    }

    #[test]
    fn a_row_has_ratios_and_growth() {
        let text = example().markdown();
        assert!(text.contains("| 1 | 2.00 | 1.00 | 0.500 | 1 | 10.0 | 80.0 | 8.00 | 80.0 |"));
        assert!(text.contains("| 1 | 0 | 0 | 1.00 | 1 | 0 | 5.00 | ∞ | ∞ |"));
    }

    #[test]
    fn every_form_has_the_reason_of_a_failure() {
        let table = example();
        for text in [table.text(), table.markdown(), serde_json::to_string(&table).unwrap()] {
            assert!(text.contains("needs root"), "{text}");
        }
    }
}
