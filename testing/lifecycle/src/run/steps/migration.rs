//! Changes of the program: upgrades and rollbacks as in `docs/operate/upgrade.md`, and the methods of `docs/migrate/`.

use retcd_client::StatusResponse;

use super::DWELL;
use crate::run::host::{Damage, Host, State, remove_dir};
use crate::run::stop::{Answer, Outcome, Stop, require, unmet, violated};
use crate::run::{PATIENCE, Run, require_program};
use crate::story::{Admission, Choice, Kind, Program, Route, Target, pick};

/// Flags that different stages of a start refuse, each with a word of the message.
const REFUSED_FLAGS: &[(&str, &str)] = &[
    ("--proxy=on", "not supported"),
    ("--cipher-suites=TLS_UNKNOWN", "cipher"),
    ("--log-outputs=/dev/null/etcd.log", "log output"),
    ("--auth-token=jwt,sign-method=RS256,priv-key=/dev/null/jwt.key", "jwt.key"),
];

impl Run {
    pub(super) async fn migrate(&mut self, to: Program, by: Route, members_max: usize) -> Outcome {
        require_program(to)?;
        let is_old = |host: &Host| host.program != to;
        require(members_max > 0 && self.has_host(is_old), "a member with another program")?;
        let runs = |program| self.has_host(|host| host.program == program);
        let has_etcd = self.has_host(|host| host.program.is_etcd());
        let is_documented = match to {
            Program::Current => !runs(Program::Etcd34) || by != Route::Members,
            Program::LastRelease => !has_etcd,
            Program::Etcd37 => !self.has_host(|host| host.program.is_etcd() && host.program != to),
            Program::Etcd35 | Program::LateEtcd35 | Program::Etcd36 => {
                !has_etcd && by == Route::DataDir
            }
            Program::Etcd34 => false,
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
        if has_etcd && to == Program::Current {
            Box::pin(self.prepare_migration(by)).await?;
        }
        if by == Route::Snapshot {
            return self.restore_snapshot(Target::All, to).await;
        }
        if to.is_before_3_6() {
            return self.export_all(to).await;
        }
        if self.has_host(|host| host.program == Program::Etcd34) {
            return self.leave_etcd_34().await;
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

    /// What the setup adds to a migration from etcd: attempts that must be refused, a shadow, and the hold.
    async fn prepare_migration(&mut self, by: Route) -> Outcome {
        if self.expected.has_v2_keys && by != Route::Snapshot {
            self.expect_v2_refusal(by).await?;
            self.delete_v2_keys().await?;
        }
        let Some(slot) = self.slots(|host| host.program.is_etcd()).pop() else { return Ok(()) };
        if self.settings.has(Choice::RefusedSettings) {
            let (flag, word) = pick(&mut self.rng, REFUSED_FLAGS);
            self.hosts[slot].extra_flag = Some(flag);
            self.expect_refusal(slot, word).await?;
        }
        if self.settings.has(Choice::Shadow) && !self.expected.has_v2_keys {
            self.run_shadow().await?;
        }
        self.begin_hold().await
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

    /// A single member is refused while the others run, so all are migrated at once.
    async fn leave_etcd_34(&mut self) -> Outcome {
        let slots = self.slots(|_| true);
        if slots.len() > 1 {
            self.expect_refusal(slots[0], "3.4").await?;
        }
        self.stop_with_prediction(&slots).await?;
        for &slot in &slots {
            self.hosts[slot].program = Program::Current;
            self.start(slot, State::Up);
        }
        self.await_serving(&slots).await
    }

    /// Starts the programs under test on the data of an etcd member, which they must refuse and leave usable.
    async fn expect_refusal(&mut self, slot: usize, word: &'static str) -> Outcome {
        self.stop_with_prediction(&[slot]).await?;
        let from = std::mem::replace(&mut self.hosts[slot].program, Program::Current);
        self.hosts[slot].refusal = Some(word);
        self.start(slot, State::Up);
        self.await_refusal(slot).await?;
        self.hosts[slot].extra_flag = None;
        self.hosts[slot].program = from;
        self.start(slot, State::Up);
        self.await_serving(&[slot]).await
    }

    async fn await_refusal(&mut self, slot: usize) -> Outcome {
        self.until(PATIENCE, async |run| match &run.hosts[slot] {
            host if host.state == State::Failed => Ok(()),
            host => Err(unmet("a member does not refuse what it cannot migrate", &host.name)),
        })
        .await?;
        self.hosts[slot].refusal = None;
        Ok(())
    }

    async fn expect_v2_refusal(&mut self, by: Route) -> Outcome {
        if by == Route::DataDir {
            return self.expect_refusal(self.working_voters()[0], "v2").await;
        }
        let slot = self.create_host(Kind::Learner, Program::Current);
        self.admit(slot, Admission::MemberAdd).await?;
        self.await_refusal(slot).await?;
        self.dismiss(slot).await
    }

    /// Does what the refusal says.
    async fn delete_v2_keys(&mut self) -> Outcome {
        let slots = self.working_voters();
        let mut command = self.settings.etcdctl_v2(&self.hosts[slots[0]].addresses.client_url());
        command.args(["--total-timeout=30s", "rm", "--recursive", "/service"]);
        self.command(&mut command).await?.expect()?;
        self.expected.has_v2_keys = false;
        for flag in [Some("--snapshot-count=1"), None] {
            for &slot in &slots {
                self.stop(&[slot]).await?;
                self.hosts[slot].extra_flag = flag;
                self.start(slot, State::Up);
                self.await_serving(&[slot]).await?;
                self.dwell(DWELL).await?;
            }
        }
        self.check().await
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
        if from.is_etcd() && to == Program::Current {
            self.stop_with_prediction(&[slot]).await?;
        } else {
            self.stop(&[slot]).await?;
        }
        if to.is_etcd() && !self.export(&[slot], to).await? {
            return Err(Stop::Skipped("the export is refused".to_owned()));
        }
        self.dwell(DWELL).await?;
        let host = &mut self.hosts[slot];
        host.program = to;
        host.refusal = (to == Program::LastRelease).then_some("format");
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
        let is_in_place = slots.len() == 1 && !self.rng.one_in(3);
        for &slot in slots {
            let host = &self.hosts[slot];
            let output_dir = format!("--output-dir={}", exported(host).display());
            let destination = if is_in_place { "--in-place".to_owned() } else { output_dir };
            let mut args = vec!["export".to_owned(), destination];
            if self.held_release != Some(to) {
                args.push(format!("--target-version={}", to.minor().unwrap_or_default()));
            }
            args.extend(self.settings.directory_flags(host));
            let output = self.etcdutl(Program::Current, &args, &host.keys).await?;
            let reasons = [
                ("limit", !self.expected.limits.is_empty()),
                ("arbiter", self.has_host(|host| host.kind == Kind::Arbiter)),
                ("observer", self.has_host(|host| host.kind == Kind::Observer)),
                ("quota", self.settings.has(Choice::SmallQuota)),
                ("--target-version", self.held_release == Some(to) && !to.is_before_3_6()),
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
            host.damage = Damage::None;
            if is_in_place {
                continue;
            }
            remove_dir(&host.data_dir());
            remove_dir(&host.separate_wal_dir());
            std::fs::rename(exported(host), host.data_dir()).expect("the export can be renamed");
            let wal_dirs = (host.data_dir().join("member/wal"), self.settings.wal_dir(host));
            std::fs::rename(wal_dirs.0, wal_dirs.1).expect("the log can be moved");
        }
        Ok(true)
    }

    /// `docs/migrate/mixed-clusters.md` says that this mix is refused.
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
