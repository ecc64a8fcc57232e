//! Output of a connection: bytes that wait for the socket, small ones joined and large ones shared.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

/// Pieces from this size on are written from where they are, instead of being copied.
const SHARED_BYTES_MIN: usize = 4096;
/// Most pieces that are given to the socket at once.
const SLICES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Output {
    /// Written first.
    pieces: VecDeque<Bytes>,
    pieces_bytes: usize,
    /// Written after the pieces, from `written` on.
    tail: Vec<u8>,
    written: usize,
}

impl Output {
    /// The end of the output, to append to.
    pub(super) fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.tail
    }

    pub(super) fn push(&mut self, data: Bytes) {
        if data.len() < SHARED_BYTES_MIN {
            self.tail.extend_from_slice(&data);
            return;
        }
        if self.written < self.tail.len() {
            let mut joined = Bytes::from(std::mem::take(&mut self.tail));
            joined.advance(self.written);
            self.push_piece(joined);
        }
        self.tail.clear();
        self.written = 0;
        self.push_piece(data);
    }

    fn push_piece(&mut self, data: Bytes) {
        self.pieces_bytes += data.len();
        self.pieces.push_back(data);
    }

    pub(super) fn len(&self) -> usize {
        self.pieces_bytes + self.tail.len() - self.written
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Borrows a buffer, unless there is output in one already.
    pub(super) fn borrow_buffer(&mut self, buffer: &mut Vec<u8>) {
        if self.tail.is_empty() {
            self.tail = std::mem::take(buffer);
        }
    }

    /// Gives back the buffer once its output has left, so that a connection without output holds none.
    pub(super) fn return_buffer(&mut self, buffer: &mut Vec<u8>) {
        if self.written == self.tail.len() {
            let returned = std::mem::take(&mut self.tail);
            self.written = 0;
            if returned.capacity() > buffer.capacity() {
                *buffer = returned;
                buffer.clear();
            }
        }
    }

    /// All of the output, if it is in one place. Writing that costs the kernel less than a list.
    pub(super) fn only_slice(&self) -> Option<&[u8]> {
        self.pieces.is_empty().then(|| &self.tail[self.written..])
    }

    /// The bytes to write next.
    pub(super) fn slices(&self) -> Vec<IoSlice<'_>> {
        let pieces = self.pieces.iter().take(SLICES_MAX).map(|piece| IoSlice::new(piece));
        let mut slices: Vec<_> = pieces.collect();
        if slices.len() < SLICES_MAX {
            slices.push(IoSlice::new(&self.tail[self.written..]));
        }
        slices
    }

    /// Removes what was written.
    pub(super) fn advance(&mut self, mut bytes: usize) {
        while let Some(first) = self.pieces.front_mut() {
            let part = first.len().min(bytes);
            first.advance(part);
            self.pieces_bytes -= part;
            bytes -= part;
            if !first.is_empty() {
                return;
            }
            self.pieces.pop_front();
        }
        self.written += bytes;
        if self.written == self.tail.len() {
            self.tail.clear();
            self.written = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_without_output_holds_no_buffer() {
        let mut buffer = Vec::with_capacity(100);
        let mut output = Output::default();
        output.tail().push(1);
        output.borrow_buffer(&mut buffer);
        assert_eq!(buffer.capacity(), 100, "there is one already");
        output.return_buffer(&mut buffer);
        assert_eq!(output.len(), 1, "it has not left");

        output.advance(1);
        output.return_buffer(&mut buffer);
        assert_eq!((output.tail.capacity(), buffer.capacity()), (0, 100), "the larger one is kept");
        output.borrow_buffer(&mut buffer);
        assert_eq!((output.tail.capacity(), buffer.capacity()), (100, 0));
        output.return_buffer(&mut buffer);
        assert_eq!((output.tail.capacity(), buffer.capacity()), (0, 100));
    }

    #[test]
    fn pieces_of_all_sizes_leave_in_order() {
        let mut expected = Vec::new();
        let mut output = Output::default();
        let mut written = Vec::new();
        for (round, size) in [10, 5000, 4096, 0, 3, 70_000, 1].into_iter().enumerate() {
            let data = vec![round as u8; size];
            expected.extend_from_slice(&data);
            expected.push(b'-');
            output.push(data.into());
            output.tail().push(b'-');
            let slices = output.slices();
            let all = slices.iter().flat_map(|slice| slice.iter().copied());
            let some: Vec<u8> = all.take(1 + size / 2).collect();
            output.advance(some.len());
            written.extend(some);
            assert_eq!(written.len() + output.len(), expected.len());
        }
        while !output.is_empty() {
            let slices = output.slices();
            let some: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
            output.advance(some.len());
            written.extend(some);
        }
        assert!(written == expected);
    }
}
