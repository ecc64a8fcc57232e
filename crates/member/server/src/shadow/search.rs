//! Binary search for the first revision at which two members differ.
//!
//! The hash at a revision covers every change since the last compaction. So if the hashes match at some revision after the
//! compaction and differ at a later one, they differ at all revisions from the first differing change on.

use retcd_startup::shadow_record::Difference;

pub(crate) struct Search {
    /// The highest revision below `differing` that has matched during this search.
    matching: Option<i64>,
    differing: i64,
    /// A revision that has matched before. It is checked again, since damage may have changed old records.
    hint: i64,
}

impl Search {
    pub(crate) fn new(differing: i64, hint: i64) -> Self {
        Search { matching: None, differing, hint }
    }

    /// The next revision to compare, if any is left after the compaction at `compacted`.
    pub(crate) fn next(&self, compacted: i64) -> Option<i64> {
        let oldest = compacted.max(0) + 1;
        let next = match self.matching.filter(|matching| *matching >= oldest) {
            Some(matching) => matching.midpoint(self.differing + 1),
            None if (oldest..self.differing).contains(&self.hint) => self.hint,
            None => oldest,
        };
        (next < self.differing).then_some(next)
    }

    pub(crate) fn note(&mut self, revision: i64, matches: bool) {
        if matches { self.matching = Some(revision) } else { self.differing = revision }
    }

    pub(crate) fn result(&self) -> Difference {
        Difference { revision: self.differing, is_first: self.matching == Some(self.differing - 1) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_difference_is_found_unless_it_is_compacted() {
        const NEWEST: i64 = 33;
        for first in 2..=NEWEST {
            for (compacted, hint) in
                (-1..NEWEST).flat_map(|it| (0..=NEWEST).map(move |hint| (it, hint)))
            {
                let mut search = Search::new(NEWEST, hint);
                let mut comparisons = 0;
                while let Some(revision) = search.next(compacted) {
                    comparisons += 1;
                    assert!(revision > compacted && comparisons <= 7);
                    search.note(revision, revision < first);
                }
                let expected = Difference {
                    revision: first.max(compacted + 1),
                    is_first: first > compacted + 1,
                };
                assert_eq!(search.result(), expected);
            }
        }
    }
}
