//! A 16-bit set of small integers, for model states that are copied millions of times.

use std::fmt;

/// A set of node ids or Raft log indexes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Few(u16);

impl Few {
    pub const NONE: Self = Self(0);
    pub const FIRST_TWO: Self = Self(0b11);

    pub fn of(numbers: impl IntoIterator<Item = usize>) -> Self {
        numbers.into_iter().fold(Self::default(), Self::with)
    }

    pub fn with(self, number: usize) -> Self {
        Self(self.0 | 1 << number)
    }

    pub fn has(self, number: usize) -> bool {
        self.0 >> number & 1 == 1
    }

    pub fn minus(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub fn both(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
}

impl fmt::Debug for Few {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = (0..16).filter(|number| self.has(*number));
        f.debug_set().entries(numbers).finish()
    }
}
