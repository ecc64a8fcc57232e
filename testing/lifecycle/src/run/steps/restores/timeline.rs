//! Timelines: changes of every kind of state, with checkpoints that a restore can target.

use std::time::{Duration, SystemTime};

use retcd_client::{Delete, Get, Put, Txn, key};
use retcd_go_format::time::format_rfc3339;
use tokio::task::JoinSet;

use super::contents::{Contents, PULSE_KEY};
use crate::run::host::Damage;
use crate::run::stop::{Answer, Outcome, Stop, require, unmet};
use crate::run::{PATIENCE, Run};
use crate::story::{Choice, Kind, Point, Program};

const LIMITED_PREFIX: &str = "timeline/limited/";
const COUNTER_KEY: &str = "timeline/counter";
const ROUNDS: usize = 3;
/// No lease expires during a story.
const LEASE_SECONDS: u64 = 36_000;
/// Separates the time of a checkpoint from those of the entries around it.
const TIME_MARGIN: Duration = Duration::from_millis(20);

/// The state right after the entry that made a revision. The backup has it, if there is one.
#[derive(Debug)]
pub(super) struct Checkpoint {
    pub(super) revision: i64,
    /// At or after the index of that entry.
    pub(super) index: u64,
    /// The cluster had this state at that time.
    time: SystemTime,
    /// The name of the history in `backup list`. Empty without a backup.
    pub(super) history: String,
    pub(super) contents: Contents,
}

/// A checkpoint, and the flag of `etcdutl restore` that selects it.
pub(super) struct Goal {
    pub(super) checkpoint: Checkpoint,
    pub(super) point: Point,
    pub(super) flag: Option<String>,
}

impl Run {
    /// Runs a step on a repaired cluster that no other client writes to.
    pub(in crate::run) async fn quietly(
        &mut self,
        step: impl AsyncFnOnce(&mut Run) -> Outcome,
    ) -> Outcome {
        require(
            !self.has_host(|host| host.program != Program::Current),
            "the programs under test",
        )?;
        Box::pin(self.repair()).await?;
        require(!self.has_host(|host| host.damage != Damage::None), "intact disks")?;
        let voter = self.any_voter()?;
        self.until(PATIENCE, async |run| run.check_background(voter).await).await?;
        self.expected.fingerprint = None;
        let result = Box::pin(step(self)).await;
        if matches!(result, Ok(()) | Err(Stop::Skipped(_))) {
            self.change(&format!("limit remove --prefix={LIMITED_PREFIX}")).await?;
        }
        result
    }

    /// Writes a timeline, and picks a target in it.
    pub(super) async fn write_past(&mut self, point: Point) -> Outcome<Goal> {
        let mut timeline = self.write_timeline(point).await?;
        let round = match point {
            Point::Newest | Point::Future => ROUNDS - 1,
            Point::Revision | Point::Time | Point::BeforeDelete => self.rng.index(ROUNDS - 1),
        };
        let checkpoint = timeline.swap_remove(round);
        let to_time = |time| Some(format!("--to-time={}", format_rfc3339(time)));
        let flag = match point {
            Point::Newest => None,
            Point::Revision => Some(format!("--to-revision={}", checkpoint.revision)),
            Point::Time => to_time(checkpoint.time),
            Point::BeforeDelete => Some(format!("--before-delete={}", doomed_key(round + 1))),
            Point::Future if self.rng.chance(50) => {
                to_time(checkpoint.time + Duration::from_secs(3600))
            }
            Point::Future => Some(format!("--to-revision={}", checkpoint.revision + 1)),
        };
        Ok(Goal { checkpoint, point, flag })
    }

    pub(super) async fn write_timeline(&mut self, point: Point) -> Outcome<Vec<Checkpoint>> {
        let mut timeline = Vec::new();
        for round in 0..ROUNDS {
            // Otherwise a checkpoint is followed by entries that leave the revision unchanged.
            if point == Point::BeforeDelete {
                self.change(&format!("del {}", doomed_key(round))).await?;
            }
            timeline.push(self.write_round(round).await?);
        }
        Ok(timeline)
    }

