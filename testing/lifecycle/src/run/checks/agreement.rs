//! Agreement: all working members serve, and have the same hashes, alarms, limits and members.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;

use retcd_client::api::etcdserverpb::AlarmType;
use retcd_client::{Consistency, Get, Member, Put};
use retcd_storage::encryption::{Keys, parse_keys};
use retcd_storage::fs::RealFs;
use retcd_storage::snapshot::Snapshots;

use crate::run::Run;
use crate::run::clients::MARKER;
use crate::run::host::{Bootstrap, Host, State};
use crate::run::stop::{Answer, NOT_SERVED, Outcome, unmet, violated};
use crate::story::{Choice, Kind};

pub(super) const WRONG_ATTRIBUTES: &str = "the member list has a wrong name or client URL";

impl Run {
    pub(super) fn check_availability(&self) -> Outcome {
        for host in self.slots(|_| true).into_iter().map(|slot| &self.hosts[slot]) {
            let observation = host.observation();
            let detail = format!(
                "{}, {} {}: {}; its last warning: {}",
                host.name,
                host.program,
                host.kind,
                observation.error,
                host.complaint()
            );
            if host.is_working() && !observation.serves {
                return Err(unmet(NOT_SERVED, detail));
            }
            if host.is_pending() && !self.may_wait(host) {
                let who = if host.damage.is_acute() {
                    "a damaged member is not replaced"
                } else {
                    "a host does not finish joining"
                };
                return Err(unmet(who, detail));
            }
        }
        Ok(())
    }

    /// Whether the manual lets a joining or damaged host wait for the operator.
    fn may_wait(&self, host: &Host) -> bool {
        let is_obstacle = |other: &Host| {
            other.is_away() || other.state == State::Failed || other.kind == Kind::Learner
        };
        // A token ends with the member that has made it.
        let is_fresh =
            host.running.as_ref().is_some_and(|it| it.started_during == self.steps_begun);
        let has_token = is_fresh && matches!(host.bootstrap, Bootstrap::Join { token: Some(_) });
        let lacks_token = self.settings.needs_login() && !host.damage.is_acute() && !has_token;
        self.has_host(is_obstacle) || lacks_token || self.has_lost_seeds(host)
    }

    pub(super) async fn check_alarms(&mut self, members: &[usize]) -> Outcome {
        let lists = self.ask(members, "alarms", async |host| {
            let alarms = host.client.alarm_list().await?.alarms;
            Ok(alarms.iter().map(|it| (it.alarm(), it.member_id)).collect::<BTreeSet<_>>())
        });
        let alarms = lists.await?;
        let is_raised = alarms.contains(&(AlarmType::Corrupt, 0));
        if self.expected.has_corrupt_alarm && !is_raised {
            return Err(violated("an alarm has ended although nobody has disarmed it", "CORRUPT"));
        }
        let is_expected =
            |alarm: &&_| self.expected.has_corrupt_alarm && **alarm == (AlarmType::Corrupt, 0);
        let Some(&(alarm, id)) = alarms.iter().find(|alarm| !is_expected(alarm)) else {
            return Ok(());
        };
        let raiser = self.hosts.iter().find(|host| host.id == id);
        let detail = format!(
            "{alarm:?} for {}",
            raiser.map_or_else(|| format!("{id:x}"), |it| format!("{}, {}", it.name, it.kind))
        );
        if alarm == AlarmType::Nospace && self.settings.has(Choice::SmallQuota) {
            self.free_space().await?;
            return Err(unmet("the alarm of a full database comes back", detail));
        }
        Err(violated("an alarm stops the writes of voters that have no problem", detail))
    }

    pub(super) async fn check_limits(&self, members: &[usize]) -> Outcome {
        let members: Vec<_> =
            members.iter().copied().filter(|it| self.hosts[*it].is_retcd()).collect();
        if members.is_empty() {
            return Ok(());
        }
        let lists = self.ask(&members, "limits", async |host| {
            let limits = host.client.inspection().limits().await?.limits;
            Ok(limits.into_iter().filter_map(|it| it.limit).collect::<Vec<_>>())
        });
        let (limits, expected) = (lists.await?, &self.expected.limits);
        if limits.len() != expected.len()
            && (self.expected.are_limits_certain || expected.is_empty())
        {
            return Err(unmet(
                "the limits are not those that were set",
                format_args!("{limits:?} instead of {expected:?}"),
            ));
        }
        Ok(())
    }

    /// Writes at each member, and compares the hashes at the revision after that, which it returns.
    pub(super) async fn check_hashes(&self, members: &[usize]) -> Outcome<i64> {
        let mut revision = i64::MAX;
        for host in members.iter().map(|slot| &self.hosts[*slot]) {
            let put = host.client.put(Put::new("probe", &*host.name)).await;
            if !self.expected.has_corrupt_alarm {
                put.or_unmet(format_args!("a put at {}", host.name))?;
            } else if put.is_ok() {
                return Err(unmet("a member takes writes during the CORRUPT alarm", &host.name));
            }
        }
        for host in members.iter().map(|slot| &self.hosts[*slot]) {
            let read = host.client.range(Get::key(MARKER).count_only()).await;
            let header =
                read.or_unmet(format_args!("a read at {}", host.name))?.header.unwrap_or_default();
            revision = revision.min(header.revision);
            self.cluster_id
                .send_if_modified(|id| id.is_none() && id.replace(header.cluster_id).is_none());
        }
        if members.len() > 1 {
            let hash = async |host: &Host| host.client.hash_kv(revision).await.map(|it| it.hash);
            self.ask(members, "hashes", hash).await?;
        }
        Ok(revision)
    }

