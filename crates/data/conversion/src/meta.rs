//! What a database says about itself: values of bucket `meta`, and its members.

use std::path::Path;

use retcd_state_machine::DurableState;
use retcd_state_machine::backend::{Backend, Failure};
use retcd_state_machine::cluster::Member;
use retcd_state_machine::schema::{Bucket, meta, parse_number};
use retcd_storage::backend::Pinned;
use retcd_storage::encryption::Keys;

use crate::{buckets, open_stored};

/// See [`DurableState::read`].
pub fn durable_state(state: &Pinned) -> Result<Option<DurableState>, Failure> {
    DurableState::read(|key| state.get(Bucket::Meta, key))
}

/// The last entry whose effects the database has; 0 for none.
pub fn applied_index(state: &Pinned) -> Result<u64, Failure> {
    parse_index(state.get(Bucket::Meta, meta::CONSISTENT_INDEX)?)
}

/// The same of a file in either format, or of none.
pub fn applied_index_of(path: &Path, keys: &Keys) -> Result<u64, Failure> {
    open_stored(path, keys)?.map_or(Ok(0), |file| applied_index_in(&*file))
}

/// The same of an open database.
pub fn applied_index_in(database: &dyn Backend) -> Result<u64, Failure> {
    parse_index(database.get(Bucket::Meta, meta::CONSISTENT_INDEX)?)
}

/// The members that a file in either format lists.
/// An unreadable record gives a member with only an ID.
pub fn members_of(path: &Path, keys: &Keys) -> Result<Vec<Member>, Failure> {
    let Some(file) = open_stored(path, keys)? else { return Ok(Vec::new()) };
    let member = |[key, json]: [Vec<u8>; 2]| {
        let id = u64::from_str_radix(str::from_utf8(&key).ok()?, 16).ok()?;
        Some(Member { id, ..serde_json::from_slice(&json).unwrap_or_default() })
    };
    Ok(buckets::read(&*file, Bucket::Members)?.into_iter().filter_map(member).collect())
}

fn parse_index(stored: Option<Vec<u8>>) -> Result<u64, Failure> {
    stored.map_or(Ok(0), |stored| parse_number(&stored))
}

/// Text such as `3.7.0`; empty when the database has none.
pub fn storage_version(state: &Pinned) -> Result<String, Failure> {
    let version = state.get(Bucket::Meta, meta::STORAGE_VERSION)?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&version).into_owned())
}
