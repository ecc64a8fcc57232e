//! The size of the terminal.

use rustix::termios::{Winsize, tcgetwinsize};

/// Columns and rows of the terminal behind stdout; 80 and 24 if unknown.
pub fn size() -> (usize, usize) {
    match tcgetwinsize(std::io::stdout()) {
        Ok(Winsize { ws_col, ws_row, .. }) if ws_col > 0 && ws_row > 0 => {
            (usize::from(ws_col), usize::from(ws_row))
        }
        Ok(_) | Err(_) => (80, 24),
    }
}
