//! The tasks of a client thread besides its connections: answer delivery, the watch hub and inline commits.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use crate::node::committer::Committer;
use crate::node::{self, NodeHandle, inline_commit};
use crate::services::Services;
use crate::services::watch::{self, LocalHub};

/// How often the deadlines of calls that wait for an answer are checked.
const DEADLINE_SWEEP: Duration = Duration::from_millis(500);

/// Runs the thread with this number until `end`, or until the member halts. `stop` ends the streams of its clients.
pub(crate) fn run(
    services: &Arc<Services>,
    committer: &Arc<Committer>,
    number: u16,
    runtime: &Runtime,
    stop: &CancellationToken,
    end: &CancellationToken,
) {
    node::enter_runtime(number);
    LocalHub::install(services, number);
    let node = &services.node;
    let serve = async {
        tokio::spawn(node.critical(deliver_answers(node.clone(), number)));
        tokio::spawn(node.critical(watch::run_hub()));
        tokio::spawn(node.critical(inline_commit::run(committer.clone())));
        stop.cancelled().await;
        watch::end_streams();
        // The last answers of this thread still have to be delivered and sent.
        std::future::pending::<()>().await;
    };
    runtime.block_on(node.halt().run_until_cancelled(end.run_until_cancelled(serve)));
}

/// Delivers the commit loop's answers to this runtime's calls, and times out late calls. Never returns.
pub(crate) async fn deliver_answers(node: NodeHandle, runtime: u16) {
    let mailboxes = node.mailboxes().clone();
    let mailbox = &mailboxes[usize::from(runtime)];
    let mut scratch = Vec::new();
    let mut sweep = tokio::time::interval(DEADLINE_SWEEP);
    loop {
        tokio::select! {
            biased;
            delivery = std::future::poll_fn(|context| mailbox.poll_deliver(context, &mut scratch)) => {
                if delivery.has_events {
                    watch::deliver_events(&delivery.reads);
                }
                node.forget_cancelled();
            }
            _ = sweep.tick() => node.expire_waiting(),
        }
    }
}
