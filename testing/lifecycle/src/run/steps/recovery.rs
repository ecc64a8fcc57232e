//! Recovery, as in `docs/operate/recovery.md`: replacing failed members, `etcdutl recover`, and restores.

use std::time::Duration;

use retcd_client::Get;

use super::faults::flip_bits;
use super::teardown::identity_flags;
use crate::mount::Mount;
use crate::run::host::{Bootstrap, Damage, Host, State, remove_dir};
use crate::run::monitor::http_get;
use crate::run::stop::{Finding, Outcome, Stop, require, unmet, violated};
use crate::run::{PATIENCE, Run, require_sandbox};
use crate::story::{Admission, Choice, Condition, File, Kind, Picks, Program, Source, Target};

/// Each round may uncover damage that was latent.
const REPAIR_ROUNDS: usize = 4;
/// The backup has each write within half a second.
const BACKUP_TIME: Duration = Duration::from_secs(3);
/// Enough for one of them to hit data that is in use.
const DAMAGED_BITS: usize = 32;
pub(super) const ACCEPT_LOSS: &str = "--accept-data-loss";
pub(super) const BUMP_FLAGS: [&str; 2] = ["--bump-revision=1000000000", "--mark-compacted"];

/// A command that makes the data directory of a new cluster.
struct Rebuild {
    program: Program,
    args: Vec<String>,
    /// How many writes of the ledger the new cluster must have.
    required: usize,
    /// Whether its input is so damaged that it may refuse.
    may_refuse: bool,
    /// Whether it may ask to accept the loss of data.
    may_lose: bool,
    /// The history of a backup to choose if the command asks for one.
    history: Option<String>,
}

impl Rebuild {
    /// The snapshot file, if the programs under test restore one.
    fn snapshot(&self) -> Option<&str> {
        (self.program == Program::Current && self.args[0] == "snapshot").then(|| &*self.args[2])
    }
}

impl Run {
    /// Ends all outages, and then follows the manual until every host is a working member.
    pub(in crate::run) async fn repair(&mut self) -> Outcome {
        for _ in 0..REPAIR_ROUNDS {
            let is_whole = !self.has_host(|host| !host.is_working() || host.kind == Kind::Learner);
            if is_whole && !self.expected.has_corrupt_alarm {
                return Ok(());
            }
            match Box::pin(self.repair_once()).await {
                Ok(()) | Err(Stop::Skipped(_)) => Box::pin(self.check()).await?,
                Err(stop) => return Err(stop),
            }
        }
        Err(Stop::Ended("the cluster is still not whole".to_owned()))
    }

    async fn repair_once(&mut self) -> Outcome {
        self.slots(Host::is_away).into_iter().for_each(|slot| self.end_outage(slot, State::Up));
        if !self.must_serve() {
            if self.has_host(|host| host.program.is_etcd()) {
                return Err(Stop::Ended("members of etcd have lost their quorum".to_owned()));
            }
            let left = self
                .slots(|host| host.id != 0 || (host.kind == Kind::Arbiter && host.is_working()));
            return self.recover(&left, Condition::Intact, Target::All).await;
        }
        self.await_serving(&self.slots(Host::is_working)).await?;
        self.end_corrupt_alarm().await?;
        let has_etcd = self.has_host(|host| host.program.is_etcd());
        let needs_operator = |host: &Host| {
            let is_stuck = matches!(host.state, State::Joining { .. })
                && has_etcd
                && self.settings.needs_login();
            host.state == State::Failed || is_stuck
        };
        // All are removed first, since a cluster with a missing member refuses to add one.
        let failed = self.slots(needs_operator);
        for &slot in &failed {
            self.dismiss(slot).await?;
        }
        for slot in self.slots(|host| host.kind == Kind::Learner && host.is_working()) {
            self.promote(slot).await?;
        }
        for slot in self.slots(|host| matches!(host.state, State::Joining { .. })) {
            // Its token may have ended, too.
            let needs_new_flags =
                self.has_lost_seeds(&self.hosts[slot]) || self.settings.needs_login();
            if needs_new_flags && let State::Joining { has_vote } = self.hosts[slot].state {
                self.hosts[slot].running = None;
                self.join(slot, has_vote).await?;
            }
        }
        self.await_serving(&self.slots(Host::is_pending)).await?;
        self.readmit(&failed).await
    }

