//! Sets of revisions, written as `402-421,476`.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

/// The first and the last revision of ranges that neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Revisions(BTreeMap<i64, i64>);

impl Revisions {
    pub(crate) fn of(range: RangeInclusive<i64>) -> Self {
        Revisions([range.into_inner()].into())
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut revisions = Revisions::default();
        let number = |text: &str| text.trim().parse().ok().filter(|it| (1..i64::MAX).contains(it));
        for range in text.split(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (first, last) = (number(first)?, number(last)?);
            (first <= last).then(|| revisions.add(first..=last))?;
        }
        Some(revisions)
    }

    pub(crate) fn add(&mut self, range: RangeInclusive<i64>) {
        let (mut first, mut last) = range.into_inner();
        while let Some((&start, &end)) = self.0.range(..=last + 1).next_back()
            && end + 1 >= first
        {
            self.0.remove(&start);
            (first, last) = (first.min(start), last.max(end));
        }
        self.0.insert(first, last);
    }

    pub(crate) fn contains(&self, revision: i64) -> bool {
        self.0.range(..=revision).next_back().is_some_and(|(_, last)| revision <= *last)
    }

    /// The lowest and the highest revision; zeros if there is none.
    pub(crate) fn bounds(&self) -> (i64, i64) {
        (self.0.keys().next().map_or(0, |it| *it), self.0.values().next_back().map_or(0, |it| *it))
    }

    /// The ranges as text, in ascending order.
    pub(crate) fn ranges(&self) -> Vec<String> {
        let text = |(first, last)| {
            if first == last { format!("{first}") } else { format!("{first}-{last}") }
        };
        self.0.iter().map(text).collect()
    }
}

impl fmt::Display for Revisions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.ranges().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_sorted_and_merged() {
        let revisions = Revisions::parse("20, 7-9,3,5,4,8-12,14").unwrap();
        assert_eq!((&*revisions.to_string(), revisions.bounds()), ("3-5,7-12,14,20", (3, 20)));
        assert_eq!(
            [2, 3, 6, 12, 13].map(|it| revisions.contains(it)),
            [false, true, false, true, false]
        );
        for text in ["", "0", "-3", "3-", "5-3", "3,", "1-2-3", "app/", "9223372036854775807"] {
            assert_eq!(Revisions::parse(text), None, "{text}");
        }
    }
}
