//! Decides when the shadow compares itself with each voter, and by which method.
//!
//! A [hash](super::hashes) covers all stored revisions but stalls the voter. [Events](super::events) are cheap but cover only new
//! revisions. So each watch is followed by one hash, for the revisions before it. Further hashes confirm a mismatch of events, or look
//! for damage as often as the [budget](super::hash_period) allows.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use retcd_config::{Config, User};
use retcd_net::tls;
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use super::events::{Events, Outcome};
use super::hash_period::{HashBudget, Reason};
use super::hashes::{Hashes, Skipped, voter_barrier};
use super::identities::identities;
use super::report::{Shadow, voters};
use super::request_timeout;
use crate::node::Node;

/// The longest pause between two comparisons of events.
const TICK: Duration = Duration::from_secs(2);
/// The pause after a refused watch doubles up to this.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Compares the shadow with each voter, in a task of its own.
pub(crate) async fn run(
    node: &Node,
    reader: &Reader,
    config: &Config,
    shadow: Option<&Arc<Shadow>>,
) {
    let Some(shadow) = shadow else { return };
    let (identities, user) = (identities(config), &config.joining.shadow_user);
    tracing::warn!(
        "this member is a shadow. It takes up a learner slot of the cluster, by default the only one, so no other learner can be \
         added until you run `etcdctl member remove {:x}`",
        node.local.member_id()
    );
    while node.reads.read_barrier().await.is_err() {
        tokio::time::sleep(node.local.election_timeout()).await;
    }
    let (mut tasks, mut known, hash_lock) = (JoinSet::new(), BTreeSet::new(), Arc::default());
    let mut log_at = Instant::now();
    loop {
        // Member IDs are never reused.
        for voter in
            voters(reader, node.local.member_id()).into_iter().filter(|it| known.insert(it.id))
        {
            let comparison = VoterCheck {
                node: node.clone(),
                reader: reader.clone(),
                shadow: shadow.clone(),
                identities: identities.clone(),
                user: user.clone(),
                events: None,
                retry_at: Instant::now(),
                retry_pause: TICK,
                hash_lock: Arc::clone(&hash_lock),
                budget: HashBudget::new(Instant::now()),
                reason: Reason::Gap,
            };
            tasks.spawn(comparison.run(voter.id));
        }
        tokio::time::sleep(TICK).await;
        if log_at <= Instant::now() {
            shadow.log(reader);
            log_at = Instant::now() + LOG_INTERVAL;
        }
    }
}

/// The comparison with one voter. Each has its own task, so that an unreachable voter does not delay the others.
struct VoterCheck {
    node: Node,
    reader: Reader,
    shadow: Arc<Shadow>,
    identities: Vec<tls::Settings>,
    user: Option<User>,
    events: Option<Events>,
    /// When to open the next watch.
    retry_at: Instant,
    retry_pause: Duration,
    hash_lock: Arc<Mutex<()>>,
    budget: HashBudget,
    /// The reason for the next hash.
    reason: Reason,
}

impl VoterCheck {
    async fn run(mut self, id: u64) {
        while let Some(voter) = self.reader.member(id)
            && !self.shadow.differs_from(id)
        {
            if let Err(skipped) = self.step(&voter).await {
                self.shadow.note_skipped(id, skipped.to_string());
                self.request_hash(Reason::Gap);
            }
            match &mut self.events {
                Some(events) => events.wait(&self.reader, TICK).await,
                None => tokio::time::sleep(TICK).await,
            }
        }
    }

    async fn step(&mut self, voter: &Member) -> Result<(), Skipped> {
        self.compare_events(voter.id).await;
        if self.events.is_none() && self.retry_at <= Instant::now() {
            // A voter that is down must not lengthen the pause, so that the watch begins as soon as it is back.
            voter_barrier(&self.node, voter).await?;
            self.open_watch(voter).await;
        }
        let VoterCheck { node, reader, shadow, hash_lock, budget, reason, .. } = self;
        let delay = budget.delay(*reason, Instant::now());
        if delay.is_zero() {
            Hashes { node, reader, shadow, voter, lock: hash_lock, budget }
                .compare(*reason)
                .await?;
            *reason = Reason::Routine;
        } else if *reason != Reason::Routine {
            return Err(Skipped::Budget { delay_secs: delay.as_secs() + 1 });
        }
        Ok(())
    }

    async fn compare_events(&mut self, voter: u64) {
        let Some(events) = &mut self.events else { return };
        match events.compare(&self.node, &self.reader).await {
            // Equal events say nothing about the earlier revisions that wait for a hash.
            Outcome::Match(_) if self.reason != Reason::Routine => {}
            Outcome::Match(revisions) => self.shadow.note_match(voter, revisions),
            Outcome::Postponed(reason) => self.shadow.note_skipped(voter, reason),
            Outcome::Mismatch { revision } => {
                let voter = format!("{voter:x}");
                tracing::info!(
                    voter,
                    revision,
                    "a voter's watch events differ from the shadow's; a hash will check the keys"
                );
                self.request_hash(Reason::Suspect(revision));
                self.events = None;
            }
            // The voter may be stopping, so the hash waits for the next watch.
            Outcome::Gap => self.events = None,
        }
    }

    async fn open_watch(&mut self, voter: &Member) {
        let limit = request_timeout(&self.node.local);
        match Events::open(voter, &mut self.identities, self.user.as_ref(), limit).await {
            Ok(events) => {
                (self.events, self.retry_pause) = (Some(events), TICK);
                self.request_hash(Reason::Gap);
                self.shadow.note_watch_error(voter.id, None);
            }
            Err(error) => {
                self.retry_at = Instant::now() + self.retry_pause;
                self.retry_pause = RETRY_PAUSE_MAX.min(2 * self.retry_pause);
                self.shadow.note_watch_error(voter.id, Some(error));
            }
        }
    }

    /// The first suspect revision stays until a hash has checked it.
    fn request_hash(&mut self, reason: Reason) {
        if !matches!(self.reason, Reason::Suspect(_)) {
            self.reason = reason;
        }
    }
}
