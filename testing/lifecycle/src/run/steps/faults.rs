//! Faults of processes, networks and disks.

use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use retcd_checkers::Rng;

use super::DWELL;
use crate::run::Run;
use crate::run::host::{Bootstrap, Damage, Host, State, remove_dir};
use crate::run::stop::{Outcome, Stop, require};
use crate::story::{Choice, Comeback, File, Kind, Moment, Outage, Pick, Picks};

impl Run {
    pub(super) async fn fail(&mut self, host: Pick, by: Outage) -> Outcome {
        let slot = self.choose(host, Host::is_working).await?;
        self.log(format_args!("{by} of {}", self.hosts[slot].name));
        match by {
            Outage::Stop => {
                self.cover(Choice::Stop);
                self.stop(&[slot]).await?;
            }
            Outage::Kill => {
                self.cover(Choice::Kill);
                self.kill(slot).await?;
            }
            Outage::Pause => {
                self.cover(Choice::Pause);
                self.hosts[slot].running.iter().for_each(|running| running.process.pause());
                self.hosts[slot].state = State::Paused;
            }
            Outage::Partition => {
                self.cover(Choice::Partition);
                self.hosts[slot].state = State::Partitioned;
                self.update_links();
            }
        }
        // Longer than an election timeout.
        self.dwell(3 * DWELL).await
    }

    pub(super) async fn come_back(&mut self, host: Pick, how: Comeback) -> Outcome {
        let slot = self.choose(host, Host::is_away).await?;
        let has_served = self.must_serve();
        match how {
            Comeback::Plain => self.end_outage(slot, State::Up),
            Comeback::Narrow => {
                self.cover(Choice::NarrowLink);
                self.end_outage(slot, State::Throttled);
            }
            Comeback::WithoutLeader => {
                if let Some(leader) = self.leader().await.filter(|leader| *leader != slot) {
                    self.cover(Choice::Kill);
                    self.kill(leader).await?;
                }
                self.end_outage(slot, State::Up);
            }
        }
        self.dwell(DWELL).await?;
        // One more member cannot make things worse, even if another one finds damage while it sends its database.
        let is_damaged = |host: &Host| host.damage != Damage::None;
        if has_served
            && how == Comeback::Plain
            && self.slots(is_damaged).len() == 1
            && self.hosts[slot].kind == Kind::Voter
        {
            let is_other = |host: &Host| is_damaged(host) || host.is_working();
            if self.is_sufficient(&self.slots(is_other)) && !is_damaged(&self.hosts[slot]) {
                self.await_write("the return of a member stops a cluster that served").await?;
            }
        }
        Ok(())
    }

    /// Starts, resumes or reconnects a host that is away.
    pub(super) fn end_outage(&mut self, slot: usize, state: State) {
        let host = &mut self.hosts[slot];
        let Some(running) = &host.running else { return self.start(slot, state) };
        running.process.resume();
        host.state = state;
        self.log(format_args!("{} is back: {state:?}", self.hosts[slot].name));
        self.restart_monitor(slot);
        self.update_links();
    }

