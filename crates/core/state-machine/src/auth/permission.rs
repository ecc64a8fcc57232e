//! Key permissions of a user: the ranges of all its roles, merged.
//!
//! A permission is a range of keys as in requests. Ranges that overlap or touch become one, so a request may read what
//! two roles cover together: `[a,c)` and `[c,e)` permit `[a,e)`. A single key `k` is the range up to `k\0`, the next
//! possible key.
//!
//! Invariant: the ranges are sorted, and between two of them is a key that belongs to neither.

use retcd_api::authpb::{self, permission::Type};

use super::empty_ranges::{Order, Tree};
use super::range::Range;
use crate::mvcc::{End, KeyRange};

/// The merged key permissions of one user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Permissions {
    read: Ranges,
    write: Ranges,
    /// By [`Access`].
    trees: [Tree; 2],
}

/// Kind of access to keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

impl Permissions {
    /// Merges permissions. One of an unknown kind permits nothing.
    pub(crate) fn merge<'a>(permissions: impl Iterator<Item = &'a authpb::Permission>) -> Self {
        Self::merge_in(Order::StartThenEnd, permissions)
    }

    pub(super) fn merge_in<'a>(
        order: Order,
        permissions: impl Iterator<Item = &'a authpb::Permission>,
    ) -> Self {
        let (mut read, mut write) = (Vec::new(), Vec::new());
        for permission in permissions {
            let range = Range::of(&permission.key, &permission.range_end);
            match Type::try_from(permission.perm_type) {
                Ok(Type::Read) => read.push(range),
                Ok(Type::Write) => write.push(range),
                Ok(Type::Readwrite) => {
                    read.push(range.clone());
                    write.push(range);
                }
                Err(_) => {}
            }
        }
        let trees = [Tree::of(&read, order), Tree::of(&write, order)];
        Permissions { read: Ranges::merge(read), write: Ranges::merge(write), trees }
    }

    /// As [`cover`](Self::cover), but with etcd's verdict on an empty range, which is stricter.
    pub(crate) fn cover_as_etcd(&self, access: Access, range: KeyRange<'_>) -> bool {
        match range.end {
            End::Before(end) if range.is_empty() => {
                self.trees[access as usize].permits(range.start, end)
            }
            End::Before(_) | End::Single | End::Open => self.cover(access, range),
        }
    }

    /// The permitted range that contains a key.
    pub(super) fn range_of(&self, access: Access, key: &[u8]) -> Option<&Range> {
        match access {
            Access::Read => self.read.find(key),
            Access::Write => self.write.find(key),
        }
    }

    /// Whether every key of the range is covered. An empty range is checked as its first key.
    pub(crate) fn cover(&self, access: Access, range: KeyRange<'_>) -> bool {
        match access {
            Access::Read => self.read.cover(range),
            Access::Write => self.write.cover(range),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Ranges(Vec<Range>);

impl Ranges {
    fn merge(mut ranges: Vec<Range>) -> Self {
        ranges.retain(|range| range.contains(&range.start));
        ranges.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        let mut merged: Vec<Range> = Vec::new();
        for range in ranges {
            match merged.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| *end >= range.start) => {
                    if last.end.is_some() && (range.end.is_none() || range.end > last.end) {
                        last.end = range.end;
                    }
                }
                _ => merged.push(range),
            }
        }
        Ranges(merged)
    }

    fn find(&self, key: &[u8]) -> Option<&Range> {
        let after = self.0.partition_point(|range| &*range.start <= key);
        self.0[..after].last().filter(|range| range.contains(key))
    }

    fn cover(&self, wanted: KeyRange<'_>) -> bool {
        let Some(range) = self.find(wanted.start) else { return false };
        match (wanted.end, range.end.as_deref()) {
            (_, None) | (End::Single, _) => true,
            (End::Open, Some(_)) => false,
            (End::Before(wanted), Some(end)) => wanted <= end,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(ranges: &[(&str, &str)]) -> Permissions {
        let permissions: Vec<_> = ranges
            .iter()
            .map(|(key, range_end)| authpb::Permission {
                perm_type: Type::Read.into(),
                key: key.as_bytes().to_vec().into(),
                range_end: range_end.as_bytes().to_vec().into(),
            })
            .collect();
        Permissions::merge(permissions.iter())
    }

    fn may_read(permissions: &Permissions, key: &str, range_end: &str) -> bool {
        permissions.cover(Access::Read, KeyRange::new(key.as_bytes(), range_end.as_bytes()))
    }

    #[test]
    fn ranges_that_touch_are_one() {
        let permissions = reading(&[("c", "e"), ("a", "c"), ("x", ""), ("x\0", "")]);
        assert!(may_read(&permissions, "a", "e") && may_read(&permissions, "d", ""));
        assert!(may_read(&permissions, "x", "x\0\0"));
        assert!(!may_read(&permissions, "a", "f") && !may_read(&permissions, "e", ""));
        assert!(!may_read(&permissions, "a", "x\0") && !may_read(&permissions, "x", "y"));
        assert_eq!(permissions.read.0.len(), 2);
        assert!(!permissions.cover(Access::Write, KeyRange::new(b"a", b"")));
    }

    #[test]
    fn only_an_open_permission_covers_an_open_range() {
        assert!(!may_read(&reading(&[("a", "z")]), "a", "\0"));
        let open = reading(&[("m", "\0"), ("z", ""), ("a", "n")]);
        assert!(may_read(&open, "a", "\0") && may_read(&open, "zz", "zzz"));
        assert_eq!(open.read.0.len(), 1);
        assert!(may_read(&reading(&[("\0", "\0")]), "\0", "\0"));
    }

    #[test]
    fn an_empty_range_is_checked_as_its_first_key() {
        let permissions = reading(&[("b", "d"), ("x", "x"), ("y", "a")]);
        assert!(may_read(&permissions, "c", "a") && may_read(&permissions, "c", "c"));
        assert!(!may_read(&permissions, "d", "a") && !may_read(&permissions, "x", ""));
        assert!(!may_read(&permissions, "y", ""));
    }
}
