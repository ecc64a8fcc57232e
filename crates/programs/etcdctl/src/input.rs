//! Lines of stdin: from a pipe, or from a terminal with a line editor.
//!
//! The editor's history is not kept in a file: lines hold values, and values may be secret.

use std::io::{BufRead, StdinLock};

use parking_lot::Mutex;
use retcd_command_line::{Exit, Failure, window, write_out};
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::{CmdKind, Highlighter};
use rustyline::hint::Hinter;
use rustyline::history::DefaultHistory;
use rustyline::validate::Validator;
use rustyline::{ColorMode, CompletionType, Config, Context, Editor, Helper};
use unicode_width::UnicodeWidthChar;

use crate::terminal::Raw;

/// The line that is being edited, and the byte offset of its cursor.
static EDITED: Mutex<Option<(String, usize)>> = Mutex::new(None);

/// The exit code that shells report for programs that Ctrl-C has ended.
const INTERRUPTED: Failure = Failure::silent(Exit::Child(130));

/// The source of lines.
pub(crate) enum Lines {
    Pipe(StdinLock<'static>),
    Terminal {
        editor: Box<Editor<Hooks, DefaultHistory>>,
        /// Between two lines, the terminal must neither echo nor interpret the rest of a paste.
        _raw: Raw,
    },
}

impl Lines {
    /// The lines of stdin, with the editor if `is_edited` and both ends are a terminal.
    pub(crate) fn of_stdin(is_edited: bool) -> Self {
        let edited = is_edited.then(Lines::edited).flatten();
        edited.unwrap_or_else(|| Lines::Pipe(std::io::stdin().lock()))
    }

    fn edited() -> Option<Self> {
        let config = Config::builder()
            .auto_add_history(true)
            // A pasted transaction stays several lines.
            .bracketed_paste(false)
            // `Hooks` needs these two.
            .color_mode(ColorMode::Forced)
            .completion_type(CompletionType::List);
        let mut editor = Box::new(Editor::with_config(config.build()).ok()?);
        // Fails where the editor does not edit: with a pipe at either end, or with `TERM=dumb`.
        editor.create_external_printer().ok()?;
        editor.set_helper(Some(Hooks));
        Some(Lines::Terminal { editor, _raw: Raw::begin()? })
    }

    /// The next line without its end; `None` at the end of the input. A last line without a newline
    /// does not count, as in etcdctl.
    pub(crate) fn next(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        match self {
            Lines::Terminal { editor, .. } => {
                let line = editor.readline("");
                *EDITED.lock() = None;
                match line {
                    Ok(line) => Ok(Some(line.into_bytes())),
                    Err(ReadlineError::Eof) => Ok(None),
                    Err(ReadlineError::Interrupted) => Err(INTERRUPTED),
                    Err(error) => Err(Failure::new(Exit::InvalidInput, error.to_string())),
                }
            }
            Lines::Pipe(input) => {
                let mut line = Vec::new();
                let read = input.read_until(b'\n', &mut line);
                read.map_err(|error| Failure::new(Exit::InvalidInput, error.to_string()))?;
                Ok((line.pop() == Some(b'\n')).then_some(line))
            }
        }
    }
}

/// Writes to stdout; above the line that is being edited, if there is one.
///
/// rustyline's `ExternalPrinter` blocks until the editor has no more keys to read. With more pasted
/// lines than `watch -i` queues, the editor and the printing thread wait for each other forever.
pub(crate) fn print_above(bytes: &[u8]) -> Result<(), Failure> {
    let edited = EDITED.lock();
    let Some((line, cursor)) = &*edited else { return write_out(bytes) };
    let (erase, redraw) = erase_and_redraw(line, *cursor, window::size().0);
    write_out(&[erase.as_bytes(), bytes, redraw.as_bytes()].concat())
}

/// The escape sequences for a line that wraps after `columns`, as rustyline lays it out.
fn erase_and_redraw(line: &str, cursor: usize, columns: usize) -> (String, String) {
    let end_of = |text: &str| {
        let cells = text.chars().fold(0, |cells, letter| {
            let column = cells % columns;
            let width = if letter == '\t' { 8 - column % 8 } else { letter.width().unwrap_or(0) };
            cells + width + if column + width > columns { columns - column } else { 0 }
        });
        (cells / columns, cells % columns)
    };
    let ((row, column), (last_row, last_column)) = (end_of(&line[..cursor]), end_of(line));
    let up = |rows| "\x1b[A".repeat(rows);
    let wrap = if last_row > 0 && last_column == 0 { "\n" } else { "" };
    let redraw = format!("{line}{wrap}{}\x1b[{}G", up(last_row - row), column + 1);
    (format!("{}\r\x1b[J", up(row)), redraw)
}

/// Records the line for [`print_above`], and keeps the tabs of pasted values.
pub(crate) struct Hooks;

impl Highlighter for Hooks {
    fn highlight_char(&self, line: &str, cursor: usize, _: CmdKind) -> bool {
        *EDITED.lock() = Some((line.to_owned(), cursor));
        false
    }
}

impl Completer for Hooks {
    type Candidate = String;

    fn complete(
        &self,
        _: &str,
        cursor: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        Ok((cursor, vec!["\t".to_owned()]))
    }
}

impl Hinter for Hooks {
    type Hint = String;
}

impl Validator for Hooks {}

impl Helper for Hooks {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrapped_line_is_erased_and_gets_its_cursor_back() {
        for (line, cursor, erase, redraw) in [
            ("0123456789", 10, "\x1b[A\r\x1b[J", "0123456789\x1b[5G"),
            ("012345", 1, "\r\x1b[J", "012345\n\x1b[A\x1b[2G"),
            ("0世界界", 10, "\x1b[A\r\x1b[J", "0世界界\x1b[3G"),
        ] {
            assert_eq!(erase_and_redraw(line, cursor, 6), (erase.to_owned(), redraw.to_owned()));
        }
    }
}
