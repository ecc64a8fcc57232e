//! Finds out why a cluster does not answer.
//!
//! ```text
//!   cause.rs    a failed connection, in words that say what to change
//!   denial.rs   a missing or refused login, which is no failure of the member
//!   survey.rs   asks the members what they know without a majority
//!   report.rs   what a survey shows: who is missing, what that means, what to do
//! ```
//!
//! The error of a request names one endpoint at most, and a member without a leader just lets requests wait. So a command that
//! ends without an answer is followed by a survey ([`explain`]). A command that succeeds in time never makes one.

pub(crate) mod cause;
mod denial;
mod report;
mod survey;

use std::sync::{Mutex, PoisonError};

use retcd_command_line::Failure;

pub(crate) use self::denial::Denial;
pub(crate) use self::report::{REPLACED_CLUSTER_ADVICE, is_reached, name};
pub(crate) use self::survey::{Outcome, Probe, Survey, is_same, known_list, time_limit};
use crate::connector::Connector;

/// The cluster of the command. Its session has ended by the time its failure is reported.
static SUBJECT: Mutex<Option<(Connector, Stage)>> = Mutex::new(None);

/// What a command is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Login,
    Requests,
}

/// Names the cluster that [`explain`] surveys.
pub(crate) fn remember(connector: &Connector, stage: Stage) {
    *SUBJECT.lock().unwrap_or_else(PoisonError::into_inner) = Some((connector.clone(), stage));
}

/// Adds to the failure of a command why its request got no answer.
pub(crate) fn explain(failure: Failure) -> Failure {
    let subject = SUBJECT.lock().unwrap_or_else(PoisonError::into_inner).take();
    let Some((connector, stage)) = subject.filter(|_| failure.is_unanswered) else {
        return failure;
    };
    // The only endpoint cannot be connected to, so there is nobody to ask.
    if failure.has_cause() && connector.config.endpoints.len() == 1 {
        return failure;
    }
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return failure;
    };
    let survey = runtime.block_on(Survey::take(&connector));
    // A lookup of a host name may hang.
    runtime.shutdown_background();
    if stage == Stage::Login && survey.has_answers() {
        let found = survey.cause().unwrap_or_else(|| "no answer within --dial-timeout".to_owned());
        let advice = "A client certificate or --auth-jwt-token works without a login.".to_owned();
        let failure = survey.explain(failure).with_note(vec![advice]);
        return failure.with_cause(Some(format!("logging in needs a quorum: {found}")));
    }
    survey.explain(failure)
}

/// For a command without a time limit: after a while, says once what it waits for, if anything is wrong.
pub(crate) async fn report_delay(connector: Connector, is_waiting: impl Fn() -> bool) {
    tokio::time::sleep(time_limit(&connector)).await;
    if !is_waiting() {
        return;
    }
    let survey = Survey::take(&connector).await;
    if let Some(cause) = survey.cause().filter(|_| is_waiting()) {
        for line in survey.notes() {
            eprintln!("{line}");
        }
        eprintln!("Still waiting: {cause}");
    }
}