    /// Adds hosts with empty disks one by one. Those that must refuse the cluster stay out: an
    /// observer whose quota is too small, and retcd while there are v2 keys.
    pub(super) async fn readmit(&mut self, slots: &[usize]) -> Outcome {
        for &slot in slots {
            if !self.can_join(self.hosts[slot].program, slot) {
                self.hosts[slot].program = Program::Current;
            }
            let host = &self.hosts[slot];
            let refuses_v2_keys = self.expected.has_v2_keys && host.is_retcd();
            if refuses_v2_keys || host.refusal == Some("quota") {
                continue;
            }
            let is_learner = host.kind == Kind::Learner;
            self.admit(
                slot,
                if is_learner { Admission::MemberAdd } else { self.usual_admission() },
            )
            .await?;
            self.await_serving(&[slot]).await?;
            if is_learner {
                self.promote(slot).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn restore(&mut self, from: Source, onto: Target) -> Outcome {
        if onto == Target::Defaults {
            require_sandbox()?;
        }
        match from {
            Source::Snapshot => {
                self.make_available().await?;
                let first = self.hosts[self.slots(|_| true)[0]].program;
                let is_mixed = self.has_host(|host| host.program != first);
                // A snapshot of 3.7 is not for older releases, and only our manual has the command without flags.
                let is_ours = is_mixed || (onto == Target::Defaults && first.is_etcd());
                self.restore_snapshot(onto, if is_ours { Program::Current } else { first }).await
            }
            Source::Backup => self.restore_backup(onto).await,
        }
    }

    pub(super) async fn restore_snapshot(&mut self, onto: Target, program: Program) -> Outcome {
        let required = self.ledger.len();
        let file = self.save_snapshot().await?;
        self.cover(Choice::RestoreSnapshot);
        self.etcdutl(Program::Current, &words(&["snapshot", "status", &file]), &[])
            .await?
            .expect()?;
        if program == Program::Current && self.has_host(|host| host.program.is_etcd()) {
            self.restore_damaged_copy(&file).await?;
        }
        let mut args = words(&["snapshot", "restore", &file]);
        if can_bump(program) && program != Program::Current {
            args.extend(words(&BUMP_FLAGS));
        }
        // As in etcd, a snapshot has only the keys of the v3 API.
        self.expected.has_v2_keys = false;
        self.rebuild(
            Rebuild { program, args, required, may_refuse: false, may_lose: false, history: None },
            onto,
        )
        .await
    }

    /// Saves a snapshot with all acknowledged writes, and returns its path.
    pub(super) async fn save_snapshot(&mut self) -> Outcome<String> {
        let file = self.dir.path().join("snapshot.db").display().to_string();
        self.until(PATIENCE, async |run| {
            require(run.must_serve(), "a quorum")?;
            let slot = run.any_voter()?;
            // A snapshot has what its member has applied.
            run.ledger.verify(&run.hosts[slot].client, &run.hosts[slot].name, false).await?;
            run.etcdctl_at(&[slot], &["snapshot", "save", &file]).await?.expect()
        })
        .await?;
        Ok(file)
    }

    /// `etcdutl check` and the restore must agree on a damaged snapshot, too.
    async fn restore_damaged_copy(&mut self, file: &str) -> Outcome {
        let (copy, dir) = (format!("{file}.damaged"), format!("{file}.restored"));
        let mut bytes = std::fs::read(file).expect("the snapshot can be read");
        let position = self.rng.index(bytes.len());
        bytes[position] ^= 1;
        std::fs::write(&copy, bytes).expect("the copy can be written");
        let slot = self.any_voter()?;
        self.hosts[slot].predicted_refusals = Some(self.predict(slot, Some(&copy)).await?);
        let args = words(&["snapshot", "restore", &copy, "--data-dir", &dir]);
        let output = self.etcdutl(Program::Current, &args, &[]).await?;
        self.check_prediction(slot, output.is_success);
        remove_dir(dir.as_ref());
        Ok(())
    }

    async fn restore_backup(&mut self, onto: Target) -> Outcome {
        require(self.settings.has(Choice::Backup), "a backup")?;
        require(!self.has_host(|host| host.program.is_etcd()), "a cluster without etcd")?;
        self.make_available().await?;
        self.cover(Choice::RestoreBackup);
        let required = self.ledger.len();
        let voter = self.any_voter()?;
        let revision = self.until(PATIENCE, async |run| run.revision_at(voter).await).await?;
        self.dwell(BACKUP_TIME).await?;
        self.until(PATIENCE, async |run| run.check_backup_lag().await).await?;
        let history = self.until(PATIENCE, async |run| run.live_history(revision).await).await?;
        self.end_all();
        let location = self.settings.backup.clone();
        self.verify_backup(&location, &history, &[]).await?.expect()?;
        let args = location.restore_args();
        self.rebuild(
            Rebuild {
                program: Program::Current,
                args,
                required,
                may_refuse: false,
                may_lose: false,
                history: Some(history),
            },
            onto,
        )
        .await
    }

    async fn check_backup_lag(&self) -> Outcome {
        require(self.must_serve(), "a quorum")?;
        for slot in self.slots(|host| host.is_working() && host.serves_keys()) {
            let page = http_get(self.hosts[slot].addresses.metrics.socket_address(), "/metrics")
                .await
                .unwrap_or_default();
            let metric = |name| {
                page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok())
            };
            if metric("retcd_backup_is_writing") > Some(0.0)
                && metric("retcd_backup_lag_seconds").is_some_and(|lag| lag < 1.0)
            {
                return Ok(());
            }
        }
        Err(unmet(
            "the backup does not catch up",
            "no working member writes it with a lag below a second",
        ))
    }

    pub(super) async fn lose_majority(
        &mut self,
        left: Picks,
        disks: Condition,
        onto: Target,
    ) -> Outcome {
        require(!self.has_host(|host| host.program.is_etcd()), "a cluster without etcd")?;
        if onto == Target::Defaults || disks == Condition::ReadOnly {
            require_sandbox()?;
        }
        let left =
            self.choose_several(left, |host| !host.is_pending() && host.state != State::Failed)?;
        require(left.iter().any(|slot| self.hosts[*slot].serves_keys()), "a disk with keys")?;
        self.recover(&left, disks, onto).await
    }

    async fn recover(&mut self, left: &[usize], disks: Condition, onto: Target) -> Outcome {
        self.cover(Choice::Recover);
        self.end_all();
        let (mut args, mut mounts, mut places) = (words(&["recover"]), Vec::new(), Vec::new());
        for &slot in left {
            let file = match disks {
                Condition::DamagedDatabase => Some(File::Database),
                Condition::DamagedLog => Some(File::Log),
                Condition::Intact | Condition::ReadOnly => None,
            };
            if let Some(path) =
                file.filter(|_| slot == left[0]).and_then(|file| self.file_of(slot, file))
            {
                self.cover(Choice::FlipBit);
                flip_bits(&path, DAMAGED_BITS, &mut self.rng);
                self.hosts[slot].damage = Damage::Latent;
            }
            let (place, argument) = self.set_aside(slot);
            if disks == Condition::ReadOnly {
                self.cover(Choice::ReadOnlyDisk);
                mounts.push(Mount::read_only(&place));
            }
            places.push(place);
            args.push(argument);
        }
        let intact: Vec<_> =
            left.iter().copied().filter(|it| self.hosts[*it].damage == Damage::None).collect();
        let verified =
            intact.iter().map(|slot| self.hosts[*slot].verified_writes).max().unwrap_or(0);
        // "If the logs of a majority are intact, nothing is missing."
        let may_lose = !self.is_sufficient(&intact);
        let required = if may_lose { verified } else { self.ledger.len() };
        let may_refuse = !intact.iter().any(|slot| self.hosts[*slot].serves_keys());
        if required < self.ledger.len() {
            // The other state may go back in time, too.
            self.expected.fingerprint = None;
            self.expected.are_limits_certain = false;
            self.expected.limits.extend(&self.expected.former_limits);
        }
        let result = self
            .rebuild(
                Rebuild {
                    program: Program::Current,
                    args,
                    required,
                    may_refuse,
                    may_lose,
                    history: None,
                },
                onto,
            )
            .await;
        drop(mounts);
        for place in &places {
            remove_dir(place);
        }
        let kinds: Vec<_> = left.iter().map(|slot| self.hosts[*slot].kind.word()).collect();
        result.map_err(|stop| {
            with_detail(stop, &format!("the disks are {disks}, of {}", kinds.join(" and ")))
        })
    }

    /// Deletes all data, and makes a new cluster of the same hosts.
    async fn rebuild(&mut self, rebuild: Rebuild, onto: Target) -> Outcome {
        let mut first = self.slots(|host| host.kind == Kind::Voter);
        first.truncate(if onto == Target::All { usize::MAX } else { 1 });
        let all = self.dissolve(rebuild.program);
        for &slot in &all {
            self.hosts[slot].wipe();
        }
        if rebuild.args[0] != "restore" {
            self.lineage.blur();
        }
        let (mut required, mut said) = (rebuild.required, String::new());
        let (members, seen) = (self.initial_cluster(&first), self.ledger.newest_revision());
        for &slot in &first {
            if let Some(file) = rebuild.snapshot() {
                self.hosts[slot].predicted_refusals = Some(self.predict(slot, Some(file)).await?);
            }
            let host = &self.hosts[slot];
            let mut args = [rebuild.args.clone(), self.settings.directory_flags(host)].concat();
            if onto != Target::Defaults {
                args.extend(identity_flags(host, &members));
            }
            let keys = self.keys_for(slot);
            let mut output = self.etcdutl(rebuild.program, &args, &keys).await?;
            if let Some(history) = &rebuild.history
                && self.must_choose_history(&output)
            {
                args.push(format!("--cluster={history}"));
                output = self.etcdutl(rebuild.program, &args, &keys).await?;
            }
            if rebuild.may_lose && output.stderr.contains(ACCEPT_LOSS) {
                args.push(ACCEPT_LOSS.to_owned());
                output = self.etcdutl(rebuild.program, &args, &keys).await?;
            }
            if !output.is_success {
                self.check_prediction(slot, false);
            }
            if !output.is_success && rebuild.may_refuse {
                return Err(Stop::Ended(format!("what is left is refused: {}", output.error())));
            }
            said = output.expect()?.stdout;
            if said.contains("nothing is missing") {
                required = self.ledger.len();
            }
            let host = &mut self.hosts[slot];
            host.state = State::Up;
            if let Bootstrap::Static { .. } = host.bootstrap {
                host.bootstrap = Bootstrap::Static { members: members.clone(), state: "new" };
            }
        }
        // `--join` must name a host that has the data.
        self.hosts[first[0]].is_seed = true;
        for &slot in &first {
            self.start(slot, State::Up);
        }
        self.await_serving(&first).await?;
        if rebuild.may_lose {
            self.accept_lost_disarm(first[0]).await?;
        }
        let said = format!(
            "the command has said: {}",
            said.lines().skip_while(|it| !it.contains("furthest")).collect::<Vec<_>>().join(" ")
        );
        self.accept_loss(first[0], required).await.map_err(|stop| with_detail(stop, &said))?;
        if can_bump(rebuild.program) {
            self.expect_new_revisions(first[0], seen).await?;
        }
        let others: Vec<_> = all.into_iter().filter(|slot| !first.contains(slot)).collect();
        let result = self.readmit(&others).await;
        result.map_err(|stop| with_detail(stop, &format!("the cluster was made onto={onto}")))
    }

    /// Requires that a restored member neither repeats nor serves the revisions up to `seen`.
    pub(super) async fn expect_new_revisions(&mut self, slot: usize, seen: i64) -> Outcome {
        let revision = self.until(PATIENCE, async |run| run.revision_at(slot).await).await?;
        if revision <= seen {
            let detail = format!("clients have seen {seen}, and it continues at {revision}");
            return Err(violated("a restored cluster repeats revisions", detail));
        }
        self.until(PATIENCE, async |run| {
            match run.hosts[slot].client.range(Get::key("key").at(seen.max(1))).await {
                Ok(_) => Err(violated("a restored cluster serves a revision of the old one", seen)),
                Err(error) if error.to_string().contains("compacted") => Ok(()),
                Err(error) => Err(unmet("a read of an old revision fails", error)),
            }
        })
        .await
    }

    async fn accept_loss(&mut self, slot: usize, required: usize) -> Outcome {
        self.until(PATIENCE, async |run| {
            let host = &run.hosts[slot];
            run.ledger.accept_loss(&host.client, &host.name, required).await
        })
        .await?;
        self.end_corrupt_alarm().await?;
        self.hosts[slot].verified_writes = self.ledger.len();
        if self.ledger.len() == 0 {
            return Err(Stop::Ended("all data is lost, as the command has warned".to_owned()));
        }
        Ok(())
    }
}

fn can_bump(program: Program) -> bool {
    !matches!(program, Program::Etcd34 | Program::Etcd35)
}

pub(super) fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn with_detail(stop: Stop, more: &str) -> Stop {
    match stop {
        Stop::Unmet(Finding { summary, detail }) | Stop::Violated(Finding { summary, detail }) => {
            Stop::Violated(Finding { summary, detail: format!("{detail}; {more}") })
        }
        Stop::Skipped(_) | Stop::Lacks(_) | Stop::Ended(_) => stop,
    }
}
