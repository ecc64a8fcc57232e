//! A member's comparison of its own data with the voters', which is on by default.
//!
//! | the member compares | when | cost |
//! |---|---|---|
//! | its current data | after its start, after it has received a database, and periodically | every voter reads all its data |
//! | its newest compaction | at the next tick after it | none: the members have stored the hash |
//!
//! A member judges only itself, so a diverged member cannot stop the others. `compare.rs` has the
//! evidence that it needs, [`SelfCheck`] the schedule, and [`Lineage`] says whether a member's data
//! counts as a copy of its own. The server and the simulation both run this code.

mod compare;
mod schedule;

use std::time::Duration;

pub use self::compare::{Comparison, Verdict};
pub use self::schedule::{SelfCheck, Settings};
use crate::hash_comparison::Digest;

/// The member that checks itself, and its requests to members, including itself.
pub trait Environment {
    fn id(&self) -> u64;

    /// A monotonic clock.
    fn now(&self) -> Duration;

    /// How long this member's last hash of its current data has taken.
    fn hash_duration(&self) -> Duration;

    /// The voters that have keys.
    fn full_voters(&self) -> Vec<u64>;

    fn position(&self) -> Position;

    /// The hash of the newest compaction that this member has finished.
    fn newest_compaction(&self) -> Option<Digest>;

    /// Passes a read barrier at `member`. Returns false if that fails.
    fn catch_up(&self, member: u64) -> impl Future<Output = bool>;

    fn hash(&self, member: u64, subject: Subject) -> impl Future<Output = Result<Answer, Refusal>>;
}

/// How far a member's state is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub revision: i64,
    pub compact_revision: i64,
    /// The number of databases that the member has received since its start.
    pub generation: u64,
}

/// What a member is asked to hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// Its data at this revision, or at its current one for 0.
    Revision(i64),
    /// Nothing: it returns the stored hash of the compaction at this revision.
    Compaction(i64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Answer {
    pub digest: Digest,
    pub current_revision: i64,
    /// See [`Lineage::is_independent`].
    pub is_independent: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    FutureRevision,
    Compacted,
    /// Any other failure.
    Silent,
}

/// What a member knows about the origin of its data.
///
/// A member that has received its database from a diverged one repeats that member's vote. Nothing
/// records where a database came from, so a member vouches only for what it has seen since its start.
#[derive(Debug)]
pub struct Lineage {
    /// The last generation of its data that is known to be independent.
    independent: Option<u64>,
}

impl Lineage {
    /// `is_new`: the member has started without data.
    pub fn new(is_new: bool) -> Self {
        Lineage { independent: is_new.then_some(0) }
    }

    /// Whether this member cannot have copied a difference: it has applied every entry itself, from
    /// the first one or since all voters had the same data.
    pub fn is_independent(&self, generation: u64) -> bool {
        self.independent == Some(generation)
    }

    pub fn note(&mut self, comparison: &Comparison) {
        self.independent = comparison.unanimous_generation.or(self.independent);
    }
}
