//! Conversion of databases and data dirs between etcd's format and ours.
//!
//! Log and `.snap` files have the same format in both; etcd's database is a bbolt file and ours an LMDB file, with the
//! same buckets and the same bytes in them. So every conversion copies bucket by bucket, in bounded memory:
//!
//! | from | to | by |
//! |---|---|---|
//! | etcd's data dir | ours, in place | [`adopt()`] |
//! | etcd's database, even a [live one](LiveFile) | only its size and metadata | [`DryRun`] |
//! | a data dir of either format | the same without keys and requests | [`Sample`] |
//! | our data dir | etcd's, new or in place | [`export()`], [`export_in_place`] |
//! | a snapshot file | a new data dir of ours | [`restore()`] |
//! | a replayed database | the same, without a copy | [`restore_in_place`] |
//! | a snapshot from a member | a database of ours | [`convert()`] |
//! | a database of ours | a snapshot for a member or a client | [`write()`] |
//! | a database of ours | a record stream, and back | [`write_records`], [`RecordReceiver`] |
//! | a database file of either format | a read-only backend | [`open_stored`] |
//! | etcd's database file | the same without free pages | [`rewrite()`] |
//! | databases and logs of members that are lost | the furthest state among them | [`recover()`] |

mod adopt;
mod buckets;
mod check;
mod dry_run;
mod error;
mod export;
mod from_etcd;
mod hash;
mod in_place;
mod learner_limit;
mod live_file;
mod membership;
mod meta;
mod origin;
mod records;
mod recover;
mod replay;
mod restore;
mod rewrite;
mod rollback;
mod sample;
mod stored_file;
#[cfg(test)]
mod tests;
mod v2_store;
mod version;

pub use adopt::{adopt, check_storage_version};
pub use buckets::{Destination, Recipient, load, write};
pub use check::Found;
pub use dry_run::{DryRun, RecordTotals};
pub use error::Error;
pub use export::{Exported, Target, export};
pub use from_etcd::{
    SnapshotAndLog, check_data_dir, check_snapshot, convert, needs_data, read_entries,
};
pub use hash::hash_pinned;
pub use in_place::{export_in_place, finish_export, is_interrupted as has_interrupted_export};
pub use learner_limit::{LEARNER_LIMIT_GUESSES, LearnerLimit};
pub use live_file::LiveFile;
pub use membership::{Membership, conf_change};
pub use meta::{
    applied_index, applied_index_in, applied_index_of, durable_state, members_of, storage_version,
};
pub use origin::{Origin, etcd_version_of};
pub use records::{RecordReceiver, write_records};
pub use recover::{Database, Recovered, Remains, Way, furthest, read_all, recover};
pub use replay::Replay;
pub use restore::{NewCluster, restore, restore_in_place};
pub use rewrite::{MetaChange, Rewritten, rewrite};
pub use rollback::{Obstacle, RollbackFacts, database_bytes_max, needed_quota};
pub use sample::Sample;
pub use stored_file::{BboltFile, open_stored};
#[doc(hidden)]
pub use v2_store::fuzz_v2_store;
pub use version::Version;
