//! Prediction: `etcdutl check` is right about each start on etcd's data or on a restored snapshot.

use serde::Deserialize;

use crate::run::Run;
use crate::run::settings::program_command;
use crate::run::stop::{Outcome, finding, violated};
use crate::story::Program;

/// A member starts despite errors of these topics, but refuses puts.
const NOT_REFUSED: &[&str] = &["alarm", "quota"];

#[derive(Deserialize)]
struct Report {
    safe: bool,
    errors: Vec<Error>,
}

#[derive(Deserialize)]
struct Error {
    topic: String,
}

impl Run {
    /// Runs `etcdutl check` with the flags that a host would get as retcd. Returns the topics of the predicted refusals.
    pub(in crate::run) async fn predict(
        &mut self,
        slot: usize,
        snapshot: Option<&str>,
    ) -> Outcome<Vec<String>> {
        let program = std::mem::replace(&mut self.hosts[slot].program, Program::Current);
        let start = self.start_command(slot);
        self.hosts[slot].program = program;
        let mut command = program_command(Program::Current, "etcdutl");
        command.args(["check", "-w", "json"]).args(snapshot).args(start.get_args());
        let output = self.command(&mut command).await?;
        let report: Report = serde_json::from_str(&output.stdout)
            .map_err(|_| violated("`etcdutl check` prints no report", output.error()))?;
        if output.is_success != report.safe || report.safe != report.errors.is_empty() {
            return Err(violated(
                "the exit code of `etcdutl check` contradicts its report",
                output.stdout,
            ));
        }
        let topics = report.errors.into_iter().map(|error| error.topic);
        Ok(topics.filter(|topic| !NOT_REFUSED.contains(&topic.as_str())).collect())
    }

    /// Stops etcd members for a migration in place. Each is checked before and after its stop, and supervision compares the prediction
    /// with its next start.
    pub(in crate::run) async fn stop_with_prediction(&mut self, slots: &[usize]) -> Outcome {
        let mut live = Vec::new();
        for &slot in slots {
            live.push(self.predict(slot, None).await?);
        }
        self.stop(slots).await?;
        for (&slot, mut live) in slots.iter().zip(live) {
            // Stopping all members resolves this error.
            live.retain(|topic| topic != "old-member" || self.has_host(|it| it.running.is_some()));
            let stopped = self.predict(slot, None).await?;
            if live != stopped {
                let detail =
                    format!("{}: {live:?}, and after its stop {stopped:?}", self.hosts[slot].name);
                self.record(finding(
                    "`etcdutl check` has another result beside a running etcd",
                    detail,
                ));
            }
            self.hosts[slot].predicted_refusals = Some(stopped);
        }
        Ok(())
    }

    /// Compares the outcome of a start or a restore with the host's prediction, if it has one.
    pub(in crate::run) fn check_prediction(&mut self, slot: usize, has_succeeded: bool) {
        let Some(refusals) = self.hosts[slot].predicted_refusals.take() else { return };
        let summary = match (refusals.is_empty(), has_succeeded) {
            (true, false) => "`etcdutl check` accepts a migration that fails",
            (false, true) => "`etcdutl check` refuses a migration that succeeds",
            _ => return,
        };
        self.record(finding(
            summary,
            format!("{}, with the errors {refusals:?}", self.hosts[slot].name),
        ));
    }
}
