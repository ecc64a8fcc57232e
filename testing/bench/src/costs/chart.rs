//! An SVG chart of the ratios: one line per row on a logarithmic axis, in two columns.

use super::table::{Row, Table, number};

const COLUMN_WIDTH: f64 = 470.0;
const LINE_HEIGHT: f64 = 14.0;
const TOP: f64 = 72.0;
/// The position of the ratio 1 within a column.
const PARITY_X: f64 = 350.0;
const DECADE_WIDTH: f64 = 52.0;
/// Ratios beyond these are drawn at the end of the axis.
const AXIS: (f64, f64) = (0.01, 20.0);

/// The chart has its own background, so it stays readable if a page's theme is not the system's.
const STYLE: &str = "\
svg{font:11px system-ui,sans-serif}rect{fill:#fff}text{fill:#1f2328}\
.grid{stroke:#888;opacity:.3}.parity{stroke:#888}.less{color:#0969da}.more{color:#c2410c}\
.bar{stroke:currentColor;stroke-width:2;opacity:.35}\
circle{stroke:currentColor}.usual{fill:none}.large{fill:currentColor}\
@media(prefers-color-scheme:dark){rect{fill:#0d1117}text{fill:#e6edf3}\
.less{color:#58a6ff}.more{color:#fb923c}}";

pub(super) fn svg(table: &Table) -> String {
    let lines = table.rows.len().div_ceil(2).max(1);
    let (width, height) = (2.0 * COLUMN_WIDTH, TOP + lines as f64 * LINE_HEIGHT + 4.0);
    let title = escape(&format!(
        "Cost of {} relative to {}; geometric mean of CPU time: {}",
        table.b,
        table.a.as_deref().unwrap_or("-"),
        number(table.cpu_geometric_mean)
    ));
    let legend = "Less is better. ○ usual size, ● large size. The number is the worse ratio.";
    let size = format!(r#"width="{width}" height="{height}""#);
    let namespace = "http://www.w3.org/2000/svg";
    let mut out = vec![
        format!(r#"<svg xmlns="{namespace}" {size} viewBox="0 0 {width} {height}" role="img">"#),
        format!("<title>{title}</title><style>{STYLE}</style><rect {size}/>"),
        format!(r#"<text x="12" y="20" font-size="14" font-weight="bold">{title}</text>"#),
        text(12.0, 34.0, "start", legend),
    ];
    for (column, rows) in table.rows.chunks(lines).enumerate() {
        out.push(format!(r#"<g transform="translate({})">"#, column as f64 * COLUMN_WIDTH));
        for (ratio, class) in [(0.01, "grid"), (0.1, "grid"), (1.0, "parity"), (10.0, "grid")] {
            let (x, top, bottom) = (position(ratio), TOP - 8.0, height - 10.0);
            out.push(format!(r#"<path class="{class}" d="M{x} {top}V{bottom}"/>"#));
            out.push(text(x, TOP - 17.0, "middle", &format!("{ratio}×")));
        }
        for (line, row) in rows.iter().enumerate() {
            out.push(draw_row(row, TOP + line as f64 * LINE_HEIGHT));
        }
        out.push("</g>".to_owned());
    }
    out.join("\n") + "\n</svg>\n"
}

fn draw_row(row: &Row, y: f64) -> String {
    let label = format!("{}, {}", row.name, row.unit.label());
    let worst = if row.failures.is_empty() { number(row.worst_ratio()) } else { "failed".into() };
    let mut out = vec![
        text(position(AXIS.0) - 10.0, y, "end", &label),
        text(position(AXIS.1) + 7.0, y, "start", &worst),
    ];
    for (cell, size) in [(row.usual, "usual"), (row.large, "large")] {
        let Some(ratio) = cell.ratio else { continue };
        let (x, side) = (position(ratio), if ratio > 1.0 { "more" } else { "less" });
        out.push(format!(r#"<path class="bar {side}" d="M{PARITY_X} {y}H{x}"/>"#));
        out.push(format!(r#"<circle class="{size} {side}" cx="{x}" cy="{y}" r="3"/>"#));
    }
    out.concat()
}

fn position(ratio: f64) -> f64 {
    (PARITY_X + ratio.clamp(AXIS.0, AXIS.1).log10() * DECADE_WIDTH).round()
}

/// Text that is vertically centered at `y`.
fn text(x: f64, y: f64, anchor: &str, content: &str) -> String {
    format!(r#"<text x="{x}" y="{}" text-anchor="{anchor}">{}</text>"#, y + 4.0, escape(content))
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::costs::table::tests::example;

    #[test]
    fn the_axis_is_logarithmic_and_bounded() {
        let offset = |ratio| (position(ratio) - PARITY_X) as i32;
        assert_eq!([0.01, 0.1, 1.0, 10.0].map(offset), [-104, -52, 0, 52]);
        assert_eq!([0.0, f64::INFINITY].map(offset), [AXIS.0, AXIS.1].map(offset));
    }

    #[test]
    fn the_chart_shows_every_ratio_and_failure() {
        let svg = svg(&example());
        assert_eq!(svg.matches("<circle").count(), 8);
        assert_eq!(svg.matches("large more").count(), 3);
        assert!(svg.contains(">cold, CPU s<") && svg.contains(">failed<"));
        assert!(svg.contains("&lt;new&gt;") && !svg.contains("<new>"));
    }
}
