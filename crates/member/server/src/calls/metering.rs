//! Enforcement of [limits](retcd_state_machine::limits): a call is checked before it is served, and its response is counted afterwards.
//! Streams are slowed down instead of refused.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use prost::Message;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{self as pb, request_op::Request};
use retcd_http_server::grpc::Metadata;
use retcd_state_machine::auth::{Action, Identity};
use retcd_state_machine::check::txn_keys;
use retcd_state_machine::limits::{Call, CallLimits, Exceeded, Limit, LimitTable};
use retcd_state_machine::stamps::Author;
use tokio::time::Sleep;

use super::{Answer, CallContext, guard};

/// The maximum delay of a refusal. Most clients retry at once, and would otherwise keep a core busy with refusals.
const REFUSAL_PAUSE: Duration = Duration::from_millis(50);
/// Refusals within this many milliseconds are sent together, with one wake-up of the thread and one write to each connection.
const REFUSAL_GROUP_MILLIS: u32 = 10;
/// How often a delayed stream checks whether its limit has changed.
const DELAY_POLL: Duration = Duration::from_millis(500);

/// The properties of a call that determine which limits apply, and what it is charged.
#[derive(Clone, Copy)]
pub(crate) struct Demand<'a> {
    pub(crate) author: Author<'a>,
    pub(crate) caller: Option<&'a Identity>,
    /// `None` for a call without keys.
    pub(crate) action: Option<Action<'a>>,
    pub(crate) call: Call,
}

impl<'a> Demand<'a> {
    pub(crate) fn new(
        metadata: &'a Metadata,
        caller: Option<&'a Identity>,
        action: Option<Action<'a>>,
        call: Call,
    ) -> Self {
        Demand { author: guard::author(metadata.origin.as_deref(), caller), caller, action, call }
    }

    fn limits<'t>(&self, table: &'t LimitTable) -> CallLimits<'t> {
        let author = self.author.name;
        let key = match self.action.filter(|_| table.has_prefixes()) {
            Some(Action::Put(put)) => Some(&*put.key),
            Some(Action::DeleteRange(delete)) => Some(&*delete.key),
            Some(Action::Read { key, .. }) => Some(key),
            Some(Action::Txn(txn)) => {
                return table.of_call(author, txn_keys(txn, self.call != Call::Read));
            }
            _ => None,
        };
        table.of_call(author, key)
    }

    /// The limits that are charged for the values that a write returns.
    fn limits_of_returned<'t>(&self, table: &'t LimitTable) -> CallLimits<'t> {
        let mut keys = Vec::new();
        if let Some(action) =
            self.action.filter(|_| self.call != Call::Read && table.has_throughput())
        {
            returned_keys(action, &mut keys);
        }
        if keys.is_empty() { CallLimits::new() } else { table.of_call(self.author.name, keys) }
    }
}

/// Counts a call against its limits, or refuses it.
pub(crate) async fn admit(
    calls: &CallContext,
    demand: Demand<'_>,
) -> Result<ResponseMeters, RpcError> {
    if !calls.reader.has_limits() {
        return Ok(ResponseMeters::default());
    }
    match charge_rates(calls, &demand) {
        Ok(false) => {}
        // Boxed, to keep the future of calls small.
        checked => Box::pin(refuse_if_exceeded(calls, &demand, checked.map(drop))).await?,
    }
    Ok(ResponseMeters::of(calls, &demand))
}

/// Charges the rate limits. Returns true if the write is near a prefix's key or byte limit.
fn charge_rates(calls: &CallContext, demand: &Demand<'_>) -> Result<bool, Exceeded> {
    let reader = &calls.reader;
    // A write that will be denied must not use up a prefix's rate limit. Reads are already authorized at this point.
    let is_permitted = match (demand.call, demand.action) {
        (Call::Write(_), Some(action))
            if reader.auth_is_enabled() && reader.limits().has_prefixes() =>
        {
            reader.permit(demand.caller, action).is_ok()
        }
        _ => true,
    };
    let table = reader.limits();
    let permitted = Demand { action: demand.action.filter(|_| is_permitted), ..*demand };
    let limits = permitted.limits(&table);
    LimitTable::admit(&permitted.limits_of_returned(&table), Call::ReadInWrite, || {
        calls.local.coarse_now()
    })?;
    LimitTable::admit(&limits, demand.call, || calls.local.coarse_now())?;
    let (puts, bytes) = match (demand.action, demand.call) {
        (Some(Action::Put(_)), Call::Write(bytes)) => (1, bytes),
        (Some(Action::Txn(_)), Call::Write(bytes)) => (calls.config.max_txn_ops, bytes),
        _ => return Ok(false),
    };
    Ok(limits
        .iter()
        .any(|limit| limit.is_near_capacity(puts, usize::try_from(bytes).unwrap_or(usize::MAX))))
}

