//! [`Attempts`]: exponential backoff and deadline for the retries of a lease request.

use std::time::Duration;

use retcd_api::error::RpcError;

use crate::node::{LocalMember, Node, Status};
use crate::services::Services;

/// Short, because most attempts fail only while an entry is about to be applied. Doubles with each retry.
const FIRST_PAUSE: Duration = Duration::from_millis(1);

pub(super) struct Attempts<'a> {
    local: &'a LocalMember,
    status: &'a Status,
    timeout: Duration,
    deadline: Duration,
    pause: Duration,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(services: &'a Services) -> Self {
        let Node { local, status, .. } = &services.node;
        let timeout = services.config.request_timeout();
        Attempts { local, status, timeout, deadline: local.now() + timeout, pause: FIRST_PAUSE }
    }

    /// Starts the timeout again.
    pub(super) fn extend_deadline(&mut self) {
        self.deadline = self.local.now() + self.timeout;
    }

    /// Waits before the next attempt.
    ///
    /// # Errors
    /// The request has timed out.
    pub(super) async fn pause(&mut self) -> Result<(), RpcError> {
        if self.local.now() >= self.deadline {
            return Err(self.timeout_error());
        }
        tokio::time::sleep(self.pause).await;
        self.pause = (self.pause * 2).min(self.local.poll_interval());
        Ok(())
    }

    pub(super) fn timeout_error(&self) -> RpcError {
        if self.status.leader().is_some() { RpcError::Timeout } else { RpcError::NoLeader }
    }
}
