//! The part of the [`ServerEnvironment`] that only the commit loop uses: requests, answers, and the
//! metrics and logs of writes.

use std::borrow::Borrow;
use std::time::Duration;

use retcd_api::raftpb::{ConfState, Entry};
use retcd_api::walpb;
use retcd_backup::writer;
use retcd_config::logging;
use retcd_failpoints::hit;
use retcd_http_server::memory_budget::Use;
use retcd_replica::{Backlog, CommitEnvironment, Install, LogWrite, Outcome, Proposal, Requests};
use retcd_state_machine::Applied;
use retcd_storage::snapshot::SaveTimes;
use retcd_telemetry::metrics::{Hop, request_id};

use super::channels::Channels;
use super::environment::ServerEnvironment;
use super::handle::Node;
use super::local_member::LocalMember;
use super::mailbox::{Mailbox, ReplyTo};

/// A sync that takes longer is logged.
const SYNC_WARNING: Duration = Duration::from_secs(1);

impl Borrow<Channels> for Node {
    fn borrow(&self) -> &Channels {
        &self.channels
    }
}

impl ServerEnvironment<Node> {
    pub(super) fn of_commit_loop(node: Node) -> Self {
        let answers = node.channels.mailboxes.iter().map(|_| Vec::new()).collect();
        ServerEnvironment { node, answers }
    }

    fn audit_state(&self) {
        if let Some(log) = self.node.local.access_log() {
            log.note_state(&self.node.reader);
        }
    }
}

impl CommitEnvironment for ServerEnvironment<Node> {
    fn take_requests(&mut self, requests: &mut Requests<ReplyTo>, backlog: Backlog) {
        self.node
            .channels
            .scheduler()
            .take(|queue| queue.take(requests, backlog, self.node.local.memory()));
    }

    fn answer(&mut self, reply_to: ReplyTo, outcome: Outcome) {
        self.answers[usize::from(reply_to.runtime)].push((reply_to, outcome));
    }

    fn post(&mut self, has_events: bool) {
        let Node { channels, reader, .. } = &self.node;
        if has_events {
            for thread in channels.router.route(&reader.in_memory()) {
                channels.mailboxes[thread].post(&mut self.answers[thread], true);
            }
        }
        for (mailbox, answers) in channels.mailboxes.iter().zip(&mut self.answers) {
            mailbox.post(answers, false);
        }
    }

    fn has_watchers(&self) -> bool {
        self.node.channels.mailboxes.iter().any(Mailbox::has_watchers)
    }

    fn set_logged_index(&mut self, index: u64) {
        self.node.database.storage().set_logged_index(index);
    }

    fn flush_soon(&mut self) {
        self.node.database.storage().flush_soon();
    }

    fn is_disk_full(&self) -> bool {
        let space = self.node.database.storage().disk_space();
        space.is_log_full() || space.is_database_short()
    }

    fn begin_install(&mut self, snapshot: &walpb::Snapshot) -> Install {
        log_install("applying snapshot", self.node.reader.applied_index(), snapshot);
        let (database, index) = (self.node.database.clone(), snapshot.index);
        Box::new(move |machine| {
            hit("applyBeforeOpenSnapshot");
            *database.base_revision.lock() = None;
            database.storage().install(index, |backend| {
                tracing::info!("applySnapshot: opened snapshot backend");
                hit("applyAfterOpenSnapshot");
                backend.skim(|| machine.install(backend.clone()))
            })?;
            *database.base_revision.lock() = Some(machine.reader().revision());
            Ok(())
        })
    }

    fn set_log_full(&mut self, is_full: bool) {
        if !self.node.database.storage().disk_space().set_log_full(is_full) {
            return;
        }
        if is_full {
            tracing::warn!("the log's disk is full, waiting for free space");
        } else {
            tracing::info!("the log has free space again, resuming");
        }
    }

    fn members_changed(&mut self, _: &ConfState) {
        self.node.channels.scheduler().set_sole_voter(self.node.status.is_sole_voter());
        self.node.membership.members_changed();
    }

