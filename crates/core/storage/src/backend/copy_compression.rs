//! [`CopyCompression`]: the dictionaries of a database that is being copied.
//!
//! Compressed records are copied unchanged, with their dictionaries. Plain records are compressed in groups. If a group's compression ratio
//! clearly differs from that of earlier groups, the data has changed, and the group gets the best known dictionary or a new one. So a
//! database that is restored from a snapshot is about as small as the original, whatever its history.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;

use super::compressed::{Compressed, Compressor, Dictionary};
use super::dictionaries::{DICTIONARIES_MAX, Samples};
use super::sums::Content;
use super::{Error, Options};

/// The size of a group of records that share a dictionary. A dictionary trained on much less data is several times worse.
pub(super) const GROUP_BYTES: usize = (8 << 20) / 3;
/// A dictionary would not pay for a group with fewer bytes of compressible values.
const VALUES_BYTES_MIN: usize = 256 << 10;
/// Training takes 10 to 20 ms. A copy may train this many times, and once more for each
/// [`BYTES_PER_ATTEMPT`].
const FIRST_ATTEMPTS: usize = 24;
const BYTES_PER_ATTEMPT: usize = 64 << 20;
/// A group is compressed by up to this many threads, if each gets a part of the size below.
const THREADS_MAX: usize = 4;
const PART_BYTES_MIN: usize = 512 << 10;
/// The most values of a group that are sampled to rate a dictionary.
const TESTS: usize = 16;

#[derive(Debug)]
pub(super) struct CopyCompression {
    compresses: bool,
    expands: bool,
    /// All known dictionaries. `used`, `inherited` and `chosen` hold indexes into this list.
    all: Vec<Arc<Dictionary>>,
    used: BTreeSet<usize>,
    /// The dictionary with which the source compresses new records.
    inherited: Option<usize>,
    chosen: Option<(usize, Compressor)>,
    /// The compressed size, in thousandths, of the last group for which training found no better dictionary.
    expected_size: usize,
    attempts: usize,
    values_bytes: usize,
    threads: usize,
    record: Vec<u8>,
}

