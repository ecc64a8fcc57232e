//! Claims: whenever a tool says that voters may fail or restart, the tester does that to them.

use std::time::{Duration, Instant};

use retcd_client::{Consistency, Error, Put, RpcError};
use retcd_testkit::Console;
use retcd_testkit::http::Request;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::diagnosis::{Diagnosis, Verdict};
use super::incident::{Incident, is_responsive};
use super::troubles::FORCE_FLAG;
use crate::run::host::{Host, State};
use crate::run::stop::{Outcome, finding};
use crate::run::{POLL_INTERVAL, Run};
use crate::story::{Choice, Kind, Trouble, pick};

/// For an election or a restart on a busy machine.
const RECOVERY_TIME: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Claim {
    tool: &'static str,
    /// Writes continue without any so many voters.
    spare: usize,
    /// Any one voter returns from a restart.
    may_restart: bool,
}

impl Verdict {
    pub(super) fn claim(&self, tool: &'static str) -> Claim {
        Claim {
            tool,
            spare: self.spare.max(self.may_restart.into()),
            may_restart: self.may_restart,
        }
    }
}

impl Run {
    /// The claims of the tools other than `doctor`.
    pub(super) async fn collect_claims(&self, incident: &Incident) -> Outcome<Vec<Claim>> {
        let mut health = self.operator_command(incident, &["endpoint", "health", "--cluster"]);
        let mut top = self.operator_command(incident, &["top", "--count", "1"]);
        let mut status = self.operator_command(incident, &["status", "-w", "json"]);
        let mut console = self.operator_command(incident, &["console"]);
        let console = tokio::task::spawn_blocking(move || {
            verdict_of(&Console::start(&mut console)?.call("inspection/health", &json!({}))?)
        });
        let (health, top, status) = tokio::join!(
            self.command(&mut health),
            self.command(&mut top),
            self.command(&mut status)
        );
        let (health, top, status) = (health?, top?, status?);
        let may_restart = health.is_success
            && health.stdout.matches("is healthy").count() > 1
            && !health.stderr.contains("unknown")
            && self.count_voters(self.intact_voters(incident)[0]).await.is_none_or(|it| it >= 3);
        let spare = top.stdout.split_once("the cluster can lose ");
        let spare = spare.and_then(|(_, rest)| rest.split(' ').next()?.parse().ok()).unwrap_or(0);
        let mut claims = vec![
            Claim { tool: "`endpoint health --cluster`", spare: may_restart.into(), may_restart },
            Claim { tool: "`top`", spare, may_restart: false },
        ];
        let status: Value = serde_json::from_str(&status.stdout).unwrap_or_default();
        match serde_json::from_value::<Verdict>(status["verdict"].clone()) {
            Ok(verdict) => claims.push(verdict.claim("`status`")),
            Err(error) => self.log(format_args!("`status` has no verdict: {error}")),
        }
        match console.await.expect("the thread does not panic") {
            Ok(verdict) => claims.push(verdict.claim("the console")),
            Err(error) => self.log(format_args!("the console has no verdict: {error}")),
        }
        claims.extend(self.collect_member_claims().await);
        Ok(claims)
    }

    /// The claims of the consoles that members serve, if they need no credentials.
    async fn collect_member_claims(&self) -> Vec<Claim> {
        let is_open = !self.settings.has(Choice::Mtls) && !self.settings.has(Choice::Auth);
        let mut calls = JoinSet::new();
        for slot in
            self.slots(|it| is_open && it.is_retcd() && it.serves_keys() && is_responsive(it))
        {
            let address = self.hosts[slot].addresses.client.address();
            calls.spawn_blocking(move || {
                let request =
                    Request { body: "{}", ..Request::new("POST", "/v3/inspection/health") };
                verdict_of(&serde_json::from_str(&request.send(&address).ok()?.body).ok()?).ok()
            });
        }
        calls.join_all().await.iter().flatten().map(|it| it.claim("a member's console")).collect()
    }

