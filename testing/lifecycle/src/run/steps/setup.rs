//! The setup: the first start of a cluster, its users, and the history that it has before the first step.

use std::time::Duration;

use super::limits::{METERED_PREFIX, METERED_USER};
use crate::run::clients::{MARKER, User};
use crate::run::host::{Bootstrap, Host, State};
use crate::run::settings::ROOT_PASSWORD;
use crate::run::stop::{Answer, Outcome};
use crate::run::{PATIENCE, Run};
use crate::story::{Admission, Choice, Kind, Limit, Program, Source, Target};

/// The hosts that `--join` names. Further members join them, as the manifest for Kubernetes has it.
const SEEDS_MAX: usize = 3;
/// etcd 3.5 keeps 5,000 entries for slow followers, and has no flag for that.
const ENTRIES_FOR_ETCD_35: usize = 5_300;
const ENTRIES: usize = 300;

impl Run {
    pub(in crate::run) async fn set_up(&mut self, origin: Program) -> Outcome {
        self.bootstrap(origin).await?;
        self.expected.has_history = origin == Program::Current;
        if self.settings.has(Choice::V2Keys) {
            let mut command = self.settings.etcdctl_v2(&self.hosts[0].addresses.client_url());
            self.command(command.args(["--total-timeout=30s", "set", "/service/config", "value"]))
                .await?
                .expect()?;
            self.expected.has_v2_keys = true;
        }
        if self.settings.has(Choice::Auth) {
            self.enable_auth().await?;
        }
        self.check().await?;
        if self.settings.has(Choice::Limits) {
            self.set_limit(Limit::Keys).await?;
        }
        if self.settings.has(Choice::Observer) {
            let slot = self.create_host(Kind::Observer, origin);
            self.admit(slot, self.usual_admission()).await?;
        }
        self.live_through_history(origin).await?;
        if self.settings.has(Choice::Learner) {
            let slot = self.create_host(Kind::Learner, origin);
            self.admit(slot, Admission::MemberAdd).await?;
        }
        self.check().await
    }

    async fn bootstrap(&mut self, origin: Program) -> Outcome {
        let has = |choice| self.settings.has(choice);
        let kinds: &[Kind] = match () {
            () if has(Choice::OneMember) => &[Kind::Voter],
            () if has(Choice::TwoAndArbiter) => &[Kind::Voter, Kind::Voter, Kind::Arbiter],
            () if has(Choice::FiveMembers) => &[Kind::Voter; 5],
            () => &[Kind::Voter; 3],
        };
        // A host whose --join names only itself never bootstraps.
        // Where authentication is on from the start, the first hosts can join only with certificates.
        let may_join = kinds.len() > 1 && (has(Choice::Mtls) || !has(Choice::AuthFile));
        let (uses_join, is_mixed) = (has(Choice::Join) && may_join, has(Choice::Mixed));
        for (slot, &kind) in kinds.iter().enumerate() {
            self.create_host(kind, if is_mixed && slot == 0 { Program::Current } else { origin });
            self.hosts[slot].is_seed = slot < SEEDS_MAX;
        }
        let is_grown = self.settings.has(Choice::Grown);
        let count = if is_grown { 1 } else { kinds.len() };
        let first: Vec<_> = (0..count).filter(|slot| !uses_join || *slot < SEEDS_MAX).collect();
        let members = self.initial_cluster(&first);
        for &slot in &first {
            self.hosts[slot].state = State::Up;
            if !uses_join {
                self.hosts[slot].bootstrap =
                    Bootstrap::Static { members: members.clone(), state: "new" };
            }
        }
        for &slot in &first {
            self.start(slot, State::Up);
        }
        self.write_marker().await?;
        for slot in first.len()..kinds.len() {
            if is_grown {
                self.hosts[slot].kind = Kind::Learner;
                self.admit(slot, Admission::MemberAdd).await?;
                self.promote(slot).await?;
            } else {
                self.start(slot, State::Joining { has_vote: false });
            }
        }
        self.await_serving(&self.slots(|_| true)).await
    }

    pub(super) async fn write_marker(&mut self) -> Outcome {
        self.until(PATIENCE, async |run| {
            let slot = run.any_voter()?;
            run.ledger.put(&run.hosts[slot].client, MARKER).await.or_unmet("the first put")
        })
        .await
    }

    /// The value of `--initial-cluster`.
    pub(super) fn initial_cluster(&self, slots: &[usize]) -> String {
        let entry = |host: &Host| format!("{}={}", host.name, host.addresses.peer_url());
        slots.iter().map(|slot| entry(&self.hosts[*slot])).collect::<Vec<_>>().join(",")
    }

    async fn enable_auth(&mut self) -> Outcome {
        self.users = (0..3).map(|it| User::random(format!("user{it}"), &mut self.rng)).collect();
        let metered = User {
            name: METERED_USER.to_owned(),
            permissions: vec![(METERED_PREFIX, "readwrite")],
        };
        // With a file, the members have created root and enabled authentication.
        let is_by_hand = !self.settings.has(Choice::AuthFile);
        let root =
            [format!("user add root:{ROOT_PASSWORD}"), "user grant-role root root".to_owned()];
        let mut commands = if is_by_hand { root.to_vec() } else { Vec::new() };
        for User { name, permissions } in self.users.iter().chain([&metered]) {
            commands.extend([
                format!("role add {name}"),
                format!("user add {name}:{name}"),
                format!("user grant-role {name} {name}"),
            ]);
            let grant = |(prefix, access): &(&str, &str)| {
                format!("role grant-permission {name} {access} {prefix} --prefix")
            };
            commands.extend(permissions.iter().map(grant));
        }
        commands.extend(is_by_hand.then(|| "auth enable".to_owned()));
        for command in commands {
            let args: Vec<_> = command.split(' ').collect();
            self.until(PATIENCE, async |run| {
                let output = run.etcdctl(&args).await?;
                // An attempt that has timed out may have succeeded.
                if output.error().contains("already exists") { Ok(output) } else { output.expect() }
            })
            .await?;
        }
        Ok(())
    }

    async fn live_through_history(&mut self, origin: Program) -> Outcome {
        if self.settings.has(Choice::EarlierRestore) {
            self.dwell(Duration::from_millis(500)).await?;
            self.restore(Source::Snapshot, Target::All).await?;
            self.check().await?;
        }
        if self.settings.has(Choice::TruncatedLog) {
            let count = if origin.is_before_3_6() { ENTRIES_FOR_ETCD_35 } else { ENTRIES };
            self.until(PATIENCE, async |run| run.write_entries(count).await).await?;
        }
        // In a mixed cluster the restore has replaced the origin.
        let last = self.working_voters().pop().expect("the cluster has no fault yet");
        let program = self.hosts[last].program;
        if self.settings.has(Choice::RemovedMember) {
            let slot = self.create_host(Kind::Learner, program);
            self.admit(slot, Admission::MemberAdd).await?;
            self.dismiss(slot).await?;
        }
        if self.settings.has(Choice::PromotedLearner) {
            self.substitute(last, program).await?;
        }
        Ok(())
    }
}
