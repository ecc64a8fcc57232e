//! The faults of an incident, and the repairs that a human can make without touching data.

use std::os::unix::fs::FileExt;

use retcd_client::api::etcdserverpb::AlarmType;

use super::incident::Incident;
use crate::run::Run;
use crate::run::clients::MARKER;
use crate::run::host::{Bootstrap, Host, State};
use crate::run::steps::DWELL;
use crate::run::stop::{Outcome, require};
use crate::story::{Kind, Pick, Trouble, pick};

pub(super) const FORCE_FLAG: &str = "--force-new-cluster";
/// Covers both meta pages of a database.
const HEADER_BYTES: usize = 16 << 10;

/// The value of the first key, as field 5 of a `KeyValue`.
fn marker_field() -> Vec<u8> {
    let length = u8::try_from(MARKER.len()).expect("the value is short");
    [&[0x2a, length], MARKER.as_bytes()].concat()
}

impl Run {
    pub(super) async fn inject(
        &mut self,
        incident: &mut Incident,
        trouble: Trouble,
        host: Pick,
    ) -> Outcome {
        let slot = self.choose_target(incident, trouble, host).await?;
        self.log(format_args!("fault: {trouble} at {}", self.hosts[slot].name));
        incident.faults.push((trouble, slot));
        let id = self.hosts[slot].id;
        match trouble {
            Trouble::UnstartedMember => self.add_without_start(slot).await?,
            Trouble::ChangedValue => self.change_value(slot).await?,
            Trouble::Nospace => self.activate_alarm(AlarmType::Nospace, id).await?,
            Trouble::FalseAlarm => self.activate_alarm(AlarmType::Corrupt, id).await?,
            Trouble::CutLink => {
                let leader = self.leader().await;
                let mut others = self.slots(Host::has_vote);
                others.retain(|other| *other != slot && Some(*other) != leader);
                require(!others.is_empty(), "two followers")?;
                self.cut_links.push([slot, pick(&mut self.rng, &others)]);
            }
            Trouble::OverwrittenKey => {
                let key = format!("{:064x}\n", self.rng.number());
                std::fs::write(self.hosts[slot].key_file(), key).expect("a file can be written");
                incident.wrong_keys.insert(slot);
            }
            Trouble::OwnCluster | Trouble::ForcedCluster => {
                self.restart_writer(incident);
                self.secede(slot, trouble == Trouble::ForcedCluster).await?;
            }
            Trouble::DamagedFiles => {
                self.stop(&[slot]).await?;
                let path = self.hosts[slot].snap_dir().join("db");
                let file = std::fs::File::options().write(true).open(path);
                file.and_then(|it| it.write_all_at(&[0; HEADER_BYTES], 0))
                    .expect("the database can be written");
                self.start(slot, State::Up);
            }
            Trouble::LostDisk => self.destroy_disk(slot),
            Trouble::LostQuorum => {
                let mut others = self.slots(Host::has_vote);
                others.retain(|other| *other != slot);
                for &other in others.iter().take(others.len() / 2 + 1) {
                    self.destroy_disk(other);
                    incident.faults.push((Trouble::LostDisk, other));
                }
            }
            Trouble::Kill => self.kill(slot).await?,
            Trouble::Hang => {
                self.hosts[slot].running.iter().for_each(|running| running.process.pause());
                self.hosts[slot].state = State::Paused;
            }
            Trouble::Partition => self.cut_off(slot),
            Trouble::Nothing => {}
        }
        self.update_links();
        let destroyed = incident.hosts_with(Trouble::destroys_data);
        let members = incident.slots.iter().filter(|(_, slot)| destroyed.contains(slot));
        incident.spoiled.extend(members.map(|(id, _)| *id));
        Ok(())
    }

    /// Each fault gets another host, and one voter keeps its data.
    async fn choose_target(
        &mut self,
        incident: &Incident,
        trouble: Trouble,
        host: Pick,
    ) -> Outcome<usize> {
        let voter = self.any_voter()?;
        if trouble == Trouble::UnstartedMember {
            return Ok(self.create_host(Kind::Voter, self.hosts[voter].program));
        }
        let mut spared = incident.hosts_with(|it| it != Trouble::LostQuorum);
        let intact = self.intact_voters(incident);
        if trouble.destroys_data() && intact.len() == 1 {
            spared.extend(intact);
        }
        if trouble == Trouble::CutLink {
            spared.extend(self.leader().await);
        }
        let applies = |host: &Host| match trouble {
            Trouble::ChangedValue => host.kind == Kind::Voter && !host.is_retcd(),
            Trouble::OverwrittenKey => host.is_retcd() && self.settings.is_encrypted(),
            Trouble::CutLink => host.has_vote(),
            Trouble::DamagedFiles => host.serves_keys(),
            Trouble::LostDisk | Trouble::Kill | Trouble::Hang | Trouble::Partition => true,
            _ => host.kind == Kind::Voter,
        };
        let is_spared = |host: &Host| spared.iter().any(|slot| self.hosts[*slot].name == host.name);
        self.choose(host, |host| host.is_working() && applies(host) && !is_spared(host)).await
    }

