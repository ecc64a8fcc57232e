//! The tests that the cookbook shows.

mod lease;
mod one_line;
mod partition;

#[test]
fn the_page_shows_them_as_they_are() {
    let page = include_str!("../../../../../docs/develop/cookbook/tests.md");
    let shown: Vec<_> =
        page.split("```rust\n").skip(1).filter_map(|block| block.split("```").next()).collect();
    assert_eq!(
        shown,
        [include_str!("one_line.rs"), include_str!("partition.rs"), include_str!("lease.rs")]
    );
}
