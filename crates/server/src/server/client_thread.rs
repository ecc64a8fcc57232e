//! The tasks of a client thread besides its connections: answer delivery, the watch hub and inline commits.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use crate::node::committer::{self, Committer};
use crate::node::{self, Channels, Clients};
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
        tokio::spawn(node.failures.critical(deliver_answers(
            node.channels.clone(),
            node.clients.clone(),
            number,
        )));
        tokio::spawn(node.failures.critical(watch::run_hub()));
        tokio::spawn(node.failures.critical(committer::run_inline(committer.clone())));
        stop.cancelled().await;
        watch::end_streams();
        // The last answers of this thread still have to be delivered and sent.
        std::future::pending::<()>().await;
    };
    runtime.block_on(node.failures.halt().run_until_cancelled(end.run_until_cancelled(serve)));
}

/// Delivers the commit loop's answers to this runtime's calls, and times out late calls. Never returns.
pub(crate) async fn deliver_answers(channels: Arc<Channels>, clients: Arc<Clients>, runtime: u16) {
    let mailboxes = channels.mailboxes().clone();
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
                clients.forget_cancelled();
            }
            _ = sweep.tick() => clients.expire_waiting(),
        }
    }
}
