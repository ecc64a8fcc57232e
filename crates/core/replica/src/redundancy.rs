//! [`Redundancy`]: the leader's answer to "can the others go on without this member, with all data?".
//!
//! A connection proves little. A member that answers may still be receiving a database, or have damaged files, and an arbiter has
//! only the newest entries. So the leader judges by each voter's progress, and by the first entry of the arbiter's log:
//!
//! ```text
//!  log       1 ········································· commit
//!  leader    ███████████████████████████████████████████   caught up
//!  arbiter                     █████████████████████████   caught up, but no copy of the data
//!  member    █████████████████████████                     lags; the arbiter has the rest
//!  member    ██████████                                    lags; only the leader has the rest
//! ```
//!
//! Removals, the withdrawal of a damaged member, health checks, the status and the metrics all use this one answer.

use retcd_mutants::{Mutant, is_on};
use serde::{Deserialize, Serialize};

/// The voters as their leader sees them. Members without a vote cannot take over, so they do not count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redundancy {
    pub voters: Vec<Voter>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter {
    pub id: u64,
    pub is_arbiter: bool,
    pub is_damaged: bool,
    pub progress: Progress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Progress {
    /// The voter does not respond, so its disk may be lost.
    Missing,
    /// The voter lacks entries that only members with keys have.
    Lagging,
    /// The voter lacks only entries that this arbiter has.
    CoveredBy(u64),
    /// The voter has everything that was committed two election timeouts ago.
    CaughtUp,
}

/// Why the others cannot go on without a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Shortfall {
    #[error("no other voter has all data")]
    LastCopy,
    #[error("too few other voters are caught up to form a quorum")]
    NoQuorum,
}

impl Voter {
    /// Whether the voter responds, is caught up, and has intact files.
    pub fn is_healthy(&self) -> bool {
        self.progress == Progress::CaughtUp && !self.is_damaged
    }

    fn is_intact_member(&self) -> bool {
        !self.is_arbiter && !self.is_damaged
    }
}

impl Redundancy {
    /// How many voters have all data, alone or with an arbiter's log.
    pub fn copies(&self) -> usize {
        let holders = self.voters.iter().filter(|voter| voter.is_intact_member());
        holders.filter(|voter| is_usable(voter, &self.voters)).count()
    }

    /// Whether the cluster is meant to have several copies of the data, and has one at most.
    pub fn lacks_second_copy(&self) -> bool {
        self.voters.iter().filter(|voter| !voter.is_arbiter).count() > 1 && self.copies() < 2
    }

    /// Whether enough voters are caught up to commit a write.
    pub fn commits(&self) -> bool {
        let caught_up = self.voters.iter().filter(|voter| voter.progress == Progress::CaughtUp);
        caught_up.count() > self.voters.len() / 2
    }

    /// Checks that the other voters keep a quorum and all data if member `id` stops.
    ///
    /// Damaged members stop by themselves, in the order of their IDs. A damaged member therefore counts as remaining only for a
    /// damaged member with a lower ID.
    ///
    /// # Errors
    /// What the others would lack.
    pub fn check_stop(&self, id: u64) -> Result<(), Shortfall> {
        let is_damaged = self.voters.iter().any(|voter| voter.id == id && voter.is_damaged);
        let stays =
            |voter: &Voter| voter.id != id && (!voter.is_damaged || is_damaged && id < voter.id);
        check(&self.voters.iter().copied().filter(stays).collect::<Vec<_>>(), self.voters.len())
    }

    /// Checks that a quorum and all data remain if member `id` is removed. Removal is permanent, so an arbiter's log does not count.
    ///
    /// # Errors
    /// What the others would lack.
    pub fn check_removal(&self, id: u64) -> Result<(), Shortfall> {
        let mut rest = self.voters.clone();
        rest.retain(|voter| voter.id != id);
        let size = rest.len();
        let is_covered = |voter: &Voter| matches!(voter.progress, Progress::CoveredBy(_));
        rest.retain(|voter| !is_covered(voter) || is_on(Mutant::CountConnections));
        check(&rest, size)
    }

