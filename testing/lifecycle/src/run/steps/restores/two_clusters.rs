//! Two live clusters: a copy with the same backup URL, and a failover beside running voters.

use std::time::{Duration, Instant, SystemTime};

use super::catalog::Lineage;
use super::contents::WRONG_STATE;
use super::outsiders::EXPOSURE;
use super::timeline::{Checkpoint, Goal};
use crate::run::host::{Affiliation, State, remove_dir};
use crate::run::steps::DWELL;
use crate::run::steps::recovery::words;
use crate::run::stop::{Outcome, finding, require};
use crate::run::{PATIENCE, Run};
use crate::story::{Choice, Kind, Point, Program, Sibling};

/// Members report a related cluster at their backup location within this time.
const DETECTION_TIME: Duration = Duration::from_secs(80);
const FENCED: &str = "fenced";
const DISTURBED: &str = "one of two live clusters changes the data of the other";

impl Run {
    /// Both clusters must keep serving, report each other, and have a backup of their own.
    pub(in crate::run) async fn run_second_cluster(&mut self, from: Sibling) -> Outcome {
        require(self.settings.has(Choice::Backup), "a backup")?;
        self.cover(Choice::SecondCluster);
        let newest = |checkpoint| Goal { checkpoint, point: Point::Newest, flag: None };
        let goal = newest(self.write_round(0).await?);
        let (voter, location) = (self.any_voter()?, self.settings.backup.clone());
        let second = self.create_outsider(Affiliation::SharedBackup);
        match from {
            Sibling::Backup => drop(self.restore_goal(&location, &goal, second, &[second]).await?),
            Sibling::ClonedDisk => self.clone_host(voter, second).await,
        }
        self.start_second(second).await?;
        let (expected, name) = (&goal.checkpoint.contents, self.hosts[second].name.clone());
        expected.expect(&self.contents_at(second).await?, WRONG_STATE, &name)?;
        self.lineage = Lineage::Forked;
        self.write_to_both(voter, second, EXPOSURE).await?;
        self.await_detection(voter, second).await?;
        self.expect_everywhere(expected, DISTURBED).await?;
        let checkpoints = [self.write_round(1).await?, self.checkpoint_at(second).await?];
        expected.expect(&checkpoints[1].contents, DISTURBED, &name)?;
        for command in ["list", "verify"] {
            let output = self.inspect_backup(&location, &[command]).await?;
            if !output.stderr.contains("at the same time") {
                let summary = format!("`backup {command}` does not warn of two live clusters");
                self.record(finding(summary, output.stdout + &output.stderr));
            }
        }
        self.hosts[second].wipe();
        self.expected.last_fork = Some(SystemTime::now());
        for checkpoint in checkpoints {
            self.rehearse_goal(&location, &newest(checkpoint)).await?;
        }
        Ok(())
    }

    async fn clone_host(&mut self, original: usize, clone: usize) {
        let images = self.snapshot_disks(&[original]).await;
        self.install_disk(clone, &images[0]);
        let (keys, has_peers) = (self.hosts[original].keys.clone(), self.slots(|_| true).len() > 1);
        let host = &mut self.hosts[clone];
        (host.keys, host.extra_flag) = (keys, has_peers.then_some("--force-new-cluster"));
        host.write_keys();
        self.confirm_force(clone);
    }

    /// An earlier step may have forced the host's directory already.
    pub(in crate::run) fn confirm_force(&self, slot: usize) {
        let path = self.hosts[slot].data_dir().join("member/confirm-force");
        std::fs::write(path, "").expect("the data directory can be written");
    }

    /// A clone refuses `--force-new-cluster` while its original cluster answers.
    async fn start_second(&mut self, second: usize) -> Outcome {
        let is_forced = self.hosts[second].extra_flag.is_some();
        let stopped = self.slots(|_| is_forced);
        self.stop(&stopped).await?;
        self.start(second, State::Removed);
        self.contents_at(second).await?;
        for &slot in &stopped {
            self.start(slot, State::Up);
        }
        self.await_serving(&stopped).await
    }

