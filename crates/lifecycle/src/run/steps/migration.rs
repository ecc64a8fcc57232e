//! Changes of the program: upgrades and rollbacks as in `docs/operating.md`, and the methods of `docs/moving.md`.

use retcd_client::StatusResponse;

use super::DWELL;
use crate::run::host::{Damage, Host, State, remove_dir};
use crate::run::stop::{Answer, Outcome, Stop, require, unmet, violated};
use crate::run::{PATIENCE, Run, require_program};
use crate::story::{Choice, Kind, Program, Route, Target};

impl Run {
    pub(super) async fn migrate(&mut self, to: Program, by: Route, members_max: usize) -> Outcome {
        require_program(to)?;
        let is_old = |host: &Host| host.program != to;
        require(members_max > 0 && self.has_host(is_old), "a member with another program")?;
        let runs = |program| self.has_host(|host| host.program == program);
        let has_etcd = self.has_host(|host| host.program.is_etcd());
        let is_documented = match to {
            Program::Current => true,
            Program::LastRelease => !has_etcd,
            Program::Etcd37 => !runs(Program::Etcd35) && !runs(Program::Etcd36),
            Program::Etcd35 | Program::Etcd36 => !has_etcd && by == Route::DataDir,
        };
        require(is_documented, "a documented route between these programs")?;
        let has_special = self.has_host(|host| matches!(host.kind, Kind::Observer | Kind::Arbiter));
        require(
            !(to.is_etcd() && has_special && by != Route::DataDir),
            "a cluster without observers and arbiters",
        )?;
        self.repair().await?;
        let is_migration = to.is_etcd() || has_etcd;
        self.cover(match (is_migration, to.is_etcd(), by) {
            (false, ..) if to == Program::Current => Choice::Upgrade,
            (false, ..) => Choice::RollBack,
            (true, false, Route::DataDir) => Choice::MigrateInByDataDir,
            (true, false, Route::Members) => Choice::MigrateInByMembers,
            (true, false, Route::Snapshot) => Choice::MigrateInBySnapshot,
            (true, true, Route::DataDir) => Choice::MigrateOutByDataDir,
            (true, true, Route::Members) => Choice::MigrateOutByMembers,
            (true, true, Route::Snapshot) => Choice::MigrateOutBySnapshot,
        });
        if by == Route::Snapshot {
            return self.restore_snapshot(Target::All, to).await;
        }
        if to == Program::Etcd35 {
            return self.export_all(to).await;
        }
        let mut slots = self.slots(|host| {
            is_old(host) && !(to.is_etcd() && matches!(host.kind, Kind::Observer | Kind::Arbiter))
        });
        if to == Program::Etcd36 {
            return self.downgrade(&slots, has_special).await;
        }
        slots.truncate(members_max);
        self.move_one_by_one(&slots, to, by).await
    }

    async fn move_one_by_one(&mut self, slots: &[usize], to: Program, by: Route) -> Outcome {
        for &slot in slots {
            // Damage may have turned up meanwhile.
            require(!self.has_host(|host| !host.is_working()), "a cluster without faults")?;
            if by == Route::Members && self.hosts[slot].kind == Kind::Voter {
                self.substitute(slot, to).await?;
            } else {
                self.restart_as(slot, to).await?;
            }
            self.check().await?;
            self.await_health().await?;
        }
        Ok(())
    }

    /// A cluster with observers or arbiters `may_refuse` the downgrade.
    async fn downgrade(&mut self, slots: &[usize], may_refuse: bool) -> Outcome {
        self.until(PATIENCE, async |run| {
            let output = run.etcdctl(&["downgrade", "enable", "3.6"]).await?;
            require(output.is_success || !may_refuse, "a cluster without observers and arbiters")?;
            if output.error().contains("in progress") { Ok(output) } else { output.expect() }
        })
        .await?;
        let is_lowered = |status: &StatusResponse| status.storage_version.starts_with("3.6");
        self.await_status("`downgrade enable` does not lower the version", is_lowered).await?;
        if let Err(stop) = self.move_one_by_one(slots, Program::Etcd36, Route::DataDir).await {
            if matches!(stop, Stop::Skipped(_)) {
                self.repair().await?;
                self.etcdctl(&["downgrade", "cancel"]).await?;
            }
            return Err(stop);
        }
        let has_ended =
            |status: &StatusResponse| !status.downgrade_info.as_ref().is_some_and(|it| it.enabled);
        self.await_status("the downgrade does not end", has_ended).await
    }

