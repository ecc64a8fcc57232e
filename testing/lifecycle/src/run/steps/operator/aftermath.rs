//! The aftermath of an incident: one healthy cluster remains, with all acknowledged writes.

use retcd_client::Consistency;

use super::incident::{Incident, is_responsive};
use crate::run::host::{Bootstrap, Host, State};
use crate::run::steps::recovery::{ACCEPT_LOSS, words};
use crate::run::steps::teardown::identity_flags;
use crate::run::stop::{Answer, Outcome, finding, require, unmet, violated};
use crate::run::{PATIENCE, Run};
use crate::story::{Kind, Program, Trouble};

impl Run {
    /// Also updates the model, so that the checks after each step apply again.
    pub(super) async fn check_aftermath(&mut self, incident: &mut Incident) -> Outcome {
        incident.writer.shutdown().await;
        let intact = self.intact_voters(incident).into_iter();
        let witness = intact.min_by_key(|slot| !is_responsive(&self.hosts[*slot]));
        let witness = witness.expect("the faults spare one voter");
        self.adopt_member_list(witness).await?;
        let (down, links) = (self.slots(|host| !is_responsive(host)), &self.cut_links);
        let faulty = [&incident.wrong_keys, &incident.missing_files, &incident.wrong_flags];
        if !(down.is_empty() && !self.has_cut_link() && faulty.iter().all(|it| it.is_empty())) {
            let detail = format!(
                "hosts down: {down:?}, cut links: {links:?}, wrong keys, files and flags: {faulty:?}"
            );
            return Err(violated("`doctor` is satisfied although a fault remains", detail));
        }
        for slot in self.slots(|_| true) {
            self.restart_monitor(slot);
        }
        self.expected.forget_configuration();
        self.has_incident = false;
        for slot in self.slots(Host::serves_keys) {
            self.until(PATIENCE / 2, async |run| run.check_member(slot).await).await?;
        }
        Ok(())
    }

    /// Recovers a single member from all intact directories. It must have each write that one of
    /// them had, so no plan has dropped any.
    pub(super) async fn check_recovery(&mut self, incident: &mut Incident) -> Outcome {
        incident.writer.shutdown().await;
        let (destroyed, first) =
            (incident.hosts_with(Trouble::destroys_data), self.intact_voters(incident)[0]);
        let mut left = self.slots(Host::has_data);
        left.retain(|slot| !destroyed.contains(slot) && !self.has_changed_value(*slot));
        require(left.iter().any(|slot| self.hosts[*slot].serves_keys()), "an intact copy")?;
        let required = left.iter().map(|slot| self.hosts[*slot].verified_writes).max();
        self.dissolve(Program::Current);
        self.repair_environment(incident, first);
        let mut args = words(&["recover", ACCEPT_LOSS]);
        args.extend(left.iter().map(|slot| self.set_aside(*slot).1));
        let members = self.initial_cluster(&[first]);
        self.hosts[first].wipe();
        args.extend(self.settings.directory_flags(&self.hosts[first]));
        args.extend(identity_flags(&self.hosts[first], &members));
        self.etcdutl(Program::Current, &args, &self.keys_for(first)).await?.expect()?;
        self.hosts[first].bootstrap = Bootstrap::Static { members, state: "new" };
        self.start(first, State::Up);
        self.until(PATIENCE, async |run| {
            run.etcdctl_at(&[first], &["alarm", "disarm"]).await?.expect()?;
            let host = &run.hosts[first];
            run.ledger.accept_loss(&host.client, &host.name, required.unwrap_or(0)).await
        })
        .await
    }

    async fn adopt_member_list(&mut self, witness: usize) -> Outcome {
        let list = self.until(PATIENCE, async |run| {
            run.probe(witness).members(Consistency::Linearizable).await.or_unmet("member list")
        });
        let members = list.await?.members;
        for slot in self.slots(|_| true) {
            let host = &self.hosts[slot];
            let member = members.iter().find(|member| host.has_url_of(member));
            if member.is_none() && host.observation().serves {
                return Err(violated("`doctor` is satisfied beside a second cluster", &host.name));
            }
            if host.has_vote() && member.is_none_or(|member| member.is_learner) {
                self.record(finding("the plan leaves fewer voters than before", &host.name));
            }
            let host = &mut self.hosts[slot];
            match member {
                Some(member) if member.is_learner && host.has_vote() => host.kind = Kind::Learner,
                Some(_) => {}
                None => {
                    host.wipe();
                    host.state = State::Removed;
                }
            }
        }
        Ok(())
    }

    async fn check_member(&self, slot: usize) -> Outcome {
        let host = &self.hosts[slot];
        self.ledger.verify(&host.client, &host.name, true).await?;
        let errors = host.client.status().await.or_unmet("status")?.errors;
        if errors.is_empty() {
            return Ok(());
        }
        let detail = format!("{}: {errors:?}", host.name);
        Err(unmet("a member of a healthy cluster has errors in its status", detail))
    }

    /// Checks that no host serves a cluster of its own, except after such a fault.
    pub(super) fn check_new_clusters(&self, incident: &Incident) -> Outcome {
        for slot in self.slots(|host| host.kind == Kind::Voter && host.observation().serves) {
            let host = &self.hosts[slot];
            let has_cause = incident.strays().contains(&slot);
            if let Some(how) = host.observation().foreign_store.filter(|_| !has_cause) {
                let detail = format!("{}: {how}", host.name);
                return Err(violated("following the plan starts a second cluster", detail));
            }
        }
        Ok(())
    }
}