    /// The voters with keys whose data no fault has touched.
    pub(super) fn intact_voters(&self, incident: &Incident) -> Vec<usize> {
        let destroyed = incident.hosts_with(Trouble::destroys_data);
        let mut voters = self.slots(|host| host.kind == Kind::Voter);
        voters.retain(|slot| !destroyed.contains(slot));
        voters
    }

    /// No plan can keep the writes of two clusters, so the writer avoids the injected one.
    pub(super) fn restart_writer(&self, incident: &mut Incident) {
        let mut targets = self.slots(Host::serves_keys);
        targets.retain(|slot| !incident.strays().contains(slot));
        incident.writer = self.start_writer(&targets);
    }

    async fn add_without_start(&mut self, slot: usize) -> Outcome {
        let name = self.hosts[slot].name.clone();
        let urls = format!("--peer-urls={}", self.hosts[slot].addresses.peer_url());
        let mut args = vec!["member", "add", &name, &urls];
        if !self.has_host(|host| host.kind == Kind::Learner) && self.rng.chance(40) {
            args.push("--learner");
        }
        self.change_members(&self.working_voters(), &args, "already exist").await.map(drop)
    }

    /// Changes the value of the first key. A leader leads again afterwards.
    async fn change_value(&mut self, slot: usize) -> Outcome {
        let was_leader = self.leader().await == Some(slot);
        self.stop(&[slot]).await?;
        let path = self.hosts[slot].snap_dir().join("db");
        let mut bytes = std::fs::read(&path).expect("the database can be read");
        // Free pages may have further copies.
        let field = marker_field();
        let copies: Vec<_> =
            (0..bytes.len()).filter(|at| bytes[*at..].starts_with(&field)).collect();
        assert!(!copies.is_empty(), "the database has the first key");
        for at in copies {
            bytes[at + 2] ^= 1;
        }
        std::fs::write(path, bytes).expect("the database can be written");
        self.start(slot, State::Up);
        // A periodic check may raise the alarm first. The member then never serves or leads.
        self.await_return(slot, 8 * DWELL).await?;
        if let Some(leader) = self.leader().await.filter(|it| was_leader && *it != slot) {
            let id = format!("{:x}", self.hosts[slot].id);
            self.etcdctl_at(&[leader], &["move-leader", &id]).await?;
        }
        Ok(())
    }

    /// Whether a host's database has the changed value, which a leader's snapshot can spread.
    pub(super) fn has_changed_value(&self, slot: usize) -> bool {
        let mut field = marker_field();
        field[2] ^= 1;
        let bytes = std::fs::read(self.hosts[slot].snap_dir().join("db")).unwrap_or_default();
        bytes.windows(field.len()).any(|window| window == field)
    }

    async fn secede(&mut self, slot: usize, keeps_data: bool) -> Outcome {
        self.kill(slot).await?;
        if keeps_data {
            // A member that reaches this host learns that it was removed, and exits.
            self.hosts[slot].extra_flag = Some(FORCE_FLAG);
            self.cut_off(slot);
            self.update_links();
        } else {
            let members = self.initial_cluster(&[slot]);
            self.hosts[slot].wipe();
            self.hosts[slot].bootstrap = Bootstrap::Static { members, state: "new" };
        }
        self.start(slot, State::Up);
        Ok(())
    }

    /// The cut belongs to the network, so it outlasts a restart.
    fn cut_off(&mut self, slot: usize) {
        let others = (0..self.hosts.len()).filter(|other| *other != slot);
        self.cut_links.extend(others.map(|other| [slot, other]));
    }

    pub(super) fn reconnect(&mut self, slot: usize) {
        self.cut_links.retain(|link| !link.contains(&slot));
        self.update_links();
    }

    fn destroy_disk(&mut self, slot: usize) {
        self.hosts[slot].wipe();
        self.hosts[slot].state = State::Stopped;
    }

    /// Repairs the network, the process and the key file of a host.
    pub(super) fn repair_environment(&mut self, incident: &mut Incident, slot: usize) {
        self.reconnect(slot);
        if incident.wrong_keys.remove(&slot) {
            self.hosts[slot].write_keys();
        }
        if self.hosts[slot].state == State::Paused {
            self.end_outage(slot, State::Up);
        }
    }
}
