//! Finds out why a cluster does not answer.
//!
//! ```text
//!   cause.rs    a failed connection, in words that say what to change
//!   denial.rs   a missing or refused login, which is no failure of the member
//! ```
//!
//! The error of a request names one endpoint at most, and a member without a leader just lets requests wait. So a command that
//! ends without an answer is followed by a survey ([`explain`]). A command that succeeds in time never makes one.

pub(crate) mod cause;
mod denial;

use std::sync::{Mutex, PoisonError};

use retcd_command_line::{Failure, write_err};
use retcd_go_format::bidi;
use retcd_health::facts::Facts;
use retcd_health::notes;

pub(crate) use self::denial::Denial;
use crate::connector::Connector;
use crate::print::without_controls;
use crate::survey::{self, time_limit};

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
    let facts = runtime.block_on(survey::quick(&connector)).facts;
    if stage == Stage::Login && !facts.members.is_empty() {
        let found =
            notes::cause(&facts).unwrap_or_else(|| "no answer within --dial-timeout".to_owned());
        let advice = "A client certificate or --auth-jwt-token works without a login.".to_owned();
        let failure = explain_by(&facts, failure).with_note(vec![advice]);
        return failure.with_cause(Some(format!("logging in needs a quorum: {found}")));
    }
    explain_by(&facts, failure)
}

/// The failure with the notes before it, and the cause at its end.
pub(crate) fn explain_by(facts: &Facts, mut failure: Failure) -> Failure {
    failure.is_unanswered = false;
    failure
        .with_note(all_notes(facts))
        .with_cause(notes::cause(facts).as_deref().map(without_controls))
}

/// What is wrong with the members, in sentences.
pub(crate) fn all_notes(facts: &Facts) -> Vec<String> {
    let missing = notes::missing(facts, &retcd_health::examine(facts).verdict);
    missing.iter().chain(&notes::impaired(facts)).map(|note| without_controls(note)).collect()
}

/// For a command without a time limit: after a while, says once what it waits for, if anything is wrong.
pub(crate) async fn report_delay(connector: Connector, is_waiting: impl Fn() -> bool) {
    tokio::time::sleep(time_limit(&connector)).await;
    if !is_waiting() {
        return;
    }
    let facts = survey::quick(&connector).await.facts;
    if let Some(cause) = notes::cause(&facts).filter(|_| is_waiting()) {
        for line in all_notes(&facts) {
            write_err(format!("{}\n", bidi::escape(&line)).as_bytes());
        }
        write_err(format!("Still waiting: {cause}\n").as_bytes());
    }
}
