//! Rules level: by which rules the members compute the state.
//!
//! Some rules of etcd are faults. A corrected rule changes what every member computes from the log, so all must begin with
//! it at the same entry. For that each corrected rule has a level:
//!
//! | level | rules |
//! |---|---|
//! | 0 | those of etcd 3.7 |
//! | 1 | a granted permission replaces each one of the role with the same keys; the cluster version falls only in a downgrade; a store without keys has the same hash before and after a compaction; an entry's range without keys needs the permission of its first key |
//! | 2 | the same; there may be observers and arbiters |
//! | 3 | the same; a write that exceeds the keys or bytes of a [limit](crate::limits) is refused |
//!
//! With its name, a member publishes the highest level that it knows. The cluster has the lowest level of all members, and
//! 0 while a downgrade is enabled. A member with `--hold-cluster-version` publishes the cluster's current level instead.
//!
//! Invariants
//! - The level is a function of the log alone.
//! - Members of etcd and of releases without levels publish themselves without one. Then the levels of all members are
//!   forgotten, and each publishes its own again.
//! - Such a program may have written the database: then the levels in it are out of date, which the index beside them shows.
//!   Until the levels are forgotten everywhere, they are *unknown* to this member, and it publishes itself without one.

use std::collections::BTreeMap;

use crate::backend::{Backend, Change, Failure};
use crate::flush::meta_change;
use crate::schema::{Bucket, meta, parse_number};

/// The highest level that this release knows.
pub const NEWEST_LEVEL: u32 = 3;
/// The first level with [kinds](crate::cluster::MemberKind) of members. It is checked before such a member is proposed, and not when
/// the entry is applied: a member that has never run has no level, and must not keep the next one out.
pub(crate) const KINDS_LEVEL: u32 = 2;
pub(crate) const LIMITS_LEVEL: u32 = 3;

/// What the members have published.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Levels {
    /// By the ids of the members.
    published: BTreeMap<u64, u32>,
    is_known: bool,
}

impl Default for Levels {
    /// Those of a cluster whose log begins.
    fn default() -> Self {
        Levels { published: BTreeMap::new(), is_known: true }
    }
}

impl Levels {
    /// Reads what a database has after the entry `applied`.
    pub(crate) fn read(backend: &dyn Backend, applied: u64) -> Result<Self, Failure> {
        if applied == 0 {
            return Ok(Levels::default());
        }
        let index = backend.get(Bucket::Meta, meta::RULES_INDEX)?;
        let index = index.map(|index| parse_number(&index)).transpose()?;
        if index != Some(applied) {
            return Ok(Levels { is_known: false, ..Levels::default() });
        }
        let published = backend.get(Bucket::Meta, meta::RULES_LEVELS)?;
        let published = published.map_or_else(
            || Ok(BTreeMap::new()),
            |json| {
                serde_json::from_slice(&json)
                    .map_err(|error| Failure::because("the stored rules levels", error))
            },
        )?;
        Ok(Levels { published, is_known: true })
    }

    /// A member has published itself; 0 for a program without levels. Returns the changes to store.
    pub(crate) fn publish(&mut self, member: u64, level: u32) -> Vec<Change> {
        let before = self.clone();
        if level == 0 {
            *self = Levels::default();
        } else {
            self.published.insert(member, level);
        }
        self.changes_since(&before)
    }

    pub(crate) fn remove(&mut self, member: u64) -> Vec<Change> {
        let before = self.clone();
        self.published.remove(&member);
        self.changes_since(&before)
    }

    fn changes_since(&self, before: &Levels) -> Vec<Change> {
        if self.published == before.published && self.is_known == before.is_known {
            return Vec::new();
        }
        let json = serde_json::to_vec(&self.published).expect("numbers have a JSON form");
        vec![meta_change(meta::RULES_LEVELS, json)]
    }

    /// What a member has published; `None` if it must do that again.
    pub(crate) fn of(&self, member: u64) -> Option<u32> {
        self.published.get(&member).copied()
    }

    pub(crate) fn is_known(&self) -> bool {
        self.is_known
    }

    /// The lowest level of these members.
    pub(crate) fn lowest(&self, members: impl Iterator<Item = u64>) -> u32 {
        if !self.is_known {
            return 0;
        }
        members.map(|member| self.of(member).unwrap_or(0)).min().unwrap_or(0)
    }
}
