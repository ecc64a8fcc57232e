//! Compares the hash of the shadow's keys with that of one voter, and locates a difference.
//!
//! ```text
//!   shadow   position ─┐                        ┌─► read barrier ─► position ─► hash at the voter's revision
//!   voter              └─► read barrier ─► hash ┘
//! ```
//!
//! The barriers put the voter's state between the shadow's two positions in the log. So a revision outside that range is a
//! difference and not a lag, even on an idle cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use retcd_api::error::RpcError;
use retcd_health::hash_comparison::Incomparable;
use retcd_peer::client::{self, Client};
use retcd_peer::requests::HashAnswer;
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;
use tokio::sync::Mutex;

use super::Shadow;
use super::hash_period::{HashBudget, Reason};
use super::request_timeout;
use super::search::Search;
use crate::corruption::hashes::{matches_own_data, may_be_outdated};
use crate::node::Node;

/// The search for the first difference, which happens once per voter, pauses this many times as long as a hash takes.
const SEARCH_FACTOR: u32 = 10;
/// A search ends after this many revisions that could not be compared.
const SEARCH_FAILURES_MAX: usize = 10;
/// A longer search reports its intermediate results.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(5);

/// Why a comparison has no result.
#[derive(Debug, thiserror::Error)]
pub(super) enum Skipped {
    #[error("{0}")]
    Voter(#[from] client::Error),
    #[error("the cluster has no quorum, or the shadow lags ({0})")]
    Lagging(#[from] RpcError),
    #[error("a compaction ran during the comparison")]
    Compaction,
    #[error("hashes of a compacted store without keys are not comparable")]
    NoKeys,
    #[error("the next hash is due in {delay_secs} s")]
    Budget { delay_secs: u64 },
}

enum Outcome {
    Match { revision: i64, compacted: i64 },
    Mismatch { revision: i64 },
}

pub(super) struct Hashes<'a> {
    pub(super) node: &'a Node,
    pub(super) reader: &'a Reader,
    pub(super) shadow: &'a Arc<Shadow>,
    pub(super) voter: &'a Member,
    /// Only one voter hashes at a time.
    pub(super) lock: &'a Mutex<()>,
    pub(super) budget: &'a mut HashBudget,
}

impl Hashes<'_> {
    /// Records a match or a difference.
    pub(super) async fn compare(&mut self, reason: Reason) -> Result<(), Skipped> {
        // The voter must not hash in vain for a shadow that lags.
        self.node.reads.read_barrier().await?;
        if let Reason::Suspect(revision) = reason
            && revision <= self.reader.revision()
            && matches!(self.compare_at(revision).await, Ok(false))
        {
            self.locate(Search::new(revision, revision - 1)).await;
            return Ok(());
        }
        let mut outcome = self.compare_newest().await?;
        // A single mismatch proves nothing: the voter may have restarted between the two requests.
        if matches!(outcome, Outcome::Mismatch { .. }) {
            tokio::time::sleep(self.node.local.election_timeout()).await;
            outcome = self.compare_newest().await?;
        }
        let voter = self.voter.id;
        match outcome {
            Outcome::Match { revision, compacted } => {
                self.shadow.note_hash_period(voter, self.budget.period());
                self.shadow.note_match(voter, compacted..=revision);
            }
            Outcome::Mismatch { revision } => {
                self.locate(Search::new(revision, self.shadow.verified_revision(voter))).await;
            }
        }
        Ok(())
    }

    /// Records a difference, and narrows it down.
    async fn locate(&mut self, mut search: Search) {
        let (began, mut failures) = (Instant::now(), 0);
        while let Some(revision) = search.next(self.reader.compacted_revision())
            && failures < SEARCH_FAILURES_MAX
        {
            let pause = self.budget.cost() * SEARCH_FACTOR;
            if began.elapsed() + pause > REPORT_DELAY_MAX {
                self.report(&search).await;
            }
            tokio::time::sleep(pause).await;
            match self.compare_at(revision).await {
                Ok(matches) => search.note(revision, matches),
                Err(_) => failures += 1,
            }
        }
        self.report(&search).await;
    }

    async fn report(&self, search: &Search) {
        if self.shadow.note_difference(self.voter.id, search.result()).await {
            self.shadow.log(self.reader);
        }
    }

    async fn compare_newest(&mut self) -> Result<Outcome, Skipped> {
        let reader = self.reader;
        let position = || (reader.revision(), reader.compacted_revision().max(0));
        let (revision_min, compacted_min) = position();
        voter_barrier(self.node, self.voter).await?;
        let mut answer = self.voter_hash(0).await?;
        let revision = answer.header.revision;
        if may_be_outdated(&answer, reader) {
            answer = self.voter_hash(revision).await?;
        }
        self.node.reads.read_barrier().await?;
        let (revision_max, compacted_max) = position();
        let compacted = answer.compact_revision.max(0);
        if !(revision_min..=revision_max).contains(&revision) {
            return Ok(Outcome::Mismatch { revision: revision.min(revision_max) + 1 });
        }
        if (compacted_min..=compacted_max).contains(&compacted)
            && self.matches(&answer, revision).await?
        {
            return Ok(Outcome::Match { revision, compacted });
        }
        Ok(Outcome::Mismatch { revision })
    }

    async fn compare_at(&mut self, revision: i64) -> Result<bool, Skipped> {
        let answer = self.voter_hash(revision).await?;
        self.matches(&answer, revision).await
    }

    /// Whether the shadow's hash at `revision` is that of `answer`.
    async fn matches(&self, answer: &HashAnswer, revision: i64) -> Result<bool, Skipped> {
        match matches_own_data(&self.node.database, answer, revision).await? {
            Ok(matches) => Ok(matches),
            Err(Incomparable::Position) => Err(Skipped::Compaction),
            Err(Incomparable::NoKeys) => Err(Skipped::NoKeys),
        }
    }

    async fn voter_hash(&mut self, revision: i64) -> Result<HashAnswer, client::Error> {
        let estimate = self.estimate().await;
        // This finds a URL that works, and the duration of a request that costs the voter nothing.
        let voter = self.node.membership.client_of(self.voter);
        let ping = voter.ask(request_timeout(&self.node.local), |client| async move {
            let began = Instant::now();
            client.members().await.map(|_| (client, began.elapsed()))
        });
        let (mut client, overhead) = ping.await?;
        client.limit = request_timeout(&self.node.local) + 10 * estimate;
        let _only_voter = self.lock.lock().await;
        let began = Instant::now();
        let answer = client.hash_kv(revision).await;
        // etcd rejects a revision before it reads anything.
        if !matches!(answer, Err(client::Error::Rpc(_))) {
            self.budget.charge(began.elapsed().saturating_sub(overhead), estimate, Instant::now());
        }
        answer
    }

    /// The time that a slow host needs to hash this much data.
    async fn estimate(&self) -> Duration {
        const BYTES_PER_MICROSECOND: u64 = 100;
        const MICROSECONDS_PER_VERSION: u64 = 3;
        let reader = self.reader.clone();
        // The census locks the store, which the background runtime must not.
        let census = tokio::task::spawn_blocking(move || reader.census()).await;
        Duration::from_micros(census.map_or(0, |it| {
            (it.live_bytes + it.historic_bytes) / BYTES_PER_MICROSECOND
                + (it.live_versions + it.historic_versions) * MICROSECONDS_PER_VERSION
        }))
    }
}

/// Waits until the voter has applied all committed entries.
pub(super) async fn voter_barrier(node: &Node, voter: &Member) -> Result<(), client::Error> {
    node.membership.client_of(voter).ask(request_timeout(&node.local), Client::read_barrier).await
}
