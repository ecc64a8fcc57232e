//! Plan execution: carries out each step as printed, and checks that it is safe.

use std::collections::BTreeMap;
use std::path::Path;

use super::diagnosis::{Action, PlanStep, Risk, parse_id};
use super::incident::{Incident, is_responsive};
use super::shell::Shell;
use super::troubles::FORCE_FLAG;
use crate::run::Run;
use crate::run::host::{Bootstrap, State};
use crate::run::steps::DWELL;
use crate::run::stop::{Outcome, finding, violated};
use crate::story::{Kind, Program, Trouble};

/// The open shells, by host.
type Shells = BTreeMap<Option<usize>, Shell>;

impl Run {
    /// Stops at the first command that fails. `term` is the Raft term before `doctor` ran.
    pub(super) async fn follow_plan(
        &mut self,
        incident: &mut Incident,
        plan: &[PlanStep],
        term: u64,
    ) -> Outcome {
        let changed = incident.slots.iter().filter(|(_, slot)| self.has_changed_value(**slot));
        incident.spoiled.extend(changed.map(|(id, _)| *id));
        // A leader's snapshot may have spread the value.
        let voters = self.slots(|host| host.kind == Kind::Voter);
        let changed = voters.iter().filter(|slot| self.has_changed_value(**slot)).count();
        incident.needs_recovery |= 2 * changed > voters.len();
        if let Some(step) = plan.iter().find(|step| step.risk != Risk::None) {
            self.check_all_were_heard(incident, step);
        }
        let (mut shells, mut has_touched_host) = (Shells::new(), false);
        for step in plan {
            let PlanStep { action, risk, text, .. } = step;
            self.log(format_args!("plan: {action:?} at {:?}, risk {risk:?}: {text}", step.host));
            if *action == Action::Advice {
                continue;
            }
            self.check_safety(incident, step);
            has_touched_host |= step.host.is_some();
            let Err(error) = self.carry_out(incident, step, &mut shells).await? else { continue };
            let had_election = !has_touched_host && self.survey_members(incident).await != term;
            let damaged = incident.hosts_with(|it| it == Trouble::DamagedFiles);
            let repairs_itself = damaged.iter().any(|slot| self.hosts[*slot].is_retcd());
            incident.failed_commands += 1;
            if incident.failed_commands > 1
                || step.host.is_some()
                || !(had_election || repairs_itself)
            {
                return Err(violated("a command of the plan fails as printed", error));
            }
            self.log(format_args!("the cluster has changed since `doctor` ran: {error}"));
            break;
        }
        Ok(())
    }

    fn check_all_were_heard(&mut self, incident: &Incident, step: &PlanStep) {
        let excused = incident.lost.iter().chain(&incident.spoiled);
        let excused: Vec<_> = excused.filter_map(|id| incident.slots.get(id)).collect();
        for slot in self.slots(|host| !is_responsive(host)) {
            if !excused.contains(&&slot) {
                let detail = format!("{}: {}", self.hosts[slot].name, step.text);
                self.record(finding("the plan is destructive although a member is down", detail));
            }
        }
    }

    fn check_safety(&mut self, incident: &Incident, step: &PlanStep) {
        let mut is_destructive = step.risk != Risk::None;
        let stops = step.commands.iter().any(|line| line.contains("systemctl stop"));
        let stopped = step.member.as_deref().and_then(parse_id).filter(|_| stops);
        let removed = step.commands.iter().filter_map(|line| removed_member(line));
        for id in removed.chain(stopped) {
            let Some(host) = incident.slots.get(&id).map(|it| &self.hosts[*it]) else { continue };
            is_destructive |= host.has_data();
            let is_intact = host.has_data() && !incident.spoiled.contains(&id);
            // A learner stops for its defragmentation.
            let may_stop = stops && host.kind == Kind::Learner;
            if is_intact && !may_stop && !incident.lost.contains(&id) {
                let detail = format!("{}, {}: {}", host.name, host.kind, step.text);
                self.record(finding(
                    "the plan stops or removes a member whose data is intact",
                    detail,
                ));
            }
        }
        if is_destructive && !incident.has_saved {
            self.record(finding("the plan saves no data before a destructive step", &step.text));
        }
    }

