//! Node: a leaf or an inner node, and the operations that descend through both.
//!
//! Each writing operation is one recursion: the leaf does the work, and on return every parent updates its summary
//! of that child, and adds a split or rebalances an underfull child.

use std::ops::{Bound, ControlFlow};

use crate::cursor::join;
use crate::inner::Inner;
use crate::leaf::{Leaf, Slot};
use crate::summary::{Change, Summary, Weight};

/// Stored in its parent's array by value, which saves a pointer between the parent's array and the child's fields.
#[derive(Debug)]
pub(crate) enum Node<V> {
    Leaf(Leaf<V>),
    Inner(Inner<V>),
}

/// A new right neighbour, and the separator between it and the node from which it was split off.
#[derive(Debug)]
pub(crate) struct Split<V> {
    pub(crate) separator: Vec<u8>,
    pub(crate) right: Node<V>,
}

/// What an upsert did to a subtree.
#[derive(Debug)]
pub(crate) struct Growth<V> {
    pub(crate) change: Option<Change>,
    /// Whether there is one more entry.
    pub(crate) added: bool,
    /// Boxed because it is rare and large.
    pub(crate) split: Option<Box<Split<V>>>,
}

impl<V> Growth<V> {
    pub(crate) fn none() -> Self {
        Self { change: None, added: false, split: None }
    }
}

impl<V: Weight> Node<V> {
    pub(crate) fn summary(&self) -> Summary {
        match self {
            Self::Leaf(leaf) => {
                leaf.values.iter().map(Summary::of).fold(Summary::EMPTY, Summary::join)
            }
            Self::Inner(inner) => {
                inner.summaries.iter().copied().fold(Summary::EMPTY, Summary::join)
            }
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&V> {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(leaf) => return leaf.slots.search(key).ok().map(|at| &leaf.values[at]),
                Self::Inner(inner) => node = &inner.children[inner.child_of(key)],
            }
        }
    }

    pub(crate) fn upsert<R>(
        &mut self,
        key: &[u8],
        f: impl FnOnce(Slot<'_, V>) -> R,
    ) -> (R, Growth<V>) {
        match self {
            Self::Leaf(leaf) => leaf.upsert(key, f),
            Self::Inner(inner) => {
                let at = inner.child_of(key);
                let (result, growth) = inner.children[at].upsert(key, f);
                let change = growth.change.and_then(|change| inner.update(at, change));
                let split = growth.split.and_then(|split| inner.attach(at, *split)).map(Box::new);
                (result, Growth { change, split, ..growth })
            }
        }
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<(V, Option<Change>)> {
        match self {
            Self::Leaf(leaf) => {
                let value = leaf.remove(key)?;
                let change = Change { before: Summary::of(&value), after: Summary::EMPTY };
                Some((value, Some(change)))
            }
            Self::Inner(inner) => {
                let at = inner.child_of(key);
                let (value, change) = inner.children[at].remove(key)?;
                let change = change.and_then(|change| inner.update(at, change));
                inner.rebalance(at);
                Some((value, change))
            }
        }
    }

    /// Live entries of a range. Where a bound lies outside this node the caller passes `Unbounded`.
    pub(crate) fn count(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> u64 {
        match self {
            Self::Leaf(leaf) => {
                leaf.live.count_between(leaf.slots.lower(from), leaf.slots.upper(to))
            }
            Self::Inner(inner) => {
                let (first, last) = (inner.first_child(from), inner.last_child(to));
                if first == last {
                    return inner.count_child(first, from, to);
                }
                if first > last {
                    return 0;
                }
                let between: u64 = inner.summaries[first + 1..last].iter().map(|it| it.live).sum();
                inner.count_child(first, from, Bound::Unbounded)
                    + between
                    + inner.count_child(last, Bound::Unbounded, to)
            }
        }
    }

    /// Visits a range mutably; returns how it ended and whether a summary changed.
    pub(crate) fn visit_mut<F>(
        &mut self,
        (from, to): (Bound<&[u8]>, Bound<&[u8]>),
        buffer: &mut Vec<u8>,
        f: &mut F,
    ) -> (ControlFlow<()>, bool)
    where
        F: FnMut(&[u8], &mut V) -> ControlFlow<()>,
    {
        let mut has_changed = false;
        match self {
            Self::Leaf(leaf) => {
                for at in leaf.slots.lower(from)..leaf.slots.upper(to) {
                    let before = Summary::of(&leaf.values[at]);
                    let flow = f(join(buffer, leaf.slots.key(at)), &mut leaf.values[at]);
                    has_changed |= leaf.refresh(at, before).is_some();
                    if flow.is_break() {
                        return (flow, has_changed);
                    }
                }
            }
            Self::Inner(inner) => {
                let (first, last) = (inner.first_child(from), inner.last_child(to));
                for at in first..=last {
                    let from = if at == first { from } else { Bound::Unbounded };
                    let to = if at == last { to } else { Bound::Unbounded };
                    let (flow, below) = inner.children[at].visit_mut((from, to), buffer, f);
                    if below {
                        inner.summaries[at] = inner.children[at].summary();
                    }
                    has_changed |= below;
                    if flow.is_break() {
                        return (flow, has_changed);
                    }
                }
            }
        }
        (ControlFlow::Continue(()), has_changed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.len() == 0,
            Self::Inner(inner) => inner.children.is_empty(),
        }
    }

    pub(crate) fn is_underfull(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.is_underfull(),
            Self::Inner(inner) => inner.is_underfull(),
        }
    }

    /// Whether the right neighbour's entries fit in beside ours, as far as bytes go.
    pub(crate) fn can_absorb(&self, right: &Self) -> bool {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(right)) => left.can_absorb(right),
            _ => true,
        }
    }

    pub(crate) fn absorb(&mut self, separator: &[u8], right: Self) {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(right)) => left.absorb(right),
            (Self::Inner(left), Self::Inner(right)) => left.absorb(separator, right),
            (Self::Leaf(_), Self::Inner(_)) | (Self::Inner(_), Self::Leaf(_)) => {
                unreachable!("all children of a node are of one kind")
            }
        }
    }

    pub(crate) fn split_if_overfull(&mut self) -> Option<Split<V>> {
        match self {
            Self::Leaf(leaf) => leaf.split_if_overfull(),
            Self::Inner(inner) => inner.split_if_overfull(),
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.slots.heap_bytes() + leaf.values.capacity() * size_of::<V>(),
            Self::Inner(inner) => {
                let arrays = inner.summaries.capacity() * size_of::<Summary>()
                    + inner.children.capacity() * size_of::<Self>();
                let below: usize = inner.children.iter().map(Self::heap_bytes).sum();
                inner.slots.heap_bytes() + arrays + below
            }
        }
    }
}

impl<V: Weight> Inner<V> {
    /// The first child that may hold keys of a range that starts at `from`.
    pub(crate) fn first_child(&self, from: Bound<&[u8]>) -> usize {
        match from {
            Bound::Unbounded => 0,
            Bound::Included(key) | Bound::Excluded(key) => self.child_of(key),
        }
    }

    /// The last child that may hold keys of a range that ends at `to`.
    pub(crate) fn last_child(&self, to: Bound<&[u8]>) -> usize {
        self.slots.upper(to)
    }

    /// Live entries of a range within one child; a child that is completely inside the range is not visited.
    fn count_child(&self, at: usize, from: Bound<&[u8]>, to: Bound<&[u8]>) -> u64 {
        match (from, to) {
            (Bound::Unbounded, Bound::Unbounded) => self.summaries[at].live,
            _ => self.children[at].count(from, to),
        }
    }
}
