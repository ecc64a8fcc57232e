//! Random numbers for tests, from a seed.

use std::hash::{BuildHasher, Hasher, RandomState};

/// A random number generator: `SplitMix64`, which is small, fast and good enough for tests.
#[derive(Debug, Clone)]
pub struct Rng {
    state: u64,
}

impl Rng {
    /// A generator with a random seed.
    pub fn random() -> Self {
        Self::from_seed(RandomState::new().build_hasher().finish())
    }

    pub fn from_seed(seed: u64) -> Self {
        Rng { state: seed }
    }

    pub fn number(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number from 0 up to, but without, `end`. The bias of the remainder does not matter for small ends.
    pub fn below(&mut self, end: u64) -> u64 {
        self.number() % end
    }

    /// An index into something of this length.
    pub fn index(&mut self, len: usize) -> usize {
        let len = u64::try_from(len).expect("a length fits into 64 bits");
        usize::try_from(self.below(len)).expect("below a length")
    }

    /// True in one of `times` cases.
    pub fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    /// True in `percent` of 100 cases.
    pub fn chance(&mut self, percent: u8) -> bool {
        self.below(100) < u64::from(percent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_seeds_give_equal_numbers() {
        let take = |mut rng: Rng| std::iter::repeat_with(move || rng.number()).take(8);
        assert!(take(Rng::from_seed(7)).eq(take(Rng::from_seed(7))));
        assert!(!take(Rng::from_seed(7)).eq(take(Rng::from_seed(8))));
    }

    #[test]
    fn chances_have_their_probability() {
        let mut rng = Rng::from_seed(1);
        let hits = (0..10_000).filter(|_| rng.chance(50)).count();
        assert!((4_500..5_500).contains(&hits), "{hits}");
        assert!(!rng.chance(0));
        assert!(rng.chance(100));
    }
}