    fn quota_exceeded(&mut self) {
        self.node.proposer.raise_no_space_alarm_detached();
    }

    /// Records the batch size, and how long the first request has waited.
    fn proposed(&mut self, proposals: &[Proposal<ReplyTo>]) {
        let LocalMember { metrics, settings, .. } = &*self.node.local;
        #[expect(clippy::cast_precision_loss, reason = "a queue has a bound")]
        metrics.commit_batch_requests.observe(proposals.len() as f64);
        if let Some(waiter) = proposals.iter().find_map(|proposal| proposal.waiter) {
            let pushed = waiter.deadline.saturating_sub(settings.request_timeout);
            let took = self.node.local.now().saturating_sub(pushed);
            metrics.hop_took(Hop::Queue, took);
            metrics.timeline.record(Hop::Queue, took, proposals.iter().map(|proposal| proposal.id));
        }
    }

    fn applied(&mut self, entries: &[Entry], results: &[Applied], took: Duration) {
        let Node { local, database, backup, reader, .. } = &self.node;
        let (metrics, storage) = (local.metrics(), database.storage());
        if let Some(backup) = backup {
            backup.push(entries, reader.revision(), writer::now_ms());
        }
        self.audit_state();
        let new = entries.iter().zip(results).filter(|(_, result)| !result.is_skipped);
        metrics.entries_applied(new.map(|(entry, result)| (entry, result.outcome.is_ok())), took);
        metrics.timeline.record(Hop::Apply, took, results.iter().map(|result| result.request_id));
        storage.applied(entries.last().map_or(0, |entry| entry.index));
    }

    fn slice_applied(&mut self, took: Duration, unwritten_bytes: usize) {
        let LocalMember { metrics, settings, .. } = &*self.node.local;
        settings.memory.set(Use::Unwritten, unwritten_bytes);
        if took > settings.apply_warning {
            metrics.server_slow_apply_total.increment();
            tracing::warn!(
                took = %logging::took(took),
                expected_duration = %logging::took(settings.apply_warning),
                "apply request took too long"
            );
        }
    }

    fn term_began(&mut self) {
        self.node.status.term_began.notify_one();
    }

    fn member_published(&mut self) {
        self.node.membership.note_publication();
    }

    fn log_written(&mut self, write: LogWrite<'_>) {
        let LogWrite { entries, bytes, took, sync_took, .. } = write;
        let metrics = self.node.local.metrics();
        metrics.disk_wal_write_bytes_total.add_count(bytes);
        let write_took = took.saturating_sub(sync_took.unwrap_or_default());
        metrics.disk_wal_write_duration_seconds.observe_duration(write_took);
        metrics.hop_took(Hop::Log, took);
        metrics.timeline.record(Hop::Log, took, entries.iter().map(request_id));
        let Some(took) = sync_took else { return };
        self.node.channels.scheduler().set_last_sync(took, write.has_slow_syncs);
        if write.has_overlapped {
            metrics.disk_wal_overlapping_syncs_total.increment();
        }
        metrics.disk_wal_fsync_duration_seconds.observe_duration(took);
        if took > SYNC_WARNING {
            tracing::warn!(took = %logging::took(took), expected_duration = %logging::took(SYNC_WARNING), "slow fdatasync");
        }
    }

    fn snapshot_saved(&mut self, times: SaveTimes) {
        self.node.local.metrics.snapshot_saved(times.encode, times.sync, times.total);
    }

    fn installed(&mut self, applied: u64, snapshot: &walpb::Snapshot) {
        log_install("applied snapshot", applied, snapshot);
        self.audit_state();
        self.node.status.database_installed.notify_waiters();
        self.node.membership.note_publication();
    }
}

fn log_install(message: &str, applied: u64, snapshot: &walpb::Snapshot) {
    tracing::info!(
        current_applied_index = applied,
        incoming_leader_snapshot_index = snapshot.index,
        incoming_leader_snapshot_term = snapshot.term,
        "{message}"
    );
}
