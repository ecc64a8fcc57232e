//! Checks before the first write that a plan can be written to its end.

use retcd_api::retcdpb::LimitUse;
use retcd_client::{Code, Delete, Error, Txn};
use retcd_command_line::Failure;

use super::Action;
use super::calls::{Calls, denied};
use super::plan::Plan;
use crate::failure;
use crate::print::{printable, size};

/// A member adds its unflushed writes to the size of its file, even if that has free pages.
const UNFLUSHED_BYTES: i64 = 48 << 20;

/// Fails unless the user may write from the plan's first key to its last. Writes nothing: members
/// check the permissions of both branches. `prefix` is for the message.
pub(crate) async fn permission(calls: &Calls, plan: &Plan, prefix: &[u8]) -> Result<(), Failure> {
    let Some((first, last)) = &plan.written_keys else { return Ok(()) };
    let range = Delete::range(first.clone(), [&last[..], &[0]].concat());
    let probe = Txn::new().otherwise().delete_range(range).into_request();
    let reply = calls.retry(async |client| client.txn(probe.clone()).await).await;
    reply.map(drop).map_err(|error| denied(&error, "readwrite", prefix))
}

/// Why the plan would exceed the quota of the database or of a prefix, if it would.
pub(crate) async fn lack_of_space(calls: &Calls, plan: &Plan) -> Result<Option<String>, Failure> {
    if plan.stored_bytes == 0 {
        return Ok(None);
    }
    let status = if_offered(calls.retry(async |client| client.status().await).await)?;
    let is_file_full = status.db_size_quota - status.db_size < UNFLUSHED_BYTES;
    let used = if is_file_full { status.db_size } else { status.db_size_in_use };
    let (needed, free) = (signed(plan.stored_bytes), status.db_size_quota - used);
    // etcd before 3.6 reports no quota.
    if status.db_size_quota > 0 && needed > free {
        return Ok(Some(format!(
            "the keys need about {}, and only {} of the quota are free. Raise --quota-backend-bytes, \
             or compact and defragment",
            size(needed),
            size(free.max(0))
        )));
    }
    // The member refuses a single transaction as a whole.
    if plan.size.is_one_transaction() {
        return Ok(None);
    }
    let limits = calls.retry(async |client| client.inspection().limits().await).await;
    for LimitUse { limit, used, .. } in if_offered(limits)?.limits {
        let (limit, mut used) = (limit.unwrap_or_default(), used.unwrap_or_default());
        let (allowed, before) = (limit.allowed.unwrap_or_default(), used);
        let mut steps = plan.steps.entries();
        while allowed.keys + allowed.bytes > 0
            && let Some(step) = steps.next()?
        {
            let is_put = matches!(step.action(), Action::Create | Action::Overwrite);
            if is_put && step.key.starts_with(&limit.prefix) {
                used.keys += i64::from(step.action() == Action::Create);
                let bytes = (step.key.len() + step.value.len()) as u64;
                used.bytes += signed(bytes) - signed(step.replaced_bytes);
            }
        }
        let exceeds = |before, after, allowed| allowed > 0 && after > before && after > allowed;
        if exceeds(before.keys, used.keys, allowed.keys)
            || exceeds(before.bytes, used.bytes, allowed.bytes)
        {
            return Ok(Some(format!(
                "the prefix '{}' would have {} keys of {}, which exceeds its limit; see `etcdctl limit list`",
                printable(&limit.prefix),
                used.keys,
                size(used.bytes)
            )));
        }
    }
    Ok(None)
}

/// An empty response if the member does not offer the call, or not to this user.
fn if_offered<T: Default>(reply: Result<T, Error>) -> Result<T, Failure> {
    match reply {
        Err(Error::Rpc(error))
            if [Code::Unimplemented, Code::PermissionDenied].contains(&error.code()) =>
        {
            Ok(T::default())
        }
        reply => reply.map_err(|error| failure::request(&error)),
    }
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
