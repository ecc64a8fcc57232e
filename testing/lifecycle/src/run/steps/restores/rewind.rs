//! Restores of the cluster's own hosts: all at once, late, beside old files, or of one host only.

use std::time::{Duration, SystemTime};

use retcd_client::api::etcdserverpb::alarm_request::AlarmAction;
use retcd_client::api::etcdserverpb::{AlarmRequest, AlarmType};
use retcd_client::prost::Message;

use super::catalog::Lineage;
use super::contents::{PULSE_KEY, WRONG_STATE};
use super::disks::copy_dir;
use super::outsiders::ANOTHER_HISTORY;
use super::timeline::{Checkpoint, Goal};
use crate::run::host::{Affiliation, Bootstrap, Host, State, remove_dir};
use crate::run::steps::recovery::{BUMP_FLAGS, words};
use crate::run::stop::{Answer, Outcome, require, unmet};
use crate::run::{PATIENCE, Run};
use crate::story::{Choice, Kind, Mishap, Pick, Point, Program, Source};

/// The default of `--auto-disarm-after`.
const DISARM_TIME: Duration = Duration::from_secs(30);
/// More than a restored cluster writes during a step.
const DISCARDED_ENTRIES: usize = 200;

impl Run {
    pub(in crate::run) async fn rewind(
        &mut self,
        from: Source,
        to: Point,
        with: Mishap,
    ) -> Outcome {
        let needs_backup = from == Source::Backup || with == Mishap::EmptyCluster;
        require(!needs_backup || self.settings.has(Choice::Backup), "a backup")?;
        let voters = self.working_voters();
        let odd = self.any_voter()?;
        let is_late = matches!(with, Mishap::LateHost | Mishap::OldMember);
        let has_quorum = 2 * (voters.len() - 1) > self.slots(Host::has_vote).len();
        require(!is_late || has_quorum, "a quorum of full voters without one host")?;
        require(!is_late || to == Point::Revision, "a target that does not move")?;
        let is_retry = with == Mishap::FirstAttempt;
        require(!is_retry || (from, to) == (Source::Backup, Point::Newest), "the newest backup")?;
        self.cover(Choice::Rewind);
        let (goal, mut args) = Box::pin(self.prepare_source(from, to, with)).await?;
        let mut seen = self.until(PATIENCE, async |run| run.revision_at(odd).await).await?;

        let (old_id, had_history) = (*self.cluster_id.borrow(), self.expected.has_history);
        let all = self.dissolve(Program::Current);
        let old_wal = self.dir.path().join("old-wal");
        if with == Mishap::OldWal {
            copy_dir(&self.settings.wal_dir(&self.hosts[odd]), &old_wal);
        }
        for &slot in all.iter().filter(|slot| with != Mishap::OldMember || **slot != odd) {
            self.hosts[slot].wipe();
        }
        if with == Mishap::EmptyCluster {
            self.cover(Choice::EmptyCluster);
            self.run_wrong_cluster(odd, None).await?;
        } else if is_retry {
            self.cover(Choice::FirstAttempt);
            seen = seen.max(self.run_wrong_cluster(odd, Some(&goal.checkpoint)).await?);
        }
        let first: Vec<_> =
            voters.iter().copied().filter(|slot| !is_late || *slot != odd).collect();
        for &slot in &first {
            if args.is_empty() {
                args =
                    self.restore_goal(&self.settings.backup.clone(), &goal, slot, &voters).await?;
            } else {
                self.create_data_dir(&args, slot, &voters).await?.expect()?;
            }
        }
        if with == Mishap::OldWal && had_history {
            self.cover(Choice::OldWal);
            copy_dir(&old_wal, &self.settings.wal_dir(&self.hosts[odd]));
            self.start_restored(&[odd], &voters);
            self.hosts[odd].state = State::Removed;
            self.expect_exit(odd, ANOTHER_HISTORY).await?;
            self.hosts[odd].wipe();
            self.create_data_dir(&args, odd, &voters).await?.expect()?;
        }
        remove_dir(&old_wal);
        if from == Source::Backup && !matches!(to, Point::Newest | Point::Future) {
            self.lineage = Lineage::Forked;
        }
        self.start_restored(&first, &voters);
        let mut expected = goal.checkpoint.contents;
        self.expect_everywhere(&expected, WRONG_STATE).await?;
        self.expect_new_revisions(first[0], seen).await?;
        if with == Mishap::Nospace {
            self.await_disarming(odd).await?;
        }
        if is_late {
            // The new cluster has its own writes and its own backup by then.
            self.change("put timeline/restored yes").await?;
            expected = self.checkpoint().await?.contents;
            if with == Mishap::OldMember {
                self.cover(Choice::OldMember);
                // Members of different clusters ignore each other, as in etcd.
                let must_exit = had_history && old_id == Some(self.cluster_id_at(first[0]).await?);
                self.start(odd, State::Removed);
                self.watch_stray(odd, &expected, must_exit).await?;
                self.hosts[odd].wipe();
            }
            self.cover(Choice::LateHost);
            self.create_data_dir(&args, odd, &voters).await?.expect()?;
            self.start_restored(&[odd], &voters);
        }
        self.await_serving(&voters).await?;
        let others: Vec<_> = all.into_iter().filter(|slot| !voters.contains(slot)).collect();
        self.readmit(&others).await?;
        self.expect_everywhere(&expected, "a host that is restored or added later has other data")
            .await
    }

