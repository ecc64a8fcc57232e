//! The faults of an incident.

use std::os::unix::fs::FileExt;

use retcd_client::api::etcdserverpb::AlarmType;

use super::incident::Incident;
use crate::run::clients::MARKER;
use crate::run::host::{Bootstrap, Host, State};
use crate::run::steps::DWELL;
use crate::run::stop::{Outcome, require};
use crate::run::{PATIENCE, Run};
use crate::story::{Admission, Kind, Pick, Trouble, pick};

pub(super) const FORCE_FLAG: &str = "--force-new-cluster";
pub(super) const CLIENT_URLS_FLAG: &str = "advertise-client-urls";
/// Covers both meta pages of a database.
const HEADER_BYTES: usize = 16 << 10;

/// The value of the first key, as field 5 of a `KeyValue`.
fn marker_field() -> Vec<u8> {
    let length = u8::try_from(MARKER.len()).expect("the value is short");
    [&[0x2a, length], MARKER.as_bytes()].concat()
}

/// Two hosts get different changes, as from independent faults.
fn change_of(slot: usize) -> u8 {
    u8::try_from(slot + 1).expect("a story has few hosts")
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
            Trouble::LeftoverForce => self.grow_from_forced_member(incident, slot).await?,
            Trouble::StaleMember => self.leave_stale_member(incident, slot).await?,
            Trouble::MissingFile => {
                let file = self.write_own_authority(slot);
                self.stop(&[slot]).await?;
                self.hosts[slot].planned_flags.insert("peer-trusted-ca-file".into(), file.clone());
                self.start(slot, State::Up);
                self.await_serving(&[slot]).await?;
                std::fs::remove_file(file).expect("the file was just written");
                incident.missing_files.insert(slot);
            }
            Trouble::UnstartedMember => self.add_without_start(incident, slot).await?,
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
            Trouble::LostQuorum | Trouble::StaleSurvivor => {
                if trouble == Trouble::StaleSurvivor {
                    self.miss_writes(slot).await?;
                }
                let mut others = self.slots(Host::has_vote);
                others.retain(|other| *other != slot);
                for &other in others.iter().take(others.len() / 2 + 1) {
                    self.destroy_disk(other);
                    incident.faults.push((Trouble::LostDisk, other));
                }
                if trouble == Trouble::StaleSurvivor {
                    self.start(slot, State::Up);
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
        let voters = self.slots(Host::has_vote);
        let intact = voters.iter().filter(|slot| !destroyed.contains(slot)).count();
        incident.needs_recovery = 2 * intact <= voters.len() + incident.unstarted_voters;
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
        let mut spared = incident.hosts_with(|it| !it.ends_quorum());
        let intact = self.intact_voters(incident);
        if trouble.destroys_data() && intact.len() == 1 {
            spared.extend(intact);
        }
        if trouble == Trouble::CutLink {
            spared.extend(self.leader().await);
        }
        let applies = |host: &Host| match trouble {
            Trouble::ChangedValue => !host.is_retcd(),
            Trouble::MissingFile => host.is_retcd() && self.settings.certificate_dir().is_some(),
            Trouble::Nospace | Trouble::FalseAlarm => host.kind != Kind::Arbiter,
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

    /// Follows etcd's recipe for a lost quorum, and leaves the flag set.
    async fn grow_from_forced_member(&mut self, incident: &mut Incident, slot: usize) -> Outcome {
        incident.writer.shutdown().await;
        let mut others = self.slots(|_| true);
        others.retain(|other| *other != slot);
        for &other in others.iter().rev() {
            self.dismiss(other).await?;
        }
        self.stop(&[slot]).await?;
        self.set_force_flag(slot);
        self.hosts[slot].is_seed = true;
        self.start(slot, State::Up);
        self.await_serving(&[slot]).await?;
        incident.wrong_flags.insert(slot);
        self.has_incident = false;
        self.readmit(&others).await?;
        self.resume_incident(incident).await
    }

    async fn leave_stale_member(&mut self, incident: &mut Incident, old: usize) -> Outcome {
        require(!self.has_host(|host| host.kind == Kind::Learner), "a free learner slot")?;
        let new = self.create_host(Kind::Learner, self.hosts[old].program);
        let url = self.hosts[old].addresses.client_url();
        self.hosts[new].planned_flags.insert(CLIENT_URLS_FLAG.into(), url);
        self.has_incident = false;
        self.admit(new, Admission::MemberAdd).await?;
        self.promote(new).await?;
        let id = format!("{:x}", self.hosts[old].id);
        (self.hosts[old].state, self.hosts[new].is_seed) = (State::Removed, true);
        self.cut_off(old);
        self.update_links();
        self.change_members(&self.working_voters(), &["member", "remove", &id], "not found")
            .await?;
        incident.faults.push((Trouble::StaleMember, new));
        incident.wrong_flags.insert(new);
        self.resume_incident(incident).await
    }

    /// After a fault that has changed the members. Supervision has learned their IDs meanwhile.
    async fn resume_incident(&mut self, incident: &mut Incident) -> Outcome {
        self.dwell(DWELL).await?;
        self.record_writes().await?;
        self.has_incident = true;
        self.survey_members(incident).await;
        self.restart_writer(incident);
        Ok(())
    }

    /// Notes how many writes each running member has, which a recovery from its files must keep.
    async fn record_writes(&mut self) -> Outcome {
        for slot in self.slots(|host| host.serves_keys() && host.is_working()) {
            let verify = async |run: &mut Run| {
                run.ledger.verify(&run.hosts[slot].client, &run.hosts[slot].name, false).await
            };
            self.hosts[slot].verified_writes = self.until(PATIENCE, verify).await?;
        }
        Ok(())
    }

    async fn miss_writes(&mut self, slot: usize) -> Outcome {
        self.kill(slot).await?;
        self.dwell(4 * DWELL).await?;
        // After another fault the others may have no quorum, or an alarm that refuses reads.
        for other in self.slots(|host| host.serves_keys() && host.is_working()) {
            if let Ok(count) = self.ledger.verify(&self.probe(other), "", false).await {
                self.hosts[other].verified_writes = count;
            }
        }
        Ok(())
    }

    async fn add_without_start(&mut self, incident: &mut Incident, slot: usize) -> Outcome {
        let name = self.hosts[slot].name.clone();
        let urls = format!("--peer-urls={}", self.hosts[slot].addresses.peer_url());
        let mut args = vec!["member", "add", &name, &urls];
        if !self.has_host(|host| host.kind == Kind::Learner) && self.rng.chance(40) {
            args.push("--learner");
        }
        incident.unstarted_voters += usize::from(!args.contains(&"--learner"));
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
            bytes[at + 2] ^= change_of(slot);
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
        let field = marker_field();
        let bytes = std::fs::read(self.hosts[slot].snap_dir().join("db")).unwrap_or_default();
        let mut windows = bytes.windows(field.len());
        windows.any(|it| it[..2] == field[..2] && it[2] != field[2] && it[3..] == field[3..])
    }

    async fn secede(&mut self, slot: usize, keeps_data: bool) -> Outcome {
        self.kill(slot).await?;
        if keeps_data {
            // A member that reaches this host learns that it was removed, and exits.
            self.set_force_flag(slot);
            self.confirm_force(slot);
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

    /// A member refuses the flag together with `--join`.
    fn set_force_flag(&mut self, slot: usize) {
        let members = self.initial_cluster(&[slot]);
        self.hosts[slot].bootstrap = Bootstrap::Static { members, state: "existing" };
        self.hosts[slot].extra_flag = Some(FORCE_FLAG);
    }

    /// The cut belongs to the network, so it outlasts a restart.
    fn cut_off(&mut self, slot: usize) {
        let others = (0..self.hosts.len()).filter(|other| *other != slot);
        self.cut_links.extend(others.map(|other| [slot, other]));
    }

    fn destroy_disk(&mut self, slot: usize) {
        self.hosts[slot].wipe();
        self.hosts[slot].state = State::Stopped;
    }
}