    async fn write_to_both(&mut self, one: usize, other: usize, time: Duration) -> Outcome {
        let begun = Instant::now();
        while begun.elapsed() < time {
            self.pulse(one).await?;
            self.pulse(other).await?;
            self.dwell(DWELL).await?;
        }
        Ok(())
    }

    /// Waits until a member of each cluster has reported the other one in its status.
    async fn await_detection(&mut self, voter: usize, second: usize) -> Outcome {
        let begun = Instant::now();
        let mut unaware = vec![self.working_voters(), vec![second]];
        while !unaware.is_empty() && begun.elapsed() < DETECTION_TIME + PATIENCE {
            self.write_to_both(voter, second, DWELL).await?;
            for slot in unaware.concat() {
                let status = self.etcdctl_at(&[slot], &["endpoint", "status"]).await?;
                if status.stdout.contains("another cluster") {
                    unaware.retain(|cluster| !cluster.contains(&slot));
                }
            }
        }
        if !unaware.is_empty() {
            let detail = format!("the hosts {unaware:?}; the second cluster is host {second}");
            self.record(finding("a cluster does not report another one at its backup URL", detail));
        }
        Ok(())
    }

    /// "Failover" in `docs/deploy/standby.md`, although the voters still run. With a fence the
    /// story continues with the new cluster, and otherwise with the old one.
    pub(in crate::run) async fn fail_over(&mut self, has_fence: bool) -> Outcome {
        let standby = self.ensure_observer().await?;
        self.cover(Choice::FailOver);
        let Checkpoint { contents: expected, revision: seen, .. } = self.write_round(0).await?;
        self.stop(&[standby]).await?;
        let (place, argument) = self.set_aside(standby);
        self.separate(standby, Affiliation::Separate);
        let mut args = words(&["recover", &argument]);
        args.extend(has_fence.then(|| "--fence".to_owned()));
        self.create_data_dir(&args, standby, &[standby]).await?.expect()?;
        remove_dir(&place);
        self.start(standby, State::Removed);
        self.hosts[standby].affiliation = Affiliation::Main;
        if has_fence {
            Box::pin(self.take_over_from_fenced(standby)).await?;
            self.expect_new_revisions(standby, seen).await?;
            return self.expect_everywhere(&expected, WRONG_STATE).await;
        }
        self.expect_new_revisions(standby, seen).await?;
        let voter = self.any_voter()?;
        self.write_to_both(voter, standby, EXPOSURE).await?;
        expected.expect(
            &self.contents_at(standby).await?,
            WRONG_STATE,
            &self.hosts[standby].name,
        )?;
        self.expect_everywhere(&expected, DISTURBED).await?;
        self.hosts[standby].kind = Kind::Observer;
        self.replace_stray(standby).await
    }

    async fn take_over_from_fenced(&mut self, standby: usize) -> Outcome {
        self.cover(Choice::Fence);
        let (mut old, voters, retired) =
            (self.slots(|_| true), self.working_voters(), self.any_voter()?);
        for &slot in &old {
            self.hosts[slot].state = State::Removed;
        }
        self.pulse(standby).await?;
        for slot in voters {
            self.expect_exit(slot, FENCED).await?;
        }
        // The fence must hold while the new cluster is down. `--join` needs a member to name.
        self.dissolve(Program::Current);
        let host = &mut self.hosts[standby];
        (host.state, host.is_seed, host.refusal) = (State::Stopped, true, None);
        self.start(retired, State::Removed);
        self.expect_exit(retired, FENCED).await?;
        for &slot in &old {
            self.hosts[slot].wipe();
        }
        self.lineage.blur();
        self.start(standby, State::Up);
        self.await_serving(&[standby]).await?;
        // The standby takes the place of one voter. An arbiter needs the other voters first.
        old.retain(|slot| *slot != retired);
        old.sort_by_key(|slot| self.hosts[*slot].kind);
        self.readmit(&old).await
    }
}
