//! etcd's verdict on a range whose end is not after its key.
//!
//! Such a range has no keys, but its verdict decides whether the rest of a transaction is applied. etcd keeps a user's permissions in
//! a red-black tree (`pkg/adt`), and looks for one that contains the range's key. Its search skips the subtree of each permission that
//! lies between the end and the key. So the verdict depends on the shape of the tree, which is built here in the same way.

use super::range::Range;

const LEFT: usize = 0;
const RIGHT: usize = 1;

/// The permissions of one kind, in the shape that etcd's tree has after the same insertions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Tree(Option<Box<Node>>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Node {
    range: Range,
    is_red: bool,
    children: [Tree; 2],
}

impl From<Node> for Tree {
    fn from(root: Node) -> Self {
        Tree(Some(Box::new(root)))
    }
}

impl Tree {
    pub(super) fn of(ranges: &[Range], order: Order) -> Self {
        ranges.iter().fold(Tree::default(), |tree, range| {
            let mut root = tree.insert(range.clone(), order);
            root.is_red = false;
            root.into()
        })
    }

    /// Whether etcd permits the range from `key` to `end`, where `end <= key`.
    pub(super) fn permits(&self, key: &[u8], end: &[u8]) -> bool {
        let Some(node) = &self.0 else { return false };
        if key < &*node.range.start {
            return node.children[LEFT].permits(key, end);
        }
        node.range.contains(key)
            || &*node.range.start < end && node.children.iter().any(|tree| tree.permits(key, end))
    }

    fn is_red(&self) -> bool {
        self.0.as_ref().is_some_and(|node| node.is_red)
    }

    /// Returns the new root, which may be red with a red child.
    fn insert(self, range: Range, order: Order) -> Node {
        let Some(mut node) = self.0.map(|node| *node) else {
            return Node { range, is_red: true, children: Default::default() };
        };
        let side = if order.key(&range) < order.key(&node.range) { LEFT } else { RIGHT };
        let mut child = std::mem::take(&mut node.children[side]).insert(range, order);
        let red_side = child.children.iter().position(Tree::is_red).filter(|_| child.is_red);
        let Some(red_side) = red_side else {
            node.children[side] = child.into();
            return node;
        };
        node.is_red = true;
        if let Some(uncle) = node.children[1 - side].0.as_mut().filter(|uncle| uncle.is_red) {
            (uncle.is_red, child.is_red) = (false, false);
            node.children[side] = child.into();
            return node;
        }
        node.children[side] = if red_side == side { child } else { lift(child, red_side) }.into();
        let mut root = lift(node, side);
        root.is_red = false;
        root
    }
}

/// What the permissions of a tree are sorted by.
#[derive(Debug, Clone, Copy)]
pub(super) enum Order {
    /// Before etcd 3.7.
    Start,
    /// An open end comes last.
    StartThenEnd,
}

impl Order {
    fn key(self, range: &Range) -> (&[u8], bool, Option<&[u8]>) {
        match self {
            Order::Start => (&range.start, false, None),
            Order::StartThenEnd => (&range.start, range.end.is_none(), range.end.as_deref()),
        }
    }
}

/// Rotates a subtree so that the child on `side` becomes its root.
fn lift(mut node: Node, side: usize) -> Node {
    let mut child = *node.children[side].0.take().expect("only a red child is lifted");
    node.children[side] = std::mem::take(&mut child.children[1 - side]);
    child.children[1 - side] = node.into();
    child
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a prefix.
    fn tree(prefixes: &str) -> Tree {
        let range = |letter: u8| Range { start: [letter].into(), end: Some([letter + 1].into()) };
        Tree::of(&prefixes.bytes().map(range).collect::<Vec<_>>(), Order::StartThenEnd)
    }

    #[test]
    fn a_permission_between_the_end_and_the_key_hides_its_subtree() {
        assert!(!tree("bj").permits(b"j9", b"a") && !tree("bj").permits(b"j9", b"b"));
        assert!(tree("bj").permits(b"j9", b"c") && tree("bj").permits(b"b9", b"a"));
        assert!(tree("jb").permits(b"j9", b"a"), "the first permission is the root");
        assert!(!tree("bj").permits(b"x", b"w"));
    }

    #[test]
    fn rotations_decide_which_permission_is_the_root() {
        for order in ["bdf", "fdb", "bfd", "fbd"] {
            let permits = |key: &[u8]| tree(order).permits(key, b"a");
            assert_eq!(
                [permits(b"b"), permits(b"d"), permits(b"f")],
                [true, true, false],
                "{order}"
            );
        }
        // The eighth insertion in ascending order moves the root from the second permission to the fourth.
        assert!(!tree("bdfhjln").permits(b"h", b"a") && tree("bdfhjlnp").permits(b"h", b"a"));
    }
}