    /// Only members of retcd are judged: etcd 3.5.1 forgets promotions.
    pub(super) async fn check_member_lists(&mut self, members: &[usize]) -> Outcome {
        let judged: Vec<_> =
            members.iter().copied().filter(|it| self.hosts[*it].is_retcd()).collect();
        for &slot in &judged {
            let host = &self.hosts[slot];
            let list = host
                .client
                .members(Consistency::Linearizable)
                .await
                .or_unmet(format_args!("member list at {}", host.name))?;
            self.compare_with_hosts(&list.members).map_err(|(summary, detail)| {
                unmet(summary, format_args!("at {}, {detail}", host.name))
            })?;
        }
        let Some(&first) = judged.first() else { return Ok(()) };
        let lists = self.ask(&judged, "member lists", async |host| {
            let list = host.client.members(Consistency::Linearizable).await?.members;
            Ok(list.iter().map(|member| (member.id, member.is_learner)).collect::<BTreeSet<_>>())
        });
        let ids = lists.await?;
        match &self.expected.configuration {
            // The members may change at any time, and even change back.
            _ if self.has_host(Host::is_pending) => self.expected.configuration = None,
            Some((known, index)) if *known == ids => self.compare_with_raft(known, *index)?,
            _ => {
                let status = self.hosts[first].client.status().await.or_unmet("status")?;
                self.expected.configuration = Some((ids, status.raft_index + 1));
            }
        }
        Ok(())
    }

    /// Checks what members publish about themselves. Commands with `--cluster` depend on it, but no quorum does.
    pub(super) async fn check_attributes(&mut self) -> Outcome {
        for asked in self.slots(|host| host.is_working() && host.serves_keys() && host.is_retcd()) {
            let asked = &self.hosts[asked];
            let Ok(list) = asked.client.members(Consistency::Serializable).await else { continue };
            for host in self.slots(Host::is_working).into_iter().map(|slot| &self.hosts[slot]) {
                let urls = (host.kind != Kind::Arbiter).then(|| host.addresses.client_url());
                let is_right =
                    |it: &Member| it.name == host.name && it.client_ur_ls == urls.as_slice();
                let entries = || list.members.iter().filter(|member| host.has_url_of(member));
                if !entries().any(is_right) {
                    let entries: Vec<_> = entries().collect();
                    let detail =
                        format!("at {}, {} is listed as {entries:?}", asked.name, host.name);
                    return Err(unmet(WRONG_ATTRIBUTES, detail));
                }
            }
        }
        Ok(())
    }

    /// Returns the summary and the detail of the first difference.
    fn compare_with_hosts(&self, list: &[Member]) -> Result<(), (&'static str, String)> {
        let hosts = || self.hosts.iter().filter(|host| host.is_member());
        if let Some(member) =
            list.iter().find(|member| !hosts().any(|host| host.has_url_of(member)))
        {
            return Err((
                "the member list has a peer URL of no host",
                format!("{} has {:?}", member.name, member.peer_ur_ls),
            ));
        }
        for host in hosts().filter(|host| host.state != State::Failed && !host.is_pending()) {
            let entries: Vec<_> = list.iter().filter(|member| host.has_url_of(member)).collect();
            let detail = format!("{}, {}, is listed as {entries:?}", host.name, host.kind);

            let [member] = entries[..] else {
                return Err(("the member list does not have each host once", detail));
            };
            if member.is_learner == host.has_vote() {
                return Err(("the member list has a wrong learner flag", detail));
            }
        }
        Ok(())
    }

    /// Compares the member list with Raft's configuration in each snapshot file that was written since the list holds.
    fn compare_with_raft(&self, list: &BTreeSet<(u64, bool)>, since: u64) -> Outcome {
        for host in self
            .slots(|host| host.is_working() && host.is_retcd())
            .into_iter()
            .map(|it| &self.hosts[it])
        {
            let keys = parse_keys(host.keys.join("\n").as_bytes()).map(|list| Keys::new(&list));
            let snapshots = Snapshots::new(Arc::new(RealFs), &host.snap_dir())
                .with_keys(keys.unwrap_or_default());
            let metadata = snapshots.newest().ok().flatten().and_then(|snapshot| snapshot.metadata);
            let Some(state) = metadata.filter(|it| it.index >= since).and_then(|it| it.conf_state)
            else {
                continue;
            };
            let voters = state.voters.iter().map(|id| (*id, false));
            let raft: BTreeSet<_> =
                voters.chain(state.learners.iter().map(|id| (*id, true))).collect();
            if raft != *list {
                let detail = format!(
                    "at {}, ids with learner flags: {list:x?}, in Raft {raft:x?}",
                    host.name
                );
                return Err(violated("the member list differs from Raft's configuration", detail));
            }
        }
        Ok(())
    }

    /// Asks at least one member, and requires equal answers.
    async fn ask<T: PartialEq + Debug>(
        &self,
        members: &[usize],
        what: &str,
        question: impl AsyncFn(&Host) -> Result<T, retcd_client::Error>,
    ) -> Outcome<T> {
        let mut answers = Vec::new();
        for host in members.iter().map(|slot| &self.hosts[*slot]) {
            let answer = question(host).await.or_unmet(format_args!("{what} at {}", host.name))?;
            answers.push((format!("{}, {}", host.name, host.program), answer));
        }
        if answers.iter().any(|(_, answer)| *answer != answers[0].1) {
            return Err(unmet(
                format_args!("members have different {what}"),
                format_args!("{answers:x?}"),
            ));
        }
        Ok(answers.swap_remove(0).1)
    }
}
