//! The dictionaries of a database file: when a dictionary is trained, on which values, and which one compresses.
//!
//! Objects of one kind differ little, so a dictionary shrinks them several times more than compressing each by itself does. The
//! first dictionary is trained on the newest records when the database reaches [`DATABASE_BYTES_MIN`]. Training is repeated at growing
//! intervals, and a new dictionary is adopted if it is clearly better. Defragmentation removes unused dictionaries.

use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard, RwLock};
use retcd_state_machine::backend::Encoded;
use retcd_state_machine::mvcc::RecordKey;
use retcd_state_machine::schema::Bucket;

use super::compressed::{Compressed, Compressor, Dictionary, compressible_value};
use super::env::{Buffers, Env};
use super::write::Writer;
use super::{Error, files, training};

/// A smaller database is not compressed: there is little to save, and older releases can read it.
pub(super) const DATABASE_BYTES_MIN: u64 = 16 << 20;
/// Bytes of compressible values between two training runs; each interval is four times the one before.
const INTERVAL_BYTES: std::ops::RangeInclusive<u64> = 64 << 20..=4 << 30;
/// The most dictionaries per file. Each takes twice its size in memory.
pub(super) const DICTIONARIES_MAX: usize = 64;
const DICTIONARY_BYTES: usize = 64 << 10;
/// The size of the training set. Training on it takes 10 to 20 ms.
const SAMPLES_BYTES: usize = 2 << 20;
const SAMPLE_BYTES_MAX: usize = 16 << 10;
/// The most bytes of stored records that are searched for samples.
const SEARCH_BYTES_MAX: usize = 32 << 20;
/// Only every n-th stored record is sampled, because neighbouring records are similar.
const SEARCH_STEP: usize = 7;
/// Every n-th sample is held out of the training, to rate the dictionary.
const TEST_EVERY: usize = 8;

#[derive(Debug)]
pub(super) struct Dictionaries {
    /// The dictionaries that are committed to the file, oldest first.
    all: RwLock<Vec<Arc<Dictionary>>>,
    writing: Mutex<WriteState>,
}

/// The write path's compression state: the current compressor and the training schedule.
#[derive(Debug)]
pub(super) struct WriteState {
    /// The compressor of the newest dictionary, created on first use.
    pub(super) compressor: Option<Compressor>,
    /// Bytes of compressible values until the next training run.
    remaining: u64,
    interval: u64,
}

impl Dictionaries {
    pub(super) fn new(all: Vec<Arc<Dictionary>>) -> Self {
        let interval = *INTERVAL_BYTES.start();
        let remaining = if all.is_empty() { 0 } else { interval };
        let writing = Mutex::new(WriteState { compressor: None, remaining, interval });
        Dictionaries { all: RwLock::new(all), writing }
    }

    pub(super) fn count(&self) -> usize {
        self.all.read().len()
    }

    pub(super) fn all(&self) -> Vec<Arc<Dictionary>> {
        self.all.read().clone()
    }

    fn newest(&self) -> Option<Arc<Dictionary>> {
        self.all.read().last().cloned()
    }

    /// Runs `with` on the dictionary of a record; `None` if there is none.
    pub(super) fn of<T>(
        &self,
        record: &Compressed<'_>,
        with: impl FnOnce(&Arc<Dictionary>) -> Option<T>,
    ) -> Option<T> {
        let id = record.dictionary_id()?;
        with(self.all.read().iter().rfind(|dictionary| dictionary.id == id)?)
    }

    pub(super) fn writing(&self) -> MutexGuard<'_, WriteState> {
        let mut writing = self.writing.lock();
        if writing.compressor.is_none() {
            writing.compressor = self.newest().as_deref().map(Compressor::new);
        }
        writing
    }

    /// Counts bytes of compressible values. Returns true if a training run is due.
    fn is_due_after(&self, bytes: u64) -> bool {
        let mut writing = self.writing.lock();
        writing.remaining = writing.remaining.saturating_sub(bytes);
        bytes > 0 && writing.remaining == 0 && self.count() < DICTIONARIES_MAX
    }

    fn note_training(&self) {
        let mut writing = self.writing.lock();
        writing.remaining = writing.interval;
        writing.interval = (4 * writing.interval).min(*INTERVAL_BYTES.end());
    }
}

