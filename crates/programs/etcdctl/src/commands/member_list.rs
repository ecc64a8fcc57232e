//! The member list for `member list` and `--cluster`: confirmed by a majority, or else as one member knows it.
//!
//! A command that has to do with the second kind prints what it can, and still fails: scripts take its exit code for a sign of a
//! majority, and must not change members by a list that may be old.

use std::time::Duration;

use retcd_api::etcdserverpb::MemberListResponse;
use retcd_client::{Consistency, Error};
use retcd_command_line::Failure;
use retcd_health::notes::has_stopped;

use crate::diagnosis::explain_by;
use crate::failure;
use crate::session::Session;
use crate::survey::{self, Survey};

/// How long a majority is waited for before each survey.
const PATIENCE: Duration = Duration::from_secs(1);

pub(super) struct MemberList {
    pub(super) reply: MemberListResponse,
    /// Set if no majority has confirmed the list.
    pub(super) fallback: Option<Fallback>,
}

/// Why a list is not confirmed.
pub(super) struct Fallback {
    pub(super) error: Error,
    pub(super) survey: Survey,
}

impl MemberList {
    /// Waits for `--command-timeout` if that is given. Otherwise only until it is certain that there is no majority.
    pub(super) fn read(session: &Session) -> Result<Self, Failure> {
        let (client, connector) = (session.client(), session.connector());
        let stopped = async {
            loop {
                tokio::time::sleep(PATIENCE).await;
                let survey = survey::quick(connector).await;
                if has_stopped(&survey.facts) {
                    return survey;
                }
            }
        };
        session.block_on(async {
            let (error, survey) = tokio::select! {
                biased;
                confirmed = client.members(Consistency::Linearizable) => match confirmed {
                    Ok(reply) => return Ok(MemberList { reply, fallback: None }),
                    Err(error) if failure::is_unanswered(&error) => (error, survey::quick(connector).await),
                    Err(error) => return Err(failure::request(&error)),
                },
                survey = stopped, if !session.is_timeout_given() => {
                    (Error::DeadlineExceeded { last_attempt: None }, survey)
                }
            };
            match survey.facts.list.clone() {
                Some(reply) => Ok(MemberList { reply, fallback: Some(Fallback { error, survey }) }),
                None => Err(explain_by(&survey.facts, failure::request(&error))),
            }
        })
    }
}

impl Fallback {
    /// Adds to the failure that ends the command where the list is from, and who is missing.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        let header =
            self.survey.facts.list.as_ref().and_then(|list| list.header).unwrap_or_default();
        let source = self.survey.facts.member(header.member_id).map_or("one member", |it| &it.name);
        let note = format!("The member list is the local view of {source}, and may be stale.");
        explain_by(&self.survey.facts, failure.with_note(vec![note]))
    }

    /// The failure of the request for the list.
    pub(super) fn failure(&self) -> Failure {
        let cause = "no quorum has confirmed the member list".to_owned();
        self.explain(Failure::error(&self.error.message()).with_cause(Some(cause)))
    }
}
