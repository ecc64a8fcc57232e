//! Validation of all entries of a database, before the state machine opens it.
//!
//! Pages of a bbolt file have no checksums. A database that was damaged in transfer must be refused before it replaces
//! the old one, while the leader can still send it again.

use prost::Message;
use retcd_api::etcdserverpb::AlarmMember;
use retcd_api::raftpb::ConfState;
use retcd_api::{authpb, leasepb};
use retcd_state_machine::backend::Item;
use retcd_state_machine::cluster::{Downgrade, Member};
use retcd_state_machine::mvcc::{KeyValue, RecordKey, Revision};
use retcd_state_machine::schema::{self, Bucket, auth, cluster, meta};

use crate::Error;

/// The highest revision that is taken for one. Revisions grow by one for each write, so none comes near the end of the
/// numbers, where the next write would find none.
pub(crate) const REVISION_MAX: i64 = i64::MAX / 2;

/// Summary of a checked database.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Found {
    /// The last entry whose effects are in it.
    pub index: u64,
    /// Written by etcd 3.5 and later.
    pub has_term: bool,
    /// Raft's configuration as of that entry, or an older one: after a restore by etcd it is that of the old cluster,
    /// until the next change of members. Written by etcd 3.5 and later.
    pub conf_state: Option<ConfState>,
    /// Text such as `3.7.0`; written by etcd 3.6 and later.
    pub storage_version: Option<String>,
    /// The newest revision.
    pub revision: Revision,
}

/// Checks entries, bucket by bucket, in the order of their keys.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    found: Found,
}

impl Checker {
    pub(crate) fn found(self) -> Found {
        self.found
    }

    #[inline]
    pub(crate) fn item(&mut self, item: Item<'_>) -> Result<(), Error> {
        let (bucket, key, value) = match item {
            Item::Dictionary(_) => return Ok(()),
            Item::Entry { bucket, key, value } => (bucket, key, value),
            Item::Compressed { key, head, .. } => (Bucket::Key, key, head),
        };
        self.entry(bucket, key, value)
            .map_err(|reason| Error::Entry { bucket: bucket.name(), reason })
    }

    /// Returns what is wrong with an entry.
    pub(crate) fn entry(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), &'static str> {
        match bucket {
            Bucket::Key => self.record(key, value),
            Bucket::Meta => self.meta(key, value),
            Bucket::Lease => valid(leasepb::Lease::decode(value).is_ok(), "is no lease"),
            Bucket::Alarm => valid(AlarmMember::decode(key).is_ok(), "is no alarm"),
            Bucket::AuthUsers => {
                valid(is_text(key) && authpb::User::decode(value).is_ok(), "is no user")
            }
            Bucket::AuthRoles => {
                valid(is_text(key) && authpb::Role::decode(value).is_ok(), "is no role")
            }
            Bucket::Auth if key == auth::REVISION => valid(value.len() == 8, "is no auth revision"),
            Bucket::Members => {
                valid(serde_json::from_slice::<Member>(value).is_ok(), "is no member")
            }
            Bucket::MembersRemoved => valid(is_hex(key), "is no member id"),
            Bucket::Cluster if key == cluster::DOWNGRADE => {
                valid(serde_json::from_slice::<Downgrade>(value).is_ok(), "is no downgrade")
            }
            Bucket::Cluster | Bucket::Auth => Ok(()),
        }
    }

    fn record(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let (revision, is_tombstone) = RecordKey::decode(key).ok_or("is under no revision")?;
        valid(revision > self.found.revision, "is of the same revision as the one before it")?;
        valid(revision.main <= REVISION_MAX, "has an impossible revision")?;
        self.found.revision = revision;
        valid(u32::try_from(revision.sub).is_ok(), "has too large a sub revision")?;
        let mod_revision = usual_mod_revision(value)
            .or_else(|| Some(KeyValue::decode(value)?.mod_revision))
            .ok_or("is no key-value message")?;
        // A restore that increases the revision writes an empty record at the new one.
        let is_mark = value.is_empty();
        valid(is_tombstone || is_mark || mod_revision == revision.main, "names another revision")
    }

    fn meta(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        if key == meta::CONSISTENT_INDEX {
            self.found.index = schema::parse_number(value).map_err(|_| "is no index")?;
        } else if key == meta::TERM {
            schema::parse_number(value).map_err(|_| "is no term")?;
            self.found.has_term = true;
        } else if key == meta::CONF_STATE {
            let parsed = schema::parse_conf_state(value).map_err(|_| "is no Raft membership")?;
            self.found.conf_state = Some(parsed);
        } else if key == meta::STORAGE_VERSION {
            self.found.storage_version = Some(String::from_utf8_lossy(value).into_owned());
        } else if key == meta::SCHEDULED_COMPACT_REVISION || key == meta::FINISHED_COMPACT_REVISION
        {
            let (revision, _) = RecordKey::decode(value).ok_or("is no revision")?;
            valid(revision.main <= REVISION_MAX, "is an impossible revision")?;
        }
        Ok(())
    }
}

/// The mod revision of a valid `KeyValue` with the fields that nearly all puts have, in their
/// order; otherwise `None`. For small records this is several times faster than decoding.
fn usual_mod_revision(mut record: &[u8]) -> Option<i64> {
    const VARINT: u8 = 0;
    const BYTES: u8 = 2;
    let mut field = |number: u8, wire_type: u8| {
        let mut rest = record.strip_prefix(&[number << 3 | wire_type])?;
        let value = take_varint(&mut rest)?;
        record = if wire_type == BYTES { rest.get(usize::try_from(value).ok()?..)? } else { rest };
        Some(value)
    };
    field(1, BYTES)?;
    field(2, VARINT)?;
    let mod_revision = field(3, VARINT)?;
    field(4, VARINT)?;
    field(5, BYTES)?;
    // The lease is optional.
    let _ = field(6, VARINT);
    record.is_empty().then_some(mod_revision)
}

/// Takes a varint of at most nine bytes, which cannot overflow.
#[inline]
fn take_varint(bytes: &mut &[u8]) -> Option<i64> {
    let mut value = 0;
    for place in 0..9 {
        let byte = *bytes.split_off_first()?;
        value |= i64::from(byte & 0x7f) << (7 * place);
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn valid(is_valid: bool, otherwise: &'static str) -> Result<(), &'static str> {
    if is_valid { Ok(()) } else { Err(otherwise) }
}

fn is_text(key: &[u8]) -> bool {
    std::str::from_utf8(key).is_ok()
}

fn is_hex(key: &[u8]) -> bool {
    std::str::from_utf8(key).is_ok_and(|text| u64::from_str_radix(text, 16).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fast_check_accepts_only_what_the_decoder_accepts() {
        for lease in [0, 5, i64::MAX] {
            let (key, value) = (&b"key"[..], &[7; 130][..]);
            let kv = KeyValue {
                key,
                create_revision: 2,
                mod_revision: 70_000,
                version: 1,
                value,
                lease,
            };
            let mut record = Vec::new();
            kv.encode(&mut record);
            assert_eq!(usual_mod_revision(&record), Some(70_000));
            for (at, byte) in (0..record.len()).flat_map(|at| (0..=255).map(move |it| (at, it))) {
                let mut damaged = record.clone();
                damaged[at] = byte;
                for bytes in [&damaged[..], &damaged[..=at]] {
                    let decoded = KeyValue::decode(bytes).map(|kv| kv.mod_revision);
                    assert!(usual_mod_revision(bytes).is_none_or(|it| Some(it) == decoded));
                }
            }
        }
    }
}
