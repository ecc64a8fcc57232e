//! `--hold-cluster-version`: set for a migration from etcd, tested by a rollback of each voter, and then released.

use std::time::Duration;

use crate::run::host::Damage;
use crate::run::monitor::metric;
use crate::run::stop::{Outcome, Stop, unmet, violated};
use crate::run::{PATIENCE, Run};
use crate::story::{Choice, Program};

/// Longer than the interval at which a leader decides the cluster version.
const DECISION_TIME: Duration = Duration::from_secs(6);

impl Run {
    /// Gives the flag to all present and future retcd members, if the setup asks for it.
    pub(super) async fn begin_hold(&mut self) -> Outcome {
        if !self.settings.has(Choice::Hold) || self.held_release.is_some() {
            return Ok(());
        }
        let etcd = self.slots(|host| host.program.is_etcd());
        self.held_release = etcd.first().map(|slot| self.hosts[*slot].program);
        self.restart_current_members().await
    }

    /// Tests and releases the hold once the last etcd member is gone, whichever step has removed it.
    pub(in crate::run) async fn finish_hold(&mut self) -> Outcome {
        let is_migrated = !self.has_host(|host| host.program != Program::Current);
        let Some(release) = self.held_release.filter(|_| is_migrated) else { return Ok(()) };
        self.repair().await?;
        self.expect_hold(release).await?;
        for slot in self.working_voters() {
            self.roll_back_if_open(slot, release).await?;
        }
        self.check().await?;
        self.expect_hold(release).await?;

        self.held_release = None;
        self.restart_current_members().await?;
        let summary = "the version or the feature level does not rise after the hold";
        self.until(PATIENCE, async |run| run.check_versions(summary, Program::Etcd37, true).await)
            .await?;
        self.check().await
    }

    /// Does what the member's status promises, and migrates the member again.
    async fn roll_back_if_open(&mut self, slot: usize, release: Program) -> Outcome {
        let args = ["endpoint", "status", "-w", "fields"];
        let status = self
            .until(PATIENCE, async |run| run.etcdctl_at(&[slot], &args).await?.expect())
            .await?;
        if !status.stdout.contains("\"RollbackOpen\" : true") {
            // In an earlier step, the member may have come from another release.
            let subject = format!("Rollback to etcd {}", release.minor().unwrap_or_default());
            let has_reason = status.stderr.contains("is closed")
                && !status.stderr.contains(&subject)
                || !self.expected.limits.is_empty()
                || self.settings.has(Choice::SmallQuota);
            let summary = "the rollback is closed without a reason";
            return if has_reason { Ok(()) } else { Err(violated(summary, status.stderr)) };
        }
        match self.restart_as(slot, release).await {
            Err(Stop::Skipped(reason)) if self.hosts[slot].damage == Damage::None => {
                return Err(violated("an open rollback fails", reason));
            }
            Err(Stop::Skipped(_)) => return Ok(()),
            result => result?,
        }
        self.check().await?;
        self.restart_as(slot, Program::Current).await
    }

    async fn restart_current_members(&mut self) -> Outcome {
        for slot in self.slots(|host| host.program == Program::Current) {
            self.restart_as(slot, Program::Current).await?;
        }
        Ok(())
    }

    async fn expect_hold(&mut self, release: Program) -> Outcome {
        self.dwell(DECISION_TIME).await?;
        let summary = "the version or the feature level is not held";
        self.until(PATIENCE, async |run| run.check_versions(summary, release, false).await).await
    }

    /// Checks that each voter has the cluster version of a release, and whether its feature level is above 0.
    async fn check_versions(&self, summary: &str, release: Program, has_features: bool) -> Outcome {
        let series = format!(
            "etcd_cluster_version{{cluster_version=\"{}\"}}",
            release.minor().unwrap_or_default()
        );
        for slot in self.working_voters() {
            let host = &self.hosts[slot];
            let value = metric(host.addresses.metrics.socket_address(), &series).await;
            let status = self
                .etcdctl_at(&[slot], &["endpoint", "status", "-w", "fields"])
                .await?
                .expect()?;
            // Level 0 is not printed.
            let level = status.stdout.lines().find(|line| line.starts_with("\"RulesLevel\""));
            if value != Some(1) || level.is_some() != has_features {
                return Err(unmet(
                    summary,
                    format_args!("{}: {series} is {value:?}, {level:?}", host.name),
                ));
            }
        }
        Ok(())
    }
}
