//! `snapshot status`: checks a database file and prints its hash, revision, number of keys and size.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::path::Path;

use retcd_bbolt::{Database, Fault};
use retcd_command_line::progress::{Progress, Unit};
use retcd_command_line::{Action, Command, Failure, Invocation};
use retcd_state_machine::backend::Backend;
use retcd_state_machine::mvcc::{KeyValue, RecordKey};
use retcd_state_machine::schema::{Bucket, meta};
use retcd_storage::data_dir::is_bbolt;

use super::restore::check_hash;
use crate::file::{LockedDatabase, lock, path_of, require_exists};
use crate::keys;
use crate::print::{Column, Format, Value};

/// Every page size is a multiple of this.
const SECTOR_BYTES: u64 = 512;

pub(super) const COMMAND: Command = Command {
    operands: "<filename>",
    short: "Gets backend snapshot status of a given file",
    takes_files: true,
    ..Command::new("status", "", Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let [file] = invocation.args.as_slice() else {
        return Err(Failure::bad_args("snapshot status requires exactly one argument"));
    };
    let path = path_of(file);
    require_exists(&path)?;
    let format = Format::of(invocation)?;
    let (summary, bytes) = if is_bbolt(&path).map_err(|error| Failure::error(&error))? {
        let _lock = lock(&path, invocation)?;
        let summary = summary_of_bbolt(&path)?;
        // A file from a data directory has only whole pages, and no checksum.
        if path.metadata().is_ok_and(|it| !it.len().is_multiple_of(SECTOR_BYTES)) {
            check_hash(&path, false).map_err(|error| {
                Failure::error(&format!(
                    "the snapshot is damaged, and a restore would refuse it: {error}"
                ))
            })?;
        }
        summary
    } else {
        summary_of_lmdb(
            &*LockedDatabase::open(&path, invocation, &keys::read(invocation)?)?.backend,
        )?
    };
    let Summary { crc, revision, live_keys, version } = summary;
    let number = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
    format.print(&[
        Column { title: "HASH", field: "Hash", key: "hash", value: Value::Hash(crc) },
        Column {
            title: "REVISION",
            field: "Revision",
            key: "revision",
            value: Value::Number(revision),
        },
        Column {
            title: "TOTAL KEYS",
            field: "Keys",
            key: "totalKey",
            value: Value::Number(number(live_keys.len())),
        },
        Column {
            title: "TOTAL SIZE",
            field: "Size",
            key: "totalSize",
            value: Value::Bytes(i64::try_from(bytes).unwrap_or(i64::MAX)),
        },
        Column { title: "VERSION", field: "Version", key: "version", value: Value::Text(version) },
    ])
}

/// What is collected while reading all buckets.
#[derive(Default)]
struct Summary {
    /// CRC-32C of the names of buckets, their keys and values.
    crc: u32,
    revision: i64,
    live_keys: HashSet<Vec<u8>>,
    version: String,
}

impl Summary {
    fn add_bucket(&mut self, name: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, name);
    }

    fn add_entry(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), Failure> {
        self.crc = crc32c::crc32c_append(self.crc, key);
        self.crc = crc32c::crc32c_append(self.crc, value);
        if bucket == Bucket::Key.name().as_bytes() {
            return self.add_record(key, value);
        }
        if bucket == Bucket::Meta.name().as_bytes() && key == meta::STORAGE_VERSION {
            self.version = String::from_utf8_lossy(value).into_owned();
        }
        Ok(())
    }

    fn add_record(&mut self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        let Some((revision, is_tombstone)) = RecordKey::decode(key) else {
            return Err(Failure::error(&format!("cannot parse revision key: {key:?}")));
        };
        let Some(kv) = KeyValue::decode(value) else {
            return Err(Failure::error(&format!("cannot unmarshal value, key: {key:?}")));
        };
        self.revision = revision.main;
        if is_tombstone {
            self.live_keys.remove(kv.key);
        } else {
            self.live_keys.insert(kv.key.to_vec());
        }
        Ok(())
    }
}

fn summary_of_bbolt(path: &Path) -> Result<(Summary, u64), Failure> {
    let database = Database::open_path(path).map_err(|fault| damaged(&fault))?;
    let mut summary = Summary::default();
    // The file also has free pages and page headers.
    let mut read =
        Progress::on_terminal("status", Unit::Bytes, database.size_bytes()).with_upper_bound();
    let mut buckets = database.buckets();
    while let Some(bucket) = buckets.next().map_err(|fault| damaged(&fault))? {
        summary.add_bucket(bucket.name());
        let mut entries = database.entries(&bucket);
        while let Some((key, value)) = entries.next().map_err(|fault| damaged(&fault))? {
            summary.add_entry(bucket.name(), key, value)?;
            read.add((key.len() + value.len()) as u64);
        }
    }
    Ok((summary, database.size_bytes()))
}

/// Reading ends at the first damage, so the number of errors is always 1.
fn damaged(fault: &Fault) -> Failure {
    Failure::error(&format!("snapshot file integrity check failed. 1 errors found.\n{fault}"))
}

fn summary_of_lmdb(backend: &dyn Backend) -> Result<(Summary, u64), Failure> {
    let mut summary = Summary::default();
    let count = |bucket| backend.count(bucket).map_err(|error| Failure::error(&error));
    let records: usize = Bucket::ALL.into_iter().map(count).sum::<Result<_, _>>()?;
    let mut read = Progress::on_terminal("status", Unit::Of("records"), records as u64);
    for bucket in Bucket::ALL {
        let name = bucket.name().as_bytes();
        summary.add_bucket(name);
        let mut outcome = Ok(());
        let scanned = backend.scan(bucket, &[], &mut |key, value| {
            read.add(1);
            outcome = summary.add_entry(name, key, value);
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        scanned.map_err(|error| Failure::error(&error))?;
        outcome?;
    }
    let size = backend.size().map_err(|error| Failure::error(&error))?;
    Ok((summary, size.total_bytes))
}
