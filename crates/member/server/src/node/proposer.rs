//! [`Proposer`]: encodes requests and queues them for the commit loop.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{self as pb, LeaseRevokeRequest};
use retcd_api::raftpb;
use retcd_audit_log::{Details, Line};
use retcd_replica::{Command, Proposal, Replica, Waiter};
use retcd_state_machine::Reader;
use retcd_state_machine::auth::Identity;
use retcd_state_machine::stamps::Author;

use super::channels::{Channels, RUNTIME};
use super::inline_commit;
use super::local_member::{LocalMember, millis};
use super::mailbox::{Pending, ReplyTo, WaitsFor};
use super::proposals::Proposals;
use super::request::{LIMITS_FIELD, Payload, Request, Stamp, encode_request};

pub(crate) struct Proposer {
    pub(super) local: Arc<LocalMember>,
    pub(super) channels: Arc<Channels>,
    pub(super) replica: Arc<Replica<ReplyTo>>,
    pub(super) reader: Reader,
}

impl Proposer {
    /// Proposes a request. The returned future yields the answer, and must be polled on this thread.
    ///
    /// `message` is copied here, once, so that nothing holds on to the connection's buffers.
    /// `caller`: the authenticated user; `None` without one.
    ///
    /// # Errors
    /// Too large, or refused by the queue.
    pub(crate) fn propose(
        &self,
        request: Request,
        message: &dyn Payload,
        caller: Option<&Identity>,
    ) -> Result<Pending, RpcError> {
        let id = self.channels.new_request_id();
        self.push(request, id, encode_request(request, message, id, caller, None))
    }

    /// Like [`propose`](Self::propose), for a change of keys or leases. The entry also records its time and author.
    pub(crate) fn propose_by(
        &self,
        author: Author<'_>,
        request: Request,
        message: &dyn Payload,
        caller: Option<&Identity>,
    ) -> Result<Pending, RpcError> {
        let id = self.channels.new_request_id();
        self.push(
            request,
            id,
            encode_request(request, message, id, caller, Some(self.stamp(author))),
        )
    }

    /// Proposes new limits. Members without that feature see a request that lists the alarms, which changes nothing.
    pub(crate) fn propose_limits(
        &self,
        limits: &pb::LimitsSetRequest,
    ) -> Result<Pending, RpcError> {
        let id = self.channels.new_request_id();
        let (alarms, len) = encode_request(Request::Alarm, &(), id, None, None);
        let mut data = alarms.to_vec();
        prost::encoding::message::encode(LIMITS_FIELD, limits, &mut data);
        self.push(Request::Alarm, id, (data.into(), len))
    }

    /// Queues an encoded proposal. `counted_bytes` is the size that is checked against `--max-request-bytes`.
    fn push(
        &self,
        request: Request,
        id: u64,
        (data, counted_bytes): (Bytes, usize),
    ) -> Result<Pending, RpcError> {
        self.check_shadow(request)?;
        if counted_bytes > self.local.settings.request_bytes_max {
            return Err(RpcError::RequestTooLarge);
        }
        let (pending, waiter) = self.new_waiter();
        let proposal = Proposal { id, data, waiter: Some(waiter), leaders_term: None };
        let is_urgent = self.is_urgent(request);
        let push = |queue: &mut Proposals| queue.push(proposal, is_urgent, self.local.memory());
        match self.channels.scheduler().propose(inline_commit::client(&self.replica), push) {
            Ok(false) => {}
            Ok(true) => inline_commit::request(),
            Err(error) => {
                pending.refuse();
                return Err(error);
            }
        }
        Ok(pending)
    }

    /// Proposes a membership change, after assigning it a request id.
    pub(crate) fn propose_change(&self, mut change: raftpb::ConfChange) -> Pending {
        change.id = self.channels.new_request_id();
        let (pending, waiter) = self.new_waiter();
        self.channels.command(Command::ChangeMembers { change, waiter });
        pending
    }

