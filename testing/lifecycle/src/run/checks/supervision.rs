//! Supervision: what must hold for each process at all times. It reads logs and monitors, and never waits.

use std::time::Duration;

use retcd_client::RpcError;

use crate::run::host::{Damage, Host, State};
use crate::run::stop::{Outcome, finding, violated};
use crate::run::{POLL_INTERVAL, Run};
use crate::story::Program;

/// A member has ten seconds to say why it waits. The monitor needs the rest to notice that.
const EXPLANATION_TIME: Duration = Duration::from_secs(13);

impl Run {
    pub(in crate::run) fn supervise(&mut self) -> Outcome {
        for slot in self.slots(|host| host.running.is_some()) {
            if self.has_incident {
                self.notice_exit(slot);
                continue;
            }
            if self.restart_etcd_without_logins(slot) {
                continue;
            }
            self.follow_log(slot)?;
            if self.hosts[slot].running.is_some() {
                self.follow_monitor(slot)?;
                self.check_explanation(slot);
            }
        }
        Ok(())
    }

    fn notice_exit(&mut self, slot: usize) {
        let host = &mut self.hosts[slot];
        let running = host.running.as_mut().expect("the caller has checked it");
        let status = running.process.ended().map(|_| running.process.wait(Duration::ZERO));
        running.read_log();
        let Some(status) = status else { return };
        let line = format!("ended: {}, {status}: {}", host.name, host.complaint());
        (host.running, host.state) = (None, State::Stopped);
        self.log(line);
    }

    /// If etcd 3.5.1 learns from a snapshot that authentication is enabled, it refuses all tokens until it is restarted.
    /// Returns true during such a restart.
    fn restart_etcd_without_logins(&mut self, slot: usize) -> bool {
        let host = &mut self.hosts[slot];
        let observation = host.observation();
        let is_stuck = matches!(host.program, Program::Etcd34 | Program::Etcd35)
            && host.state != State::Paused
            && !observation.serves
            && observation.error == RpcError::InvalidAuthToken.message()
            && observation.served_at.is_some_and(|time| time.elapsed() > EXPLANATION_TIME / 2);
        let running = host.running.as_mut().expect("the caller has checked it");
        let has_exited = running.process.ended().is_some();
        if is_stuck && !running.is_restarting && !has_exited {
            running.process.terminate();
            running.is_restarting = true;
        }
        let is_restarting = running.is_restarting;
        if is_restarting && has_exited {
            let state = host.state;
            host.running = None;
            self.start(slot, state);
        }
        is_restarting
    }

    /// Notices reports of damage, and the end of the process.
    fn follow_log(&mut self, slot: usize) -> Outcome {
        let host = &mut self.hosts[slot];
        let running = host.running.as_mut().expect("the caller has checked it");
        let status = running.process.ended().map(|_| running.process.wait(Duration::ZERO));
        let lines = running.read_log();
        let says = |text: &str| lines.iter().any(|line| line.contains(text));
        if says("this member's data differs from the quorum's") {
            if !matches!(host.damage, Damage::Diverged | Damage::Reported) {
                return Err(violated("an intact member is outvoted", &host.name));
            }
            host.damage = Damage::Reported;
        }
        // The log was truncated meanwhile, and another member's database replaces the difference.
        if host.damage == Damage::Diverged && says("\"applied snapshot\"") {
            host.damage = Damage::None;
        }
        if !self.has_diverged && (says("voter's data differs") || says("have different data")) {
            return Err(violated("a member finds a difference that nobody has made", &host.name));
        }
        if says("files of this member are damaged") {
            match host.damage {
                Damage::Latent => host.damage = Damage::Reported,
                Damage::Reported | Damage::LostLog => {}
                Damage::None | Damage::Diverged => {
                    let detail = format!("{}: {}", host.name, host.complaint());
                    return Err(violated("a member reports damage that nobody has done", detail));
                }
            }
        }
        let Some(status) = status else { return Ok(()) };
        let has_reason = running.complaint.is_some() && status.code().is_some_and(|it| it != 0);
        let detail = format!(
            "{}, {} {}, {status}: {}",
            host.name,
            host.program,
            host.kind,
            host.complaint()
        );
        let is_refusal = host.refusal.is_some_and(|word| host.complaint().contains(word));
        let has_cause = is_refusal || host.damage != Damage::None;
        // etcd exits if a name is late at its first start. A kubelet restarts it.
        let needs_restart = self.scheduler.is_some()
            && host.program.is_etcd()
            && host.complaint().contains("could not retrieve cluster information");
        host.running = None;
        let state = std::mem::replace(&mut host.state, State::Failed);
        self.log(format_args!("ended: {detail}"));
        if needs_restart {
            self.start(slot, state);
            return Ok(());
        }
        self.check_prediction(slot, false);
        match (has_cause, has_reason) {
            (true, true) => Ok(()),
            (true, false) => Err(violated("a member ends without saying why", detail)),
            (false, _) => Err(violated("a member ends without cause", detail)),
        }
    }

