//! The terminal in raw mode.
//!
//! While [`Raw`] lives, echo, line editing and signals of the terminal are off, so Ctrl-C is a letter. The settings
//! from before are kept in a static, because the program may end while another thread reads.

use std::fs::File;
use std::io::IsTerminal;
use std::sync::{Mutex, PoisonError};

use retcd_command_line::termination::{Cleanup, clean_up_on_signal};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

pub(crate) const INTERRUPT: u8 = 0x03; // Ctrl-C
pub(crate) const END: u8 = 0x04; // Ctrl-D

/// The settings to restore, while they are changed.
static BEFORE: Mutex<Option<Termios>> = Mutex::new(None);

/// Whether stdin and stdout are terminals.
pub(crate) fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}

/// After stdin has been read to its end: lets prompts read from the terminal, if there is one.
pub(crate) fn replace_stdin() {
    if let Ok(terminal) = File::open("/dev/tty") {
        // After a failure stdin is still at its end, as without a terminal.
        let _ = rustix::stdio::dup2_stdin(terminal);
    }
}

/// Raw mode of the terminal, until this is dropped.
pub(crate) struct Raw {
    _on_signal: Option<Cleanup>,
}

impl Raw {
    /// `None` when stdin is no terminal.
    pub(crate) fn begin() -> Option<Self> {
        let stdin = std::io::stdin();
        if !stdin.is_terminal() {
            return None;
        }
        let before = tcgetattr(&stdin).ok()?;
        let on_signal = clean_up_on_signal(release).ok();
        let mut modes = before.clone();
        modes.local_modes -= LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG;
        tcsetattr(&stdin, OptionalActions::Drain, &modes).ok()?;
        *BEFORE.lock().unwrap_or_else(PoisonError::into_inner) = Some(before);
        Some(Raw { _on_signal: on_signal })
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        if let Some(before) = BEFORE.lock().unwrap_or_else(PoisonError::into_inner).take() {
            // Fails only for a closed terminal.
            let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &before);
        }
    }
}

/// Restores the settings at the end of the program. The line editor may still run on another
/// thread, and changes them for each line, so it first loses the terminal.
pub(crate) fn release() {
    if let Some(before) = BEFORE.lock().unwrap_or_else(PoisonError::into_inner).take()
        && let Ok(terminal) = rustix::io::dup(std::io::stdin())
    {
        let _ = File::open("/dev/null").map(rustix::stdio::dup2_stdin);
        let _ = tcsetattr(terminal, OptionalActions::Now, &before);
    }
}
