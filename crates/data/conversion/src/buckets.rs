//! Copies all buckets: from our database to a bbolt file, and from any database to a new one of ours.

use std::borrow::Cow;
use std::ops::ControlFlow;

use prost::Message as _;
use retcd_api::leasepb::Lease;
use retcd_bbolt::{Sink, Writer};
use retcd_state_machine::backend::{Backend, Failure, Item};
use retcd_state_machine::schema::{Bucket, meta};
use retcd_storage::backend::{Loader, Pinned};
use retcd_storage::progress_log::ProgressLog;

use crate::Error;
use crate::check::{Checker, Found};

/// The resident memory of read pages is released each time after this many bytes.
pub(crate) const TRIM_BYTES: usize = 8 << 20;

/// Who reads a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recipient {
    /// It goes on with the same log.
    Member,
    /// It gets what etcd's databases have, the limits and the history record.
    Client,
}

/// Writes all buckets, in order, also the empty ones.
pub fn write<S: Sink>(
    state: &Pinned,
    writer: &mut Writer<S>,
    recipient: Recipient,
) -> Result<(), Error> {
    write_changed(state, writer, &|bucket, key| match recipient {
        Recipient::Client if is_own(bucket, key) && key != meta::LIMITS => Kept::Not,
        Recipient::Client if bucket == Bucket::Lease => Kept::WithoutCheckpoint,
        Recipient::Client | Recipient::Member => Kept::AsItIs,
    })
}

/// Whether this entry must not pass through etcd, which would keep it without updating it. The
/// history record may, since without its index it only names a presumed history.
pub(crate) fn is_own(bucket: Bucket, key: &[u8]) -> bool {
    bucket == Bucket::Meta && meta::is_own(key) && key != meta::HISTORY
}

/// What to do with an entry.
pub(crate) enum Kept {
    AsItIs,
    Not,
    With(Vec<u8>),
    /// A lease gets its whole TTL again. It may be renewed after this copy, and etcd without the
    /// gate `LeaseCheckpoint` would for ever renew it only by the remaining time.
    WithoutCheckpoint,
}

/// As [`write()`], but without some entries or with other values.
pub(crate) fn write_changed<S: Sink>(
    state: &Pinned,
    writer: &mut Writer<S>,
    change: &dyn Fn(Bucket, &[u8]) -> Kept,
) -> Result<(), Error> {
    let mut touched_bytes = 0;
    for bucket in Bucket::ALL {
        writer.bucket(bucket.name().as_bytes())?;
        let mut outcome = Ok(());
        let is_measuring = writer.is_measuring();
        let mut visit = |key: &[u8], value: &[u8]| {
            touched_bytes += key.len() + value.len();
            let value: Cow<'_, [u8]> = match change(bucket, key) {
                Kept::AsItIs => value.into(),
                Kept::Not => return ControlFlow::Continue(()),
                Kept::WithoutCheckpoint => {
                    let whole = |lease| Lease { remaining_ttl: 0, ..lease }.encode_to_vec();
                    Lease::decode(value).map_or_else(|_| value.to_vec(), whole).into()
                }
                Kept::With(value) => value.into(),
            };
            outcome = writer.put(key, &value).map(drop).map_err(Error::from);
            if outcome.is_ok() && touched_bytes >= TRIM_BYTES {
                touched_bytes = 0;
                outcome = state.trim_resident().map_err(Error::from);
            }
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        if bucket == Bucket::Key && is_measuring {
            let mut zeros = Vec::new();
            state.scan_heads(&mut |key, _, len| {
                zeros.resize(len.max(zeros.len()), 0);
                visit(key, &zeros[..len])
            })?;
        } else {
            state.scan(bucket, &[], &mut visit)?;
        }
        outcome?;
    }
    Ok(())
}

/// The keys and values of a bucket that is small enough for memory.
pub(crate) fn read(source: &dyn Backend, bucket: Bucket) -> Result<Vec<[Vec<u8>; 2]>, Failure> {
    let mut entries = Vec::new();
    source.scan(bucket, &[], &mut |key, value| {
        entries.push([key.to_vec(), value.to_vec()]);
        ControlFlow::Continue(())
    })?;
    Ok(entries)
}

/// Receives the entries of a copy.
pub trait Destination {
    fn add(&mut self, item: Item<'_>) -> Result<(), Error>;

    /// Adds or replaces an entry.
    fn put(&mut self, bucket: Bucket, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.add(Item::Entry { bucket, key, value })
    }
}

impl Destination for Loader {
    fn add(&mut self, item: Item<'_>) -> Result<(), Error> {
        Ok(Loader::add(self, item)?)
    }
}

/// Copies a database to a new one of ours, and checks every entry. Returns a summary of the state.
///
/// # Errors
/// An entry that the state machine could not read; damage; I/O.
pub fn load(source: &dyn Backend, loader: &mut Loader) -> Result<Found, Error> {
    load_some(source, loader, &|_, _| true)
}

/// As [`load()`], but without some entries.
pub(crate) fn load_some(
    source: &dyn Backend,
    loader: &mut impl Destination,
    is_wanted: &dyn Fn(Bucket, &[u8]) -> bool,
) -> Result<Found, Error> {
    // The size includes free space, so the work ends earlier than estimated.
    let mut progress = ProgressLog::new("converting the database", source.size()?.in_use_bytes);
    let mut bytes = 0;
    check_and_visit(source, is_wanted, |item| {
        if let Item::Entry { key, value, .. } | Item::Compressed { key, stored: value, .. } = item {
            bytes += key.len() + value.len();
        }
        if bytes >= TRIM_BYTES {
            progress.add(std::mem::take(&mut bytes) as u64);
        }
        loader.add(item)
    })
}

/// Reads and checks every entry.
pub(crate) fn verify(source: &dyn Backend) -> Result<Found, Error> {
    check_and_visit(source, |_, _| true, |_| Ok(()))
}

/// Checks the wanted entries, and passes them to `visit`.
pub(crate) fn check_and_visit(
    source: &dyn Backend,
    is_wanted: impl Fn(Bucket, &[u8]) -> bool,
    mut visit: impl FnMut(Item<'_>) -> Result<(), Error>,
) -> Result<Found, Error> {
    let (mut checker, mut outcome) = (Checker::default(), Ok(()));
    source.stream(&mut |item| {
        if !matches!(item, Item::Entry { bucket, key, .. } if !is_wanted(bucket, key))
            && let Err(error) = checker.item(item).and_then(|()| visit(item))
        {
            outcome = Err(error);
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    })?;
    outcome.map(|()| checker.found())
}
