//! The comparison of members' hashes, for the server's corruption checks, the shadow and `doctor`.
//!
//! [`Digest::matches`] decides whether two hashes are comparable, and [`HashComparison::of`] names
//! the corrupt members: those that differ from a majority of the full voters. The leader has one
//! vote like any other voter. Learners and observers have none, since they may all have copied the
//! database of one corrupt voter.

/// A member's data at one revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    pub revision: i64,
    pub content: Content,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    Hash {
        /// -1 before the first compaction.
        compact_revision: i64,
        hash: u32,
        /// Whether any key exists at the revision. `None` if the member may have none.
        has_keys: Option<bool>,
    },
    /// The member lacks the revision, although it has applied the entry that created it at another
    /// member.
    NoRevision { newest_hash: u32 },
    /// The member has another compact revision, although it has applied the same compactions.
    OtherCompaction { compact_revision: i64, hash: u32 },
}

/// Why two digests show neither a match nor a difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Incomparable {
    /// The revisions or the compact revisions differ.
    Position,
    /// A compacted store without keys has another hash after the physical compaction than before.
    NoKeys,
}

impl Digest {
    /// Whether both members have the same data.
    pub fn matches(&self, other: &Digest) -> Result<bool, Incomparable> {
        if self.revision != other.revision {
            return Err(Incomparable::Position);
        }
        // Two members that lack the revision may have hashed different ones.
        if let (Content::NoRevision { newest_hash: a }, Content::NoRevision { newest_hash: b }) =
            (self.content, other.content)
        {
            return if a == b { Ok(true) } else { Err(Incomparable::Position) };
        }
        let (
            Content::Hash { compact_revision, hash, has_keys },
            Content::Hash {
                compact_revision: other_compact,
                hash: other_hash,
                has_keys: other_keys,
            },
        ) = (self.content, other.content)
        else {
            return Ok(self.content == other.content);
        };
        // A compaction at revision 0 removes nothing, and etcd forgets it at a restart.
        if compact_revision.max(0) != other_compact.max(0) {
            return Err(Incomparable::Position);
        }
        match (has_keys, other_keys) {
            _ if hash == other_hash || compact_revision <= 0 => Ok(hash == other_hash),
            (Some(true), _) | (_, Some(true)) => Ok(false),
            (Some(false), Some(false)) => Ok(true),
            (None, _) | (_, None) => Err(Incomparable::NoKeys),
        }
    }
}

