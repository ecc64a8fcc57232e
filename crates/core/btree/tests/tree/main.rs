//! The tree with its real node sizes.

mod histories;
mod sizes;
