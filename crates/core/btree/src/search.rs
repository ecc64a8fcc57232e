//! Searches that skip subtrees by their [summaries](Summary).

use std::ops::{Bound, ControlFlow, RangeInclusive};

use crate::inner::Inner;
use crate::key::Key;
use crate::node::Node;
use crate::summary::{Summary, Weight};
use crate::tree::BTree;

/// The most nodes that [`BTree::narrow`] visits.
const NARROWING_NODES_MAX: usize = 64;

type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The caller's part of [`BTree::walk`].
pub trait Visitor<V> {
    /// Whether to visit the next subtree. `is_inside`: all of its keys are in the range.
    fn enters(&mut self, summary: &Summary, is_inside: bool) -> bool;

    fn visit(&mut self, key: Key<'_>, value: &V) -> ControlFlow<()>;
}

impl<V: Weight> BTree<V> {
    /// Visits the entries of a range in key order, except for the subtrees that the visitor skips.
    pub fn walk(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        visitor: &mut impl Visitor<V>,
    ) -> ControlFlow<()> {
        walk(self.root(), (from, to), visitor)
    }

    /// Visits the live entries of a range. Leaves without any cost nothing.
    pub fn for_each_live(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, f: impl FnMut(Key<'_>, &V)) {
        let _ = self.walk(from, to, &mut LiveEntries(f));
    }

    /// Returns a part of `times` that still has the `count` oldest, or newest, live entries of a
    /// range among those in `times`. The search is bounded, so the result may have more.
    pub fn narrow(
        &self,
        bounds: Bounds<'_>,
        times: RangeInclusive<i64>,
        count: usize,
        prefers_newest: bool,
    ) -> RangeInclusive<i64> {
        let (found, nodes_left) = (Vec::new(), NARROWING_NODES_MAX);
        let mut narrowing = Narrowing { times, count, prefers_newest, found, nodes_left };
        narrowing.search(self.root(), bounds);
        narrowing.times
    }
}

fn walk<V: Weight>(
    node: &Node<V>,
    bounds: Bounds<'_>,
    visitor: &mut impl Visitor<V>,
) -> ControlFlow<()> {
    match node {
        Node::Leaf(leaf) => (leaf.slots.lower(bounds.0)..leaf.slots.upper(bounds.1))
            .try_for_each(|at| visitor.visit(leaf.slots.key(at), &leaf.values[at])),
        Node::Inner(inner) => children(inner, bounds).try_for_each(|(at, bounds)| {
            let is_inside = matches!(bounds, (Bound::Unbounded, Bound::Unbounded));
            if visitor.enters(&inner.summaries[at], is_inside) {
                walk(&inner.children[at], bounds, visitor)?;
            }
            ControlFlow::Continue(())
        }),
    }
}

/// The children that may have keys of a range, each with the bounds that lie within it.
fn children<'a, V: Weight>(
    inner: &Inner<V>,
    (from, to): Bounds<'a>,
) -> impl Iterator<Item = (usize, Bounds<'a>)> + use<'a, V> {
    let (first, last) = (inner.first_child(from), inner.last_child(to));
    let bound = |is_edge, bound| if is_edge { bound } else { Bound::Unbounded };
    (first..=last).map(move |at| (at, (bound(at == first, from), bound(at == last, to))))
}

struct LiveEntries<F>(F);

impl<V: Weight, F: FnMut(Key<'_>, &V)> Visitor<V> for LiveEntries<F> {
    fn enters(&mut self, summary: &Summary, _: bool) -> bool {
        summary.live > 0
    }

    fn visit(&mut self, key: Key<'_>, value: &V) -> ControlFlow<()> {
        if value.is_live() {
            self.0(key, value);
        }
        ControlFlow::Continue(())
    }
}

/// A branch-and-bound search, which visits the most promising child first.
struct Narrowing {
    times: RangeInclusive<i64>,
    count: usize,
    prefers_newest: bool,
    /// The best times so far, best first. Once there are `count`, the last one bounds `times`.
    found: Vec<i64>,
    nodes_left: usize,
}

impl Narrowing {
    fn search<V: Weight>(&mut self, node: &Node<V>, bounds: Bounds<'_>) {
        self.nodes_left -= 1;
        match node {
            Node::Leaf(leaf) => {
                for at in leaf.slots.lower(bounds.0)..leaf.slots.upper(bounds.1) {
                    if leaf.live.get(at) {
                        self.add(leaf.values[at].since());
                    }
                }
            }
            Node::Inner(inner) => {
                let all = children(inner, bounds);
                let mut next: Vec<_> =
                    all.filter(|(at, _)| inner.summaries[*at].overlaps(&self.times)).collect();
                next.sort_unstable_by_key(|(at, _)| {
                    let Summary { oldest, newest, .. } = inner.summaries[*at];
                    if self.prefers_newest { !newest } else { oldest }
                });
                for (at, bounds) in next {
                    if self.nodes_left > 0 && inner.summaries[at].overlaps(&self.times) {
                        self.search(&inner.children[at], bounds);
                    }
                }
            }
        }
    }

    fn add(&mut self, time: i64) {
        if !self.times.contains(&time) {
            return;
        }
        let position = self.found.partition_point(|other| (*other > time) == self.prefers_newest);
        self.found.insert(position, time);
        self.found.truncate(self.count);
        if let Some(&last) = self.found.last().filter(|_| self.found.len() == self.count) {
            let (start, end) = self.times.clone().into_inner();
            self.times = if self.prefers_newest { last..=end } else { start..=last };
        }
    }
}
