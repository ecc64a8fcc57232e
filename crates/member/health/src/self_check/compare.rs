//! One comparison of a member's data with that of each full voter.
//!
//! A difference must be proof that one of the two members has diverged. Lag is ruled out by read
//! barriers: a voter passes one before it hashes, so it has applied all that this member had hashed,
//! and this member passes one at the end, so it has applied all that a voter has shown.

use super::{Answer, Environment, Position, Refusal, Subject};
use crate::hash_comparison::{Content, Digest, Incomparable};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Comparison {
    pub verdict: Verdict,
    pub revision: i64,
    /// The voters with the same data, and those with other data.
    pub matching: Vec<u64>,
    pub differing: Vec<u64>,
    /// The generation of this member's data, if every voter has the same.
    pub(super) unanimous_generation: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// A majority of the full voters has this member's data.
    Confirmed,
    /// A majority differs from this member in the same way.
    Outvoted {
        /// A majority has the same hash, and none of them can have copied the difference. Only a
        /// voter knows that: the others were not asked when all voters agreed.
        is_replaceable: bool,
    },
    /// Every full voter was compared, and no data has a majority.
    NoMajority,
    /// Voters that could decide were silent, or have compacted meanwhile.
    Undecided,
}

/// What a voter's answer proves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Vote {
    Same,
    OtherHash(u32),
    /// The voter lacks a revision that this member has.
    Behind,
    /// The voter has a revision that this member lacks.
    Ahead,
    /// The voter has this compact revision, although both have applied the same compactions.
    OtherCompaction(i64),
    Unknown,
}

/// Compares the given compaction hash of this member, or else its current data. `origin` is the
/// member's position at its start, or after it last received a database.
///
/// Returns `None` if the member cannot hash its data, has no quorum, or receives another database.
pub(super) async fn compare(
    member: &impl Environment,
    origin: Position,
    compaction: Option<Digest>,
) -> Option<Comparison> {
    let (id, generation) = (member.id(), origin.generation);
    if !member.catch_up(id).await {
        return None;
    }
    let (own, subject) = if let Some(own) = compaction {
        (own, Subject::Compaction(own.revision))
    } else {
        let own = member.hash(id, Subject::Revision(0)).await.ok()?.digest;
        // A request for the compact revision gives the hash from before that compaction.
        let is_compacted = compacted(&own) == own.revision;
        (own, Subject::Revision(if is_compacted { 0 } else { own.revision }))
    };
    let voters = member.full_voters();
    let mut answers = Vec::new();
    for &voter in voters.iter().filter(|voter| **voter != id) {
        let is_current = member.catch_up(voter).await;
        let answer =
            if is_current { member.hash(voter, subject).await } else { Err(Refusal::Silent) };
        answers.push((voter, answer));
    }
    let after = member.catch_up(id).await.then(|| member.position())?;
    if after.generation != generation || member.full_voters() != voters {
        return None;
    }

    let votes: Vec<_> = answers.iter().map(|(_, it)| vote(&own, subject, *it, after)).collect();
    let voters_with = |is_wanted: fn(Vote) -> bool| {
        answers.iter().zip(&votes).filter(|(_, it)| is_wanted(**it)).map(|(it, _)| it.0).collect()
    };
    let is_independent = answers.iter().map(|(_, it)| it.is_ok_and(|it| it.is_independent));
    let ballots: Vec<_> = votes.iter().copied().zip(is_independent).collect();
    // A write that the copied database lacks shows only in the hash of a later revision.
    let is_idle =
        answers.iter().all(|(_, it)| it.is_ok_and(|it| it.current_revision == own.revision));
    let is_unanimous =
        votes.iter().all(|it| *it == Vote::Same) && (own.revision > origin.revision || is_idle);
    Some(Comparison {
        verdict: verdict(&ballots, voters.contains(&id)),
        revision: own.revision,
        matching: voters_with(|it| it == Vote::Same),
        differing: voters_with(|it| !matches!(it, Vote::Same | Vote::Unknown)),
        unanimous_generation: is_unanimous.then_some(generation),
    })
}

/// The compact revision of a hash. A compaction at revision 0 removes nothing.
fn compacted(digest: &Digest) -> i64 {
    match digest.content {
        Content::Hash { compact_revision, .. }
        | Content::OtherCompaction { compact_revision, .. } => compact_revision.max(0),
        Content::NoRevision { .. } => 0,
    }
}

