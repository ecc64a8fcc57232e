//! The queue of keys that locks and elections share, without threads, sockets and timers.
//!
//! Each caller puts a key under `name/`, named after its lease, and the key with the lowest create revision holds the
//! lock or leads. When a key is deleted (unlocked, resigned, lease expired, call cancelled), the next one moves up:
//!
//! ```text
//!  name/6f1  created at 7      holds the lock
//!  name/2a0  created at 9      watches name/6f1
//!  name/c44  created at 12     watches name/2a0
//! ```
//!
//! A call watches only the key just before its own, so that one deletion wakes one waiter, and its own key, whose lease
//! may expire first.
//!
//! The server drives this with its services, the simulation with a seed: both implement [`Member`].
//!
//! Invariants
//! - A call that is cancelled while it waits deletes its key, also when the entry that creates the key is not applied
//!   yet.
//! - Calls with the same lease share a key: a client that gives a call up may repeat it at another member. Each call puts
//!   the key, and deletes it only if nobody has put it since. So the key belongs to the call that has put it last.
//! - A call that was given up may be the last one: a member that stood still handles it late. Such a call deletes the key
//!   only if it was not the first. So a call that becomes the first puts the key again if it is not its own any more.
//! - What is written here is an ordinary transaction; members of etcd apply the same ones.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use prost::Message;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use retcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use retcd_api::etcdserverpb::request_op::Request as Op;
use retcd_api::etcdserverpb::response_op::Response as OpResponse;
use retcd_api::etcdserverpb::watch_create_request::FilterType;
use retcd_api::mvccpb::KeyValue;
use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::Response;
use retcd_state_machine::auth::Identity;

/// What a call needs of the member that serves it.
pub trait Member {
    /// A proposed transaction; ready when it is applied.
    type Pending: Future<Output = Result<Response, RpcError>> + Unpin;

    /// Checks whether the caller may write this, and proposes it. Also returns the authenticated user.
    fn propose(
        &self,
        request: &pb::TxnRequest,
    ) -> impl Future<Output = Result<(Self::Pending, Option<Identity>), RpcError>>;

    /// Proposes a transaction of this user, whose answer nobody waits for. It may be lost.
    fn propose_detached(&self, request: &pb::TxnRequest, caller: Option<&Identity>);

    /// The call ends before its proposal is answered. When that is applied, `next` may name a transaction to propose
    /// [detached](Self::propose_detached).
    fn follow_up(
        &self,
        pending: Self::Pending,
        caller: Option<Identity>,
        next: impl FnOnce(&Response) -> Option<pb::TxnRequest> + Send + 'static,
    );

    /// Waits until this member's state holds everything that was acknowledged before.
    fn read_barrier(&self) -> impl Future<Output = Result<(), RpcError>>;

    /// Executes a read-only transaction on this member's state, which may lag, if the caller may read this.
    fn read(&self, request: &pb::TxnRequest) -> impl Future<Output = Result<Response, RpcError>>;

    /// Waits for the first event of any of these watchers, or until one is cancelled because its start is compacted.
    fn watch(
        &self,
        watchers: [pb::WatchCreateRequest; 2],
    ) -> impl Future<Output = Result<(), RpcError>>;
}

/// All keys under the name of a lock or an election.
#[derive(Debug, Clone)]
pub struct LockQueue {
    /// The name and a slash.
    prefix: Bytes,
}

impl LockQueue {
    pub fn new(name: &[u8]) -> Self {
        LockQueue { prefix: [name, b"/"].concat().into() }
    }

    pub fn prefix(&self) -> &Bytes {
        &self.prefix
    }

    /// The end of the key range with the prefix: `0` is the character after the slash.
    pub fn end(&self) -> Bytes {
        let (_, name) = self.prefix.split_last().expect("a prefix ends with a slash");
        [name, b"0"].concat().into()
    }

    /// The key of a lease. Its id is written as in Go: in hex, with a minus sign if it is negative.
    fn key(&self, lease: i64) -> Bytes {
        let sign = if lease < 0 { "-" } else { "" };
        let lease = format!("{sign}{:x}", lease.unsigned_abs());
        [&self.prefix[..], lease.as_bytes()].concat().into()
    }

    /// The request that finds the key that was created first.
    pub fn first(&self) -> pb::RangeRequest {
        self.one(SortOrder::Ascend)
    }

    /// The request that finds the last key that was created before `create_revision`.
    fn last_before(&self, create_revision: i64) -> pb::RangeRequest {
        pb::RangeRequest {
            max_create_revision: create_revision - 1,
            keys_only: true,
            ..self.one(SortOrder::Descend)
        }
    }

    fn one(&self, order: SortOrder) -> pb::RangeRequest {
        pb::RangeRequest {
            key: self.prefix.clone(),
            range_end: self.end(),
            limit: 1,
            sort_order: order.into(),
            sort_target: SortTarget::Create.into(),
            ..Default::default()
        }
    }
}

/// The key that holds a lock, or leads. It stays when this is dropped: the client is responsible for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    pub key: Bytes,
    pub create_revision: i64,
    /// A revision at which it is held, which is above that of all earlier holders.
    pub revision: i64,
}

