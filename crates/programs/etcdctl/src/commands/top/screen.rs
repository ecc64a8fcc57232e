//! The output of `top`: frames on a terminal, or text for a pipe.

use std::io::{IsTerminal, Read, Write};

use tokio::sync::mpsc;

use crate::print::color::{self, Line};
use crate::print::write_out;
use crate::terminal::{END, INTERRUPT, Raw};
use retcd_command_line::{Failure, window};

/// Switches to the alternate screen, which keeps the lines of the shell, and hides the cursor.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";
const HOME: &str = "\x1b[H";
const ERASE_TO_END_OF_LINE: &str = "\x1b[K";
const ERASE_BELOW: &str = "\x1b[J";

/// The destination of frames.
pub(super) struct Screen {
    /// False for a dumb terminal, which gets frames as a pipe does.
    is_terminal: bool,
    /// Delivers letters one by one, Ctrl-C included.
    _raw: Option<Raw>,
    is_first: bool,
    /// Printed after leaving the alternate screen. `None` if no frame is to stay.
    last_frame: Option<String>,
}

/// A command that was typed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Input {
    Quit,
    Refresh,
}

/// The letters that are typed.
pub(super) struct Keyboard {
    /// `None` without a terminal.
    letters: Option<mpsc::Receiver<u8>>,
}

impl Screen {
    pub(super) fn open(keeps_last_frame: bool) -> (Self, Keyboard) {
        let is_terminal = color::has_escapes();
        let raw = if std::io::stdout().is_terminal() { Raw::begin() } else { None };
        let letters = raw.is_some().then(letters);
        if is_terminal {
            write(ENTER);
        }
        let last_frame = keeps_last_frame.then(String::new);
        (Screen { is_terminal, _raw: raw, is_first: true, last_frame }, Keyboard { letters })
    }

    /// Columns and rows for a frame; `None` without a terminal.
    pub(super) fn size(&self) -> Option<(usize, usize)> {
        self.is_terminal.then(window::size)
    }

    /// Shows a frame in place of the one before.
    pub(super) fn show(&mut self, lines: &[Line]) -> Result<(), Failure> {
        let is_colored = color::is_enabled();
        let lines: Vec<String> = lines.iter().map(|line| line.render(is_colored)).collect();
        let mut text = String::new();
        if self.is_terminal {
            let ended: Vec<String> =
                lines.iter().map(|line| format!("{line}{ERASE_TO_END_OF_LINE}")).collect();
            text.extend([HOME, &ended.join("\n"), ERASE_BELOW]);
            if let Some(frame) = &mut self.last_frame {
                *frame = format!("{}\n", lines.join("\n").trim_end());
            }
        } else {
            // An empty line between two frames.
            let gap = if self.is_first { "" } else { "\n" };
            text.extend([gap, &lines.join("\n"), "\n"]);
        }
        self.is_first = false;
        write_out(text.as_bytes())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        if self.is_terminal {
            write(LEAVE);
            write(self.last_frame.as_deref().unwrap_or_default());
        }
    }
}

impl Keyboard {
    /// Waits for a command.
    pub(super) async fn next(&mut self) -> Input {
        let Some(letters) = &mut self.letters else {
            return std::future::pending().await;
        };
        loop {
            match letters.recv().await {
                // `None`: the terminal was closed.
                Some(b'q' | b'Q' | INTERRUPT | END) | None => return Input::Quit,
                Some(b' ' | b'r') => return Input::Refresh,
                Some(_) => {}
            }
        }
    }
}

fn letters() -> mpsc::Receiver<u8> {
    let (sender, receiver) = mpsc::channel(1);
    // Reading stdin cannot be interrupted. The thread ends with the program.
    std::thread::spawn(move || {
        let mut letter = [0];
        while std::io::stdin().read(&mut letter).is_ok_and(|read| read > 0) {
            if sender.blocking_send(letter[0]).is_err() {
                return;
            }
        }
    });
    receiver
}

fn write(text: &str) {
    let mut stdout = std::io::stdout();
    // Fails only for a closed terminal.
    let _ = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
}
