//! Database schema: all buckets, their keys and values.
//!
//! Names and layouts are etcd's, so that databases can be converted bucket by bucket.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | [`RecordKey`](crate::mvcc::RecordKey) | `mvccpb.KeyValue`; a tombstone holds only the key |
//! | `meta` | [`meta`] names | see there |
//! | `lease` | lease id, 8 bytes big endian | `leasepb.Lease` |
//! | `alarm` | `etcdserverpb.AlarmMember` | empty |
//! | `auth` | `authEnabled`, `authRevision` | one byte; 8 bytes big endian |
//! | `authUsers` | user name | `authpb.User` |
//! | `authRoles` | role name | `authpb.Role` |
//! | `members` | member id, hex text | JSON of the member |
//! | `members_removed` | member id, hex text | `removed` |
//! | `cluster` | `clusterVersion`, `downgrade` | text; JSON |

use retcd_api::raftpb::ConfState;
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

/// The longest key in a database file of etcd, which snapshots for other members are.
pub const KEY_BYTES_MAX: usize = 32_768;

/// A bucket of the backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Bucket {
    Alarm,
    Auth,
    AuthRoles,
    AuthUsers,
    Cluster,
    Key,
    Lease,
    Members,
    MembersRemoved,
    Meta,
}

impl Bucket {
    /// All buckets, in the order of their names.
    pub const ALL: [Bucket; 10] = [
        Bucket::Alarm,
        Bucket::Auth,
        Bucket::AuthRoles,
        Bucket::AuthUsers,
        Bucket::Cluster,
        Bucket::Key,
        Bucket::Lease,
        Bucket::Members,
        Bucket::MembersRemoved,
        Bucket::Meta,
    ];

    /// The name in a database file.
    pub fn name(self) -> &'static str {
        match self {
            Bucket::Alarm => "alarm",
            Bucket::Auth => "auth",
            Bucket::AuthRoles => "authRoles",
            Bucket::AuthUsers => "authUsers",
            Bucket::Cluster => "cluster",
            Bucket::Key => "key",
            Bucket::Lease => "lease",
            Bucket::Members => "members",
            Bucket::MembersRemoved => "members_removed",
            Bucket::Meta => "meta",
        }
    }
}

/// Whether the database of an arbiter has this entry: all that is not about keys, their history or leases.
pub fn is_kept_by_arbiter(bucket: Bucket, key: &[u8]) -> bool {
    match bucket {
        Bucket::Key | Bucket::Lease => false,
        Bucket::Meta => {
            ![meta::SCHEDULED_COMPACT_REVISION, meta::FINISHED_COMPACT_REVISION].contains(&key)
                && !key.starts_with(meta::STAMPS)
        }
        Bucket::Alarm
        | Bucket::Auth
        | Bucket::AuthRoles
        | Bucket::AuthUsers
        | Bucket::Cluster
        | Bucket::Members
        | Bucket::MembersRemoved => true,
    }
}

/// The keys of bucket `meta`.
pub mod meta {
    /// Raft index of the last entry whose effects are in this file: 8 bytes, big endian.
    pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
    /// Raft term of that entry: 8 bytes, big endian.
    pub const TERM: &[u8] = b"term";
    /// JSON `{"voters":[N],"learners":[N],"auto_leave":false}`: [`conf_state_json`](super::conf_state_json).
    pub const CONF_STATE: &[u8] = b"confState";
    /// Revision of the last accepted compaction: 17 bytes as a record key, sub 0.
    pub const SCHEDULED_COMPACT_REVISION: &[u8] = b"scheduledCompactRev";
    /// Revision of the last compaction whose old records are deleted: 17 bytes as a record key, sub 0.
    pub const FINISHED_COMPACT_REVISION: &[u8] = b"finishedCompactRev";
    /// Text such as `3.7.0`.
    pub const STORAGE_VERSION: &[u8] = b"storageVersion";
    /// JSON `{"ID":LEVEL}`: what members have published of [their rules](crate::rules). Not in etcd's databases.
    pub const RULES_LEVELS: &[u8] = b"rulesLevels";
    /// Equal to `consistent_index` while the levels are right: 8 bytes, big endian.
    pub const RULES_INDEX: &[u8] = b"rulesIndex";
    /// JSON: what is known of [the continuous backup](crate::backup::Backup). Not in etcd's databases.
    pub const BACKUP: &[u8] = b"backup";
    /// `retcdpb.StoredLimits`, while there are [limits](crate::limits). Not in etcd's databases.
    pub const LIMITS: &[u8] = b"limits";
    /// JSON: the [history record](crate::history). Snapshots and exports keep it.
    pub const HISTORY: &[u8] = b"history";
    /// Equal to `consistent_index` while that record is up to date: 8 bytes, big endian.
    pub const HISTORY_INDEX: &[u8] = b"historyIndex";
    /// The [etcd release](crate::EtcdRelease) that was last seen among the peers: 8 bytes, big
    /// endian. Not in etcd's databases.
    pub const ETCD_RELEASE: &[u8] = b"etcdRelease";
    /// Followed by the number of a block of [stamps](crate::stamps): 8 bytes, big endian. Not in etcd's databases.
    pub const STAMPS: &[u8] = b"who/";

