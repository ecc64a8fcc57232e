//! The aftermath of an incident: one healthy cluster remains, with all acknowledged writes.

use retcd_client::Consistency;

use super::incident::{Incident, is_responsive};
use crate::run::host::{Host, State};
use crate::run::stop::{Answer, Outcome, finding, unmet, violated};
use crate::run::{PATIENCE, Run};
use crate::story::Kind;

impl Run {
    /// Also updates the model, so that the checks after each step apply again.
    pub(super) async fn check_aftermath(&mut self, incident: &mut Incident) -> Outcome {
        incident.writer.shutdown().await;
        let intact = self.intact_voters(incident).into_iter();
        let witness = intact.min_by_key(|slot| !is_responsive(&self.hosts[*slot]));
        let witness = witness.expect("the faults spare one voter");
        self.adopt_member_list(witness).await?;
        let (down, links, keys) =
            (self.slots(|host| !is_responsive(host)), &self.cut_links, &incident.wrong_keys);
        if !(down.is_empty() && links.is_empty() && keys.is_empty()) {
            let detail =
                format!("hosts down: {down:?}, cut links: {links:?}, wrong keys: {keys:?}");
            return Err(violated("`doctor` is satisfied although a fault remains", detail));
        }
        if incident.may_lose_data {
            self.cluster_id.send_replace(None);
            self.lineage.blur();
            let required = incident.replicated_writes;
            self.until(PATIENCE, async |run| {
                let host = &run.hosts[witness];
                run.ledger.accept_loss(&host.client, &host.name, required).await
            })
            .await?;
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

    /// Checks that no host serves a cluster of its own, except after such a fault or a rebuild.
    pub(super) fn check_new_clusters(&self, incident: &Incident) -> Outcome {
        for slot in self.slots(|host| host.kind == Kind::Voter && host.observation().serves) {
            let host = &self.hosts[slot];
            let has_cause = incident.may_lose_data || incident.strays().contains(&slot);
            if let Some(how) = host.observation().foreign_store.filter(|_| !has_cause) {
                let detail = format!("{}: {how}", host.name);
                return Err(violated("following the plan starts a second cluster", detail));
            }
        }
        Ok(())
    }
}