/// Refuses a call that exceeds a rate (`checked`) or a prefix's key or byte limit, unless it releases a lock. Apply has the final
/// say on keys and bytes; this check keeps excess writes out of the log, and is the only one while the limits are not agreed.
async fn refuse_if_exceeded(
    calls: &CallContext,
    demand: &Demand<'_>,
    mut checked: Result<(), Exceeded>,
) -> Result<(), RpcError> {
    let check_capacity = || match demand.action {
        Some(Action::Put(put)) => calls.reader.check_put_capacity(put),
        Some(Action::Txn(txn)) => calls.reader.check_txn_capacity(txn),
        _ => Ok(()),
    };
    if checked.is_ok() && check_capacity().is_err() {
        // Keys may just have been deleted through another member.
        calls.reads.read_barrier().await?;
        checked = check_capacity();
    }
    let Err(exceeded) = checked else { return Ok(()) };
    let is_permitted = |action: &Action<'_>| calls.reader.permit(demand.caller, *action).is_ok();
    if is_release(calls, demand.action.filter(is_permitted)).await {
        return Ok(());
    }
    calls.reader.limits().count_refusal(&exceeded);
    let into_group = calls.local.now().subsec_nanos() % (REFUSAL_GROUP_MILLIS * 1_000_000);
    tokio::time::sleep(REFUSAL_PAUSE.saturating_sub(Duration::from_nanos(into_group.into()))).await;
    Err(exceeded.into())
}

/// Whether a write only deletes one key that has a lease. That is how clients release a lock or a leadership, and they do not retry.
async fn is_release(calls: &CallContext, action: Option<Action<'_>>) -> bool {
    let delete = match action {
        Some(Action::DeleteRange(delete)) => delete,
        Some(Action::Txn(txn)) => match (&txn.success[..], &txn.failure[..]) {
            ([pb::RequestOp { request: Some(Request::RequestDeleteRange(delete)) }], []) => delete,
            _ => return false,
        },
        _ => return false,
    };
    let has_lease = || {
        let request =
            pb::RangeRequest { key: delete.key.clone(), keys_only: true, ..Default::default() };
        let found = calls
            .reader
            .range(&request)
            .ok()
            .and_then(|it| pb::RangeResponse::decode(&*it.body).ok());
        found.is_some_and(|found| found.kvs.iter().any(|kv| kv.lease != 0))
    };
    // The lock may just have been taken through another member.
    delete.range_end.is_empty()
        && (has_lease() || calls.reads.read_barrier().await.is_ok() && has_lease())
}

/// Collects the start key of each range and `prev_kv` operation in a write.
fn returned_keys<'a>(action: Action<'a>, keys: &mut Vec<&'a [u8]>) {
    match action {
        Action::Put(put) if put.prev_kv => keys.push(&put.key),
        Action::DeleteRange(delete) if delete.prev_kv => keys.push(&delete.key),
        Action::Txn(txn) => {
            for request in
                txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref())
            {
                match request {
                    Request::RequestRange(range) => keys.push(&range.key),
                    Request::RequestPut(put) => returned_keys(Action::Put(put), keys),
                    Request::RequestDeleteRange(delete) => {
                        returned_keys(Action::DeleteRange(delete), keys);
                    }
                    Request::RequestTxn(nested) => returned_keys(Action::Txn(nested), keys),
                }
            }
        }
        _ => {}
    }
}

/// Checks that a read is permitted, and within the limits. Returns its user, and the meters for its response.
pub(crate) async fn admit_read(
    calls: &CallContext,
    metadata: &Metadata,
    action: Action<'_>,
) -> Result<(Option<Identity>, ResponseMeters), RpcError> {
    let caller = guard::authorize(calls, metadata, action).await?;
    let meters =
        admit(calls, Demand::new(metadata, caller.as_ref(), Some(action), Call::Read)).await?;
    Ok((caller, meters))
}

/// The limits that count the bytes of a response.
#[derive(Default)]
pub(crate) struct ResponseMeters {
    limits: Vec<Arc<Limit>>,
    is_of_write: bool,
}

impl ResponseMeters {
    fn of(calls: &CallContext, demand: &Demand<'_>) -> Self {
        let (table, is_of_write) = (calls.reader.limits(), demand.call != Call::Read);
        let limits =
            if is_of_write { demand.limits_of_returned(&table) } else { demand.limits(&table) };
        ResponseMeters { limits: limits.into_iter().cloned().collect(), is_of_write }
    }

    pub(crate) fn add(&self, calls: &CallContext, bytes: u64) {
        let call = if self.is_of_write { Call::ReadInWrite } else { Call::Read };
        for limit in &self.limits {
            limit.add_response(call, bytes, calls.local.coarse_now());
        }
    }

    /// Counts a response, and returns it.
    pub(crate) fn counted(&self, calls: &CallContext, answer: Answer) -> Answer {
        self.add(calls, answer.body_bytes());
        answer
    }
}

/// Delays the responses of a stream while a throughput limit is exhausted.
#[derive(Default)]
pub(crate) struct Throttle(Option<Pin<Box<Sleep>>>);

impl Throttle {
    /// Ready when a response of size `bytes` about `key` may be sent, which is then counted.
    pub(crate) fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        calls: &CallContext,
        (author, key): (&[u8], &[u8]),
        bytes: usize,
    ) -> Poll<()> {
        loop {
            if let Some(sleep) = &mut self.0 {
                ready!(sleep.as_mut().poll(context));
                self.0 = None;
            }
            let (table, now) = (calls.reader.limits(), calls.local.coarse_now());
            let limits = table.of_call(author, [key]);
            let delay =
                limits.iter().map(|limit| limit.response_delay(now)).max().unwrap_or_default();
            if delay.is_zero() {
                for limit in limits {
                    limit.add_response(Call::Read, bytes as u64, now);
                }
                return Poll::Ready(());
            }
            self.0 = Some(Box::pin(tokio::time::sleep(delay.min(DELAY_POLL))));
        }
    }
}
