//! The environment of a replica: a server with threads, sockets and a disk, or a simulation.
//!
//! A replica decides what happens and in which order, and the environment carries it out. Required methods are actions;
//! provided methods are notifications.

use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_api::raftpb::{ConfState, Entry, Message};
use retcd_api::walpb;
use retcd_consensus::{Output, ReadState};
use retcd_state_machine::backend::{Batch, Failure};
use retcd_state_machine::{Applied, Response, StateMachine};
use retcd_storage::snapshot::SaveTimes;

use crate::disk_problems::DiskProblem;
use crate::requests::{Backlog, Proposal, Requests};

/// The answer to a request.
pub type Outcome = Result<Response, RpcError>;

/// Replaces the database by a received one, and has the state machine read it. It runs outside the
/// commit loop's lock. After an error the process must exit, and the next start recovers.
pub type Install = Box<dyn FnOnce(&mut StateMachine) -> Result<(), Failure> + Send>;

/// The operations needed by any thread that calls Raft.
pub trait Environment {
    /// Where the answer to a call goes.
    type ReplyTo: Copy + Ord;

    /// The member's monotonic clock, used for leases and deadlines.
    fn now(&self) -> Duration;

    /// Returns an ID that is unique across members and restarts.
    fn new_request_id(&mut self) -> u64;

    /// Sends messages to other members. Any may be lost.
    fn send(&mut self, messages: Vec<Message>);

    /// Schedules a turn of the commit loop.
    fn wake_commit_loop(&mut self);

    /// Another member has forwarded a proposal, which needs a turn like those of this member.
    fn proposal_forwarded(&mut self) {
        self.wake_commit_loop();
    }

    /// Schedules a call of [`Replica::begin_read_round`](crate::Replica::begin_read_round), in place of an earlier scheduled call.
    fn begin_read_round_at(&mut self, due: Duration);

    /// Answers reads whose read index is applied, or lease confirmations whose read index is known.
    fn answer_reads(&mut self, reads: Vec<Self::ReplyTo>);

    /// The member of `members` that has been connected longest; `None` if none is connected.
    fn longest_connected(&self, members: &[u64]) -> Option<u64>;

    /// The last measured round-trip time to a member that is connected.
    fn round_trip(&self, member: u64) -> Option<Duration>;

    /// A read index was requested with this context.
    fn read_index_requested(&mut self, _context: u64) {}

    /// A read index is requested again, because the last request got no response within `timeout`.
    fn read_index_overdue(&mut self, _context: u64, _timeout: Duration) {}

    fn read_index_answered(&mut self, _state: &ReadState) {}

    /// The leader has changed; 0 means none. `is_leader`: this member leads now.
    fn leader_changed(&mut self, _leader: u64, _is_leader: bool) {}

    /// The leadership is being transferred because of this member's disk.
    fn transfers_for_disk(&mut self, _problem: DiskProblem, _to: u64) {}

    /// The leadership goes to a member with a higher priority.
    fn transfers_for_priority(&mut self, _to: u64) {}
}

/// The additional operations that the commit loop needs.
pub trait CommitEnvironment: Environment {
    /// Moves all waiting requests into the empty vectors of `requests`. `backlog` describes the requests that the loop already
    /// holds.
    fn take_requests(&mut self, requests: &mut Requests<Self::ReplyTo>, backlog: Backlog);

    /// Keeps an answer until the next [`post`](Self::post).
    fn answer(&mut self, reply_to: Self::ReplyTo, outcome: Outcome);

    /// Sends the answers. `has_events`: the store has new revisions, for watchers.
    fn post(&mut self, has_events: bool);

    /// Whether watchers of this member wait for events.
    fn has_watchers(&self) -> bool;

    /// The log has all entries up to `index` durably. Later ones may be applied, but must not reach the database yet.
    fn set_logged_index(&mut self, index: u64);

    /// Schedules a flush of the applied state to the database.
    fn flush_soon(&mut self);

    /// Whether the WAL or the database lacks disk space. The apply must not wait for a flush then,
    /// since a later entry may be the compaction that frees the space.
    fn is_disk_full(&self) -> bool;

    /// Prepares the installation of the database that was received for this Raft snapshot.
    fn begin_install(&mut self, snapshot: &walpb::Snapshot) -> Install;

    /// Reports whether the log's disk is full. Called after each attempt to write Raft's output.
    fn set_log_full(&mut self, is_full: bool);

    /// The applied membership has changed.
    fn members_changed(&mut self, conf_state: &ConfState);

    /// A write was applied that exceeds the quota.
    fn quota_exceeded(&mut self) {}

    /// These requests go into the log together.
    fn proposed(&mut self, _proposals: &[Proposal<Self::ReplyTo>]) {}

    fn output_taken(&mut self, _output: &Output) {}

    /// `entries` are applied, with these results.
    fn applied(&mut self, _entries: &[Entry], _results: &[Applied], _took: Duration) {}

    /// A slice of entries is applied. `unwritten_bytes`: the memory of changes that the database lacks.
    fn slice_applied(&mut self, _took: Duration, _unwritten_bytes: usize) {}

    /// The first entry of a new leader is applied, which may be this member.
    fn term_began(&mut self) {}

    /// An entry is applied in which a member publishes its attributes.
    fn member_published(&mut self) {}

    fn log_written(&mut self, _write: LogWrite<'_>) {}

    /// A file of a Raft snapshot that another member has sent was saved.
    fn snapshot_saved(&mut self, _times: SaveTimes) {}

    /// A received database has replaced the state at index `applied`.
    fn installed(&mut self, _applied: u64, _snapshot: &walpb::Snapshot) {}
}

/// One write of the log.
#[derive(Debug, Clone, Copy)]
pub struct LogWrite<'a> {
    /// Entries that had to be synced.
    pub entries: &'a [Entry],
    /// The index of a received snapshot that precedes the entries.
    pub snapshot_index: Option<u64>,
    pub bytes: u64,
    pub took: Duration,
    /// The time spent in the sync; `None` if the write was not synced.
    pub sync_took: Option<Duration>,
    /// Another write was in flight when this write began.
    pub has_overlapped: bool,
    /// The next writes are [offloaded](crate::CommitLoop::offloads).
    pub has_slow_syncs: bool,
}

/// What the storage loop needs: the member's database.
pub trait DatabaseEnvironment {
    /// Whether the [log has](CommitEnvironment::set_logged_index) the entries up to `index`. May wait for its disk.
    fn is_logged(&mut self, index: u64) -> bool;

    /// Writes a batch atomically, and durably when this returns. Returns false and changes nothing if the disk is full.
    ///
    /// # Errors
    /// The content of the disk is unknown: the process must end.
    fn commit(&mut self, batch: &Batch) -> Result<bool, Failure>;

    /// The last committed state as a Raft snapshot; its index, term and members all belong to that state. `None` before the
    /// first commit, or while a resource shortage prevents reading it.
    ///
    /// # Errors
    /// As [`commit`](Self::commit).
    fn durable_snapshot(&mut self) -> Result<Option<retcd_api::raftpb::Snapshot>, Failure>;

    /// A Raft snapshot at `index` is about to be saved; the last one was at `last_index`.
    fn saves_snapshot(&mut self, _index: u64, _last_index: u64) {}

    /// The file of a Raft snapshot was saved: the commit loop has to write this record to the log.
    fn note_snapshot(&mut self, record: walpb::Snapshot, times: SaveTimes);
}
