//! An upstream watch: the task that passes the events of the cluster on to the receivers of a range.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use retcd_api::etcdserverpb::WatchResponse;
use retcd_client::{Error, Subscription, Watch};
use tokio::sync::mpsc;

use super::Watches;
use super::range::{Command, KeyRange, Plan, Watched};
use crate::grpc_proxy::errors;
use crate::grpc_proxy::users::LIMIT_POLL;

/// The interval of progress requests during catch-up. The cluster responds only once the watch has caught up.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(1);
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
        let mut subscription = client.watch(request).await;
        let publish = |answer| watches.publish(&range, &watched, plan.id, answer);
        let separate_users = async {
            loop {
                tokio::time::sleep(LIMIT_POLL).await;
                watches.separate_users(&range, &watched, plan.id);
            }
        };
        let end = tokio::select! {
            end = follow(&mut subscription, &mut commands, plan.is_behind, publish) => end,
            never = separate_users => never,
        };
        let error = match end {
            End::Unneeded => return,
            End::NeedsLeader => None,
            End::Failed(error) => {
                let key = range.key.escape_ascii();
                tracing::debug!(%error, %key, "a watch at the cluster has ended");
                tokio::time::sleep(REFUSED_PAUSE).await;
                Some(errors::rpc(error))
            }
        };
        let compacted = subscription.compact_revision();
        match watches.resume(&range, &watched, plan.id, error.as_ref(), compacted) {
            Some(next) => plan = next,
            None => return,
        }
    }
}

enum End {
    Unneeded,
    /// A receiver has to be notified of a lost leader, and this watch does not report that.
    NeedsLeader,
    Failed(Error),
}

async fn follow(
    subscription: &mut Subscription,
    commands: &mut mpsc::UnboundedReceiver<Command>,
    mut is_behind: bool,
    publish: impl Fn(WatchResponse),
) -> End {
    if is_behind {
        subscription.request_progress();
    }
    loop {
        tokio::select! {
            answer = subscription.next_or_progress() => match answer {
                Ok(answer) => {
                    is_behind &= !answer.events.is_empty();
                    publish(answer);
                }
                Err(error) => return End::Failed(error),
            },
            command = commands.recv() => match command {
                None => return End::Unneeded,
                Some(Command::Leader) => return End::NeedsLeader,
                Some(Command::Progress) => subscription.request_progress(),
            },
            () = tokio::time::sleep(CATCH_UP_INTERVAL), if is_behind => subscription.request_progress(),
        }
    }
}