/// What a member with keys has contributed to a comparison.
#[derive(Debug, Clone, Copy)]
pub struct MemberHash {
    pub id: u64,
    pub is_voter: bool,
    pub reply: HashReply,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HashReply {
    Digest(Digest),
    /// The member runs, but has no hash of the revision now: it lags, has compacted it, or is slow.
    Pending,
    /// The member is down, or cannot be reached.
    Missing,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HashComparison {
    /// All digests match. That says nothing about missing members.
    Equal,
    /// These members differ from a majority.
    Outliers(Vec<u64>),
    /// Digests differ, and only missing voters could give one of them a majority.
    NoMajority { do_voters_differ: bool },
    /// Members that are pending, or whose digests are not comparable, may still change the result.
    AskAgain { do_voters_differ: bool },
}

impl HashComparison {
    /// `members` must list every full voter, also those without a digest.
    pub fn of(members: &[MemberHash]) -> Self {
        let is_unique = |id| members.iter().filter(|it| it.id == id).count() == 1;
        assert!(members.iter().all(|it| is_unique(it.id)), "a member has one vote");
        let digests = || {
            members.iter().filter_map(|member| match &member.reply {
                HashReply::Digest(digest) => Some((member, digest)),
                HashReply::Pending | HashReply::Missing => None,
            })
        };
        let all: Vec<_> = digests().map(|(_, digest)| digest).collect();
        let votes: Vec<_> = digests().filter(|(it, _)| it.is_voter).map(|(_, it)| it).collect();
        let quorum = members.iter().filter(|it| it.is_voter).count() / 2 + 1;

        let support = |digest| votes.iter().filter(|it| it.matches(digest) == Ok(true)).count();
        if let Some(agreed) = votes.iter().find(|digest| support(digest) >= quorum) {
            let outliers = digests().filter(|(_, digest)| digest.matches(agreed) == Ok(false));
            let ids: Vec<_> = outliers.map(|(member, _)| member.id).collect();
            if !ids.is_empty() {
                return HashComparison::Outliers(ids);
            }
        }

        let pending = || members.iter().filter(|it| it.reply == HashReply::Pending);
        if !has_pair(&all, |result| result == Ok(false)) {
            return if pending().count() > 0 || has_pair(&all, |result| result.is_err()) {
                HashComparison::AskAgain { do_voters_differ: false }
            } else {
                HashComparison::Equal
            };
        }
        let do_voters_differ = has_pair(&votes, |result| result == Ok(false));
        let not_against =
            |digest| votes.iter().filter(|it| it.matches(digest) != Ok(false)).count();
        let best = votes.iter().map(|digest| not_against(digest)).max().unwrap_or(0);
        if best + pending().filter(|it| it.is_voter).count() >= quorum {
            HashComparison::AskAgain { do_voters_differ }
        } else {
            HashComparison::NoMajority { do_voters_differ }
        }
    }

    pub fn names(&self, id: u64) -> bool {
        matches!(self, HashComparison::Outliers(ids) if ids.contains(&id))
    }
}

fn has_pair(digests: &[&Digest], is_wanted: impl Fn(Result<bool, Incomparable>) -> bool) -> bool {
    digests.iter().any(|a| digests.iter().any(|b| is_wanted(a.matches(b))))
}

#[cfg(test)]
mod tests {
    use super::HashComparison::{AskAgain, Equal, NoMajority, Outliers};
    use super::*;

    fn at(revision: i64, compact_revision: i64, hash: u32, has_keys: Option<bool>) -> Digest {
        Digest { revision, content: Content::Hash { compact_revision, hash, has_keys } }
    }

    /// A letter is a hash, uppercase for a learner; `x` and `y` are of another compact revision.
    /// `?` is a voter that is pending, and `-` one that is missing.
    fn compare(members: &str) -> HashComparison {
        let member = |(id, letter): (u64, char)| {
            let reply = match letter.to_ascii_lowercase() {
                '-' => HashReply::Missing,
                '?' => HashReply::Pending,
                hash @ ('x' | 'y') => HashReply::Digest(at(9, 6, hash.into(), Some(true))),
                hash => HashReply::Digest(at(9, 5, hash.into(), Some(true))),
            };
            MemberHash { id, is_voter: !letter.is_uppercase(), reply }
        };
        HashComparison::of(&(0..).zip(members.chars()).map(member).collect::<Vec<_>>())
    }

    #[test]
    fn hashes_are_comparable_only_at_the_same_revision_and_compact_revision() {
        let own = at(9, 5, 1, Some(true));
        assert_eq!(own.matches(&at(9, 5, 1, None)), Ok(true));
        assert_eq!(own.matches(&at(9, 5, 2, None)), Ok(false));
        assert_eq!(own.matches(&at(9, 6, 2, None)), Err(Incomparable::Position));
        assert_eq!(own.matches(&at(8, 5, 2, None)), Err(Incomparable::Position));
        assert_eq!(at(9, -1, 1, None).matches(&at(9, 0, 1, None)), Ok(true));
        for content in [
            Content::NoRevision { newest_hash: 1 },
            Content::OtherCompaction { compact_revision: 6, hash: 1 },
        ] {
            let other = Digest { revision: 9, content };
            assert_eq!((own.matches(&other), other.matches(&other)), (Ok(false), Ok(true)));
        }
    }

    #[test]
    fn a_member_is_no_outlier_for_having_hashed_before_a_write() {
        let lacking =
            |newest_hash| Digest { revision: 9, content: Content::NoRevision { newest_hash } };
        let digests = [lacking(1), lacking(2), lacking(2), lacking(2), at(9, 5, 3, Some(true))];
        let member = |(id, it)| MemberHash { id, is_voter: true, reply: HashReply::Digest(it) };
        let members: Vec<_> = (0..).zip(digests).map(member).collect();
        assert_eq!(HashComparison::of(&members), Outliers(vec![4]));
    }

    #[test]
    fn the_hashes_of_a_compacted_store_without_keys_may_differ() {
        for (compact_revision, has_keys, expected) in [
            (5, Some(false), Ok(true)),
            (5, None, Err(Incomparable::NoKeys)),
            (5, Some(true), Ok(false)),
            (-1, Some(false), Ok(false)),
        ] {
            let empty = at(9, compact_revision, 1, Some(false));
            let other = at(9, compact_revision, 2, has_keys);
            assert_eq!((empty.matches(&other), other.matches(&empty)), (expected, expected));
        }
    }

    #[test]
    fn only_a_majority_of_all_voters_names_a_member() {
        for (members, expected) in [
            ("", Equal),
            ("a--", Equal),
            ("abb", Outliers(vec![0])),
            ("abbAA", Outliers(vec![0, 3, 4])),
            ("aaabc", Outliers(vec![3, 4])),
            ("aaabx", Outliers(vec![3])),
            ("aBB", Outliers(vec![1, 2])),
            ("abBB", NoMajority { do_voters_differ: true }),
            ("abc", NoMajority { do_voters_differ: true }),
            ("aab--", NoMajority { do_voters_differ: true }),
            ("a-B", NoMajority { do_voters_differ: false }),
        ] {
            assert_eq!(compare(members), expected, "{members}");
        }
    }

    #[test]
    fn a_voter_that_may_still_decide_is_asked_again() {
        for (members, expected) in [
            ("ab?", AskAgain { do_voters_differ: true }),
            ("abx", AskAgain { do_voters_differ: true }),
            ("aaaxy", AskAgain { do_voters_differ: true }),
            ("aax", AskAgain { do_voters_differ: false }),
            ("aa?", AskAgain { do_voters_differ: false }),
            ("a?B", AskAgain { do_voters_differ: false }),
            ("abX", NoMajority { do_voters_differ: true }),
            ("abcd?", NoMajority { do_voters_differ: true }),
        ] {
            assert_eq!(compare(members), expected, "{members}");
        }
    }

    /// All clusters of five voters.
    #[test]
    fn a_late_reply_changes_only_a_result_that_asks_again() {
        const REPLIES: [char; 6] = ['a', 'b', 'c', 'x', '?', '-'];
        for number in 0..6_usize.pow(5) {
            let members: String = (0..5).map(|it| REPLIES[number / 6_usize.pow(it) % 6]).collect();
            for late in ["a", "b", "d"] {
                match (compare(&members), compare(&members.replace('?', late))) {
                    (AskAgain { .. }, _)
                    | (Equal, Equal)
                    | (NoMajority { .. }, NoMajority { .. }) => {}
                    (Outliers(named), later) if named.iter().all(|id| later.names(*id)) => {}
                    results => panic!("{members} with {late}: {results:?}"),
                }
            }
        }
    }
}