    /// Writes the state to restore and the writes to discard. Returns the target, and for a
    /// snapshot the arguments that restore it.
    async fn prepare_source(
        &mut self,
        from: Source,
        to: Point,
        with: Mishap,
    ) -> Outcome<(Goal, Vec<String>)> {
        if with == Mishap::OldMember {
            // With its higher term, the old member would win an election.
            for slot in self.working_voters() {
                self.transfer_leadership(slot).await?;
            }
        }
        let newest = |checkpoint| Goal { checkpoint, point: Point::Newest, flag: None };
        let goal = match from {
            _ if with == Mishap::Nospace => newest(self.raise_nospace().await?),
            Source::Snapshot => newest(self.write_round(0).await?),
            Source::Backup => self.write_past(to).await?,
        };
        if from == Source::Backup {
            return Ok((goal, Vec::new()));
        }
        let args = self.snapshot_args().await?;
        if with != Mishap::Nospace && to != Point::Newest {
            self.until(PATIENCE, async |run| run.write_entries(DISCARDED_ENTRIES).await).await?;
            self.write_round(1).await?;
        }
        Ok((goal, args))
    }

    /// Saves a snapshot, and returns the arguments that restore it.
    async fn snapshot_args(&mut self) -> Outcome<Vec<String>> {
        self.lineage.blur();
        let mut args = words(&["snapshot", "restore", &self.save_snapshot().await?]);
        if self.rng.chance(50) {
            args.extend(words(&BUMP_FLAGS));
        }
        Ok(args)
    }

    /// Starts hosts that were restored as some of these `members`.
    fn start_restored(&mut self, slots: &[usize], members: &[usize]) {
        let members = self.initial_cluster(members);
        // `--join` must name a host that has the data.
        self.hosts[slots[0]].is_seed = true;
        for &slot in slots {
            let host = &mut self.hosts[slot];
            host.state = State::Up;
            if let Bootstrap::Static { .. } = host.bootstrap {
                host.bootstrap = Bootstrap::Static { members: members.clone(), state: "new" };
            }
        }
        for &slot in slots {
            self.start(slot, State::Up);
        }
    }

