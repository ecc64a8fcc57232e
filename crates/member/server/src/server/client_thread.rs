//! The tasks of a client thread besides its connections: answer delivery, the watch hub and inline commits.
//!
//! The thread alternates between its runtime and its [disk jobs](crate::node::disk_jobs). While a
//! job hangs, a standby thread runs the runtime.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::node::committer::{self, Committer};
use crate::node::disk_jobs::DiskJobs;
use crate::node::mailbox::Mailbox;
use crate::node::{self, Node, ParkedRuntime};
use crate::services::Services;
use crate::services::watch::{self, LocalHub, ParkedHub};

/// How often the deadlines of calls that wait for an answer are checked.
const DEADLINE_SWEEP: Duration = Duration::from_millis(500);
/// The same while calls wait or a disk has a problem.
const BUSY_SWEEP: Duration = Duration::from_millis(100);

/// The part of a client thread that a standby thread needs.
#[derive(Default)]
pub(crate) struct ClientThread {
    jobs: Arc<DiskJobs>,
    runtime: ParkedRuntime<ParkedHub>,
    /// Counts how often the thread has left and entered its runtime: odd while it runs jobs.
    phase: AtomicU64,
    has_returned: Notify,
}

impl ClientThread {
    /// Alternates between the runtime and disk jobs until `serve` ends.
    fn run(&self, runtime: &Arc<Runtime>, number: u16, mailbox: &Mailbox, serve: impl Future) {
        self.jobs.register();
        let mut serve = pin!(serve);
        while runtime.block_on(async {
            tokio::select! {
                biased;
                _ = &mut serve => false,
                () = self.jobs.next() => {
                    // From outside the runtime, waking a task costs two system calls.
                    mailbox.schedule_delivery();
                    true
                }
            }
        }) {
            self.runtime.during(runtime, number, || {
                self.phase.fetch_add(1, Ordering::SeqCst);
                self.jobs.run_slice();
                self.phase.fetch_add(1, Ordering::SeqCst);
                self.has_returned.notify_one();
            });
        }
        self.jobs.give_back();
    }

    /// Runs the runtime until the client thread has left `phase`. That thread waits for this call.
    fn stand_in(&self, phase: u64) {
        self.runtime.run_until(async {
            self.jobs.give_back();
            while self.phase.load(Ordering::SeqCst) == phase {
                self.has_returned.notified().await;
            }
        });
    }
}

/// Starts a standby thread for each client thread whose jobs take longer than `interval`. Runs
/// until it is dropped.
pub(crate) async fn supervise(threads: Arc<[ClientThread]>, interval: Duration) {
    // For each thread: its phase at the last check, and the last phase that got a standby thread.
    let mut phases = vec![(0, 0); threads.len()];
    let mut interval = tokio::time::interval(interval);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    loop {
        interval.tick().await;
        for (number, (seen, replaced)) in phases.iter_mut().enumerate() {
            let phase = threads[number].phase.load(Ordering::SeqCst);
            if std::mem::replace(seen, phase) == phase && phase % 2 == 1 && *replaced != phase {
                let threads = threads.clone();
                let standby = std::thread::Builder::new().name(format!("standby-{number}"));
                // If no thread can be started, the next check tries again.
                if standby.spawn(move || threads[number].stand_in(phase)).is_ok() {
                    *replaced = phase;
                }
            }
        }
    }
}

/// Runs the thread with this number until `end`, or until the member halts. `stop` ends the streams of its clients.
pub(crate) fn run(
    services: &Arc<Services>,
    committer: &Arc<Committer>,
    thread: &ClientThread,
    number: u16,
    runtime: &Arc<Runtime>,
    stop: &CancellationToken,
    end: &CancellationToken,
) {
    node::enter_runtime(number);
    LocalHub::install(services, number);
    let node = &services.node;
    let serve = async {
        tokio::spawn(node.failures.critical(deliver_answers(node.clone(), number)));
        tokio::spawn(node.failures.critical(watch::run_hub()));
        tokio::spawn(node.failures.critical(watch::load_history(node.disk_reads.clone())));
        tokio::spawn(node.failures.critical(committer::run_inline(committer.clone())));
        stop.cancelled().await;
        watch::end_streams();
        // The last answers of this thread still have to be delivered and sent.
        std::future::pending::<()>().await;
    };
    thread.run(
        runtime,
        number,
        &node.channels.mailboxes()[usize::from(number)],
        node.failures.halt().run_until_cancelled(end.run_until_cancelled(serve)),
    );
}

/// Delivers the commit loop's answers to this runtime's calls, and times out late calls. Never returns.
pub(crate) async fn deliver_answers(node: Node, runtime: u16) {
    let Node { channels, clients, replica, database, status, .. } = &node;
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
            _ = sweep.tick() => {
                let lacks_space = database.lacks_space_for_entries() && status.is_follower();
                clients.expire_waiting(lacks_space || status.is_blocked());
                status.check_leader();
                watch::sweep(lacks_space);
                if node::mailbox::waiting() > 0 || replica.disk_problem().is_some() {
                    sweep.reset_after(BUSY_SWEEP);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::disk_jobs;

    #[tokio::test]
    async fn a_job_that_hangs_blocks_neither_tasks_nor_later_jobs() {
        let threads: Arc<[ClientThread]> = Arc::new([ClientThread::default()]);
        tokio::spawn(supervise(threads.clone(), Duration::from_millis(1)));
        let calls = async {
            let (resume, disk) = std::sync::mpsc::channel();
            let hung = disk_jobs::run(move || disk.recv_timeout(Duration::from_secs(60)));
            let later = async {
                assert!(disk_jobs::run(|| ()).await.is_err(), "a queued job is given back");
                resume.send(()).unwrap();
            };
            let (hung, ()) = tokio::join!(biased; hung, later);
            // The supervisor may also come before the first job has begun.
            hung.unwrap_or_else(|job| job()).unwrap();
        };
        let client_thread = move || {
            let runtime = Arc::new(retcd_ports::runtime::new().unwrap());
            threads[0].run(&runtime, 0, &Mailbox::default(), async {
                tokio::spawn(calls).await.unwrap();
            });
        };
        tokio::task::spawn_blocking(client_thread).await.unwrap();
    }

    #[test]
    fn tasks_run_between_slow_jobs() {
        const JOBS: u64 = 50;
        let done = Arc::new(AtomicU64::new(0));
        let calls = async move {
            let jobs = (0..JOBS).map(|_| {
                let done = done.clone();
                disk_jobs::run(move || {
                    std::thread::sleep(Duration::from_millis(2));
                    done.fetch_add(1, Ordering::SeqCst);
                })
            });
            let observer = async {
                while done.load(Ordering::SeqCst) == 0 {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                assert!(done.load(Ordering::SeqCst) < JOBS, "a timer has waited for all jobs");
            };
            tokio::join!(biased; futures_util::future::join_all(jobs), observer);
        };
        let runtime = Arc::new(retcd_ports::runtime::new().unwrap());
        ClientThread::default().run(&runtime, 0, &Mailbox::default(), async {
            tokio::spawn(calls).await.unwrap();
        });
    }
}