    /// Hosts with `--join` are started again by their service manager. The others wait for the operator.
    pub(super) async fn lose_disks(&mut self, hosts: Picks) -> Outcome {
        let lost =
            self.choose_several(hosts, |host| !host.is_pending() && host.state != State::Failed)?;
        let mut holders =
            self.slots(|host| host.serves_keys() && host.id != 0 && !host.is_pending());
        holders.retain(|slot| !lost.contains(slot));
        require(!holders.is_empty(), "another host with the keys")?;
        let has_etcd = self.has_host(|host| host.program.is_etcd());
        require(
            !has_etcd || self.tolerates(&lost),
            "a quorum, since the cluster has members of etcd",
        )?;
        self.cover(if lost.len() == 1 { Choice::LoseDisk } else { Choice::LoseSeveralDisks });
        for &slot in &lost {
            self.log(format_args!("{} loses its disk", self.hosts[slot].name));
            self.hosts[slot].wipe();
            self.hosts[slot].state = State::Failed;
        }
        self.dwell(DWELL).await?;
        holders.retain(|slot| self.hosts[*slot].is_working());
        for slot in lost {
            let host = &self.hosts[slot];
            // Without a sign of the cluster, empty hosts rightly bootstrap a new one.
            let has_sign = self.pin_of(slot).is_some() || !holders.is_empty();
            if has_sign && host.is_retcd() && matches!(host.bootstrap, Bootstrap::Join { .. }) {
                self.join(slot, true).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn lose_log(&mut self, host: Pick) -> Outcome {
        let slot = self.choose(host, is_damageable).await?;
        self.cover(Choice::LoseLog);
        // The clients pause during a check. They must have written something that is only in the log.
        self.dwell(DWELL / 2).await?;
        self.kill(slot).await?;
        let wal_dir = self.settings.wal_dir(&self.hosts[slot]);
        remove_dir(&wal_dir);
        if self.settings.has(Choice::WalDir) {
            // The mount point of a new disk.
            std::fs::create_dir(wal_dir).expect("a directory can be made");
        }
        self.hosts[slot].damage = Damage::LostLog;
        self.start(slot, State::Up);
        self.dwell(DWELL).await
    }

    pub(super) async fn flip_bit(&mut self, host: Pick, file: File, when: Moment) -> Outcome {
        let slot = self.choose(host, is_damageable).await?;
        require(self.file_of(slot, file).is_some(), "such a file")?;
        self.cover(Choice::FlipBit);
        if when == Moment::Stopped {
            self.stop(&[slot]).await?;
        }
        self.hosts[slot].damage = Damage::Latent;
        if let Some(path) = self.file_of(slot, file) {
            self.log(format_args!("a bit flips in {}", path.display()));
            flip_bits(&path, 1, &mut self.rng);
        }
        if when == Moment::Stopped {
            self.start(slot, State::Up);
        }
        self.dwell(DWELL).await
    }

    /// The database, or the newest file of a kind.
    pub(super) fn file_of(&self, slot: usize, file: File) -> Option<PathBuf> {
        let host = &self.hosts[slot];
        let (dir, ending) = match file {
            File::Database => (host.snap_dir(), "/db"),
            File::Snapshot => (host.snap_dir(), ".snap"),
            File::Log => (self.settings.wal_dir(host), ".wal"),
        };
        let paths = dir.read_dir().ok()?.flatten().map(|entry| entry.path());
        paths.filter(|path| path.to_string_lossy().ends_with(ending)).max()
    }

    /// No acknowledged write may be lost meanwhile, and the member must go on by itself when there is free space again.
    pub(super) async fn fill_disk(&mut self, host: Pick) -> Outcome {
        require(self.settings.has(Choice::SmallDisk), "a small disk")?;
        let slot = self.choose(host, |host| host.is_working() && host.is_retcd()).await?;
        let ballast = self.hosts[slot].disk.join("ballast");
        let mut file =
            std::fs::File::create(&ballast).map_err(|error| Stop::Skipped(error.to_string()))?;
        self.cover(Choice::FullDisk);
        let block = vec![0; 1 << 20];
        while file.write_all(&block).is_ok() {}
        self.log(format_args!("the disk of {} is full", self.hosts[slot].name));
        self.dwell(4 * DWELL).await?;
        drop(file);
        std::fs::remove_file(ballast).expect("the file can be removed");
        Ok(())
    }
}

/// etcd does not check its files. The replacement of an arbiter or a learner is not seen in a probe, which has no member id.
fn is_damageable(host: &Host) -> bool {
    host.is_working() && host.is_retcd() && host.serves_keys() && host.id != 0
}

/// Flips bits of bytes that are not 0, so not of the space that a file reserves.
pub(super) fn flip_bits(path: &Path, count: usize, rng: &mut Rng) {
    // A running member may have deleted the file.
    let (Ok(bytes), Ok(file)) =
        (std::fs::read(path), std::fs::File::options().write(true).open(path))
    else {
        return;
    };
    let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let mut flipped = 0;
    while flipped < count && end > 0 {
        let at = rng.index(end);
        if bytes[at] != 0 {
            let byte = bytes[at] ^ (1 << rng.below(8));
            file.write_all_at(&[byte], at as u64).expect("the byte exists, so it needs no space");
            flipped += 1;
        }
    }
}
