//! The simulation's implementations of the environment traits of `retcd_replica`.

use std::time::Duration;

use retcd_api::error::{Code, RpcError};
use retcd_api::raftpb::{ConfState, Entry, Message, Snapshot, SnapshotMetadata};
use retcd_api::walpb;
use retcd_consensus::{Output, ReadState};
use retcd_replica::{
    Backlog, CommitEnvironment, DatabaseEnvironment, DiskProblem, Install, LogWrite, Outcome,
    Requests,
};
use retcd_state_machine::backend::{Batch, Failure};
use retcd_state_machine::{Applied, Reader, Response};
use retcd_storage::snapshot::SaveTimes;

use super::{HungDisk, Local};
use crate::disk::{Disk, durable_state};
use crate::environment::{ELECTION_STEPS, Environment, Reply, clock};
use crate::network::one_way_steps;

/// What surrounds the commit path of one member in one step.
pub(crate) struct Around<'a> {
    pub(super) local: &'a mut Local,
    pub(super) reader: &'a Reader,
    pub(super) disk: &'a mut Disk,
    pub(super) environment: &'a mut Environment,
}

impl Around<'_> {
    pub(crate) fn is_log_full(&self) -> bool {
        self.local.is_log_full
    }

    /// The problem that the server's storage thread would report.
    pub(crate) fn disk_problem(&self) -> Option<DiskProblem> {
        let hangs = self.local.hung_disk == Some(HungDisk::Database);
        self.is_log_full()
            .then_some(DiskProblem::Full)
            .or_else(|| hangs.then_some(DiskProblem::DatabaseStalls))
    }
}

impl retcd_replica::Environment for Around<'_> {
    type ReplyTo = u64;

    fn now(&self) -> Duration {
        self.local.clock(self.environment.now)
    }

    fn new_request_id(&mut self) -> u64 {
        self.local.new_id()
    }

    fn send(&mut self, messages: Vec<Message>) {
        if let Some(recorder) = &mut self.environment.recorder {
            recorder.sent(&messages);
        }
        self.environment.outbox.extend(messages);
    }

    /// It takes a turn in every step anyway.
    fn wake_commit_loop(&mut self) {}

    fn begin_read_round_at(&mut self, due: Duration) {
        self.local.read_round_at = Some(due);
    }

    fn answer_reads(&mut self, reads: Vec<u64>) {
        for call in reads {
            if !self.local.renewals.confirm(call)
                && self.local.calls.answer(call, Ok(Response::default())).is_some()
            {
                self.environment.reply(call, Reply::ReadReady);
            }
        }
    }

    fn longest_connected(&self, members: &[u64]) -> Option<u64> {
        members.first().copied()
    }

    fn round_trip(&self, member: u64) -> Option<Duration> {
        let one_way = one_way_steps(self.environment.plan.round_trip_ms);
        (member != self.local.id).then(|| clock(one_way.start + one_way.end))
    }

    fn transfers_for_priority(&mut self, to: u64) {
        self.environment.newcomers.transfers += 1;
        let led = self.environment.now - self.local.led.1;
        if led < 4 * ELECTION_STEPS {
            let text = format!("{} hands over to {to} after only {led} steps", self.local.id);
            self.environment.checkers.violations.push(text);
        }
    }

    fn read_index_requested(&mut self, context: u64) {
        self.environment.checkers.read_began(context);
    }

    fn read_index_answered(&mut self, state: &ReadState) {
        self.environment.checkers.read_answered(state);
    }
}

