//! [`Writer`]: formats queued calls and inventories, and writes them in pieces.

use std::io;
use std::time::Instant;

use retcd_state_machine::inventory::{Edit, Inventory};

use crate::calls::Calls;
use crate::details::Details;
use crate::line::{Formatter, Line};

/// The size of one write, which is the unit of rotation and of counting lost lines.
const PIECE_BYTES: usize = 128 << 10;

pub(crate) type Output<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

pub(crate) struct Writer<'a> {
    output: Output<'a>,
    piece: Vec<u8>,
    /// The last write has failed.
    pub(crate) has_failed: bool,
    /// The lines of failed writes since the last [`flush`](Self::flush).
    lost: u64,
    /// What the `State` lines in the output add up to. `None` before the first, and after a loss.
    written: Option<Inventory>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(output: Output<'a>) -> Self {
        Writer { output, piece: Vec::new(), has_failed: false, lost: 0, written: None }
    }

    /// Returns the number of lost lines.
    pub(crate) fn write_calls(&mut self, calls: &Calls) -> u64 {
        let mut formatter = Formatter::now();
        calls.for_each(|line| self.append(&mut formatter, line));
        self.flush()
    }

    /// Writes what has changed, or a reset and everything. Returns false if a line was lost.
    pub(crate) fn write_state(&mut self, inventory: &Inventory, applied: Instant) -> bool {
        let (before, mut formatter) = (self.written.take(), Formatter::now());
        let mut append = |details: Details| {
            let details = details.plain("index", inventory.index);
            self.append(
                &mut formatter,
                &Line { started: applied, ..Line::event("State", &details) },
            );
        };
        if before.is_none() {
            append(Details::default().text("action", "reset"));
        }
        inventory.diff(before.as_ref(), &mut |edit, item| {
            let action = match edit {
                Edit::Add if before.is_none() => "list",
                Edit::Add => "add",
                Edit::Update => "update",
                Edit::Remove => "remove",
            };
            append(Details::default().text("action", action).item(item));
        });
        self.written = (self.flush() == 0).then(|| inventory.clone());
        self.written.is_some()
    }

    fn append(&mut self, formatter: &mut Formatter, line: &Line<'_>) {
        if self.piece.len() >= PIECE_BYTES {
            self.write_piece();
        }
        formatter.append(line, &mut self.piece);
    }

    fn flush(&mut self) -> u64 {
        if !self.piece.is_empty() {
            self.write_piece();
        }
        std::mem::take(&mut self.lost)
    }

    fn write_piece(&mut self) {
        // A failed write may have left a part of a line.
        let separated = if self.has_failed { (self.output)(b"\n") } else { Ok(()) };
        let written = separated.and_then(|()| (self.output)(&self.piece));
        if let Err(error) = &written {
            self.lost += self.piece.split_inclusive(|byte| *byte == b'\n').count() as u64;
            if !self.has_failed {
                tracing::warn!(%error, "the access log cannot be written; its lines are dropped");
            }
        }
        self.has_failed = written.is_err();
        self.piece.clear();
    }
}
