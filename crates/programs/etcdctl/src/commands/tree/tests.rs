//! Trees of given and of random keys.

use proptest::prelude::*;

use super::{Drawing, LEVELS_MAX, Layout, Scan};

const FULL: Layout<'_> = Layout {
    separator: b"/",
    depth: usize::MAX,
    limit: usize::MAX,
    joins_leading_separator: false,
};

fn drawn(keys: &[&str], layout: Layout<'_>, columns: Option<usize>, window_bytes: usize) -> String {
    let (mut drawing, mut lines) = (Drawing::new(layout, columns), Vec::new());
    let mut next = Some(Scan::new(b"", layout, window_bytes));
    while let Some(mut scan) = next {
        for key in &keys[keys.partition_point(|key| key.as_bytes() <= scan.last_key())..] {
            if !scan.is_complete() {
                scan.add(key.as_bytes(), 10);
            }
        }
        let rows;
        (rows, next) = scan.finish();
        lines.extend(rows.iter().flat_map(|row| drawing.add(row)));
    }
    lines.into_iter().chain(drawing.finish()).map(|line| line.render(false) + "\n").collect()
}

#[test]
fn keys_are_counted_below_every_part() {
    let expected = "     KEYS     SIZE
        5     50 B  (all keys)
        1     10 B  ├── a
        3     30 B  ├── a/
        2     20 B  │   └── b/
        1     10 B  │       ├── c
        1     10 B  │       └── d
        1     10 B  └── e
";
    assert_eq!(drawn(&["a", "a/", "a/b/c", "a/b/d", "e"], FULL, None, 0), expected);
}

#[test]
fn depth_and_limit_cut_the_picture_not_the_sums() {
    let expected = "     KEYS     SIZE
        4     40 B  (all keys)
        1     10 B  ├── a
        2     20 B  ├── c/
        1     10 B  └── … 1 more
";
    let layout = Layout { depth: 1, limit: 2, ..FULL };
    assert_eq!(drawn(&["a", "b", "c/b/c", "c/d"], layout, None, 0), expected);
}

#[test]
fn a_terminal_gets_lines_that_fit_and_what_they_leave_out() {
    let key = "x".repeat(100);
    let on_terminal = |columns, depth| drawn(&[&key], Layout { depth, ..FULL }, Some(columns), 0);
    assert!(on_terminal(40, usize::MAX).ends_with(" xxxxxxxxxxxxxxx…\n(ends of names cut: 1)\n"));
    assert!(on_terminal(200, 2).ends_with("x\n(levels shown: 2; --depth 0 shows all)\n"));
    assert_eq!(on_terminal(200, usize::MAX).lines().count(), 3);
}

#[test]
fn the_last_level_has_the_rest_of_a_deep_key() {
    let tree = drawn(&[&"/".repeat(50_000)], FULL, None, 0);
    assert_eq!((tree.lines().count(), tree.matches('/').count()), (2 + LEVELS_MAX, 50_000));
}

proptest! {
    #[test]
    fn the_size_of_the_window_does_not_change_the_tree(
        keys in proptest::collection::btree_set("[ab/]{1,7}", 0..40),
        separator in "[a/]{1,2}",
        depth in 1..8_usize,
        limit in prop_oneof![1..4_usize, Just(usize::MAX)],
        joins_leading_separator: bool,
        window_bytes in 0..600_usize,
    ) {
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let separator = separator.as_bytes();
        let layout = Layout { separator, depth, limit, joins_leading_separator };
        let whole = drawn(&keys, layout, None, usize::MAX);
        prop_assert_eq!(drawn(&keys, layout, None, window_bytes), whole);
    }
}
