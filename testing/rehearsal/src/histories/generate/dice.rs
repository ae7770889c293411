//! Random choices that a seed determines.

use std::ops::RangeInclusive;

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

pub(super) struct Dice(StdRng);

impl Dice {
    pub(super) fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    pub(super) fn percent(&mut self, percent: u32) -> bool {
        self.0.random_ratio(percent, 100)
    }

    pub(super) fn number(&mut self, range: RangeInclusive<u64>) -> u64 {
        self.0.random_range(range)
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.0.random_range(0..bound)
    }

    /// One of the items, unless there is none.
    pub(super) fn any<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        items.into_iter().choose(&mut self.0)
    }

    pub(super) fn one<T: Clone, const N: usize>(&mut self, items: [T; N]) -> T {
        const { assert!(N > 0) };
        let at = self.below(N);
        #[expect(clippy::indexing_slicing, reason = "the index is below the length")]
        items[at].clone()
    }

    /// One of the items, each in proportion to its weight.
    pub(super) fn weighted<T: Copy>(&mut self, items: &[(T, usize)]) -> Option<T> {
        let mut left = self.below(items.iter().map(|(_, weight)| weight).sum::<usize>().max(1));
        items.iter().find_map(|(item, weight)| {
            let is_hit = left < *weight;
            left = left.saturating_sub(*weight);
            is_hit.then_some(*item)
        })
    }

    pub(super) fn several<T>(
        &mut self,
        count: RangeInclusive<u64>,
        mut draw: impl FnMut(&mut Self) -> T,
    ) -> Vec<T> {
        (0..self.number(count)).map(|_| draw(self)).collect()
    }
}
