//! What the operator does when a step of a plan asks for a repair or a decision.

use super::incident::{Incident, is_responsive};
use super::troubles::CLIENT_URLS_FLAG;
use crate::run::host::{Host, State};
use crate::run::stop::Outcome;
use crate::run::{PATIENCE, Run};
use crate::story::{Kind, Trouble};

impl Run {
    /// Repairs the network, the process, the files and the settings of a host, but not its data.
    pub(super) fn repair_environment(&mut self, incident: &mut Incident, slot: usize) {
        self.reconnect(slot);
        if incident.wrong_keys.remove(&slot) {
            self.hosts[slot].write_keys();
        }
        if incident.missing_files.remove(&slot) {
            self.write_own_authority(slot);
        }
        if incident.wrong_flags.remove(&slot) {
            self.hosts[slot].extra_flag = None;
            self.hosts[slot].planned_flags.remove(CLIENT_URLS_FLAG);
            incident.corrected_flags.extend(self.hosts[slot].running.as_ref().map(|_| slot));
        }
        if self.hosts[slot].state == State::Paused {
            self.end_outage(slot, State::Up);
        }
    }

    /// Restarts a host whose flags were corrected, if all other voters work.
    pub(super) async fn apply_flags(&mut self, incident: &mut Incident, slot: usize) -> Outcome {
        let fails = |it: &Host| it.has_vote() && !(is_responsive(it) && it.observation().serves);
        if !self.has_host(fails) && !self.has_cut_link() && incident.corrected_flags.remove(&slot) {
            self.stop(&[slot]).await?;
            self.start(slot, State::Up);
            self.await_return(slot, PATIENCE).await?;
        }
        Ok(())
    }

    /// Here alone the operator knows the truth: which processes are not the cluster's, and whose
    /// data is wrong.
    pub(super) fn decide(&mut self, incident: &mut Incident) {
        let stale = incident.hosts_with(|it| it == Trouble::StaleMember);
        let stale = stale.into_iter().filter(|slot| !self.hosts[*slot].is_member());
        for slot in stale.chain(incident.strays()).collect::<Vec<_>>() {
            if !incident.stopped_strays.insert(slot) {
                continue;
            }
            self.log(format_args!("stop {}, and move its files aside", self.hosts[slot].name));
            let is_member = self.hosts[slot].is_member();
            self.hosts[slot].wipe();
            self.hosts[slot].state = if is_member { State::Stopped } else { State::Removed };
            self.hosts[slot].extra_flag = None;
            self.reconnect(slot);
        }
        incident.lost.extend(incident.spoiled.iter().copied());
        incident.endpoints = self.intact_voters(incident);
    }

    /// Declares the learners lost that a step tells the operator to replace.
    pub(super) fn give_up_learners(&self, incident: &mut Incident, text: &str) {
        let Some((suspects, _)) = text.split_once("Replace such a learner") else { return };
        // An etcd learner does not report its own ID, so that comes from the member list.
        for (id, slot) in &incident.slots {
            let host = &self.hosts[*slot];
            if host.kind == Kind::Learner && suspects.split([' ', ',']).any(|it| it == host.name) {
                incident.lost.insert(*id);
            }
        }
    }

    /// Links to a removed member do not count.
    pub(super) fn has_cut_link(&self) -> bool {
        self.cut_links.iter().any(|link| link.iter().all(|slot| self.hosts[*slot].is_member()))
    }

    pub(super) fn reconnect(&mut self, slot: usize) {
        self.cut_links.retain(|link| !link.contains(&slot));
        self.update_links();
    }

    /// Gives a host a copy of the CA file, and returns its path.
    pub(super) fn write_own_authority(&self, slot: usize) -> String {
        let shared = self.settings.certificate_dir().expect("the fault needs mTLS").join("ca.crt");
        let own = self.hosts[slot].disk.with_extension("ca");
        std::fs::copy(shared, &own).expect("a file can be copied");
        own.display().to_string()
    }
}