    /// Kills as many voters as any claim allows, and starts them again. Returns false if none does.
    pub(super) async fn test_claims(
        &mut self,
        incident: &mut Incident,
        claims: &[Claim],
    ) -> Outcome<bool> {
        self.log(format_args!("claims: {claims:?}"));
        let (mut victims, may_restart) = (Vec::new(), claims.iter().any(|it| it.may_restart));
        while claims.iter().any(|claim| claim.spare > victims.len()) {
            let Some(victim) = self.choose_victim(incident, may_restart).await else { break };
            self.kill(victim).await?;
            victims.push(victim);
            let Err(error) = self.try_writes(incident).await? else { continue };
            for Claim { tool, .. } in claims.iter().filter(|it| it.spare >= victims.len()) {
                let summary = format!("{tool} says that a voter may fail, but then writes fail");
                self.record(finding(summary, format_args!("without hosts {victims:?}: {error}")));
            }
            break;
        }
        for &victim in &victims {
            self.start(victim, State::Up);
            incident.corrected_flags.remove(&victim);
        }
        for &victim in victims.iter().filter(|_| may_restart) {
            // The restart may reveal a changed value, which a tool without hashes cannot see.
            let has_returned = self.await_return(victim, RECOVERY_TIME).await?
                && self.count_voters(victim).await != Some(1);
            if has_returned || incident.has(Trouble::ChangedValue) {
                continue;
            }
            for Claim { tool, .. } in claims.iter().filter(|claim| claim.may_restart) {
                let summary = format!("{tool} allows a restart, but the member does not return");
                self.record(finding(summary, &self.hosts[victim].name));
            }
        }
        Ok(!victims.is_empty())
    }

    /// A random voter, preferably one whose loss would disprove a claim.
    async fn choose_victim(&mut self, incident: &Incident, may_restart: bool) -> Option<usize> {
        // A victim is started again, which with this flag would be a fault of its own.
        let may_start = |host: &Host| may_restart || host.extra_flag != Some(FORCE_FLAG);
        let voters = self.slots(|host| host.has_vote() && is_responsive(host) && may_start(host));
        let leader = if self.cut_links.is_empty() { None } else { self.leader().await };
        let mut critical = voters.clone();
        let obstacles = [&incident.wrong_keys, &incident.missing_files, &incident.wrong_flags];
        critical
            .retain(|slot| obstacles.iter().any(|it| it.contains(slot)) || Some(*slot) == leader);
        let candidates =
            if !critical.is_empty() && self.rng.chance(75) { critical } else { voters };
        (!candidates.is_empty()).then(|| pick(&mut self.rng, &candidates))
    }

    /// Waits until a voter acknowledges a write. The inner error is the last refusal.
    pub(super) async fn try_writes(&mut self, incident: &Incident) -> Outcome<Result<(), String>> {
        let begun = Instant::now();
        loop {
            let result = self.write_once(incident).await;
            if result.is_ok() || begun.elapsed() > RECOVERY_TIME {
                return Ok(result);
            }
            self.dwell(POLL_INTERVAL).await?;
        }
    }

    /// Tries each voter that is not a cluster of its own.
    pub(super) async fn write_once(&self, incident: &Incident) -> Result<(), String> {
        let mut last = String::new();
        for slot in self.slots(|host| host.kind == Kind::Voter && is_responsive(host)) {
            if self.count_voters(slot).await == Some(1) {
                continue;
            }
            match self.probe(slot).put(Put::new("probe", "")).await {
                Ok(_) => return Ok(()),
                // A periodic check may raise the alarm at any time.
                Err(Error::Rpc(RpcError::Corrupt)) if incident.has(Trouble::ChangedValue) => {
                    return Ok(());
                }
                Err(error) => last = format!("{}: {error}", self.hosts[slot].name),
            }
        }
        Err(last)
    }

    async fn count_voters(&self, slot: usize) -> Option<usize> {
        let list = self.probe(slot).members(Consistency::Serializable).await.ok()?;
        Some(list.members.iter().filter(|member| !member.is_learner).count())
    }

    /// Waits until a host that was just started serves or exits. Returns true if it serves.
    pub(super) async fn await_return(&mut self, slot: usize, patience: Duration) -> Outcome<bool> {
        let begun = Instant::now();
        while self.hosts[slot].running.is_some() && begun.elapsed() < patience {
            if self.hosts[slot].observation().serves {
                return Ok(true);
            }
            self.dwell(POLL_INTERVAL).await?;
        }
        Ok(false)
    }
}

fn verdict_of(response: &Value) -> Result<Verdict, String> {
    let report = serde_json::from_str(response["report_json"].as_str().unwrap_or_default());
    report.map(|it: Diagnosis| it.verdict).map_err(|error| error.to_string())
}
