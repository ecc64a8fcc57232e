//! The read barrier of linearizable reads.
//!
//! If no other member can be ahead of this one, the barrier returns at once: no lock, no other thread. Otherwise it obtains a read
//! index and waits until that is applied ([`Replica::join_reads`](retcd_replica::Replica::join_reads)).

use std::sync::Arc;

use retcd_api::error::RpcError;
use retcd_peer::Network;
use retcd_replica::Replica;
use retcd_state_machine::watch::Topic;

use super::channels::{Channels, RUNTIME};
use super::environment::ServerEnvironment;
use super::local_member::{LocalMember, millis};
use super::mailbox::{Pending, ReplyTo, WaitsFor};

/// Makes reads linearizable, and announces them to watchers.
pub(crate) struct Reads {
    pub(super) local: Arc<LocalMember>,
    pub(super) channels: Arc<Channels>,
    pub(super) replica: Arc<Replica<ReplyTo>>,
    pub(super) network: Network,
}

impl Reads {
    /// Waits until this member's state holds everything that the cluster had acknowledged before the call.
    pub(crate) async fn read_barrier(&self) -> Result<(), RpcError> {
        if self.replica.is_linearizable() {
            return Ok(());
        }
        let (pending, reply_to) = self.new_read();
        self.replica.join_reads(reply_to, &mut ServerEnvironment::new(&*self.channels));
        pending.await.map(drop)
    }

    /// Begins the read rounds that were delayed by their rate limit. Ends with its runtime.
    pub(super) async fn begin_due_read_rounds(self: Arc<Self>) {
        let expiries = self.channels.read_timer.expiries();
        loop {
            expiries.next().await;
            self.replica.begin_read_round(&mut ServerEnvironment::new(&*self.channels));
        }
    }

    pub(super) fn new_read(&self) -> (Pending, ReplyTo) {
        let deadline = millis(self.local.now() + self.local.settings.request_timeout);
        Pending::new(RUNTIME.get(), deadline, WaitsFor::Read)
    }

    /// Requests progress notifications for watchers whose client may be waiting for the revision that a read has returned. All members
    /// are notified, since a client's read and its watch may use different members.
    pub(crate) fn announce_read(&self, topic: Topic, revision: i64) {
        self.post_read(topic, revision);
        self.network.announce_read(topic, revision);
    }

    /// Like [`announce_read`](Self::announce_read), for this member's watchers only.
    pub(crate) fn post_read(&self, topic: Topic, revision: i64) {
        for mailbox in self.channels.mailboxes.iter() {
            mailbox.post_read(topic, revision);
        }
    }
}