/// Puts the key of `lease` with `value`, or takes over the one that exists, with its place in the queue, and waits until no
/// older key is left. Returns `None` if the key no longer exists then: its lease has expired, or it was deleted.
///
/// Dropping the future cancels the call.
pub async fn acquire(
    member: &impl Member,
    queue: LockQueue,
    lease: i64,
    value: Bytes,
) -> Result<Option<Held>, RpcError> {
    let mut key = QueuedKey::enter(member, queue, lease, value).await?;
    let revision = if key.is_first { Some(key.entered_at) } else { key.wait().await? };
    let create_revision = key.create_revision;
    Ok(revision.map(|revision| Held { key: key.keep(), create_revision, revision }))
}

/// A key in a lock queue, for the call that waits with it. Deleted on drop, unless it was [kept](Self::keep).
struct QueuedKey<'a, M: Member> {
    member: &'a M,
    /// The caller's identity when it entered the queue.
    caller: Option<Identity>,
    queue: LockQueue,
    key: Bytes,
    lease: i64,
    create_revision: i64,
    /// The revision of the transaction that put the key.
    entered_at: i64,
    /// Whether no older key was in the queue.
    is_first: bool,
    is_kept: bool,
}

/// The position of a queued key at one revision.
struct View {
    revision: i64,
    /// The mod revision of the key; `None` if it does not exist any more.
    put_at: Option<i64>,
    /// The key just before it.
    before: Option<KeyValue>,
}

impl<'a, M: Member> QueuedKey<'a, M> {
    async fn enter(
        member: &'a M,
        queue: LockQueue,
        lease: i64,
        value: Bytes,
    ) -> Result<Self, RpcError> {
        let key = queue.key(lease);
        let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
        let own = pb::RangeRequest { key: key.clone(), keys_only: true, ..Default::default() };
        let request = pb::TxnRequest {
            success: vec![
                op(Op::RequestPut(put)),
                op(Op::RequestRange(own)),
                op(Op::RequestRange(queue.first())),
            ],
            ..Default::default()
        };
        let (pending, caller) = member.propose(&request).await?;
        let entering =
            Entering { member, key: key.clone(), caller: caller.clone(), pending: Some(pending) };
        let response = entering.await?;
        let Entered { create_revision, is_first } = Entered::read(&response);
        let entered_at = response.revision;
        Ok(QueuedKey {
            member,
            caller,
            queue,
            key,
            lease,
            create_revision,
            entered_at,
            is_first,
            is_kept: false,
        })
    }

    /// Returns the key and leaves it in the queue.
    fn keep(mut self) -> Bytes {
        self.is_kept = true;
        std::mem::take(&mut self.key)
    }

    /// Waits until no older key is left. Returns a revision at which the key is the first; `None` when it is lost.
    async fn wait(&mut self) -> Result<Option<i64>, RpcError> {
        loop {
            let view = self.view().await?;
            if view.put_at.is_none() {
                return Ok(self.lost());
            }
            let Some(before) = view.before else {
                if is_on(Mutant::WinWithoutReadIndex) {
                    return Ok(Some(view.revision));
                }
                break;
            };
            // The event does not tell which key is first now, since others may be deleted as well: read the queue
            // again.
            let start = view.revision + 1;
            self.member.watch([&before.key, &self.key].map(|key| deletion_of(key, start))).await?;
        }
        self.member.read_barrier().await?;
        let view = self.view().await?;
        match view.put_at {
            Some(put_at) if put_at == self.entered_at => Ok(Some(view.revision)),
            Some(_) => self.put_again().await,
            None => Ok(self.lost()),
        }
    }

    /// Takes the key back from a call that may have been given up, and would delete it. Returns the revision; `None` when
    /// the key is lost.
    async fn put_again(&mut self) -> Result<Option<i64>, RpcError> {
        let put = pb::PutRequest {
            key: self.key.clone(),
            ignore_value: true,
            lease: self.lease,
            ..Default::default()
        };
        let request = if_created_at(&self.key, self.create_revision, Op::RequestPut(put));
        let (pending, _) = self.member.propose(&request).await?;
        let response = pending.await?;
        if own_message::<pb::TxnResponse>(&response.body).succeeded {
            self.entered_at = response.revision;
            return Ok(Some(response.revision));
        }
        Ok(self.lost())
    }

    /// There is no key to delete any more.
    fn lost(&mut self) -> Option<i64> {
        self.is_kept = true;
        None
    }

    /// Reads the position from this member, whose state is never older than the key itself.
    async fn view(&self) -> Result<View, RpcError> {
        let own = pb::RangeRequest {
            key: self.key.clone(),
            min_create_revision: self.create_revision,
            max_create_revision: self.create_revision,
            keys_only: true,
            ..Default::default()
        };
        let before = self.queue.last_before(self.create_revision);
        let request = pb::TxnRequest {
            success: vec![op(Op::RequestRange(own)), op(Op::RequestRange(before))],
            ..Default::default()
        };
        let response = self.member.read(&request).await?;
        let txn: pb::TxnResponse = own_message(&response.body);
        let [own, before] = txn.responses.try_into().expect("there are two operations");
        Ok(View {
            revision: response.revision,
            put_at: first_kv(own).map(|kv| kv.mod_revision),
            before: first_kv(before),
        })
    }
}

