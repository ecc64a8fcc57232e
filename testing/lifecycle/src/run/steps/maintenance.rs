//! Maintenance: defragmentation, compaction, alarms, moving the leader, and rotating encryption keys.

use retcd_client::api::etcdserverpb::alarm_request::AlarmAction;
use retcd_client::api::etcdserverpb::{AlarmRequest, AlarmType};
use retcd_client::prost::Message;
use retcd_client::{Error, Get, RpcError};

use crate::run::clients::MARKER;
use crate::run::host::{Damage, Host};
use crate::run::monitor::http_get;
use crate::run::stop::{Answer, Outcome, require, unmet, violated};
use crate::run::{PATIENCE, Run};
use crate::story::{Choice, Kind, Pick, Program, pick};

impl Run {
    /// The check after the step compares the sizes.
    pub(super) async fn defragment(&mut self, host: Pick) -> Outcome {
        self.make_available().await?;
        let slot = self.choose(host, |host| host.is_working() && host.serves_keys()).await?;
        self.cover(Choice::Defragment);
        self.until(PATIENCE, async |run| {
            let output = run.etcdctl_at(&[slot], &["defrag", "--command-timeout=60s"]).await?;
            if run.hosts[slot].damage == Damage::None { output.expect() } else { Ok(output) }
        })
        .await
        .map(drop)
    }

    /// Compacts all history, and checks that it is gone.
    pub(in crate::run) async fn compact(&mut self) -> Outcome {
        require(self.must_serve(), "a quorum")?;
        self.cover(Choice::Compact);
        // The history of the background clients would be compacted before it is checked.
        self.background = None;
        let slot = self.any_voter()?;
        let client = self.hosts[slot].client.clone();
        let marker = || Get::key(MARKER).count_only();
        let revision =
            client.range(marker()).await.or_unmet("a read")?.header.unwrap_or_default().revision;
        let output = self
            .etcdctl(&["compact", "--physical", "--command-timeout=30s", &revision.to_string()])
            .await?;
        if !output.error().contains("has been compacted") {
            output.expect()?;
        }
        match client.range(marker().at(revision - 1)).await {
            Err(Error::Rpc(RpcError::Compacted)) => Ok(()),
            Ok(_) => Err(violated(
                "`compact` succeeds, and an older revision can be read",
                &self.hosts[slot].name,
            )),
            Err(error) => Err(error).or_unmet("a read"),
        }
    }

    pub(super) async fn move_leader(&mut self, host: Pick) -> Outcome {
        self.make_available().await?;
        let slot = self.choose(host, |host| host.is_working() && host.kind == Kind::Voter).await?;
        require(self.leader().await != Some(slot), "a member that does not lead yet")?;
        self.cover(Choice::MoveLeader);
        self.transfer_leadership(slot).await
    }

    /// Makes each working voter the leader in turn, and requires that the cluster serves under it.
    pub(in crate::run) async fn rotate_leadership(&mut self) -> Outcome {
        // etcd 3.5.1 forgets promotions, and then refuses these members as transferees.
        require(!self.has_host(|host| host.program == Program::Etcd35), "no etcd 3.5.1")?;
        for slot in self.working_voters() {
            self.transfer_leadership(slot).await?;
            self.check().await?;
        }
        Ok(())
    }

    pub(super) async fn transfer_leadership(&mut self, slot: usize) -> Outcome {
        self.until(PATIENCE, async |run| {
            require(run.must_serve() && run.hosts[slot].is_working(), "a quorum")?;
            let leader = run.leader().await.ok_or_else(|| unmet("there is no leader", ""))?;
            if leader == slot {
                return Ok(());
            }
            require(run.hosts[leader].is_working(), "a leader without a fault")?;
            run.etcdctl_at(&[leader], &["move-leader", &format!("{:x}", run.hosts[slot].id)])
                .await?
                .expect()?;
            Err(unmet(
                "`move-leader` succeeds, and the member does not lead",
                &run.hosts[slot].name,
            ))
        })
        .await
    }