/// `after` is this member's position after its last barrier.
fn vote(own: &Digest, subject: Subject, answer: Result<Answer, Refusal>, after: Position) -> Vote {
    let Answer { digest, current_revision, .. } = match answer {
        Ok(answer) => answer,
        // A voter that is still compacting, or has restarted, has no hash of the compaction.
        Err(_) if matches!(subject, Subject::Compaction(_)) => return Vote::Unknown,
        Err(Refusal::FutureRevision) => return Vote::Behind,
        Err(Refusal::Compacted) if after.compact_revision <= own.revision => return Vote::Ahead,
        Err(Refusal::Compacted | Refusal::Silent) => return Vote::Unknown,
    };
    match (own.matches(&digest), digest.content) {
        (Ok(false), Content::Hash { hash, .. }) => Vote::OtherHash(hash),
        _ if current_revision < own.revision => Vote::Behind,
        _ if current_revision > after.revision => Vote::Ahead,
        (Ok(true), _) => Vote::Same,
        (Err(Incomparable::Position), Content::Hash { compact_revision, .. })
            if matches!(subject, Subject::Revision(_))
                && compacted(own) == after.compact_revision.max(0)
                && compacted(own) != compacted(&digest) =>
        {
            Vote::OtherCompaction(compact_revision.max(0))
        }
        _ => Vote::Unknown,
    }
}

/// `ballots` has the vote of each other full voter, and whether its data is independent.
fn verdict(ballots: &[(Vote, bool)], is_voter: bool) -> Verdict {
    let voters = ballots.len() + usize::from(is_voter);
    let quorum = voters / 2 + 1;
    let count = |vote| ballots.iter().filter(|(it, _)| *it == vote).count();
    if count(Vote::Same) + usize::from(is_voter) >= quorum {
        return Verdict::Confirmed;
    }
    let against =
        ballots.iter().map(|(it, _)| *it).filter(|it| !matches!(it, Vote::Same | Vote::Unknown));
    if let Some(vote) = against.clone().find(|it| count(*it) >= quorum) {
        let independent = ballots.iter().filter(|it| **it == (vote, true)).count();
        let is_replaceable =
            is_voter && matches!(vote, Vote::OtherHash(_)) && independent >= quorum;
        return Verdict::Outvoted { is_replaceable };
    }
    // A voter without a hash may have the same data as any other voter, even as one that matched
    // before it applied the entry that this member got wrong.
    let (hashes, others): (Vec<_>, Vec<_>) =
        against.partition(|it| matches!(it, Vote::OtherHash(_)));
    let most = hashes.into_iter().map(count).fold(count(Vote::Same), usize::max) + others.len();
    if count(Vote::Unknown) == 0 && most < quorum {
        Verdict::NoMajority
    } else {
        Verdict::Undecided
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Confirmed, NoMajority, Outvoted, Undecided};
    use super::*;

    /// `=` is the same data, `<` and `>` a voter that is behind or ahead, and `?` no vote. A letter
    /// is another hash, in upper case if it is independent.
    fn judged(votes: &str, is_voter: bool) -> Verdict {
        let ballot = |letter: char| match letter {
            '=' => (Vote::Same, true),
            '<' => (Vote::Behind, true),
            '>' => (Vote::Ahead, true),
            '?' => (Vote::Unknown, false),
            hash => (Vote::OtherHash(hash.to_ascii_lowercase().into()), hash.is_uppercase()),
        };
        verdict(&votes.chars().map(ballot).collect::<Vec<_>>(), is_voter)
    }

    #[test]
    fn only_independent_copies_replace_a_member() {
        let cases = [("AA", true), ("Aa", false), ("<<", false), ("AAA?", true), ("AAaa", false)];
        for (votes, is_replaceable) in cases {
            assert_eq!(judged(votes, true), Outvoted { is_replaceable }, "{votes}");
        }
        assert_eq!(judged("AAA", false), Outvoted { is_replaceable: false });
    }

    #[test]
    fn a_voter_that_is_ahead_behind_or_silent_does_not_deny_a_majority() {
        for (votes, expected) in [
            ("=A", Confirmed),
            ("=>", Confirmed),
            ("A?", Undecided),
            ("A<", Undecided),
            ("AA=?", Undecided),
            ("=>>", Undecided),
            ("??", Undecided),
            ("A", NoMajority),
            ("AB", NoMajority),
            ("=AAB", NoMajority),
        ] {
            assert_eq!(judged(votes, true), expected, "{votes}");
        }
    }
}