impl<M: Member> Drop for QueuedKey<'_, M> {
    fn drop(&mut self) {
        if !self.is_kept {
            let request = removal_of_cancelled(&self.key, self.create_revision, self.entered_at);
            self.member.propose_detached(&request, self.caller.as_ref());
        }
    }
}

/// What the transaction that puts a key has found.
struct Entered {
    create_revision: i64,
    is_first: bool,
}

impl Entered {
    fn read(response: &Response) -> Self {
        let txn: pb::TxnResponse = own_message(&response.body);
        let [_, own, first] = txn.responses.try_into().expect("there are three operations");
        let create_revision = first_kv(own).map_or(response.revision, |kv| kv.create_revision);
        let is_first = first_kv(first).is_none_or(|kv| kv.create_revision == create_revision);
        Entered { create_revision, is_first }
    }
}

/// The pending transaction that puts a key. When the call is cancelled now, the key must be deleted as soon as it is there,
/// unless an earlier call of the same client may hold the lock with it.
struct Entering<'a, M: Member> {
    member: &'a M,
    key: Bytes,
    caller: Option<Identity>,
    /// `None` once answered.
    pending: Option<M::Pending>,
}

impl<M: Member> Future for Entering<'_, M> {
    type Output = Result<Response, RpcError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let pending = self.pending.as_mut().expect("not polled after it was ready");
        let outcome = ready!(Pin::new(pending).poll(context));
        self.pending = None;
        Poll::Ready(outcome)
    }
}

impl<M: Member> Drop for Entering<'_, M> {
    fn drop(&mut self) {
        let Some(pending) = self.pending.take() else { return };
        let key = std::mem::take(&mut self.key);
        self.member.follow_up(pending, self.caller.take(), move |response| {
            let Entered { create_revision, is_first } = Entered::read(response);
            let may_be_held = create_revision != response.revision && is_first;
            (!may_be_held).then(|| removal_of_cancelled(&key, create_revision, response.revision))
        });
    }
}

/// The transaction that deletes the key of a cancelled call, unless another call has put it after `entered_at`. If it is
/// lost, the key exists until its lease expires.
fn removal_of_cancelled(key: &Bytes, create_revision: i64, entered_at: i64) -> pb::TxnRequest {
    if is_on(Mutant::RemoveKeyOfRepeatedCall) {
        return removal(key, create_revision);
    }
    let is_own = pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(entered_at)),
        ..Default::default()
    };
    if_true(is_own, Op::RequestDeleteRange(deletion(key)))
}

/// The transaction that deletes a key if its create revision is still this one.
pub fn removal(key: &Bytes, create_revision: i64) -> pb::TxnRequest {
    if_created_at(key, create_revision, Op::RequestDeleteRange(deletion(key)))
}

/// The transaction that executes `then` if the key's create revision is still this one.
pub fn if_created_at(key: &Bytes, create_revision: i64, then: Op) -> pb::TxnRequest {
    let is_same = pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(create_revision)),
        ..Default::default()
    };
    if_true(is_same, then)
}

fn if_true(condition: pb::Compare, then: Op) -> pb::TxnRequest {
    pb::TxnRequest { compare: vec![condition], success: vec![op(then)], failure: Vec::new() }
}

fn deletion(key: &Bytes) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key.clone(), ..Default::default() }
}

fn op(request: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn deletion_of(key: &Bytes, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: key.clone(),
        start_revision,
        filters: vec![FilterType::Noput.into()],
        ..Default::default()
    }
}

/// The first key in the response of a range; `None` for other operations.
fn first_kv(response: pb::ResponseOp) -> Option<KeyValue> {
    match response.response {
        Some(OpResponse::ResponseRange(range)) => range.kvs.into_iter().next(),
        _ => None,
    }
}

/// Decodes a response of this member's own state machine.
pub fn own_message<M: Message + Default>(body: &[u8]) -> M {
    M::decode(body).expect("the state machine encodes valid messages")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_contain_the_lease_as_go_prints_it() {
        let queue = LockQueue::new(b"m");
        assert_eq!(queue.key(0x6f1), "m/6f1");
        assert_eq!(queue.key(-9), "m/-9");
        assert_eq!(queue.key(i64::MIN), "m/-8000000000000000");
        assert_eq!(LockQueue::new(b"").key(1), "/1");
    }

    #[test]
    fn a_queue_holds_the_keys_below_its_name_and_no_others() {
        let queue = LockQueue::new(b"a/b");
        let range = queue.prefix.clone()..queue.end();
        for (key, is_inside) in
            [("a/b/1", true), ("a/b/c/1", true), ("a/b", false), ("a/b0", false), ("a/1", false)]
        {
            assert_eq!(range.contains(&Bytes::from_static(key.as_bytes())), is_inside, "{key}");
        }
    }
}
