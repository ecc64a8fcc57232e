//! `--shadow`: before a migration, a shadow follows the etcd cluster, finds no difference, and leaves.
//!
//! Its host keeps the state `Removed`, so the checks of members do not apply to it.

use std::time::Duration;

use retcd_client::Put;

use crate::run::host::{SHADOW_FLAG, State};
use crate::run::monitor::metric;
use crate::run::stop::{Answer, Outcome, unmet, violated};
use crate::run::{PATIENCE, Run};
use crate::story::{Choice, Kind, Program};

const REQUESTS: u32 = 100;

impl Run {
    pub(super) async fn run_shadow(&mut self) -> Outcome {
        let slot = self.create_host(Kind::Learner, Program::Current);
        self.hosts[slot].extra_flag = Some(SHADOW_FLAG);
        self.expected.forget_configuration();
        if self.settings.has(Choice::Auth) {
            let host = &self.hosts[slot];
            let (name, urls) =
                (host.name.clone(), format!("--peer-urls={}", host.addresses.peer_url()));
            let args = ["member", "add", &name, &urls, "--learner"];
            self.change_members(&self.working_voters(), &args, "already exist").await?;
        }
        self.start(slot, State::Removed);
        // Until the shadow has caught up, a revision may arrive in a database, and is not counted.
        self.await_verification(slot, 0).await?;
        // With users and mTLS, the shadow's certificate has no permissions, and it compares only hashes.
        if !(self.settings.has(Choice::Auth) && self.settings.has(Choice::Mtls)) {
            self.await_watches(slot).await?;
        }
        self.send_requests(REQUESTS).await?;
        self.await_verification(slot, 0).await?;
        self.await_verification(slot, 1).await?;

        let members = self.until(PATIENCE, async |run| run.members_of(slot).await).await?;
        let id = match &members[..] {
            [member] if !member.client_ur_ls.is_empty() => {
                return Err(violated(
                    "a shadow publishes a client URL",
                    format_args!("{member:?}"),
                ));
            }
            [member] if member.is_learner => format!("{:x}", member.id),
            _ => {
                return Err(violated(
                    "a shadow is not listed as one learner",
                    format_args!("{members:?}"),
                ));
            }
        };
        // A retcd leader may refuse the promotion.
        if self.rng.chance(50) && !self.has_host(|host| !host.program.is_etcd()) {
            self.promote_shadow(&id).await?;
        } else {
            self.change_members(
                &self.working_voters(),
                &["member", "remove", &id],
                "member not found",
            )
            .await?;
        }
        self.until(PATIENCE, async |run| {
            let (members, has_exited) = (run.members_of(slot).await?, run.has_exited(slot));
            if members.is_empty() && has_exited {
                return Ok(());
            }
            let detail = format!(
                "listed as {members:?}, exited: {has_exited}; {}",
                run.hosts[slot].complaint()
            );
            Err(unmet("a shadow stays after its removal or promotion", detail))
        })
        .await?;
        self.hosts[slot].wipe();
        self.check().await
    }

    async fn promote_shadow(&mut self, id: &str) -> Outcome {
        self.until(PATIENCE, async |run| {
            // With authentication, etcd's followers cannot forward a promotion.
            let at = run.leader().await.map_or_else(|| run.working_voters(), |leader| vec![leader]);
            let output = run.etcdctl_at(&at, &["member", "promote", id]).await?;
            if output.error().contains("member not found") {
                Ok(())
            } else {
                output.expect().map(drop)
            }
        })
        .await
    }

    /// Waits until the shadow has verified a new revision, and counts at least `compared_min`.
    async fn await_verification(&mut self, slot: usize, compared_min: i64) -> Outcome {
        let put = self.until(PATIENCE, async |run| {
            let voter = run.any_voter()?;
            run.hosts[voter].client.put(Put::new("probe", "")).await.or_unmet("a put")
        });
        let revision = put.await?.header.unwrap_or_default().revision;
        // A shadow that may not watch verifies a revision with its next hash, and reports the period.
        let report = self.hosts[slot].client.inspection().migration().await;
        let voters = report.ok().and_then(|it| it.shadow).unwrap_or_default().members;
        let unwatched = voters.iter().filter(|voter| !voter.watch_error.is_empty());
        let period = unwatched.map(|voter| voter.hash_period_seconds).max().unwrap_or(0);
        self.until(PATIENCE + Duration::from_secs(period), async |run| {
            if run.has_exited(slot) {
                return Err(violated("a shadow exits without cause", run.hosts[slot].complaint()));
            }
            let port = run.hosts[slot].addresses.metrics.socket_address();
            let verified = metric(port, "retcd_shadow_verified_revision").await;
            let compared = metric(port, "retcd_shadow_compared_revisions_total").await;
            let detail = format!(
                "verified {verified:?} of {revision}, compared {compared:?}; {}",
                run.hosts[slot].complaint()
            );
            match metric(port, "retcd_shadow_differences_total").await {
                Some(1..) => Err(violated("a shadow reports a difference", detail)),
                Some(0) if verified >= Some(revision) && compared >= Some(compared_min) => Ok(()),
                _ => Err(unmet("a shadow does not verify new revisions", detail)),
            }
        })
        .await
    }

    async fn await_watches(&mut self, slot: usize) -> Outcome {
        self.until(PATIENCE, async |run| {
            let status = run.hosts[slot].client.inspection().migration().await;
            let members = status.or_unmet("a shadow's report")?.shadow.unwrap_or_default().members;
            match members.iter().find(|member| !member.watch_error.is_empty()) {
                Some(voter) => Err(unmet("a shadow cannot watch a voter", &voter.watch_error)),
                None => Ok(()),
            }
        })
        .await
    }

    pub(super) fn has_exited(&mut self, slot: usize) -> bool {
        self.hosts[slot].running.as_mut().is_none_or(|running| {
            let has_exited = running.process.ended().is_some();
            running.read_log();
            has_exited
        })
    }
}
