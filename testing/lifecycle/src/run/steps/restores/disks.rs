//! Disk snapshots: rolling hosts back to them, and cloning a host.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use super::catalog::Lineage;
use crate::run::host::{State, remove_dir};
use crate::run::stop::{Outcome, require};
use crate::run::{PATIENCE, POLL_INTERVAL, Run};
use crate::story::{Choice, Kind, Pick, Program, Spared, pick};

/// The entries on each side of a fork, so that either log may be the longer one.
const DISCARDED_ENTRIES: usize = 100;
const NEW_ENTRIES: &[usize] = &[50, 300, 300];

impl Run {
    pub(in crate::run) async fn roll_back_disks(&mut self, except: Spared) -> Outcome {
        let spared = match except {
            Spared::None => None,
            Spared::Observer => Some(self.ensure_observer().await?),
            Spared::Voter => Some(self.any_voter()?),
        };
        require(self.tolerates(spared.as_slice()), "a quorum without the host")?;
        self.cover(Choice::RollBackDisks);
        let mut slots = self.slots(|_| true);
        slots.retain(|slot| Some(*slot) != spared);
        let saved = self.write_round(0).await?;
        let images = self.snapshot_disks(&slots).await;
        self.until(PATIENCE, async |run| run.write_entries(DISCARDED_ENTRIES).await).await?;
        self.write_round(1).await?;

        for &slot in &slots {
            self.kill(slot).await?;
        }
        if let Some(slot) = spared {
            // The others could rightly catch up from a running voter.
            if except == Spared::Voter {
                self.kill(slot).await?;
            }
            self.hosts[slot].state = State::Removed;
        }
        self.expected.forget_configuration();
        (self.lineage, self.expected.last_fork) = (Lineage::Forked, Some(SystemTime::now()));
        for (&slot, image) in slots.iter().zip(&images) {
            self.install_disk(slot, image);
        }
        for &slot in &slots {
            self.start(slot, State::Up);
        }
        self.expect_everywhere(&saved.contents, "a rolled-back disk has another state").await?;
        let count = pick(&mut self.rng, NEW_ENTRIES);
        self.until(PATIENCE, async |run| run.write_entries(count).await).await?;
        let expected = self.checkpoint().await?.contents;
        let Some(slot) = spared else { return Ok(()) };
        if except == Spared::Voter {
            self.start(slot, State::Removed);
        }
        if self.watch_stray(slot, &expected, false).await? {
            self.hosts[slot].state = State::Up;
            return Ok(());
        }
        self.replace_stray(slot).await
    }

    /// Returns an observer, which is added if there is none.
    pub(super) async fn ensure_observer(&mut self) -> Outcome<usize> {
        if !self.has_host(|host| host.kind == Kind::Observer) {
            let slot = self.create_host(Kind::Observer, Program::Current);
            self.readmit(&[slot]).await?;
        }
        self.choose(Pick::Position(0), |host| host.kind == Kind::Observer && host.is_working())
            .await
    }

    /// Copies the disks of running hosts at one moment.
    pub(super) async fn snapshot_disks(&self, slots: &[usize]) -> Vec<PathBuf> {
        let hosts = || slots.iter().map(|slot| &self.hosts[*slot]);
        hosts().flat_map(|host| &host.running).for_each(|running| running.process.pause());
        // A thread finishes its system call before it stops.
        tokio::time::sleep(2 * POLL_INTERVAL).await;
        let images: Vec<_> = hosts().map(|host| host.disk.with_extension("image")).collect();
        hosts().zip(&images).for_each(|(host, image)| copy_dir(&host.disk, image));
        hosts().flat_map(|host| &host.running).for_each(|running| running.process.resume());
        images
    }

    /// Replaces the files of a host with an image, which is deleted.
    pub(super) fn install_disk(&mut self, slot: usize, image: &Path) {
        self.log(format_args!("{} gets the disk {}", self.hosts[slot].name, image.display()));
        self.hosts[slot].wipe();
        for entry in image.read_dir().expect("the image exists").flatten() {
            copy_dir(&entry.path(), &self.hosts[slot].disk.join(entry.file_name()));
        }
        remove_dir(image);
    }
}

/// Replaces the directory `to` with a copy of `from`.
pub(super) fn copy_dir(from: &Path, to: &Path) {
    remove_dir(to);
    let status = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(status.is_ok_and(|status| status.success()), "cannot copy {}", from.display());
}
