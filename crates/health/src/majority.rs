//! The rule that names a corrupt member: its hash differs from that of a majority of the voters.
//!
//! The leader has one vote like any other voter. Learners and observers have none, since they may
//! all have copied the database of one corrupt voter.

/// A member's hash. All hashes of a comparison must have the same revision and compact revision.
#[derive(Debug, Clone, Copy)]
pub struct MemberHash<H> {
    pub id: u64,
    pub is_voter: bool,
    pub hash: H,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HashComparison {
    /// No two of the given hashes differ. That says nothing about members without one.
    Equal,
    /// These members differ from a majority.
    Outliers(Vec<u64>),
    /// Hashes differ, and none has a majority. No member is named.
    NoMajority { do_voters_differ: bool },
}

impl HashComparison {
    /// `voter_count` counts all voters with keys, also those without a hash.
    pub fn of<H: PartialEq>(voter_count: usize, hashes: &[MemberHash<H>]) -> Self {
        let voters = || hashes.iter().filter(|it| it.is_voter);
        assert!(voters().count() <= voter_count, "a voter has one hash");
        if hashes.iter().all(|it| it.hash == hashes[0].hash) {
            return HashComparison::Equal;
        }
        let votes = |hash: &H| voters().filter(|it| it.hash == *hash).count();
        let Some(agreed) = voters().find(|it| votes(&it.hash) > voter_count / 2) else {
            let do_voters_differ = voters().any(|it| votes(&it.hash) < voters().count());
            return HashComparison::NoMajority { do_voters_differ };
        };
        let outliers = hashes.iter().filter(|it| it.hash != agreed.hash);
        HashComparison::Outliers(outliers.map(|it| it.id).collect())
    }

    pub fn names(&self, id: u64) -> bool {
        matches!(self, HashComparison::Outliers(ids) if ids.contains(&id))
    }
}

#[cfg(test)]
mod tests {
    use super::HashComparison::{Equal, NoMajority, Outliers};
    use super::*;

    #[test]
    fn only_a_majority_of_all_voters_names_a_member() {
        // A letter is a hash, uppercase for a learner. A dash is a voter that has not answered.
        for (members, expected) in [
            ("", Equal),
            ("a--", Equal),
            ("abb", Outliers(vec![0])),
            ("abbAA", Outliers(vec![0, 3, 4])),
            ("aaabc", Outliers(vec![3, 4])),
            ("aBB", Outliers(vec![1, 2])),
            ("abBB", NoMajority { do_voters_differ: true }),
            ("abc", NoMajority { do_voters_differ: true }),
            ("aab--", NoMajority { do_voters_differ: true }),
            ("a-B", NoMajority { do_voters_differ: false }),
        ] {
            let hashes = (0..).zip(members.chars()).filter(|(_, letter)| *letter != '-');
            let hashes = hashes.map(|(id, it)| MemberHash {
                id,
                is_voter: it.is_lowercase(),
                hash: it.to_ascii_lowercase(),
            });
            let voters = members.chars().filter(|it| !it.is_uppercase()).count();
            assert_eq!(
                HashComparison::of(voters, &hashes.collect::<Vec<_>>()),
                expected,
                "{members}"
            );
        }
    }
}
