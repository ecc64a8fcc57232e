//! Names of objects: they say what is inside, so that a listing is enough to find a way through the log.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The last object of a copy. Its part number is the number of parts.
pub(crate) const COMPLETE: &str = "complete";
/// Written before a copy, so that the database is not read for a store that refuses it.
pub(crate) const PROBE: &str = "probe";

pub(crate) fn part_name(part: u32) -> String {
    format!("{part:06}")
}

/// A place in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Position {
    pub term: u64,
    pub index: u64,
}

/// The name of a history's directory. Several histories can have the same cluster ID:
/// `48276a8f75b6a87-2` is the second one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct HistoryName {
    pub cluster_id: u64,
    /// How many were before.
    pub earlier: u32,
}

impl fmt::Display for HistoryName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HistoryName { cluster_id, earlier: 0 } => write!(f, "{cluster_id:x}"),
            HistoryName { cluster_id, earlier } => write!(f, "{cluster_id:x}-{}", earlier + 1),
        }
    }
}

impl FromStr for HistoryName {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (cluster_id, number) = text.split_once('-').unwrap_or((text, "1"));
        let earlier = number.parse::<u32>().ok().and_then(|number| number.checked_sub(1));
        Ok(HistoryName { cluster_id: hexadecimal(cluster_id)?, earlier: earlier.ok_or(())? })
    }
}

/// Entries of the log: `00000000000000000042-00000000000000000057-3-4` has the entries 42 to 57; the entry before is of term 3, the last
/// of term 4.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogName {
    pub(crate) before: Position,
    pub(crate) last: Position,
}

impl LogName {
    pub(crate) fn path(&self, history: HistoryName) -> String {
        format!("{history}/log/{self}")
    }

    /// Whether it can go on behind `at`. An object that begins earlier may have other entries there: its content tells.
    pub(crate) fn continues(&self, at: Position) -> bool {
        // The term is 0 if the writer did not know it: it had got its state from another member.
        let is_next = self.before.index == at.index && [0, at.term].contains(&self.before.term);
        let has_it =
            self.before.index < at.index && (self.before.term..=self.last.term).contains(&at.term);
        self.last.index > at.index && (has_it || is_next)
    }

    /// Whether `other` has all of these entries.
    pub(crate) fn is_within(&self, other: &LogName) -> bool {
        let terms = other.before.term..=other.last.term;
        other.before.index <= self.before.index
            && self.last.index <= other.last.index
            && terms.contains(&self.before.term)
            && terms.contains(&self.last.term)
    }
}

impl fmt::Display for LogName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LogName { before, last } = self;
        write!(f, "{:020}-{:020}-{:x}-{:x}", before.index + 1, last.index, before.term, last.term)
    }
}

impl FromStr for LogName {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let [first, last, term_before, term] = parts(text)?;
        let name = LogName {
            before: Position {
                term: hexadecimal(term_before)?,
                index: decimal(first)?.checked_sub(1).ok_or(())?,
            },
            last: Position { term: hexadecimal(term)?, index: decimal(last)? },
        };
        if name.last.index > name.before.index { Ok(name) } else { Err(()) }
    }
}

/// A state that was copied: `00000000000000000042-3-1097-1790000000000` is that after entry 42 of term 3, with revision 1097. All of it
/// was there at that time, in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CopyName {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) revision: i64,
    pub(crate) time_ms: i64,
}

impl CopyName {
    pub(crate) fn position(&self) -> Position {
        Position { term: self.term, index: self.index }
    }
}

impl fmt::Display for CopyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:x}-{}-{}", self.index, self.term, self.revision, self.time_ms)
    }
}

impl FromStr for CopyName {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let [index, term, revision, time] = parts(text)?;
        let signed = |text| i64::try_from(decimal(text)?).map_err(|_| ());
        Ok(CopyName {
            index: decimal(index)?,
            term: hexadecimal(term)?,
            revision: signed(revision)?,
            time_ms: signed(time)?,
        })
    }
}

fn parts(text: &str) -> Result<[&str; 4], ()> {
    let parts: Vec<&str> = text.split('-').collect();
    parts.try_into().map_err(|_| ())
}

fn decimal(text: &str) -> Result<u64, ()> {
    text.parse().map_err(|_| ())
}

fn hexadecimal(text: &str) -> Result<u64, ()> {
    u64::from_str_radix(text, 16).map_err(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_say_what_is_inside() {
        let name = LogName {
            before: Position { term: 3, index: 41 },
            last: Position { term: 18, index: 57 },
        };
        assert_eq!(name.to_string(), "00000000000000000042-00000000000000000057-3-12");
        assert_eq!(name.to_string().parse(), Ok(name));
        let copy = CopyName { index: 42, term: 18, revision: 1097, time_ms: 1_790_000_000_000 };
        assert_eq!(copy.to_string(), "00000000000000000042-12-1097-1790000000000");
        assert_eq!(copy.to_string().parse(), Ok(copy));
        for strange in ["", "copy", "1-2-3", "0-1-1-1", "5-4-1-1", "1-2-x-1", "1-2-1-1-1"] {
            assert_eq!(strange.parse::<LogName>(), Err(()), "{strange:?}");
        }
    }

    #[test]
    fn a_history_is_named_by_its_cluster() {
        let first = HistoryName { cluster_id: 0xabc, earlier: 0 };
        let third = HistoryName { earlier: 2, ..first };
        assert_eq!([first, third].map(|history| history.to_string()), ["abc", "abc-3"]);
        assert_eq!(["abc", "abc-3"].map(str::parse), [Ok(first), Ok(third)]);
        for strange in ["", "x", "abc-", "abc-0", "abc-x", "-2"] {
            assert_eq!(strange.parse::<HistoryName>(), Err(()), "{strange:?}");
        }
    }

    #[test]
    fn the_log_goes_on_only_in_the_same_term() {
        let at = |term, index| Position { term, index };
        let name = LogName { before: at(3, 41), last: at(4, 57) };
        assert!(name.continues(at(3, 41)) && name.continues(at(4, 50)));
        assert!(
            !name.continues(at(2, 41)) && !name.continues(at(4, 57)) && !name.continues(at(3, 40))
        );
    }
}
