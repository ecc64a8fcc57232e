//! Redundancy: a cluster that reports that it is healthy survives the loss of a member.

use std::time::Duration;

use retcd_client::{Consistency, Put};

use crate::run::host::{Host, State};
use crate::run::stop::{Outcome, finding, unmet};
use crate::run::{PATIENCE, Run};

/// Several election timeouts.
const FAILOVER_TIME: Duration = Duration::from_secs(8);
const SUMMARY: &str =
    "`endpoint health --cluster` succeeds, but the cluster does not survive the loss of a member";

impl Run {
    /// The manual's test before the next member is restarted.
    pub(in crate::run) async fn reports_health(&self) -> Outcome<bool> {
        let health =
            self.etcdctl(&["endpoint", "health", "--cluster", "--command-timeout=2s"]).await?;
        Ok(health.is_success)
    }

    /// If the cluster reports that it is healthy while a voter is missing, takes another one away.
    pub(super) async fn check_health_claim(&mut self) -> Outcome {
        let is_missing = |host: &Host| {
            host.has_vote()
                && (host.running.is_none()
                    || matches!(host.state, State::Paused | State::Partitioned))
        };
        let voters = self.working_voters();
        let (Some(&missing), [victim, .., witness]) = (self.slots(is_missing).first(), &voters[..])
        else {
            return Ok(());
        };
        let has_pending = self.has_host(|host| host.is_pending() || host.state == State::Throttled);
        let is_reported = self.has_recorded(SUMMARY);
        if is_reported
            || has_pending
            || self.tolerates(&[*victim])
            || !self.reports_health().await?
        {
            return Ok(());
        }
        // A host that was refused is no member, so the cluster cannot miss it.
        let url = self.hosts[missing].addresses.peer_url();
        let list = self.hosts[*witness].client.members(Consistency::Linearizable).await;
        if list.is_ok_and(|list| !list.members.iter().any(|it| it.peer_ur_ls.contains(&url))) {
            return Ok(());
        }
        self.kill(*victim).await?;
        let client = self.hosts[*witness].client.with_timeout(FAILOVER_TIME);
        if let Err(error) = client.put(Put::new("probe", "")).await {
            let (missing, victim) = (&self.hosts[missing], &self.hosts[*victim]);
            let detail = format!(
                "{}, {}, is missing; without {} a put fails: {error}",
                missing.name, missing.kind, victim.name
            );
            self.record(finding(SUMMARY, detail));
        }
        self.start(*victim, State::Up);
        self.until(PATIENCE, Run::check_if_serving).await.map(drop)
    }

    /// Waits until the cluster reports that it is healthy, as the manual's upgrade does.
    pub(in crate::run) async fn await_health(&mut self) -> Outcome {
        self.until(PATIENCE, async |run| {
            let is_whole = !run.has_host(|host| !host.is_working());
            if is_whole && !run.reports_health().await? {
                return Err(unmet("a working cluster is reported as unhealthy", "see the log"));
            }
            Ok(())
        })
        .await
    }
}
