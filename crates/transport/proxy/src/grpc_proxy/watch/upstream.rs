//! An upstream watch: the task that passes the events of the cluster on to the receivers of a range.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use retcd_client::{Error, RpcError, Watch};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::Watches;
use super::range::{Command, End, KeyRange, Plan, Watched};
use crate::grpc_proxy::errors;

/// How often a source that needs a progress notification asks for one.
const PROGRESS_POLL: Duration = Duration::from_secs(1);
/// The pause before a refused watch is retried.
const REFUSED_PAUSE: Duration = Duration::from_millis(100);

/// Runs until nobody needs the watch.
pub(super) async fn run(
    watches: Arc<Watches>,
    range: KeyRange,
    watched: Arc<Mutex<Watched>>,
    mut plan: Plan,
    mut commands: mpsc::UnboundedReceiver<Command>,
) {
    loop {
        let client = plan.user.watching(plan.needs_leader, plan.is_behind);
        let mut request = Watch::range(range.key.clone(), range.end.clone())
            .from_revision(plan.next)
            .progress_notify()
            .fragment();
        if plan.prev_kv {
            request = request.prev_kv();
        }
        let mut subscription = client.watch_after(request, &plan.header).with_reliable_progress();
        let mut ticks = interval(PROGRESS_POLL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let error = loop {
            tokio::select! {
                answer = subscription.next_or_progress() => match answer {
                    Ok(answer) => watches.publish(&range, &watched, plan.id, answer),
                    Err(error) => break Some(error),
                },
                command = commands.recv() => match command {
                    None => return,
                    Some(Command::Leader) => break None,
                    Some(Command::Progress) => subscription.request_progress(),
                },
                _ = ticks.tick() => {
                    if watched.lock().advance(plan.id, subscription.progress_revision()) {
                        subscription.request_progress();
                    }
                }
            }
        };
        watched.lock().advance(plan.id, subscription.progress_revision());
        let end = match error {
            None => End::Restart,
            Some(_) if subscription.was_restored() => {
                End::Restored(subscription.compact_revision())
            }
            Some(Error::Rpc(RpcError::Compacted)) => {
                End::Compacted(subscription.compact_revision())
            }
            Some(error) => {
                let key = range.key.escape_ascii();
                tracing::debug!(%error, %key, "a watch at the cluster has ended");
                End::Failed(errors::rpc(error))
            }
        };
        let Some(next) = watches.resume(&range, &watched, plan.id, &end) else { return };
        // Many expired tokens in a row must not delay the users behind them.
        if matches!(end, End::Failed(_)) && next.user.id() == plan.user.id() {
            sleep(REFUSED_PAUSE).await;
        }
        plan = next;
    }
}
