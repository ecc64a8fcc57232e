//! [`Policy`]: the rules and thresholds that choose a [`Mode`]. Decision 009 has their measurements.

use std::time::Duration;

/// The thread that takes the turns, and what it may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The client thread, whose other connections wait for the sync.
    Inline,
    /// The client thread, until it would have to write the log itself.
    InlineProposal,
    /// The background thread, which also handles the peer messages.
    Background,
    CommitThread,
    /// The slow-disk thread, while another thread's write or apply is late.
    SlowDisk,
    /// A log thread, after its offloaded write.
    LogThread,
}

impl Mode {
    /// `has_to_write`: a write is due and is not offloaded. `is_blocked`: another thread is in a write or an apply.
    pub fn may_advance(self, has_to_write: bool, is_blocked: bool) -> bool {
        match self {
            Mode::InlineProposal | Mode::LogThread => !has_to_write,
            Mode::SlowDisk => is_blocked,
            Mode::Inline | Mode::Background | Mode::CommitThread => true,
        }
    }

    /// A long entry may take seconds, so a thread with connections must not apply it.
    pub fn applies_long_entries(self) -> bool {
        matches!(self, Mode::CommitThread | Mode::SlowDisk)
    }
}

/// A client thread that could take turns.
#[derive(Debug, Clone, Copy)]
pub struct Client {
    /// The calls on this thread that wait for an answer.
    pub waiting_calls: usize,
    /// Whether the member has leases. Their renewals must not wait for a disk that hangs.
    pub has_leases: bool,
}

/// The member's state that the policy depends on.
#[derive(Debug, Clone, Copy, Default)]
#[allow(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(crate) struct Situation {
    pub(crate) last_sync: Option<Duration>,
    /// Log threads run the writes, so turns do not wait for the disk.
    pub(crate) offloads: bool,
    pub(crate) is_sole_voter: bool,
    pub(crate) has_background: bool,
    /// The running write or apply is late.
    pub(crate) is_late: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct Policy {
    inline_calls_max: usize,
    /// The same limit for offloaded writes. The same load has more waiting calls then, since each takes longer.
    offloaded_calls_max: usize,
    /// Writes are offloaded while their syncs take at least this long.
    pub offload_from: Duration,
    inline_sync_below: Duration,
    background_sync_below: Duration,
    /// A write or an apply that takes this long is late. Both are local, so the distance between members does not matter.
    late_from: Duration,
    /// After this many consecutive turns the commit thread takes over. A put needs up to four.
    pub(crate) turns_max: usize,
}

impl Policy {
    pub const DEFAULT: Policy = Policy {
        inline_calls_max: 4,
        offloaded_calls_max: 32,
        offload_from: Duration::from_micros(1500),
        inline_sync_below: Duration::from_millis(1),
        background_sync_below: Duration::from_millis(2),
        late_from: Duration::from_millis(10),
        turns_max: 12,
    };

    /// For tests: a policy that prefers a thread whatever the speed of the disk. `None` for an unknown name.
    pub fn forcing(thread: &str) -> Option<Policy> {
        let (never, always, usual) = (Duration::ZERO, Duration::MAX, Policy::DEFAULT.late_from);
        let (inline_sync_below, background_sync_below, late_from) = match thread {
            "client" => (always, always, usual),
            "background" => (never, always, usual),
            "commit" => (never, never, usual),
            "slow_disk" => (never, never, Duration::ZERO),
            "log" => return Some(Policy { offload_from: Duration::ZERO, ..Policy::DEFAULT }),
            _ => return None,
        };
        Some(Policy {
            inline_sync_below,
            background_sync_below,
            late_from,
            offload_from: Duration::MAX,
            ..Policy::DEFAULT
        })
    }

    /// The mode for new work while the commit thread sleeps. `client` is the thread that has queued the work.
    #[inline]
    pub(crate) fn choose(&self, situation: Situation, client: Option<Client>) -> Mode {
        let syncs_below =
            |limit| situation.offloads || situation.last_sync.is_some_and(|took| took < limit);
        let client = client.filter(|_| syncs_below(self.inline_sync_below) && !situation.is_late);
        match client.and_then(|client| self.inline_mode(situation, client)) {
            Some(mode) => mode,
            None if !situation.has_background => Mode::CommitThread,
            None if situation.is_sole_voter && !situation.offloads => Mode::CommitThread,
            None if syncs_below(self.background_sync_below) => Mode::Background,
            None => Mode::CommitThread,
        }
    }

    /// The mode in which a client thread may take turns. With other voters it must not write: reads continue while a disk hangs.
    #[inline]
    pub(crate) fn inline_mode(&self, situation: Situation, client: Client) -> Option<Mode> {
        match (situation.is_sole_voter, client.has_leases) {
            _ if situation.offloads => {
                (client.waiting_calls <= self.offloaded_calls_max).then_some(Mode::InlineProposal)
            }
            _ if client.waiting_calls > self.inline_calls_max => None,
            (true, true) => None,
            (true, false) => Some(Mode::Inline),
            (false, _) => Some(Mode::InlineProposal),
        }
    }

    /// A sole voter can commit nothing during its own write, so it never needs the slow-disk thread.
    pub(crate) fn is_late(&self, situation: Situation, step_takes: Duration) -> bool {
        step_takes >= self.late_from && !situation.is_sole_voter
    }
}