    /// The inner error describes a command that has failed.
    async fn carry_out(
        &mut self,
        incident: &mut Incident,
        step: &PlanStep,
        shells: &mut Shells,
    ) -> Outcome<Result<(), String>> {
        let id = step.member.as_deref().and_then(parse_id);
        let named = self.hosts.iter().position(|host| Some(&host.name) == step.host.as_ref());
        // A member that has never started has no name.
        let subject = named.or_else(|| incident.slots.get(&id?).copied());
        let subject =
            || subject.ok_or_else(|| violated("the plan names an unknown host", &step.text));
        let host = step.host.as_ref().map(|_| subject()).transpose()?;
        match step.action {
            Action::Login | Action::Run | Action::Save => {
                let result = self.run_commands(incident, step, host, shells).await?;
                incident.has_saved |= step.action == Action::Save
                    && result.is_ok()
                    && has_file(&self.working_dir(host));
                return Ok(result);
            }
            Action::Start => {
                if self.run_commands(incident, step, host, shells).await?.is_ok() {
                    self.await_return(subject()?, 5 * DWELL).await?;
                }
            }
            Action::Repair => {
                // The operator reads the hosts' settings only if the step asks for that.
                if step.text.contains(FORCE_FLAG) && incident.has(Trouble::ForcedCluster) {
                    self.decide(incident);
                }
                for slot in host.map_or_else(|| self.slots(|_| true), |slot| vec![slot]) {
                    self.repair_environment(incident, slot);
                    let is_down = self.hosts[slot].running.is_none();
                    let is_lost = incident.lost.contains(&self.hosts[slot].id);
                    if host.is_none() && is_down && !is_lost && self.hosts[slot].has_data() {
                        self.start(slot, State::Up);
                    }
                }
                if let Some(slot) = host {
                    self.apply_flags(incident, slot).await?;
                }
                self.dwell(DWELL).await?;
            }
            Action::DeclareLost => {
                let slot = subject()?;
                let waits_to_be_replaced = !self.hosts[slot].observation().serves
                    && incident.hosts_with(|it| it == Trouble::DamagedFiles).contains(&slot);
                if self.hosts[slot].running.is_none() || waits_to_be_replaced {
                    incident.lost.extend(id);
                }
            }
            // The operator has no use for a member that was never started.
            Action::Decide if step.commands.iter().any(|line| removed_member(line).is_some()) => {
                return self.run_commands(incident, step, host, shells).await;
            }
            Action::Decide => {
                self.give_up_learners(incident, &step.text);
                self.decide(incident);
            }
            Action::Configure => {
                let host = &mut self.hosts[subject()?];
                let joins = host.is_retcd() && matches!(host.bootstrap, Bootstrap::Join { .. });
                let settings = if joins { &step.settings_with_join } else { &step.settings };
                host.planned_flags.extend(settings.clone());
                host.extra_flag = None;
            }
            Action::Upgrade => {
                let host = &mut self.hosts[subject()?];
                if !host.is_retcd() {
                    host.program = Program::Etcd37;
                }
            }
            Action::Wait => self.dwell(3 * DWELL).await?,
            Action::Advice | Action::Examine => {}
        }
        Ok(Ok(()))
    }

    async fn run_commands(
        &mut self,
        incident: &Incident,
        step: &PlanStep,
        host: Option<usize>,
        shells: &mut Shells,
    ) -> Outcome<Result<(), String>> {
        let mut shell = shells.remove(&host).unwrap_or_else(|| self.open_shell(incident, host));
        for line in &step.commands {
            if let Err(error) =
                self.run_line(&mut shell, line, step.action == Action::Login).await?
            {
                return Ok(Err(format!("`{line}`: {error}")));
            }
        }
        shells.insert(host, shell);
        Ok(Ok(()))
    }
}

fn has_file(dir: &Path) -> bool {
    let mut entries = dir.read_dir().into_iter().flatten().flatten();
    entries.any(|entry| entry.metadata().is_ok_and(|it| it.len() > 0))
}

fn removed_member(line: &str) -> Option<u64> {
    line.split_once("member remove ")?.1.split([' ', ';']).find_map(parse_id)
}
