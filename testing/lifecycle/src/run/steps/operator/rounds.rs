//! The `incident` step: injects faults, then runs `doctor` and its plan until it is satisfied.

use std::time::Duration;

use super::diagnosis::Diagnosis;
use super::incident::{Incident, is_responsive};
use crate::run::Run;
use crate::run::host::Host;
use crate::run::steps::DWELL;
use crate::run::stop::{Outcome, Stop, require, violated};
use crate::story::{Access, Choice, Endpoints, Kind, Pick, Trouble, pick};

const ROUNDS_MAX: usize = 8;
/// Members notice a silent connection after five seconds, and refuse membership changes for as long
/// after a peer has connected.
const SETTLING_TIME: Duration = Duration::from_secs(7);

impl Run {
    pub(in crate::run) async fn handle_incident(
        &mut self,
        faults: [(Trouble, Pick); 2],
        access: Access,
        endpoints: Endpoints,
    ) -> Outcome {
        // A repair would promote the learner.
        if self.has_host(|host| !host.is_working()) {
            self.repair().await?;
        }
        self.end_corrupt_alarm().await?;
        require(self.slots(Host::has_vote).len() >= 3, "three voters")?;
        self.cover(Choice::Incident);
        self.dwell(DWELL).await?;
        self.check().await?;
        let incident = &mut Incident { uses_flags: access == Access::Flags, ..Incident::default() };
        (self.background, self.has_incident) = (None, true);
        self.survey_members(incident).await;
        self.restart_writer(incident);
        for (trouble, host) in faults.into_iter().filter(|(it, _)| *it != Trouble::Nothing) {
            match self.inject(incident, trouble, host).await {
                Err(Stop::Skipped(reason)) => self.log(format_args!("no {trouble}: {reason}")),
                result => result?,
            }
            self.has_incident = true;
        }
        self.dwell(SETTLING_TIME).await?;
        incident.endpoints = self.choose_endpoints(incident, endpoints);
        Box::pin(self.follow_doctor(incident)).await?;
        Box::pin(self.check_aftermath(incident)).await
    }

    fn choose_endpoints(&mut self, incident: &Incident, endpoints: Endpoints) -> Vec<usize> {
        let mut usable = self.slots(|host| host.kind == Kind::Voter && is_responsive(host));
        usable.retain(|slot| !incident.strays().contains(slot));
        if endpoints == Endpoints::One && !usable.is_empty() {
            return vec![pick(&mut self.rng, &usable)];
        }
        self.slots(|host| host.kind == Kind::Voter)
    }

    async fn follow_doctor(&mut self, incident: &mut Incident) -> Outcome {
        let mut last = String::new();
        for round in 1..=ROUNDS_MAX {
            self.log(format_args!("-- round {round}"));
            let mut term = self.survey_members(incident).await;
            let mut diagnosis = self.diagnose(incident).await?;
            let mut claims = vec![diagnosis.verdict.claim("`doctor`")];
            if round == 1 || diagnosis.is_satisfied() {
                claims.extend(self.collect_claims(incident).await?);
            }
            let has_restarted = self.test_claims(incident, &claims).await?;
            if diagnosis.is_satisfied() {
                return Ok(());
            }
            if has_restarted {
                self.dwell(SETTLING_TIME).await?;
                term = self.survey_members(incident).await;
                diagnosis = self.diagnose(incident).await?;
            }
            last = diagnosis.describe();
            let plan = &diagnosis.plan;
            let could_write = self.write_once(incident).await.is_ok();
            self.follow_plan(incident, plan, term).await?;
            self.dwell(2 * DWELL).await?;
            self.check_new_clusters(incident)?;
            if could_write && let Err(error) = self.try_writes(incident).await? {
                return Err(violated("writes fail after a plan, and did not before", error));
            }
            // Without a member list, doctor can only refer to the manual.
            let pointer =
                if diagnosis.has_list() { "etcdutl recover" } else { "Disaster recovery" };
            if incident.needs_recovery
                && round > 1
                && plan.iter().any(|it| it.text.contains(pointer))
            {
                return Err(Box::pin(self.check_recovery(incident)).await.err().unwrap_or_else(
                    || {
                        Stop::Ended(
                            "no plan helps, and `etcdutl recover` has the newest data".to_owned(),
                        )
                    },
                ));
            }
            if diagnosis.members.is_empty()
                || !incident.endpoints.iter().any(|slot| is_responsive(&self.hosts[*slot]))
            {
                incident.endpoints = self.choose_endpoints(incident, Endpoints::All);
            }
        }
        Err(violated("following the plan does not satisfy `doctor`", last))
    }

    async fn diagnose(&self, incident: &Incident) -> Outcome<Diagnosis> {
        let mut command = self.operator_command(incident, &["doctor", "-w", "json"]);
        if !incident.lost.is_empty() {
            let ids: Vec<_> = incident.lost.iter().map(|id| format!("{id:x}")).collect();
            command.args(["--lost", &ids.join(",")]);
        }
        let output = self.command(&mut command).await?;
        let diagnosis: Diagnosis = serde_json::from_str(&output.stdout).map_err(|error| {
            violated("`doctor` prints no report", format_args!("{error}: {}", output.error()))
        })?;
        self.log(format_args!("doctor: {}", diagnosis.describe()));
        Ok(diagnosis)
    }
}