    /// Whether the cluster depends on this member now.
    pub fn needs(&self, voter: &Voter) -> bool {
        is_usable(voter, &self.voters) && self.check_stop(voter.id).is_err()
    }

    /// Marks members as missing at once. Raft needs up to two election timeouts to notice a closed connection.
    pub fn set_missing(&mut self, is_missing: impl Fn(u64) -> bool) {
        for voter in self.voters.iter_mut().filter(|voter| is_missing(voter.id)) {
            voter.progress = Progress::Missing;
        }
    }
}

/// Checks that these voters can run a cluster of `size` voters.
fn check(voters: &[Voter], size: usize) -> Result<(), Shortfall> {
    let usable = || voters.iter().filter(|voter| is_usable(voter, voters));
    if !usable().any(Voter::is_intact_member) {
        return Err(Shortfall::LastCopy);
    }
    if usable().count() > size / 2 { Ok(()) } else { Err(Shortfall::NoQuorum) }
}

/// Whether a voter is caught up, or can catch up with the help of an arbiter among `voters`.
fn is_usable(voter: &Voter, voters: &[Voter]) -> bool {
    match voter.progress {
        Progress::Missing => false,
        Progress::Lagging => is_on(Mutant::CountConnections),
        Progress::CoveredBy(arbiter) => voters.iter().any(|it| it.id == arbiter && it.is_healthy()),
        Progress::CaughtUp => true,
    }
}

#[cfg(test)]
mod tests {
    use super::Shortfall::{LastCopy, NoQuorum};
    use super::*;

    /// One word per voter, with IDs from 1. `+` is caught up, `~` covered by the last voter, `-` lagging, `?` missing; a further
    /// `a` makes it an arbiter, and `!` damaged.
    fn cluster(words: &str) -> Redundancy {
        let last = words.split(' ').count() as u64;
        let voter = |(id, word): (u64, &str)| Voter {
            id,
            is_arbiter: word.contains('a'),
            is_damaged: word.contains('!'),
            progress: match &word[..1] {
                "+" => Progress::CaughtUp,
                "~" => Progress::CoveredBy(last),
                "-" => Progress::Lagging,
                _ => Progress::Missing,
            },
        };
        Redundancy { voters: (1..).zip(words.split(' ')).map(voter).collect() }
    }

    #[test]
    fn the_first_voter_may_go_only_if_the_others_have_a_quorum_and_all_data() {
        for (words, stop, removal, copies) in [
            ("+ + +", Ok(()), Ok(()), 3),
            ("+ + -", Err(NoQuorum), Err(NoQuorum), 2),
            ("? + +", Ok(()), Ok(()), 2),
            ("+ +", Err(NoQuorum), Ok(()), 2),
            ("+ + +a", Ok(()), Ok(()), 2),
            ("+ + ?a", Err(NoQuorum), Err(NoQuorum), 2),
            ("+ ~ +a", Ok(()), Err(LastCopy), 2),
            ("+ ~ ?a", Err(LastCopy), Err(LastCopy), 1),
            ("+ - +a", Err(LastCopy), Err(LastCopy), 1),
            ("+ ? +a", Err(LastCopy), Err(LastCopy), 1),
            ("+ +! +a", Err(LastCopy), Err(LastCopy), 1),
            ("+! - +a", Err(LastCopy), Err(LastCopy), 0),
            ("? +! +", Err(NoQuorum), Ok(()), 1),
            ("+ + + + ?", Ok(()), Ok(()), 4),
        ] {
            let cluster = cluster(words);
            let found = (cluster.check_stop(1), cluster.check_removal(1), cluster.copies());
            assert_eq!(found, (stop, removal, copies), "{words}");
        }
    }

    #[test]
    fn two_damaged_members_of_three_do_not_stop_together() {
        let cluster = cluster("+! + +!");
        assert_eq!([1, 3].map(|id| cluster.check_stop(id)), [Ok(()), Err(NoQuorum)]);
    }

    #[test]
    fn a_cluster_with_one_member_with_keys_lacks_no_copy() {
        let lacks = ["+", "+ +a", "+ ? +a"].map(|words| cluster(words).lacks_second_copy());
        assert_eq!(lacks, [false, false, true]);
    }
}
