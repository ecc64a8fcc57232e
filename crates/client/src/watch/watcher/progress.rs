//! Periodic progress requests on a watch stream, so that a quiet watch can resume from a revision
//! that is not compacted. The application sees only the notifications that it has requested.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use retcd_api::error::Code;
use retcd_api::etcdserverpb::{StatusRequest, StatusResponse};
use tokio::time::Instant;

use crate::attempts::Attempt;
use crate::connection::http2::Connection;
use crate::connection::responses::decode;
use crate::identity::is_about_token;
use crate::task::Task;
use crate::timer::Timer;
use crate::{Client, Error};

const INTERVAL: Duration = Duration::from_secs(3);

/// The progress requests of one stream.
#[derive(Debug)]
pub(crate) struct Progress {
    connection: Arc<Connection>,
    /// See [`is_reliable`]. Unknown until it is first needed.
    is_reliable: Option<bool>,
    checking: Option<Task<Option<bool>>>,
    timer: Timer,
    due: Instant,
    /// The application's unanswered requests.
    pub(crate) wanted: usize,
    /// Whether the newest request was a periodic one.
    is_periodic: bool,
    /// The connection's next stream ID at the last periodic request.
    next_id: u32,
}

impl Progress {
    pub(crate) fn new(connection: Arc<Connection>, client: &Client) -> Self {
        let mut progress = Progress {
            connection,
            is_reliable: None,
            checking: None,
            timer: Timer::default(),
            due: Instant::now() + INTERVAL,
            wanted: 0,
            is_periodic: false,
            next_id: 0,
        };
        // The version must be known before the stream's token can expire.
        if client.has_login() {
            progress.check(client);
        }
        progress
    }

    pub(crate) fn is_reliable(&self) -> bool {
        self.is_reliable == Some(true)
    }

    pub(crate) fn is_unreliable(&self) -> bool {
        self.is_reliable == Some(false)
    }

    /// Records a request of the application.
    pub(crate) fn requested(&mut self, client: &Client) {
        (self.wanted, self.is_periodic) = (self.wanted + 1, false);
        self.due = Instant::now() + INTERVAL;
        self.check(client);
    }

    /// Records a notification, and returns whether the application gets it.
    pub(crate) fn answered(&mut self) -> bool {
        let is_wanted = self.wanted > 0 || !self.is_periodic;
        self.wanted = self.wanted.saturating_sub(1);
        is_wanted
    }

    /// Returns true when a check of the member's version has just ended.
    pub(crate) fn poll_checked(&mut self, context: &mut Context<'_>) -> bool {
        let Some(checking) = &mut self.checking else { return false };
        let Poll::Ready(checked) = Pin::new(checking).poll(context) else { return false };
        (self.is_reliable, self.checking) = (checked.flatten(), None);
        if self.is_reliable() && self.is_periodic {
            self.due = Instant::now();
        }
        true
    }

    /// Ready at each interval, with whether to send a request. There is at most one for each
    /// probe or other call, so a silent or overloaded member gets fewer.
    pub(crate) fn poll_due(&mut self, context: &mut Context<'_>, client: &Client) -> Poll<bool> {
        self.timer.poll_until(context, self.due).map(|()| {
            self.due = Instant::now() + INTERVAL;
            self.is_periodic = true;
            self.check(client);
            let next_id = self.connection.next_id();
            self.is_reliable() && std::mem::replace(&mut self.next_id, next_id) < next_id
        })
    }

    fn check(&mut self, client: &Client) {
        if self.is_reliable.is_some() || self.checking.is_some() {
            return;
        }
        let (client, attempt) = (client.clone(), Attempt::pinned(self.connection.clone()));
        self.checking = Some(Task::spawn(async move {
            let path = "/etcdserverpb.Maintenance/Status";
            let status = client.send(attempt, path, &StatusRequest {}).await.and_then(decode);
            is_reliable(status.map_err(Error::from))
        }));
    }
}

impl Client {
    /// Whether the member that responds never sends requested progress ahead of events.
    #[doc(hidden)]
    pub async fn has_reliable_progress(&self) -> bool {
        is_reliable(self.status().await) == Some(true)
    }
}

/// Whether requested progress is never ahead of events, judging by a member's status. etcd fixed
/// that in 3.4.31 and 3.5.13. Older releases refuse their status to no user.
fn is_reliable(status: Result<StatusResponse, Error>) -> Option<bool> {
    let version = match status {
        Ok(status) => status.version,
        Err(error) if is_about_token(&error) => return Some(true),
        Err(Error::Rpc(error)) if error.code() == Code::PermissionDenied => return Some(true),
        Err(_) => return None,
    };
    let mut numbers = version.split('.').map(|number| number.parse().unwrap_or(0_u32));
    let mut next = || numbers.next().unwrap_or(0);
    Some(match (next(), next(), next()) {
        (3, 4, patch) => patch >= 31,
        (3, 5, patch) => patch >= 13,
        (major, minor, _) => (major, minor) >= (3, 6),
    })
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_do_not_pile_up_at_a_silent_member() {
        let client = Client::builder(["member:1"]).build().unwrap();
        let ((near, _far), pings) = (tokio::io::duplex(1 << 16), client.balancer.settings.pings);
        let connection = Connection::start(Box::new(near), false, "member:1", pings);
        let mut progress = Progress::new(connection, &client);
        progress.is_reliable = Some(true);
        for is_sent in [true, false, false] {
            assert_eq!(poll_fn(|context| progress.poll_due(context, &client)).await, is_sent);
        }
    }

    #[test]
    fn the_progress_of_old_releases_is_not_reliable() {
        let of = |version: &str| {
            is_reliable(Ok(StatusResponse { version: version.into(), ..Default::default() }))
        };
        for version in ["3.4.31", "3.5.13", "3.6.0", "3.7.4", "4.0.0"] {
            assert_eq!(of(version), Some(true), "{version}");
        }
        for version in ["3.3.27", "3.4.23", "3.5.1", "3.5.12", "3.5.13-rc.0", ""] {
            assert_eq!(of(version), Some(false), "{version}");
        }
        assert_eq!(is_reliable(Err(Error::NoEndpoints)), None);
    }
}
