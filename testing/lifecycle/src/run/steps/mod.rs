//! Steps: the commands that the manual gives to operators, and faults. Each step checks that its commands do what they say.

mod catch_up;
mod console;
mod divergence;
mod faults;
mod hold;
mod limits;
mod maintenance;
mod membership;
mod migration;
mod operator;
mod pods;
mod prefixes;
mod recovery;
mod restores;
mod setup;
mod shadow;
mod teardown;

use std::time::Duration;

use super::host::Host;
use super::stop::{Outcome, require};
use super::{PATIENCE, Run};
use crate::story::{Choice, Step, Values, pick};

pub(super) use restores::Lineage;

/// For the background clients to meet a fault.
const DWELL: Duration = Duration::from_secs(1);

impl Run {
    pub(super) async fn execute(&mut self, step: Step) -> Outcome {
        match step {
            Step::Write { values, megabytes } => {
                self.make_writable().await?;
                self.write(values, megabytes).await
            }
            Step::Requests { count } => {
                self.make_writable().await?;
                self.send_requests(count).await
            }
            Step::Add { kind, by } => self.add(kind, by).await,
            Step::Remove { host } => self.remove(host).await,
            Step::Replace { host } => self.replace(host).await,
            Step::MoveLeader { host } => self.move_leader(host).await,
            Step::Migrate { to, by, members } => {
                self.expected.has_history = false;
                self.lineage.blur();
                self.migrate(to, by, members as usize).await
            }
            Step::Restore { from, onto } => self.restore(from, onto).await,
            Step::Recover { left, disks, onto } => self.lose_majority(left, disks, onto).await,
            Step::RotateKeys {} => self.rotate_keys().await,
            Step::Defragment { host } => self.defragment(host).await,
            Step::Console { host } => self.open_console(host).await,
            Step::RestorePrefix { host } => self.restore_prefix(host).await,
            Step::Compact {} => {
                self.make_writable().await?;
                self.until(PATIENCE, Run::compact).await
            }
            Step::SetLimit { of } => self.set_limit(of).await,
            Step::RemoveLimits {} => self.remove_limits().await,
            Step::Repair {} => self.repair().await,
            Step::Rehearse { to, copied } => {
                self.quietly(async |run| run.rehearse(to, copied).await).await
            }
            Step::Rewind { from, to, with } => {
                self.quietly(async |run| run.rewind(from, to, with).await).await
            }
            Step::RestoreOne { host } => {
                self.quietly(async |run| run.restore_one(host).await).await
            }
            Step::RollBackDisks { except } => {
                self.quietly(async |run| run.roll_back_disks(except).await).await
            }
            Step::DamageBackup { file, by } => {
                self.quietly(async |run| run.damage_backup(file, by).await).await
            }
            Step::DamageSnapshot {} => self.damage_snapshot().await,
            Step::LoseBackupKey {} => self.quietly(Run::lose_backup_key).await,
            Step::RefuseLearner {} => self.quietly(Run::refuse_learner).await,
            Step::SecondCluster { from } => {
                self.quietly(async |run| run.run_second_cluster(from).await).await
            }
            Step::FailOver { fence } => self.quietly(async |run| run.fail_over(fence).await).await,
            Step::Incident { fault, host, and, other, access, endpoints } => {
                Box::pin(self.handle_incident([(fault, host), (and, other)], access, endpoints))
                    .await
            }
            Step::Fail { host, by } => self.fail(host, by).await,
            Step::Lag { host, megabytes } => {
                self.make_writable().await?;
                let slot = self.choose(host, Host::is_working).await?;
                require(self.tolerates(&[slot]), "a quorum without the host")?;
                self.cover(Choice::Lag);
                self.stop(&[slot]).await?;
                let values = pick(&mut self.rng, Values::ALL);
                self.write(values, megabytes).await
            }
            Step::CopyUnderWrites { host, megabytes } => {
                self.copy_under_writes(host, megabytes).await
            }
            Step::Return { host, how } => self.come_back(host, how).await,
            Step::LoseDisks { hosts } => self.lose_disks(hosts).await,
            Step::LoseLog { host } => {
                self.lineage.blur();
                self.lose_log(host).await
            }
            Step::FlipBit { host, file, when } => self.flip_bit(host, file, when).await,
            Step::Diverge { host } => self.diverge(host).await,
            Step::FillDisk { host } => self.fill_disk(host).await,
            Step::RaiseAlarm {} => self.raise_alarm().await,
            Step::Reschedule { hosts, names } => self.reschedule(hosts, names).await,
            Step::StopStarting {} => self.stop_starting().await,
            Step::StartEmpty { host } => self.start_empty(host).await,
            Step::TakeAddress { host } => self.take_address(host).await,
            Step::LoseVolumes {} => self.lose_volumes().await,
        }
    }

    /// Repairs the cluster if it has no quorum. Otherwise its faults stay.
    async fn make_available(&mut self) -> Outcome {
        if self.must_serve() { Ok(()) } else { self.repair().await }
    }

    async fn make_writable(&mut self) -> Outcome {
        self.make_available().await?;
        self.end_corrupt_alarm().await
    }
}
