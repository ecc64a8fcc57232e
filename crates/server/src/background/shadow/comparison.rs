//! Compares the shadow's keys with those of one voter after the other.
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
use retcd_net::Url;
use retcd_peer::client::{self, Client};
use retcd_peer::requests::HashAnswer;
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;

use crate::background::corruption::fetch_hash;
use crate::node::NodeHandle;
use crate::shadow::report::{Shadow, voters};
use crate::shadow::search::Search;

/// The least time between two routine hashes at one voter.
const PERIOD_MIN: Duration = Duration::from_secs(10);
/// etcd reads its whole database for a hash, and applies no write meanwhile. A voter's period is this many times as long as its hash
/// took, so that the delayed requests stay well below the slowest percent.
const PERIOD_FACTOR: u32 = 300;
/// The same while a difference is confirmed and located, which happens once per voter.
const SEARCH_FACTOR: u32 = 10;
/// A search ends after this many revisions that could not be compared.
const SEARCH_FAILURES_MAX: usize = 10;
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Why a comparison has no result.
#[derive(Debug, thiserror::Error)]
enum Skipped {
    #[error("{0}")]
    Voter(#[from] client::Error),
    #[error("the shadow has not caught up ({0})")]
    Lagging(#[from] RpcError),
    #[error("a compaction ran during the comparison")]
    Compaction,
    #[error("hashes of a compacted store without keys are not comparable")]
    NoKeys,
}

enum Outcome {
    Match { revision: i64, compacted: i64 },
    Mismatch { revision: i64 },
}

/// Runs until it is dropped.
pub(crate) async fn compare(node: NodeHandle, reader: Reader, shadow: Arc<Shadow>) {
    tracing::warn!(
        "this member is a shadow. It takes up a learner slot of the cluster, by default the only one, so no other learner can be \
         added until you run `etcdctl member remove {:x}`",
        node.member_id()
    );
    let mut logged: Option<Instant> = None;
    loop {
        while node.read_barrier().await.is_err() || voters(&reader, node.member_id()).is_empty() {
            tokio::time::sleep(node.election_timeout()).await;
        }
        let voters = voters(&reader, node.member_id());
        let count = u32::try_from(voters.len()).unwrap_or(u32::MAX);
        for voter in &voters {
            let mut comparison = Comparison {
                node: &node,
                reader: &reader,
                voter,
                overhead: Duration::ZERO,
                cost: Duration::ZERO,
            };
            if !shadow.differs_from(voter.id) {
                comparison.run(&shadow).await;
            }
            if logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
                shadow.log(&reader);
                logged = Some(Instant::now());
            }
            tokio::time::sleep(PERIOD_MIN.max(comparison.cost * PERIOD_FACTOR) / count).await;
        }
    }
}

struct Comparison<'a> {
    node: &'a NodeHandle,
    reader: &'a Reader,
    voter: &'a Member,
    /// The duration of a request that costs the voter nothing.
    overhead: Duration,
    /// The time that the voter has spent on the last hash.
    cost: Duration,
}

impl Comparison<'_> {
    async fn run(&mut self, shadow: &Arc<Shadow>) {
        let mut outcome = self.compare_newest().await;
        // A single mismatch proves nothing: the voter may have restarted between the two requests.
        if matches!(outcome, Ok(Outcome::Mismatch { .. })) {
            tokio::time::sleep(self.node.election_timeout().max(self.cost * SEARCH_FACTOR)).await;
            outcome = self.compare_newest().await;
        }
        match outcome {
            Ok(Outcome::Match { revision, compacted }) => {
                shadow.note_match(self.voter.id, revision, compacted);
            }
            Ok(Outcome::Mismatch { revision }) => self.locate(shadow, revision).await,
            Err(reason) => shadow.note_skipped(self.voter.id, reason.to_string()),
        }
    }

    /// Records a difference at `revision`, and then narrows it down.
    async fn locate(&mut self, shadow: &Arc<Shadow>, revision: i64) {
        let mut search = Search::new(revision, shadow.verified_revision(self.voter.id));
        let (began, mut failures) = (Instant::now(), 0);
        while let Some(revision) = search.next(self.reader.compacted_revision())
            && failures < SEARCH_FAILURES_MAX
        {
            // A long search must not delay the report.
            if began.elapsed() + self.cost * SEARCH_FACTOR > PERIOD_MIN / 2 {
                shadow.note_difference(self.voter.id, search.result()).await;
            }
            tokio::time::sleep(self.cost * SEARCH_FACTOR).await;
            match self.compare_at(revision).await {
                Ok(matches) => search.note(revision, matches),
                Err(_) => failures += 1,
            }
        }
        shadow.note_difference(self.voter.id, search.result()).await;
        shadow.log(self.reader);
    }

    async fn compare_newest(&mut self) -> Result<Outcome, Skipped> {
        let reader = self.reader;
        let position = || (reader.revision(), reader.compacted_revision().max(0));
        let (revision_min, compacted_min) = position();
        self.voter_barrier().await?;
        let mut answer = self.voter_hash(0).await?;
        let revision = answer.header.revision;
        // After a compaction at revision 0, etcd answers a request for the newest hash with the stored hash of that compaction.
        if answer.compact_revision < 0 && reader.compacted_revision() >= 0 {
            answer = self.voter_hash(revision).await?;
        }
        self.node.read_barrier().await?;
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
        // A request for the compact revision itself returns the hash from before that compaction.
        let requested = if revision == answer.compact_revision { 0 } else { revision };
        let own = match self.node.hash_kv(requested).await {
            Err(RpcError::Compacted) => return Err(Skipped::Compaction),
            own => own?,
        };
        let compacted = own.compact_revision.max(0);
        if (own.hash_revision, compacted) != (revision, answer.compact_revision.max(0)) {
            Err(Skipped::Compaction)
        } else if own.hash != answer.hash && !own.has_keys && compacted > 0 {
            Err(Skipped::NoKeys)
        } else {
            Ok(own.hash == answer.hash)
        }
    }

    /// Waits until the voter has applied all committed entries. The downgrade state is the only linearizable read on etcd's peer port.
    async fn voter_barrier(&mut self) -> Result<(), client::Error> {
        let (dialer, limit) = (self.node.network().dialer(), 2 * self.node.peer_timeout());
        let mut result = Err(RpcError::MemberBadUrls.into());
        for url in self.voter.peer_urls.iter().filter_map(|url| Url::parse(url).ok()) {
            let began = Instant::now();
            result = Client { dialer, url: &url, limit }.downgrade_enabled().await.map(drop);
            if result.is_ok() {
                self.overhead = began.elapsed();
                break;
            }
        }
        result
    }

    async fn voter_hash(&mut self, revision: i64) -> Result<HashAnswer, client::Error> {
        let cost_max = self.cost_max().await;
        let (dialer, cluster) = (self.node.network().dialer(), self.node.cluster_id());
        let (limit, began) = (2 * self.node.peer_timeout() + 4 * cost_max, Instant::now());
        let answer = fetch_hash(dialer, cluster, &self.voter.peer_urls, revision, limit).await;
        self.cost = began.elapsed().saturating_sub(self.overhead).min(cost_max);
        answer
    }

    /// The time that a slow host needs to hash this much data. A longer request was delayed by something else, such as a lost
    /// packet, and must not postpone the next comparison by minutes.
    async fn cost_max(&self) -> Duration {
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