    /// Whether etcd's databases do not have this key.
    pub fn is_own(key: &[u8]) -> bool {
        [RULES_LEVELS, RULES_INDEX, BACKUP, LIMITS, HISTORY, HISTORY_INDEX, ETCD_RELEASE]
            .contains(&key)
            || key.starts_with(STAMPS)
    }
}

/// The keys of bucket `auth`.
pub mod auth {
    /// One byte: 1 when authentication is on.
    pub const ENABLED: &[u8] = b"authEnabled";
    /// Number of changes of users, roles and permissions: 8 bytes, big endian.
    pub const REVISION: &[u8] = b"authRevision";
}

/// The keys of bucket `cluster`.
pub mod cluster {
    pub const VERSION: &[u8] = b"clusterVersion";
    pub const DOWNGRADE: &[u8] = b"downgrade";
}

/// Raft's membership in etcd's JSON. Joint configurations do not occur: changes are made one member at a time.
#[derive(Serialize, Deserialize)]
struct StoredConfState {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    voters: Vec<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    learners: Vec<u64>,
    #[serde(default)]
    auto_leave: bool,
}

/// Decodes a number of bucket `meta`: 8 bytes, big endian.
///
/// # Errors
/// It has another length.
pub fn parse_number(value: &[u8]) -> Result<u64, Failure> {
    let bytes =
        value.try_into().map_err(|_| Failure::new("a number in bucket `meta` has not 8 bytes"))?;
    Ok(u64::from_be_bytes(bytes))
}

/// The value of [`meta::CONF_STATE`].
pub fn conf_state_json(state: &ConfState) -> Vec<u8> {
    let stored = StoredConfState {
        voters: state.voters.clone(),
        learners: state.learners.clone(),
        auto_leave: state.auto_leave,
    };
    serde_json::to_vec(&stored).expect("numbers have a JSON form")
}

/// Decodes the value of [`meta::CONF_STATE`].
///
/// # Errors
/// It is not that JSON.
pub fn parse_conf_state(json: &[u8]) -> Result<ConfState, Failure> {
    let stored: StoredConfState = serde_json::from_slice(json)
        .map_err(|error| Failure::because("the stored Raft membership", error))?;
    Ok(ConfState {
        voters: stored.voters,
        learners: stored.learners,
        auto_leave: stored.auto_leave,
        ..ConfState::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_raft_membership_is_etcds_json() {
        let state = ConfState { voters: vec![1, 2], learners: vec![3], ..ConfState::default() };
        let json = conf_state_json(&state);
        assert_eq!(json, br#"{"voters":[1,2],"learners":[3],"auto_leave":false}"#);
        assert_eq!(parse_conf_state(&json).unwrap(), state);
        let single = ConfState { voters: vec![u64::MAX], ..ConfState::default() };
        assert_eq!(parse_conf_state(&conf_state_json(&single)).unwrap(), single);
        assert_eq!(parse_conf_state(br#"{"voters":[1]}"#).unwrap().voters, [1]);
    }
}
