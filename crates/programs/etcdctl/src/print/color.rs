//! Colored text for terminals.
//!
//! A [`Line`] keeps text and styles apart until it is rendered. So widths never count escape sequences, a cut never splits one,
//! and text from users cannot add any.

use std::io::IsTerminal;
use std::sync::LazyLock;

use unicode_width::UnicodeWidthStr;

use super::escape;
use crate::columns::cut;

/// Whether stdout is a terminal that understands escape sequences.
pub(crate) fn has_escapes() -> bool {
    std::io::stdout().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Whether stdout gets colors.
pub(crate) fn is_enabled() -> bool {
    static IS_ENABLED: LazyLock<bool> = LazyLock::new(|| {
        has_escapes() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
    });
    *IS_ENABLED
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    Plain,
    Heading,
    /// A remark about the output, such as what it leaves out.
    Remark,
    Prefix,
    Leader,
    Warning,
    Critical,
    Added,
    Removed,
    Changed,
}

impl Style {
    /// `text` must have no escape sequences of its own.
    pub(crate) fn paint(self, text: &str, is_colored: bool) -> String {
        let code = match self {
            Style::Plain => "",
            Style::Heading => "1",
            Style::Remark => "2",
            Style::Prefix => "1;34",
            Style::Leader => "1;32",
            Style::Warning | Style::Changed => "33",
            Style::Critical => "1;31",
            Style::Added => "32",
            Style::Removed => "31",
        };
        if is_colored && !code.is_empty() && !text.is_empty() {
            format!("\x1b[{code}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }
}

/// A line, or a part of one, without control characters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Line {
    spans: Vec<(Style, String)>,
}

impl Line {
    pub(crate) fn new(style: Style, text: &str) -> Self {
        let text = text.replace(char::is_control, "\u{fffd}");
        Line { spans: vec![(style, escape::for_stdout(&text).into_owned())] }
    }

    pub(crate) fn plain(text: &str) -> Self {
        Line::new(Style::Plain, text)
    }

    pub(crate) fn spaces(count: usize) -> Self {
        Line::plain(&" ".repeat(count))
    }

    /// This line, followed by `rest`.
    pub(crate) fn and(mut self, rest: Line) -> Self {
        self.spans.extend(rest.spans);
        self
    }

    /// This line with spaces up to `columns`.
    pub(crate) fn padded(self, columns: usize) -> Self {
        let missing = columns.saturating_sub(self.width());
        self.and(Line::spaces(missing))
    }

    pub(crate) fn width(&self) -> usize {
        self.render(false).width()
    }

    /// Cuts the end of a line that is wider than `columns`. Returns true if it was.
    pub(crate) fn cut(&mut self, columns: usize) -> bool {
        let mut text = self.render(false);
        if !cut(&mut text, columns) {
            return false;
        }
        let mut letters = text.chars();
        for (_, span) in &mut self.spans {
            *span = letters.by_ref().take(span.chars().count()).collect();
        }
        true
    }

    pub(crate) fn render(&self, is_colored: bool) -> String {
        self.spans.iter().map(|(style, text)| style.paint(text, is_colored)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_have_no_width_and_are_never_cut() {
        let mut line =
            Line::plain("a ").and(Line::new(Style::Added, "世界x")).and(Line::plain("y"));
        assert_eq!(line.width(), 8);
        assert!(!line.cut(8));
        assert!(line.cut(5));
        assert_eq!(line.render(true), "a \x1b[32m世…\x1b[0m");
        assert_eq!(line.render(false), "a 世…");
    }

    #[test]
    fn text_cannot_add_escapes_or_lines() {
        let line = Line::plain("\x1b[2J\u{9b}\r\n");
        assert_eq!(line.render(true), "\u{fffd}[2J\u{fffd}\u{fffd}\u{fffd}");
    }
}
