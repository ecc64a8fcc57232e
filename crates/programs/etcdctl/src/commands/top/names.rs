//! Bounds on the length and the number of the prefixes that are kept.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

use crate::print::printable;

pub(super) const NAME_BYTES_MAX: usize = 1024;
/// How many prefixes remain after [`prune`].
pub(super) const KEPT: usize = 5000;

/// A prefix as it is kept. The end of a long one is replaced by a hash, so that it stays distinct.
pub(super) fn bounded(prefix: &[u8]) -> Vec<u8> {
    if prefix.len() <= NAME_BYTES_MAX {
        return prefix.to_vec();
    }
    let mut hasher = DefaultHasher::new();
    hasher.write(prefix);
    [&prefix[..NAME_BYTES_MAX], &hasher.finish().to_be_bytes()].concat()
}

/// The text of a [`bounded`] prefix.
pub(super) fn text(name: &[u8]) -> String {
    if name.len() <= NAME_BYTES_MAX {
        return printable(name);
    }
    let end = match str::from_utf8(&name[..NAME_BYTES_MAX]) {
        // The last character is incomplete.
        Err(error) if error.error_len().is_none() => error.valid_up_to(),
        _ => NAME_BYTES_MAX,
    };
    printable(&name[..end]) + "…"
}

/// Keeps the prefixes with the highest ranks, once there are twice as many as [`KEPT`].
pub(super) fn prune<T, R: Ord>(prefixes: &mut BTreeMap<Vec<u8>, T>, rank: impl Fn(&[u8], &T) -> R) {
    if prefixes.len() >= 2 * KEPT {
        let mut all: Vec<_> = std::mem::take(prefixes).into_iter().collect();
        all.sort_by_key(|(name, value)| std::cmp::Reverse(rank(name, value)));
        prefixes.extend(all.into_iter().take(KEPT));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_prefixes_are_cut_and_stay_distinct() {
        let [one, other] = ["a", "b"].map(|end| bounded(("世".repeat(9000) + end).as_bytes()));
        assert_ne!(one, other);
        assert_eq!(text(&one), "世".repeat(NAME_BYTES_MAX / 3) + "…");
    }

    #[test]
    fn the_highest_ranks_survive_any_number_of_prefixes() {
        let mut prefixes = BTreeMap::new();
        for number in 0..5 * KEPT {
            prefixes.insert(number.to_be_bytes().to_vec(), number % 1000);
            prune(&mut prefixes, |_, rank| *rank);
            assert!(prefixes.len() < 2 * KEPT);
        }
        assert_eq!(prefixes.values().filter(|rank| **rank == 999).count(), 25);
    }
}
