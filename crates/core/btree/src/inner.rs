//! Inner node: separators, summaries and children.

use crate::node::{Node, Split};
use crate::slots::{ENTRIES_SPARE, Slots, give_back, insert_entry};
use crate::summary::{Change, Summary, Weight};

/// Most children of an inner node.
pub(crate) const INNER_MAX: usize = if cfg!(test) { 5 } else { 64 };

/// An inner node with fewer children is merged with a neighbour. Two at least, so that every node has a sibling.
const INNER_MIN: usize = if cfg!(test) { 2 } else { INNER_MAX / 4 };

/// Child `i` holds the keys from separator `i - 1` (included) to separator `i` (excluded).
#[derive(Debug)]
pub(crate) struct Inner<V> {
    pub(crate) slots: Slots<usize>,
    /// One for each child.
    pub(crate) summaries: Vec<Summary>,
    pub(crate) children: Vec<Node<V>>,
}

impl<V: Weight> Inner<V> {
    /// A parent of `first` and of what was split off it.
    pub(crate) fn new_root(first: Node<V>, split: Split<V>) -> Self {
        let mut root =
            Self { slots: Slots::new(), summaries: vec![first.summary()], children: vec![first] };
        root.insert_child(1, &split.separator, split.right);
        root
    }

    /// The child that holds `key`, if any does.
    pub(crate) fn child_of(&self, key: &[u8]) -> usize {
        self.slots.search(key).map_or_else(|at| at, |at| at + 1)
    }

    /// Applies a change below child `at` to its summary. Returns how that has changed, if at all.
    pub(crate) fn update(&mut self, at: usize, change: Change) -> Option<Change> {
        let before = self.summaries[at];
        let after = before.updated(change).unwrap_or_else(|| self.children[at].summary());
        self.summaries[at] = after;
        (before != after).then_some(Change { before, after })
    }

    /// Takes in what child `at` split off; may split this node in turn.
    pub(crate) fn attach(&mut self, at: usize, split: Split<V>) -> Option<Split<V>> {
        self.summaries[at] = self.children[at].summary();
        self.insert_child(at + 1, &split.separator, split.right);
        self.split_if_overfull()
    }

    /// Restores the minimum fill of child `at` after a removal below it.
    pub(crate) fn rebalance(&mut self, at: usize) {
        if self.children[at].is_empty() {
            self.drop_child(at);
        } else if self.children[at].is_underfull() {
            let pairs = [at.checked_sub(1), Some(at)].into_iter().flatten();
            let fitting = pairs.into_iter().find(|left| {
                self.children
                    .get(left + 1)
                    .is_some_and(|right| self.children[*left].can_absorb(right))
            });
            if let Some(left) = fitting {
                self.join(left);
            }
        }
    }

    pub(crate) fn is_underfull(&self) -> bool {
        self.children.len() < INNER_MIN
    }

    /// Adds all children of the right neighbour; `separator` is the one between the two nodes.
    pub(crate) fn absorb(&mut self, separator: &[u8], mut right: Self) {
        self.slots.insert(self.slots.len(), separator);
        self.slots.append(right.slots);
        self.summaries.append(&mut right.summaries);
        self.children.append(&mut right.children);
    }

    pub(crate) fn split_if_overfull(&mut self) -> Option<Split<V>> {
        (self.children.len() > INNER_MAX).then(|| self.split_off(self.children.len() / 2))
    }

    fn insert_child(&mut self, at: usize, separator: &[u8], child: Node<V>) {
        self.slots.insert(at - 1, separator);
        insert_entry(&mut self.summaries, at, child.summary());
        insert_entry(&mut self.children, at, child);
    }

    fn remove_child(&mut self, at: usize) -> Node<V> {
        self.summaries.remove(at);
        let child = self.children.remove(at);
        give_back(&mut self.summaries, ENTRIES_SPARE);
        give_back(&mut self.children, ENTRIES_SPARE);
        child
    }

    /// Removes an empty child; its part of the key space goes to the left neighbour, that of the first child to the
    /// right one.
    fn drop_child(&mut self, at: usize) {
        self.remove_child(at);
        if !self.slots.is_empty() {
            self.slots.remove(at.saturating_sub(1));
        }
    }

    /// Merges the children `left` and `left + 1`; if that is too much for one node, splits the result evenly.
    fn join(&mut self, left: usize) {
        let right = self.remove_child(left + 1);
        let separator = self.slots.key(left).to_vec();
        self.slots.remove(left);
        self.children[left].absorb(&separator, right);
        self.summaries[left] = self.children[left].summary();
        if let Some(split) = self.children[left].split_if_overfull() {
            let overflow = self.attach(left, split);
            debug_assert!(overflow.is_none(), "two children became two children");
        }
    }

    /// Keeps the children before `at`; the separator between both halves moves up.
    fn split_off(&mut self, at: usize) -> Split<V> {
        let right_slots = self.slots.split_off(at);
        let separator = self.slots.key(at - 1).to_vec();
        self.slots.remove(at - 1);
        let right = Self {
            slots: right_slots,
            summaries: tail(&mut self.summaries, at),
            children: tail(&mut self.children, at),
        };
        Split { separator, right: Node::Inner(right) }
    }
}

/// Moves the entries from `at` on into a vector of their own; both keep little slack.
fn tail<T>(entries: &mut Vec<T>, at: usize) -> Vec<T> {
    let mut right = Vec::with_capacity(entries.len() - at + ENTRIES_SPARE);
    right.extend(entries.drain(at..));
    give_back(entries, ENTRIES_SPARE);
    right
}
