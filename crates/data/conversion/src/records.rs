//! A database as an encoded [record stream](retcd_storage::backend::stream), for retcd members and for the backup.

use std::ops::ControlFlow;
use std::path::Path;

use retcd_state_machine::backend::{Failure, Item};
use retcd_state_machine::schema::Bucket;
use retcd_storage::backend::stream::{Decoder, Encoder};
use retcd_storage::backend::{Loader, Options, Pinned};

use crate::Error;
use crate::check::{Checker, Found};

/// A piece ends with the first item that reaches this size.
const PIECE_BYTES: usize = 64 << 10;

/// Passes the stream of a state to `write`, piece by piece. `omitted`: keys of bucket `meta` that it does not have.
///
/// # Errors
/// Damage; those of `write`.
pub fn write_records<E: From<Failure>>(
    state: &Pinned,
    omitted: &[&[u8]],
    mut write: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let (mut piece, mut outcome) = (Vec::new(), Ok(()));
    let mut encoder = Encoder::new(&mut piece);
    state.stream(&mut |item| {
        if !matches!(item, Item::Entry { bucket: Bucket::Meta, key, .. } if omitted.contains(&key))
        {
            encoder.add(item, &mut piece);
        }
        if piece.len() >= PIECE_BYTES {
            outcome = write(&piece);
            piece.clear();
        }
        if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    outcome?;
    encoder.finish(&mut piece);
    write(&piece)
}

/// Makes a database file from the pieces of a stream, and checks every entry. Dropped before the end, it removes the file.
#[derive(Debug)]
pub struct RecordReceiver {
    decoder: Decoder,
    checker: Checker,
    loader: Loader,
}

impl RecordReceiver {
    /// # Errors
    /// I/O.
    pub fn create(path: &Path, options: &Options) -> Result<Self, Error> {
        let loader = Loader::create(path, options)?;
        Ok(RecordReceiver { decoder: Decoder::default(), checker: Checker::default(), loader })
    }

    /// # Errors
    /// Damage; I/O.
    pub fn push(&mut self, piece: &[u8]) -> Result<(), Error> {
        self.decoder.push(piece);
        while let Some(item) = self.decoder.next_item()? {
            self.checker.item(item)?;
            self.loader.add(item)?;
        }
        Ok(())
    }

    /// Returns a summary of the database, and its loader, which the caller finishes.
    ///
    /// # Errors
    /// The stream is not complete.
    pub fn end(self) -> Result<(Found, Loader), Error> {
        self.decoder.finish()?;
        Ok((self.checker.found(), self.loader))
    }
}