    fn follow_monitor(&mut self, slot: usize) -> Outcome {
        let has_others = self.slots(Host::has_vote) != [slot];
        let host = &mut self.hosts[slot];
        let observation = host.observation();
        if let Some(how) = observation.foreign_store {
            let detail = format!("{}: {how}", host.name);
            return Err(violated("a host serves an empty or foreign store", detail));
        }
        if !observation.serves {
            return Ok(());
        }
        self.check_prediction(slot, true);
        let host = &mut self.hosts[slot];
        if matches!(host.state, State::Joining { .. }) {
            host.state = State::Up;
        }
        if observation.member_id == 0 {
            return Ok(());
        }
        if observation.member_id != host.id && host.id != 0 {
            host.damage = Damage::None;
        } else if host.damage == Damage::LostLog && has_others {
            return Err(violated(
                "a member that has lost its log goes on under its id",
                &host.name,
            ));
        }
        host.id = observation.member_id;
        Ok(())
    }

    fn check_explanation(&mut self, slot: usize) {
        let host = &self.hosts[slot];
        let Some(waited) = waiting_time(host).filter(|time| *time > EXPLANATION_TIME) else {
            return;
        };
        let observation = host.observation();
        let who = match host.state {
            State::Joining { .. } => "a joining host",
            _ if host.damage.is_acute() => "a damaged member",
            _ => "a member",
        };
        let detail = format!(
            "{}, {} {:?}, after {} s: {}; its last warning: {}",
            host.name,
            host.kind,
            host.state,
            waited.as_secs(),
            observation.error,
            host.complaint()
        );
        for (has_reason, place) in
            [(log_has_reason(host), "log"), (observation.status_has_reason, "status")]
        {
            if !has_reason {
                self.record(finding(
                    format_args!("{who} waits, and its {place} does not say why"),
                    &detail,
                ));
            }
        }
    }

    /// Waits until each host that does not serve has had its time to say why, or has done so.
    pub(super) async fn await_explanations(&mut self) -> Outcome {
        let is_undecided = |host: &Host| {
            let has_explained = host.observation().status_has_reason && log_has_reason(host);
            !has_explained && waiting_time(host).is_some_and(|time| time <= EXPLANATION_TIME)
        };
        while self.has_host(is_undecided) {
            self.dwell(POLL_INTERVAL).await?;
        }
        self.supervise()
    }
}

/// For how long a process of retcd has not served although it could run.
fn waiting_time(host: &Host) -> Option<Duration> {
    let observation = host.observation();
    let is_waiting = host.is_retcd() && host.state != State::Paused && !observation.serves;
    observation.served_at.filter(|_| is_waiting).map(|time| time.elapsed())
}

/// Whether a host has logged a warning since it last served.
fn log_has_reason(host: &Host) -> bool {
    let complaint = host.running.as_ref().and_then(|running| running.complaint.as_ref());
    complaint.is_some_and(|(time, _)| Some(*time) >= host.observation().served_at)
}
