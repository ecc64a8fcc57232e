//! Checks: what must be true after each step.
//!
//! | file | promise |
//! |---|---|
//! | `supervision.rs` | at all times: there is one cluster, no member ends without cause, and a member that waits says why |
//! | `agreement.rs` | members serve, and agree on hashes, limits, alarms and members |
//! | `data.rs` | acknowledged writes exist, and steps change nothing that is not theirs to change |
//! | `prediction.rs` | `etcdutl check` predicts whether a migration succeeds |
//! | `redundancy.rs` | a cluster that reports that it is healthy survives the loss of a member |
//! | `resources.rs` | no copy of a database is much larger than its source, and no secret is shown |
//!
//! Whether a command has done what it says is checked by its step.

mod agreement;
mod data;
mod prediction;
mod redundancy;
mod resources;
mod supervision;

use std::collections::BTreeSet;
use std::time::SystemTime;

use super::host::Host;
use super::stop::{Outcome, Stop};
use super::{PATIENCE, Run};
use crate::story::{Limit, pick};

/// What the run knows about the state of the cluster, beside the ledger and the hosts.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(super) struct Expected {
    pub(super) limits: BTreeSet<Limit>,
    /// All limits that were ever set. A recovery that loses writes may lose their removal.
    pub(super) former_limits: BTreeSet<Limit>,
    /// False once the limits have met a member of etcd, which does not keep them.
    pub(super) are_limits_certain: bool,
    pub(super) has_corrupt_alarm: bool,
    pub(super) has_v2_keys: bool,
    /// Whether the programs under test have created the cluster, so that its history has an ID.
    pub(super) has_history: bool,
    /// When a history at the backup location was last abandoned.
    pub(super) last_fork: Option<SystemTime>,
    /// Of what only random requests change. `None` until the next check after such a change.
    pub(super) fingerprint: Option<Vec<String>>,
    /// The bytes of bulk writes since the last check, and in all.
    pub(super) written_bytes: u64,
    pub(super) total_bytes: u64,
    /// The ids of the members whose size the last check has measured.
    measured: BTreeSet<u64>,
    /// The largest database before space was freed. A member that was absent reaches that size when it replays the log, since a
    /// defragmentation is no entry.
    pub(super) full_database_bytes: u64,
    /// The size of the data that `etcdutl` has compressed although the members have `--compress-values=false`. Their next
    /// defragmentation expands it again.
    pub(super) compressed_bytes: u64,
    /// Whether a member ran etcd at the last check.
    had_etcd: bool,
    /// The ids of all members with their learner flags, and a log index from which on they hold.
    configuration: Option<(BTreeSet<(u64, bool)>, u64)>,
}

impl Expected {
    /// For when Raft's configuration may change, and even change back before the next check.
    pub(super) fn forget_configuration(&mut self) {
        self.configuration = None;
    }
}

impl Run {
    /// Checks all that the manual promises in the present state.
    pub(super) async fn check(&mut self) -> Outcome {
        if self.has_host(|host| host.program.is_etcd()) && !self.expected.limits.is_empty() {
            self.expected.are_limits_certain = false;
        }
        if Box::pin(self.until(PATIENCE, Run::check_if_serving)).await? {
            if !self.has_recorded(agreement::WRONG_ATTRIBUTES) {
                match self.until(PATIENCE / 3, Run::check_attributes).await {
                    Err(Stop::Violated(finding))
                        if finding.summary == agreement::WRONG_ATTRIBUTES =>
                    {
                        self.record(finding);
                    }
                    result => result?,
                }
            }
            self.check_health_claim().await?;
        }
        self.await_explanations().await
    }

    /// Returns false if the cluster need not serve. That can begin during the check, when a member finds damage.
    async fn check_if_serving(&mut self) -> Outcome<bool> {
        if !self.must_serve() {
            return Ok(false);
        }
        self.check_availability()?;
        let members = self.slots(|host| host.is_working() && host.serves_keys());
        self.check_alarms(&members).await?;
        self.check_member_lists(&members).await?;
        self.check_limits(&members).await?;
        let revision = self.check_hashes(&members).await?;
        self.check_data(&members).await?;
        self.check_sizes(&members).await?;
        if !self.expected.has_corrupt_alarm {
            self.check_background(members[0]).await?;
            self.start_background(revision);
        }
        self.expected.had_etcd = self.has_host(|host| host.program.is_etcd());
        self.expected.written_bytes = 0;
        Ok(true)
    }

    /// The end of each story: the cluster is repaired, all values are read, each voter leads, and one voter is killed.
    pub(super) async fn finish(&mut self) -> Outcome {
        self.repair().await?;
        self.until(PATIENCE, Run::check_values).await?;
        self.check_secrets().await;
        match Box::pin(self.rotate_leadership()).await {
            Err(Stop::Skipped(reason)) => self.log(format_args!("not each voter leads: {reason}")),
            result => result?,
        }
        let voters = self.slots(Host::has_vote);
        let victim = pick(&mut self.rng, &voters);
        if self.tolerates(&[victim]) {
            self.kill(victim).await?;
            self.check().await?;
        }
        Ok(())
    }
}