    /// Raises the alarm as a hash check does that cannot tell whose data is wrong.
    pub(super) async fn raise_alarm(&mut self) -> Outcome {
        require(!self.has_host(|host| host.program.is_etcd()), "a cluster without etcd")?;
        require(!self.settings.has(Choice::SmallQuota), "a quota that raises no alarm")?;
        self.make_available().await?;
        self.cover(Choice::CorruptAlarm);
        self.activate_alarm(AlarmType::Corrupt, 0).await?;
        self.expected.has_corrupt_alarm = true;
        Ok(())
    }

    pub(super) async fn activate_alarm(&mut self, alarm: AlarmType, member_id: u64) -> Outcome {
        let request =
            AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm: alarm.into() };
        self.until(PATIENCE, async |run| {
            let slot = run.any_voter()?;
            let request = request.encode_to_vec();
            run.hosts[slot]
                .client
                .call_encoded("/etcdserverpb.Maintenance/Alarm", &request, true)
                .await
                .or_unmet("an alarm")
        })
        .await
        .map(drop)
    }

    /// If `alarm disarm` was lost with the end of the history, the story's alarm is active again.
    pub(super) async fn accept_lost_disarm(&mut self, slot: usize) -> Outcome {
        if self.report.choices.contains(&Choice::CorruptAlarm) {
            let list =
                async |run: &mut Run| run.hosts[slot].client.alarm_list().await.or_unmet("alarms");
            let alarms = self.until(PATIENCE, list).await?.alarms;
            self.expected.has_corrupt_alarm |=
                alarms.iter().any(|it| (it.alarm(), it.member_id) == (AlarmType::Corrupt, 0));
        }
        Ok(())
    }

    pub(super) async fn end_corrupt_alarm(&mut self) -> Outcome {
        if self.expected.has_corrupt_alarm {
            self.until(PATIENCE, Run::disarm).await?;
            self.expected.has_corrupt_alarm = false;
        }
        Ok(())
    }

    pub(in crate::run) async fn disarm(&mut self) -> Outcome {
        self.etcdctl(&["alarm", "disarm"]).await?.expect().map(drop)
    }

    /// "Rotate" in `docs/secure/encryption.md`. A restart then shows that the old key is not needed.
    pub(super) async fn rotate_keys(&mut self) -> Outcome {
        require(self.settings.is_encrypted(), "encryption")?;
        self.repair().await?;
        let slots = self.slots(Host::is_retcd);
        require(!slots.is_empty(), "a member of retcd")?;
        self.cover(Choice::RotateKeys);
        for &slot in &slots {
            let key = self.next_key(slot == slots[0]);
            self.hosts[slot].keys.insert(0, key);
            self.hosts[slot].write_keys();
            // A member runs the command only once a minute.
            if self.settings.has(Choice::KeyCommand) {
                self.restart_as(slot, self.hosts[slot].program).await?;
            }
        }
        // A member reads its file every second.
        self.dwell(2 * super::DWELL).await?;
        for &slot in &slots {
            self.until(PATIENCE, async |run| {
                require(!run.has_host(|host| !host.is_working()), "a cluster without faults")?;
                let host = &run.hosts[slot];
                let page = http_get(host.addresses.metrics.socket_address(), "/metrics")
                    .await
                    .unwrap_or_default();
                let keys: Vec<_> = page
                    .lines()
                    .filter(|line| line.starts_with("retcd_encryption_key") && line.ends_with(" 1"))
                    .collect();
                if keys.len() == 1 {
                    Ok(())
                } else {
                    Err(unmet(
                        "a member keeps needing its former key",
                        format_args!("{}, {}: {keys:?}", host.name, host.kind),
                    ))
                }
            })
            .await?;
            self.hosts[slot].keys.truncate(1);
            self.hosts[slot].write_keys();
        }
        let slot = pick(&mut self.rng, &slots);
        self.restart_as(slot, self.hosts[slot].program).await
    }
}
