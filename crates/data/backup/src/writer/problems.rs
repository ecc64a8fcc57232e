//! Failures: how long the writer pauses, and what operators see.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::{Member, Refusal, Writer};
use crate::Error;

/// How often a member without the key looks whether it still needs one.
const KEY_INTERVAL: Duration = Duration::from_secs(60);
/// How often a failure that lasts is logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// Copies that fail for so long are a problem.
const COPY_PATIENCE: Duration = Duration::from_secs(60);

impl<M: Member> Writer<M> {
    /// Returns how long to wait.
    pub(super) fn pause_after(&mut self, error: &Error) -> Duration {
        self.note_failure(error);
        let reason = error.to_string();
        let now = Instant::now();
        match error {
            Error::Encrypted | Error::OtherKey { .. } | Error::MayBeEncrypted(_) => {
                self.give_up_copying();
                self.stored = None;
                self.refusal = Some(Refusal { reason, until: now + KEY_INTERVAL });
                self.pace.upload
            }
            Error::NotMounted { .. } | Error::Gone { .. } | Error::OwnBackup { .. } => {
                self.refusal = Some(Refusal { reason, until: now });
                self.pace.look
            }
            _ if self.stored.is_some() => {
                if !self.failures.is_failing() {
                    // The store may be full.
                    (self.next_inspection, self.next_tidying) = (now, now);
                }
                self.upload_pause_end = now + self.failures.failed();
                self.pace.upload
            }
            _ => self.failures.failed(),
        }
    }

    pub(super) fn note_success(&self) {
        *self.status.last_success.lock() = Some(Instant::now());
        *self.status.last_error.lock() = None;
    }

    pub(super) fn note_failure(&mut self, error: &Error) {
        self.status.failures.fetch_add(1, Ordering::Relaxed);
        *self.status.last_error.lock() = Some(error.to_string());
        if Instant::now() >= self.next_report {
            self.next_report = Instant::now() + REPORT_INTERVAL;
            let behind = self.tail.lag();
            tracing::warn!(%error, behind_secs = behind.as_secs(), "cannot write the backup, trying again");
        }
    }

    /// What an operator has to solve.
    pub(super) fn problem(&self) -> Option<String> {
        if let Some(refusal) = &self.refusal {
            return Some(refusal.reason.clone());
        }
        let copy_error =
            self.copy_error.as_ref().filter(|(since, _)| since.elapsed() >= COPY_PATIENCE);
        if self.stored.is_none() {
            None
        } else if self.has_lost {
            let reason = "what was stored is gone or damaged, and a new copy of the database is not there yet";
            Some(match &self.copy_error {
                Some((_, error)) => format!("{reason}: {error}"),
                None => reason.to_owned(),
            })
        } else {
            let problem =
                copy_error.map(|(_, error)| format!("the database cannot be copied: {error}"));
            problem.or_else(|| self.neighbours.problem())
        }
    }
}