impl CommitEnvironment for Around<'_> {
    fn take_requests(&mut self, requests: &mut Requests<u64>, _: Backlog) {
        std::mem::swap(requests, &mut self.local.requests);
    }

    fn answer(&mut self, call: u64, outcome: Outcome) {
        let Some(outcome) = self.local.calls.answer(call, outcome) else { return };
        let reply = match outcome {
            Ok(response) => Reply::Applied(response),
            // These say nothing about whether the request takes effect.
            Err(
                RpcError::ProposalDropped | RpcError::TimeoutDueToLeaderFail | RpcError::NoLeader,
            ) => Reply::Unknown,
            // The member's own state is the reason, not that of the cluster.
            Err(error) if error.code() == Code::ResourceExhausted => {
                Reply::Failed(error.message().to_owned())
            }
            Err(error) => Reply::Refused(error.message().to_owned()),
        };
        self.local.replies.push((call, reply));
    }

    fn post(&mut self, _: bool) {
        self.environment.replies.append(&mut self.local.replies);
    }

    fn has_watchers(&self) -> bool {
        self.local.calls.has_watchers()
    }

    fn set_logged_index(&mut self, index: u64) {
        self.local.logged_index = index;
    }

    fn flush_soon(&mut self) {}

    fn is_disk_full(&self) -> bool {
        self.local.is_log_full
    }

    fn begin_install(&mut self, snapshot: &walpb::Snapshot) -> Install {
        self.local.is_installing = true;
        let database = self.disk.install(snapshot.index);
        Box::new(|machine| machine.install(database))
    }

    fn installed(&mut self, _: u64, snapshot: &walpb::Snapshot) {
        let index = snapshot.index;
        (self.local.is_installing, self.local.installed) = (false, Some(index));
        self.local.seen_revision = self.reader.revision();
        self.environment.checkers.opened(self.local.id, self.local.flags, self.reader);
        self.environment.trace(format_args!("{} installs the snapshot at {index}", self.local.id));
    }

    fn set_log_full(&mut self, is_full: bool) {
        self.local.is_log_full = is_full;
    }

    fn members_changed(&mut self, conf_state: &ConfState) {
        self.environment.checkers.members(self.reader.applied_index(), conf_state);
        let members = self.reader.members();
        self.environment.known.extend(members.iter().map(|member| member.id));
        self.local.removed = self.reader.removed_members().into_iter().collect();
        self.local.is_removed |= self.local.removed.contains(&self.local.id);
    }

    fn output_taken(&mut self, output: &Output) {
        self.environment.trace_output(self.local.id, output);
        self.disk.durable.write(&output.persist.entries);
    }

    fn applied(&mut self, entries: &[Entry], results: &[Applied], _: Duration) {
        let Around { local, reader, environment, disk, .. } = self;
        environment.checkers.committed(local.id, entries, &disk.durable);
        if local.flags.is_arbiter() {
            return environment.checkers.opened(local.id, local.flags, reader);
        }
        if let Some(recorder) = &mut environment.recorder {
            recorder.applied(local.id, entries, results);
        }
        for result in results {
            environment.checkers.applied(local.id, result, environment.now);
        }
        local.seen_revision =
            environment.checkers.state_reached(local.id, reader, local.seen_revision);
        environment.checkers.revision_reached(environment.now);
    }

    fn log_written(&mut self, write: LogWrite<'_>) {
        self.environment.checkers.overlapping_writes += usize::from(write.has_overlapped);
        if write.sync_took.is_some() {
            if let Some(index) = write.snapshot_index {
                self.disk.durable.replace(index);
            }
            self.disk.durable.add(write.entries);
        }
    }
}

/// The member's database, for the storage thread.
pub(super) struct Database<'a> {
    pub(super) disk: &'a mut Disk,
    pub(super) local: &'a mut Local,
}

impl DatabaseEnvironment for Database<'_> {
    fn is_logged(&mut self, index: u64) -> bool {
        index <= self.local.logged_index
    }

    fn commit(&mut self, batch: &Batch) -> Result<bool, Failure> {
        self.disk.commit(batch)
    }

    fn durable_snapshot(&mut self) -> Result<Option<Snapshot>, Failure> {
        let metadata = durable_state(&self.disk.database()).map(|state| SnapshotMetadata {
            conf_state: Some(state.conf_state),
            index: state.index,
            term: state.term,
        });
        Ok(metadata.map(|metadata| Snapshot { metadata: Some(metadata), ..Snapshot::default() }))
    }

    fn note_snapshot(&mut self, record: walpb::Snapshot, _: SaveTimes) {
        self.local.saved.push(record);
    }
}