    /// Runs a cluster on an empty host, and deletes it once it has a backup. It is bootstrapped, or
    /// restored from the revision before a checkpoint. Returns its revision.
    async fn run_wrong_cluster(
        &mut self,
        slot: usize,
        before: Option<&Checkpoint>,
    ) -> Outcome<i64> {
        let (known, bootstrap) = (self.backup_rows().await?, self.hosts[slot].bootstrap.clone());
        self.separate(slot, Affiliation::Main);
        if let Some(Checkpoint { revision, history, .. }) = before {
            let mut args = self.settings.backup.restore_args();
            args.extend([
                format!("--to-revision={}", revision - 1),
                format!("--cluster={history}"),
            ]);
            self.create_data_dir(&args, slot, &[slot]).await?.expect()?;
        } else {
            let init = words(&["backup", "init", &self.settings.backup.url()]);
            self.etcdutl(Program::Current, &init, &[]).await?.expect()?;
        }
        self.start(slot, State::Removed);
        self.until(PATIENCE, async |run| {
            run.expect_running(slot)?;
            let rows = run.backup_rows().await?;
            if rows.iter().any(|row| known.iter().all(|it| it.history != row.history)) {
                return Ok(());
            }
            Err(unmet("a new cluster gets no backup of its own", run.hosts[slot].complaint()))
        })
        .await?;
        // A bootstrapped cluster lacks the tester's user.
        let revision = match before {
            Some(_) => self.until(PATIENCE, async |run| run.revision_at(slot).await).await?,
            None => 1,
        };
        self.hosts[slot].wipe();
        self.hosts[slot].bootstrap = bootstrap;
        (self.lineage, self.expected.last_fork) = (Lineage::Forked, Some(SystemTime::now()));
        Ok(revision)
    }

    async fn raise_nospace(&mut self) -> Outcome<Checkpoint> {
        self.cover(Choice::RestoredAlarm);
        let slot = self.any_voter()?;
        self.pulse(slot).await?;
        self.write_round(0).await?;
        let request = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: self.hosts[slot].id,
            alarm: AlarmType::Nospace.into(),
        };
        let (client, request) = (self.hosts[slot].client.clone(), request.encode_to_vec());
        self.until(PATIENCE, async |_| {
            client
                .call_encoded("/etcdserverpb.Maintenance/Alarm", &request, true)
                .await
                .or_unmet("an alarm")
        })
        .await?;
        // The alarm allows deletions, and a backup with this revision has the alarm.
        self.change(&format!("del {PULSE_KEY}")).await?;
        self.checkpoint().await
    }

    async fn await_disarming(&mut self, slot: usize) -> Outcome {
        self.until(DISARM_TIME + PATIENCE, async |run| {
            match &run.hosts[slot].client.alarm_list().await.or_unmet("alarms")?.alarms[..] {
                [] => Ok(()),
                alarms => Err(unmet("a restored alarm does not clear", format!("{alarms:x?}"))),
            }
        })
        .await
    }

    async fn cluster_id_at(&mut self, slot: usize) -> Outcome<u64> {
        let status = async |run: &mut Run| run.hosts[slot].client.status().await.or_unmet("status");
        Ok(self.until(PATIENCE, status).await?.header.unwrap_or_default().cluster_id)
    }

    /// An operator "repairs" one voter with `snapshot restore` and the cluster's own flags.
    pub(in crate::run) async fn restore_one(&mut self, host: Pick) -> Outcome {
        let slot = self.choose(host, |host| host.kind == Kind::Voter).await?;
        require(self.tolerates(&[slot]), "a quorum without the host")?;
        self.cover(Choice::RestoreOne);
        let (voters, id) = (self.slots(Host::has_vote), self.cluster_id_at(slot).await?);
        let args = self.snapshot_args().await?;
        let expected = self.write_round(0).await?.contents;
        self.stop(&[slot]).await?;
        self.hosts[slot].wipe();
        let output = self.create_data_dir(&args, slot, &voters).await?.expect()?;
        let must_exit = self.expected.has_history && output.stderr.contains(&format!("\"{id:x}\""));
        self.start(slot, State::Removed);
        self.watch_stray(slot, &expected, must_exit).await?;
        self.replace_stray(slot).await
    }
}