/// Trains a dictionary before these records are written, if it is time for one.
pub(super) fn prepare_for(
    env: &Env,
    path: &Path,
    records: &[(RecordKey, Encoded)],
) -> Result<(), Error> {
    let values = || records.iter().filter_map(|(_, record)| compressible_value(record));
    let bytes = values().map(|value| value.len() as u64).sum();
    if !env.dictionaries.is_due_after(bytes) {
        return Ok(());
    }
    let size = env.size().map_err(|source| files::database_error("measure", path, source))?;
    if env.dictionaries.count() == 0 && size.in_use_bytes + bytes < DATABASE_BYTES_MIN {
        return Ok(());
    }
    env.dictionaries.note_training();
    let mut samples = Samples::default();
    let step = usize::try_from(bytes).unwrap_or(usize::MAX) / (4 * SAMPLES_BYTES) + 1;
    values().step_by(step).for_each(|value| samples.add(value));
    samples.add_newest(env, path)?;
    let trained = samples.train(env.dictionaries.writing().compressor.as_mut());
    trained.map_or(Ok(()), |dictionary| add(env, path, Arc::new(dictionary)))
}

/// Commits a dictionary in its own transaction before using it, so that no record can refer to a dictionary whose commit failed.
fn add(env: &Env, path: &Path, dictionary: Arc<Dictionary>) -> Result<(), Error> {
    if env.dictionaries.all.read().iter().any(|other| other.id == dictionary.id) {
        return Ok(());
    }
    let store = || {
        let mut writer = Writer::begin(env)?;
        writer.put_dictionary(env.dictionaries.count(), &dictionary.bytes)?;
        writer.commit()
    };
    store().map_err(|source| files::write_error(path, source))?;
    env.dictionaries.all.write().push(dictionary);
    let mut writing = env.dictionaries.writing.lock();
    writing.compressor = None;
    writing.remaining = writing.remaining.max(*INTERVAL_BYTES.start());
    Ok(())
}

#[derive(Default)]
pub(super) struct Samples {
    /// The training samples, concatenated.
    bytes: Vec<u8>,
    lengths: Vec<usize>,
    tests: Vec<Vec<u8>>,
}

impl Samples {
    fn is_full(&self) -> bool {
        self.bytes.len() >= SAMPLES_BYTES
    }

    /// The prefix of a value that is used as a sample.
    pub(super) fn part_of(value: &[u8]) -> &[u8] {
        &value[..value.len().min(SAMPLE_BYTES_MAX)]
    }

    pub(super) fn add(&mut self, value: &[u8]) {
        if self.is_full() {
            return;
        }
        let sample = Samples::part_of(value);
        if (self.lengths.len() + self.tests.len()).is_multiple_of(TEST_EVERY) {
            self.tests.push(sample.to_vec());
        } else {
            self.bytes.extend_from_slice(sample);
            self.lengths.push(sample.len());
        }
    }

    /// Fills the training set with the file's newest records, which best predict future ones.
    fn add_newest(&mut self, env: &Env, path: &Path) -> Result<(), Error> {
        let failed = |source| files::database_error("read", path, source);
        let txn = env.read_txn().map_err(failed)?;
        let (mut buffer, mut searched) = (Buffers::default(), 0);
        for entry in env.bucket(Bucket::Key).rev_iter(&txn).map_err(failed)?.step_by(SEARCH_STEP) {
            if self.is_full() || searched > SEARCH_BYTES_MAX {
                break;
            }
            let (key, stored) = entry.map_err(failed)?;
            let record = env.value(path, Bucket::Key, key, stored, &mut buffer)?;
            searched += key.len() + record.len();
            if let Some(value) = compressible_value(record) {
                self.add(value);
            }
        }
        Ok(())
    }

    /// Trains a dictionary, and returns it if the held-out samples become a tenth smaller than with `present`.
    pub(super) fn train(self, present: Option<&mut Compressor>) -> Option<Dictionary> {
        let trained = training::train(&self.bytes, &self.lengths, DICTIONARY_BYTES);
        let dictionary = Dictionary::new(trained?)?;
        let before = self.size_of_tests(present);
        let after = self.size_of_tests(Some(&mut Compressor::new(&dictionary)));
        (after < before - before / 10).then_some(dictionary)
    }

    fn size_of_tests(&self, mut compressor: Option<&mut Compressor>) -> usize {
        let size = |test: &Vec<u8>| {
            let frame = compressor.as_mut().and_then(|compressor| compressor.frame(test));
            frame.map_or(test.len(), <[u8]>::len)
        };
        self.tests.iter().map(size).sum()
    }
}