    /// Proposes an internal request without waiting for the answer.
    pub(crate) fn propose_detached(
        &self,
        request: Request,
        message: &impl Message,
        caller: Option<&Identity>,
    ) -> Result<(), RpcError> {
        self.propose_without_waiter(request, message, caller, None, None)
    }

    /// Proposes a call's cleanup transaction, without waiting for the answer.
    pub(crate) fn propose_detached_by(
        &self,
        author: Author<'_>,
        request: &pb::TxnRequest,
        caller: Option<&Identity>,
    ) -> Result<(), RpcError> {
        self.propose_without_waiter(Request::Txn, request, caller, Some(self.stamp(author)), None)
    }

    /// Proposes a request that follows from the leader's clock, without waiting. It is dropped unless this member still leads
    /// in `term`.
    pub(crate) fn propose_as_leader(
        &self,
        term: u64,
        request: Request,
        message: &impl Message,
    ) -> Result<(), RpcError> {
        // With authentication enabled, a request without a user would be refused.
        let caller = self.reader.own_identity();
        let stamp = (request == Request::LeaseRevoke).then(|| self.stamp(Author::LEASE_EXPIRY));
        self.propose_without_waiter(request, message, caller.as_ref(), stamp, Some(term))
    }

    /// Proposes the revocation of a lease that has expired by the clock of the leader of `term`. If that is refused, the lessor
    /// returns the lease again later.
    pub(crate) fn propose_expiry(&self, term: u64, revoke: LeaseRevokeRequest) {
        if self.propose_as_leader(term, Request::LeaseRevoke, &revoke).is_ok() {
            self.local.metrics().server_lease_expired_total.increment();
            if let Some(log) = self.local.access_log() {
                let details = Details::default().id("lease", revoke.id.cast_unsigned());
                log.queue.push(&Line::event("LeaseExpiry", &details));
            }
        }
    }

    fn propose_without_waiter(
        &self,
        request: Request,
        message: &impl Message,
        caller: Option<&Identity>,
        stamp: Option<Stamp<'_>>,
        leaders_term: Option<u64>,
    ) -> Result<(), RpcError> {
        self.check_shadow(request)?;
        let id = self.channels.new_request_id();
        let (data, _) = encode_request(request, message, id, caller, stamp);
        let proposal = Proposal { id, data, waiter: None, leaders_term };
        let is_urgent = self.is_urgent(request);
        self.channels
            .scheduler()
            .propose(None, |queue| queue.push(proposal, is_urgent, self.local.memory()))
            .map(drop)
    }

    /// Refuses a shadow's proposals, whichever part of the member makes them. Only its attributes and logins pass.
    fn check_shadow(&self, request: Request) -> Result<(), RpcError> {
        let is_harmless = matches!(request, Request::ClusterMemberAttrSet | Request::Authenticate);
        if !self.local.is_shadow() || is_harmless {
            Ok(())
        } else {
            Err(RpcError::NotSupportedForLearner)
        }
    }

    /// Whether the request is still accepted when the proposal queue refuses others as too many.
    fn is_urgent(&self, request: Request) -> bool {
        self.local.settings.revokes_under_overload && matches!(request, Request::LeaseRevoke)
    }

    fn stamp<'a>(&self, author: Author<'a>) -> Stamp<'a> {
        Stamp::now(author, self.reader.etcd_release())
    }

    fn new_waiter(&self) -> (Pending, Waiter<ReplyTo>) {
        let deadline = self.local.now() + self.local.settings.request_timeout;
        let (pending, reply_to) = Pending::new(RUNTIME.get(), millis(deadline), WaitsFor::Apply);
        (pending, Waiter { reply_to, deadline })
    }

    /// A positive lease id that is most likely unused.
    pub(crate) fn new_lease_id(&self) -> i64 {
        (self.channels.new_request_id() & i64::MAX.cast_unsigned()).cast_signed()
    }
}