    /// Changes users, limits, leases and keys, each item at most once except for keys.
    pub(super) async fn write_round(&mut self, round: usize) -> Outcome<Checkpoint> {
        let limit = 1 + round;
        self.change(&format!("limit set --prefix={LIMITED_PREFIX} --keys={limit}")).await?;
        self.change(&format!("user add visitor{} --no-password", round % ROUNDS)).await?;
        self.change(&format!("user delete visitor{}", (round + 1) % ROUNDS)).await?;
        let ttl = Duration::from_secs(LEASE_SECONDS + self.rng.below(1000));
        let voter = self.any_voter()?;
        let client = self.hosts[voter].client.clone();
        let lease = self
            .until(PATIENCE, async |_| client.grant_lease(ttl).await.or_unmet("a lease"))
            .await?
            .id;
        let write = async || {
            client.delete_range(Delete::prefix(LIMITED_PREFIX)).await?;
            // Concurrent puts pass the check before the proposal, and are rejected when applied.
            let mut puts = JoinSet::new();
            for number in 0..4 * limit {
                let (client, key) = (client.clone(), format!("{LIMITED_PREFIX}{number}"));
                puts.spawn(async move { client.put(Put::new(key, "")).await });
            }
            puts.join_all().await;
            let put = Put::new(doomed_key(round + 1), "").lease(lease).prev_kv();
            let former = client.put(put).await?.prev_kv.map(|kv| kv.lease);
            if let Some(former) = former.filter(|former| *former != lease.0) {
                client.lease_revoke(former).await?;
            }
            // A replay with other revisions takes the other branch.
            let written = client.put(Put::new(COUNTER_KEY, "")).await?;
            let revision = written.header.unwrap_or_default().revision;
            let unchanged = key(COUNTER_KEY).mod_revision_is(revision);
            client.txn(Txn::new().when(unchanged).put(Put::new(COUNTER_KEY, "swapped"))).await
        };
        self.until(PATIENCE, async |_| write().await.or_unmet("a write")).await?;
        self.checkpoint().await
    }

    /// Records the present state, once all members have it. The last change must be one of a key.
    pub(super) async fn checkpoint(&mut self) -> Outcome<Checkpoint> {
        let voter = self.any_voter()?;
        for slot in self.slots(|host| host.is_working() && host.serves_keys()) {
            self.until(PATIENCE, async |run| run.revision_at(slot).await).await?;
        }
        self.checkpoint_at(voter).await
    }

    pub(super) async fn checkpoint_at(&mut self, slot: usize) -> Outcome<Checkpoint> {
        // A writer may need its inspection, once a minute, to start another history.
        self.until(2 * PATIENCE, async |run| {
            let revision = run.revision_at(slot).await?;
            let history = if run.settings.has(Choice::Backup) {
                run.history_ending_at(revision).await?
            } else {
                String::new()
            };
            let index = run.hosts[slot].client.status().await.or_unmet("status")?.raft_index;
            let contents = run.contents_at(slot).await?;
            tokio::time::sleep(TIME_MARGIN).await;
            let time = SystemTime::now();
            tokio::time::sleep(TIME_MARGIN).await;
            // A request that has timed out may still be applied.
            if run.revision_at(slot).await? != revision {
                return Err(unmet("the revision rises without a write", &run.hosts[slot].name));
            }
            run.log(format_args!("checkpoint at revision {revision}, index {index}"));
            Ok(Checkpoint { revision, index, time, history, contents })
        })
        .await
    }

    /// The revision of a linearizable read.
    pub(in crate::run) async fn revision_at(&self, slot: usize) -> Outcome<i64> {
        let host = &self.hosts[slot];
        let read = host.client.range(Get::key(PULSE_KEY)).await;
        Ok(read
            .or_unmet(format_args!("a read at {}", host.name))?
            .header
            .unwrap_or_default()
            .revision)
    }

    /// Makes a new revision without changing the contents, and returns it.
    pub(super) async fn pulse(&mut self, slot: usize) -> Outcome<i64> {
        self.until(PATIENCE, async |run| {
            run.expect_running(slot)?;
            let host = &run.hosts[slot];
            let put = host.client.put(Put::new(PULSE_KEY, "")).await;
            Ok(put
                .or_unmet(format_args!("a put at {}", host.name))?
                .header
                .unwrap_or_default()
                .revision)
        })
        .await
    }

    /// Repeats a command of `etcdctl` until its change is made.
    pub(super) async fn change(&mut self, command: &str) -> Outcome {
        const DONE: &[&str] = &["already exists", "not found", "there is no limit"];
        let args: Vec<_> = command.split(' ').collect();
        self.until(PATIENCE, async |run| {
            let output = run.etcdctl(&args).await?;
            let is_done = DONE.iter().any(|text| output.error().contains(text));
            if is_done { Ok(()) } else { output.expect().map(drop) }
        })
        .await
    }

    /// Adds two learners that never start, of which `--max-learners` refuses the second.
    pub(in crate::run) async fn refuse_learner(&mut self) -> Outcome {
        self.cover(Choice::RefuseLearner);
        // The entries must follow the backup's first copy to be replayed.
        self.checkpoint().await?;
        self.expected.forget_configuration();
        let slots = [(); 2].map(|()| self.create_host(Kind::Learner, Program::Current));
        for (slot, done) in slots.into_iter().zip(["already exist", "too many learner"]) {
            let name = self.hosts[slot].name.clone();
            let urls = format!("--peer-urls={}", self.hosts[slot].addresses.peer_url());
            let args = ["member", "add", &name, &urls, "--learner"];
            self.change_members(&self.working_voters(), &args, done).await?;
        }
        self.dismiss(slots[0]).await
    }
}

/// The key that the previous round writes, and that may be deleted before this one.
fn doomed_key(round: usize) -> String {
    format!("timeline/doomed/{round}")
}