    /// Waits until the status of each working voter meets a condition.
    async fn await_status(
        &mut self,
        summary: &str,
        condition: fn(&StatusResponse) -> bool,
    ) -> Outcome {
        self.until(PATIENCE, async |run| {
            for host in run.working_voters().into_iter().map(|slot| &run.hosts[slot]) {
                let status = host.client.status().await.or_unmet("status")?;
                if !condition(&status) {
                    return Err(unmet(summary, format_args!("{}: {status:?}", host.name)));
                }
            }
            Ok(())
        })
        .await
    }

    /// Stops a member, and starts another program on its data directory.
    pub(super) async fn restart_as(&mut self, slot: usize, to: Program) -> Outcome {
        let from = self.hosts[slot].program;
        self.stop(&[slot]).await?;
        if to.is_etcd() && !self.export(&[slot], to).await? {
            return Err(Stop::Skipped("the export is refused".to_owned()));
        }
        self.dwell(DWELL).await?;
        let host = &mut self.hosts[slot];
        host.program = to;
        host.refusal = match to {
            Program::LastRelease => Some("format"),
            _ => self.expected.has_v2_keys.then_some("v2"),
        };
        self.start(slot, State::Up);
        self.await_serving(&[slot]).await?;
        self.hosts[slot].refusal = None;
        if self.hosts[slot].state == State::Failed && self.hosts[slot].damage == Damage::None {
            // A program that refuses data must leave it as it was.
            self.hosts[slot].program = from;
            self.start(slot, State::Up);
            return Err(Stop::Skipped(format!("{to} refuses the data")));
        }
        self.check_mix()
    }

    async fn export_all(&mut self, to: Program) -> Outcome {
        let slots = self.slots(|_| true);
        let full = self.slots(|host| host.kind == Kind::Voter);
        require(slots == full, "a cluster without observers and arbiters")?;
        self.stop(&slots).await?;
        require(self.export(&slots, to).await?, "an export that is not refused")?;
        for &slot in &slots {
            self.hosts[slot].program = to;
            self.start(slot, State::Up);
        }
        self.await_serving(&slots).await
    }

    /// Replaces the data directories of stopped hosts by exports. If one is refused for a good reason, the hosts are started as
    /// they were, and the result is false.
    async fn export(&mut self, slots: &[usize], to: Program) -> Outcome<bool> {
        let exported = |host: &Host| host.disk.join("exported");
        for &slot in slots {
            let host = &self.hosts[slot];
            let mut args =
                vec!["export".to_owned(), format!("--output-dir={}", exported(host).display())];
            args.push(format!("--target-version={}", to.word().trim_start_matches("etcd-")));
            args.extend(self.settings.directory_flags(host));
            let output = self.etcdutl(Program::Current, &args, &host.keys).await?;
            let reasons = [
                ("limit", !self.expected.limits.is_empty()),
                ("arbiter", self.has_host(|host| host.kind == Kind::Arbiter)),
                ("observer", self.has_host(|host| host.kind == Kind::Observer)),
                ("", host.damage != Damage::None),
            ];
            if !output.is_success
                && reasons.iter().any(|(word, holds)| *holds && output.error().contains(word))
            {
                for &slot in slots {
                    remove_dir(&exported(&self.hosts[slot]));
                    self.start(slot, State::Up);
                }
                return Ok(false);
            }
            output.expect()?;
        }
        for &slot in slots {
            let host = &mut self.hosts[slot];
            remove_dir(&host.data_dir());
            remove_dir(&host.separate_wal_dir());
            host.damage = Damage::None;
            std::fs::rename(exported(host), host.data_dir()).expect("the export can be renamed");
            let wal_dirs = (host.data_dir().join("member/wal"), self.settings.wal_dir(host));
            std::fs::rename(wal_dirs.0, wal_dirs.1).expect("the log can be moved");
        }
        Ok(true)
    }

    /// `docs/compatibility.md` says that this mix is refused.
    fn check_mix(&self) -> Outcome {
        let special = self.slots(|host| matches!(host.kind, Kind::Observer | Kind::Arbiter));
        match special.first().filter(|_| self.has_host(|host| host.program.is_etcd())) {
            Some(&slot) => Err(violated(
                "a member of etcd serves beside an observer or an arbiter",
                format_args!(
                    "nothing has refused it; {} is an {}",
                    self.hosts[slot].name, self.hosts[slot].kind
                ),
            )),
            None => Ok(()),
        }
    }
}
