//! Random numbers for seeded tests.

/// Random numbers from a seed (xorshift), so that a failed sequence can be repeated. The seed must not be 0.
#[derive(Debug)]
pub struct Random(pub u64);

impl Random {
    /// Returns a number that is less than `limit`.
    pub fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 % limit as u64).unwrap_or_default()
    }

    /// Returns one of the `items`.
    pub fn choose<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }
}