impl CopyCompression {
    pub(super) fn new(options: &Options) -> Self {
        CopyCompression {
            compresses: options.compresses,
            expands: options.expands_up_to.is_some(),
            all: Vec::new(),
            used: BTreeSet::new(),
            inherited: None,
            chosen: None,
            expected_size: 0,
            attempts: 0,
            values_bytes: 0,
            threads: thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX),
            record: Vec::new(),
        }
    }

    /// Adopts a dictionary of the source. An incremental copy passes all of them again in each step.
    pub(super) fn inherit(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let known = self.all.iter().position(|known| known.bytes == bytes);
        let position = known.or_else(|| self.add(Dictionary::new(bytes.to_vec())?));
        self.inherited = Some(position.ok_or(Error::Stream("a dictionary is not valid"))?);
        Ok(())
    }

    /// Returns a compressed record of the source unchanged, or decompressed if `expands` is set.
    pub(super) fn carry<'a>(&'a mut self, stored: &'a [u8]) -> Result<Content<'a>, Error> {
        let damaged = || Error::Stream("a record does not match any dictionary");
        let record = Compressed::decode(stored).ok_or_else(damaged)?;
        let id = record.dictionary_id();
        let position = self.all.iter().position(|it| Some(it.id) == id).ok_or_else(damaged)?;
        if self.expands {
            record.decompress(&self.all[position], &mut self.record).ok_or_else(damaged)?;
            return Ok(Content::Plain(&self.record));
        }
        self.used.insert(position);
        Ok(Content::Compressed(stored))
    }

    /// Whether the copy may train new dictionaries. If the source has dictionaries, they suffice to keep the copy as small.
    pub(super) fn may_train(&self) -> bool {
        self.compresses && self.inherited.is_none()
    }

    /// Chooses the dictionary for a group with these compressible values.
    pub(super) fn prepare_for<'a>(&mut self, values: impl Iterator<Item = &'a [u8]>) {
        if !self.compresses {
            return;
        }
        let values: Vec<_> = values.collect();
        let bytes = values.iter().map(|value| value.len()).sum::<usize>();
        let continues_group = self.values_bytes % GROUP_BYTES + bytes < GROUP_BYTES;
        self.values_bytes += bytes;
        // With small batches a group spans several calls. Choose its dictionary only once.
        if continues_group && !self.may_train() && self.chosen.is_some() {
            return;
        }
        let usual = self.expected_size * 3 / 4..=self.expected_size * 4 / 3;
        if bytes == 0 || usual.contains(&self.rate(&values)) {
            return;
        }
        let may_train = self.may_train()
            && bytes >= VALUES_BYTES_MIN
            && self.all.len() < DICTIONARIES_MAX / 2
            && self.attempts < FIRST_ATTEMPTS + self.values_bytes / BYTES_PER_ATTEMPT;
        let rated = self.all.iter().enumerate().map(|(position, dictionary)| {
            let mut compressor = Compressor::new(dictionary);
            (size_with(Some(&mut compressor), &values), (position, compressor))
        });
        self.chosen = rated.min_by_key(|(size, _)| *size).map(|(_, best)| best);
        if may_train && !usual.contains(&self.rate(&values)) {
            self.attempts += 1;
            let mut samples = Samples::default();
            for value in &values {
                samples.add(value);
            }
            let trained = samples.train(self.chosen.as_mut().map(|(_, compressor)| compressor));
            if let Some(position) = trained.and_then(|dictionary| self.add(dictionary)) {
                self.chosen = Some((position, Compressor::new(&self.all[position])));
                // This group may have had only a few values of the new kind, so train again on the next one.
                self.expected_size = 0;
            } else {
                self.expected_size = self.rate(&values);
            }
        }
    }

    /// Compresses records with the chosen dictionary. The result is `None` for each record whose gain
    /// is too small, and empty if there is no dictionary.
    pub(super) fn compress(&mut self, records: &[&[u8]]) -> Vec<Option<Vec<u8>>> {
        let Some((position, compressor)) = &mut self.chosen else { return Vec::new() };
        let dictionary = &self.all[*position];
        let bytes: usize = records.iter().map(|record| record.len()).sum();
        let threads = (bytes / PART_BYTES_MIN).clamp(1, self.threads);
        let mut parts = records.chunks(records.len().div_ceil(threads).max(1));
        let first = parts.next().unwrap_or_default();
        let compressed = thread::scope(|scope| {
            let spawn = |part| {
                let work = move || compress_all(&mut Compressor::new(dictionary), part);
                thread::Builder::new().spawn_scoped(scope, work).map_err(|_| part)
            };
            let others: Vec<_> = parts.map(spawn).collect();
            let mut compressed = compress_all(compressor, first);
            for other in others {
                compressed.extend(match other {
                    Ok(thread) => thread.join().unwrap_or_else(|it| std::panic::resume_unwind(it)),
                    Err(part) => compress_all(compressor, part),
                });
            }
            compressed
        });
        self.used.extend(compressed.iter().any(Option::is_some).then_some(*position));
        compressed
    }

    /// The dictionaries of the copy. The last one compresses new records.
    pub(super) fn needed(&self) -> Vec<Arc<Dictionary>> {
        let current =
            self.inherited.or_else(|| self.chosen.as_ref().map(|(position, _)| *position));
        let current = current.filter(|_| !self.expands);
        let others = self.used.iter().copied().filter(|position| Some(*position) != current);
        others.chain(current).map(|position| self.all[position].clone()).collect()
    }

    fn rate(&mut self, values: &[&[u8]]) -> usize {
        size_with(self.chosen.as_mut().map(|(_, compressor)| compressor), values)
    }

    /// Adds a dictionary and returns its index; `None` if another dictionary has the same ID.
    fn add(&mut self, dictionary: Dictionary) -> Option<usize> {
        self.all.iter().all(|other| other.id != dictionary.id).then(|| {
            self.all.push(Arc::new(dictionary));
            self.all.len() - 1
        })
    }
}

fn compress_all(compressor: &mut Compressor, records: &[&[u8]]) -> Vec<Option<Vec<u8>>> {
    let mut buffer = Vec::new();
    let compress = |record: &&[u8]| {
        buffer.clear();
        compressor.compress(record, &mut buffer).then(|| buffer.clone())
    };
    records.iter().map(compress).collect()
}

/// The compressed size of a sample of `values`, in thousandths of its original size.
fn size_with(mut compressor: Option<&mut Compressor>, values: &[&[u8]]) -> usize {
    let (mut before, mut after) = (0, 0);
    for value in values.iter().step_by(values.len().div_ceil(TESTS)) {
        let test = Samples::part_of(value);
        before += test.len();
        after += compressor.as_mut().and_then(|it| it.frame(test)).map_or(test.len(), <[u8]>::len);
    }
    (1000 * after).div_ceil(before)
}
