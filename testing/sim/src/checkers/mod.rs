//! Checkers of the simulation, one file per property. They observe every step; the first violation ends a run.
//!
//! The simulation sees more than any client: each entry that a member applies, and each record that it writes. So the
//! complete history is known, whatever was compacted. At the end the results of clients and watchers are checked
//! against it, by the same checkers that are used for real processes (`retcd_checkers`).

mod agreement;
mod leases;
mod locks;
mod states;

use bytes::Bytes;
use retcd_api::raftpb::{ConfState, Entry};
use retcd_checkers::history::Record;
use retcd_checkers::{Trace, check_operations, check_watch};
use retcd_consensus::{Node, ReadState};
use retcd_state_machine::{Applied, Reader};

use self::agreement::Agreement;
use self::leases::Leases;
use self::locks::Locks;
use self::states::States;
use crate::disk;
use crate::member::Flags;
use crate::workload::locks::Log;

/// Descriptions of everything that was wrong.
pub(crate) type Violations = Vec<String>;

#[derive(Default)]
pub(crate) struct Checkers {
    /// Entries that a member has applied before its own log had them.
    pub(crate) applied_early: usize,
    pub(crate) overlapping_writes: usize,
    pub(crate) violations: Violations,
    pub(crate) agreement: Agreement,
    pub(crate) states: States,
    pub(crate) leases: Leases,
    pub(crate) locks: Locks,
}

impl Checkers {
    /// To be called when a member may have become leader.
    pub(crate) fn leads(&mut self, id: u64, node: &Node) {
        if node.is_leader() {
            self.agreement.leads(id, node.term(), &mut self.violations);
        }
    }

    pub(crate) fn read_began(&mut self, context: u64) {
        self.agreement.read_began(&Bytes::copy_from_slice(&context.to_be_bytes()));
    }

    pub(crate) fn read_answered(&mut self, state: &ReadState) {
        self.agreement.read_answered(&state.context, state.index, &mut self.violations);
    }

    /// A member with this durable log got these entries as committed.
    pub(crate) fn committed(&mut self, id: u64, entries: &[Entry], log: &disk::Log) {
        for entry in entries {
            self.applied_early += usize::from(!log.holds(entry));
            self.agreement.committed(id, entry, &mut self.violations);
        }
    }

    /// To be called soon after [`committed`](Self::committed), with the durable logs of all members.
    pub(crate) fn durable<'a>(&mut self, logs: impl Iterator<Item = (u64, &'a disk::Log)>) {
        if self.agreement.has_new_entries() {
            self.agreement.durable(&logs.collect::<Vec<_>>(), &mut self.violations);
        }
    }

    pub(crate) fn logs(&mut self, logs: &[(u64, &disk::Log)]) {
        agreement::match_logs(logs, &mut self.violations);
    }

    pub(crate) fn members(&mut self, index: u64, conf_state: &ConfState) {
        self.agreement.members(index, conf_state);
    }

    pub(crate) fn applied(&mut self, id: u64, applied: &Applied, now: u64) {
        if !applied.is_skipped {
            self.states.applied(id, applied, &mut self.violations);
            self.leases.applied(applied, now);
        }
    }

    /// Compares a member's state after a batch. `seen`: the last revision whose records were compared.
    pub(crate) fn state_reached(&mut self, id: u64, reader: &Reader, seen: i64) -> i64 {
        self.states.reached(id, reader, seen, &mut self.violations)
    }

    /// To be called after [`state_reached`](Self::state_reached).
    pub(crate) fn revision_reached(&mut self, now: u64) {
        self.locks.revision_reached(self.states.timeline.last(), now);
    }

    /// A member has opened a database: its own, or one from another member.
    pub(crate) fn opened(&mut self, id: u64, flags: Flags, reader: &Reader) {
        if !flags.is_arbiter() {
            self.states.keys_at(id, reader, reader.revision(), &mut self.violations);
        } else if reader.revision() > 1 || !reader.lessor().is_empty() {
            self.violations.push(format!("the arbiter {id} has keys or leases"));
        }
    }

    /// A client reads all keys as they were.
    pub(crate) fn read_at(&mut self, id: u64, reader: &Reader, revision: i64) {
        self.states.keys_at(id, reader, revision, &mut self.violations);
    }

    /// The leader's clock says that a lease is over; `request_id` is that of the proposal to revoke it.
    pub(crate) fn lease_expires(&mut self, request_id: u64, lease: i64, now: u64) {
        self.leases.expires(request_id, lease, now);
    }

    /// Everything is over.
    pub(crate) fn finish(&mut self, mut records: Vec<Record>, traces: &[Trace], mut locks: Log) {
        self.leases.finish(&mut self.violations);
        records.extend(self.leases.records());
        let timeline = &self.states.timeline;
        records.append(&mut self.locks.records);
        records.append(&mut locks.reads);
        self.locks.finish(locks, &self.leases, timeline, &mut self.violations);
        let operations = check_operations(&records, timeline);
        let watches = traces.iter().flat_map(|trace| check_watch(trace, timeline));
        self.violations
            .extend(operations.into_iter().chain(watches).map(|violation| violation.to_string()));
    }
}
