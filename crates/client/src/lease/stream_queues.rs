//! The queues to the tasks that own a client's keep-alive streams.

use std::sync::Mutex;

use retcd_api::etcdserverpb::LeaseKeepAliveResponse;
use tokio::sync::{mpsc, oneshot, watch};

use crate::Error;

/// Streams for each kind of client.
pub(super) const STREAMS: usize = 4;

/// The streams of a client: some that end when the leader is lost, and some that do not.
#[derive(Debug, Default)]
pub(crate) struct Renewals {
    pub(super) with_leader: [Mutex<Option<mpsc::UnboundedSender<Renewal>>>; STREAMS],
    pub(super) without_leader: [Mutex<Option<mpsc::UnboundedSender<Renewal>>>; STREAMS],
    /// Signals that a stream has broken.
    pub(crate) breaks: watch::Sender<()>,
}

/// A request, and who waits for its answer.
#[derive(Debug)]
pub(super) struct Renewal {
    pub(super) id: i64,
    pub(super) answer: oneshot::Sender<Result<LeaseKeepAliveResponse, Error>>,
}
