//! Rehearsals: restores of an intact backup into a temporary member, while the cluster runs.

use std::collections::BTreeSet;

use super::catalog::{Lineage, expect_prediction};
use super::contents::WRONG_STATE;
use super::timeline::Goal;
use crate::run::backup_location::{BackupLocation, Files};
use crate::run::host::{Affiliation, State};
use crate::run::steps::recovery::words;
use crate::run::stop::{Outcome, finding, require, unmet, violated};
use crate::run::{PATIENCE, Run};
use crate::story::{Choice, Point, Program};

/// The hash of a larger database may be recorded too rarely for a story.
const HASHED_BYTES_MAX: u64 = 4_000_000;

impl Run {
    pub(in crate::run) async fn rehearse(&mut self, to: Point, is_copied: bool) -> Outcome {
        require(self.settings.has(Choice::Backup), "a backup")?;
        self.cover(Choice::Rehearse);
        let goal = self.write_past(to).await?;
        let original = self.settings.backup.clone();
        let location = if is_copied {
            original.copy_with(&self.read_backup().await?)
        } else {
            original.clone()
        };
        self.rehearse_goal(&location, &goal).await?;
        if self.expected.total_bytes < HASHED_BYTES_MAX {
            let flags = &["--restore", "--max-lag=1m"];
            // It fails until the first hash is recorded.
            self.until(PATIENCE, async |run| {
                run.verify_backup(&original, &goal.checkpoint.history, flags).await?.expect()
            })
            .await?;
        }
        Ok(())
    }

    pub(super) async fn rehearse_goal(
        &mut self,
        location: &BackupLocation,
        goal: &Goal,
    ) -> Outcome {
        let checkpoint = &goal.checkpoint;
        let verified = self.verify_backup(location, &checkpoint.history, &[]).await?;
        if !verified.is_success {
            return Err(violated("`backup verify` refuses an intact backup", verified.stderr));
        }
        if matches!(goal.point, Point::Newest | Point::Future) {
            expect_prediction(&verified, &checkpoint.history, checkpoint.revision)?;
        }
        let slot = self.create_outsider(Affiliation::Separate);
        self.restore_goal(location, goal, slot, &[slot]).await?;
        let found = self.read_restored(slot).await?;
        checkpoint.contents.expect(&found, WRONG_STATE, &self.hosts[slot].name)
    }

    /// The files of the backup at one moment.
    pub(super) async fn read_backup(&mut self) -> Outcome<Files> {
        self.until(PATIENCE, async |run| {
            let files = run.settings.backup.read();
            files.ok_or_else(|| unmet("the backup of an idle cluster keeps changing", ""))
        })
        .await
    }

    /// "Lost key" in `docs/operate/backup.md`. The unreadable histories must not hide the new one.
    pub(in crate::run) async fn lose_backup_key(&mut self) -> Outcome {
        require(self.settings.has(Choice::BackupKey), "an encrypted backup")?;
        self.cover(Choice::LoseBackupKey);
        let lost = self.checkpoint().await?.history;
        let (all, location) = (self.slots(|_| true), self.settings.backup.clone());
        self.stop(&all).await?;
        let names = location.names();
        let former: BTreeSet<_> =
            names.iter().filter_map(|it| Some(it.split_once('/')?.0)).collect();
        location.replace_key(self.rng.number());
        self.lineage = Lineage::Unknown;
        self.etcdutl(Program::Current, &words(&["backup", "init", &location.url()]), &[])
            .await?
            .expect()?;
        for &slot in &all {
            self.start(slot, State::Up);
        }
        self.await_serving(&all).await?;
        let goal = self.write_past(Point::Newest).await?;
        for command in ["list", "verify"] {
            let output = self.inspect_backup(&location, &[command]).await?;
            let is_right = output.stderr.contains(&lost)
                && output.stdout.contains(&goal.checkpoint.history)
                && output.is_success;
            if !is_right {
                let summary = format!("`backup {command}` misreports an unreadable history");
                self.record(finding(summary, output.stdout + &output.stderr));
            }
        }
        self.rehearse_goal(&location, &goal).await?;
        for history in former {
            location.remove(&format!("{history}/"));
        }
        Ok(())
    }
}
