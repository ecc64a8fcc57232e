//! Reports in heartbeats and their responses, from which leader and followers learn which member has which data.

use std::collections::BTreeMap;

use crate::node::Node;

/// A follower lags if an entry is still unapplied this many election timeouts after the follower learned of its commit.
const LAG_TIMEOUTS: usize = 4;
/// The election timeouts over which the [`Pace`] is measured.
const PACE_TIMEOUTS: usize = 10;

/// A member's last report about its data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Report {
    /// The member's durable log matches up to this index, even if a new leader has not probed it yet.
    pub commit: u64,
    /// The first entry that an arbiter's log still has. `None` for other members.
    pub log_start: Option<u64>,
    pub is_damaged: bool,
    /// A disk of the member hangs or is full, so it should not lead.
    pub has_disk_problem: bool,
    /// The member has a snapshot that it has not applied yet, so it cannot lead.
    pub is_installing: bool,
}

/// How fast a lagging follower has applied entries lately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pace {
    /// The duration of the measurement.
    pub ticks: usize,
    /// The entries that this member has applied in that time.
    pub applied: u64,
    /// The entries that the leader has committed in that time.
    pub committed: u64,
    /// The committed entries that were unapplied at its end.
    pub behind: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// The first entry known to be in the WAL. Older entries may exist, but finding them needs a scan.
    log_start: u64,
    is_damaged: bool,
    has_disk_problem: bool,
    /// The highest commit index received from a leader.
    leaders_commit: u64,
    /// An earlier value of `leaders_commit`, and the number of ticks for which it has been unapplied.
    unapplied: (u64, usize),
    /// The applied index and `leaders_commit` when the measurement began, and the ticks since then.
    measuring: Option<(u64, u64, usize)>,
    pace: Option<Pace>,
    /// The last term whose leader has said that it reads [`Report::is_installing`].
    pub(crate) informed_term: u64,
    pub(crate) followers: BTreeMap<u64, Report>,
}

impl Reports {
    pub(crate) fn note_leaders_commit(&mut self, commit: u64) {
        self.leaders_commit = self.leaders_commit.max(commit);
    }
}

impl Node {
    /// Records that the WAL no longer has entries before `index`.
    pub fn note_log_start(&mut self, index: u64) {
        self.reports.log_start = self.reports.log_start.max(index);
    }

    /// Notes that this member's files are damaged, so that it no longer counts as a copy of the data.
    pub fn note_damage(&mut self) {
        self.reports.is_damaged = true;
    }

    /// Sets [`Report::has_disk_problem`] for this member.
    pub fn set_has_disk_problem(&mut self, has_disk_problem: bool) {
        self.reports.has_disk_problem = has_disk_problem;
    }

    /// The highest commit index that this member has seen. Its own log may end earlier.
    pub fn known_commit_index(&self) -> u64 {
        self.reports.leaders_commit.max(self.commit_index())
    }

    /// How many committed entries this follower has not applied, if it has been behind for several election timeouts.
    pub fn lag(&self) -> Option<u64> {
        let Reports { leaders_commit, unapplied: (_, ticks), .. } = self.reports;
        let is_late = ticks > LAG_TIMEOUTS * self.election_ticks;
        leaders_commit.checked_sub(self.applied_index()).filter(|count| is_late && *count > 0)
    }

    /// `None` unless this follower [lags](Self::lag), and has applied entries but no snapshot
    /// during a whole measurement.
    pub fn pace(&self) -> Option<Pace> {
        self.reports.pace.filter(|pace| pace.applied > 0 && self.lag().is_some())
    }

    pub(crate) fn report_of(&self, id: u64) -> Report {
        if id != self.id() {
            return self.reports.followers.get(&id).copied().unwrap_or_default();
        }
        Report {
            commit: self.logged_index(),
            log_start: self.is_arbiter().then_some(self.reports.log_start),
            is_damaged: self.reports.is_damaged || self.has_lost_entries(),
            has_disk_problem: self.reports.has_disk_problem,
            is_installing: self.is_restoring(),
        }
    }

    pub(crate) fn tick_lag(&mut self) {
        let (index, ticks) = self.reports.unapplied;
        let is_applied = self.applied_index() >= index;
        self.reports.unapplied =
            if is_applied { (self.reports.leaders_commit, 0) } else { (index, ticks + 1) };
        self.measure_pace();
    }

    fn measure_pace(&mut self) {
        let (applied, commit) = (self.applied_index(), self.reports.leaders_commit);
        if applied >= commit || self.is_restoring() || self.leader() == 0 {
            (self.reports.measuring, self.reports.pace) = (None, None);
            return;
        }
        let (applied_before, commit_before, ticks) =
            self.reports.measuring.get_or_insert((applied, commit, 0));
        if *ticks < PACE_TIMEOUTS * self.election_ticks {
            *ticks += 1;
            return;
        }
        self.reports.pace = Some(Pace {
            ticks: *ticks,
            applied: applied - *applied_before,
            committed: commit - *commit_before,
            behind: commit - applied,
        });
        self.reports.measuring = Some((applied, commit, 1));
    }
}
