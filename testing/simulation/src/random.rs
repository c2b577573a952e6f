//! Seeded random numbers, by SplitMix64's mixing steps. The generators of `rand` may change between
//! versions, which would change the workload of every seed.

use std::ops::Range;

/// A generator with this seed.
pub struct Random(pub u64);

impl Random {
    /// Returns a number in `0.0..1.0`.
    pub fn fraction(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        for (shift, factor) in [(30, 0xbf58_476d_1ce4_e5b9), (27, 0x94d0_49bb_1331_11eb)] {
            mixed = (mixed ^ (mixed >> shift)).wrapping_mul(factor);
        }
        (mixed >> 11) as f64 * f64::EPSILON / 2.0
    }

    /// Returns an independent generator.
    pub fn fork(&mut self) -> Self {
        Self(self.fraction().to_bits())
    }

    /// Returns a number in `0..length`.
    pub fn index(&mut self, length: usize) -> usize {
        (length as f64 * self.fraction()) as usize
    }

    /// Returns a number in `range`.
    pub fn within(&mut self, range: Range<u64>) -> u64 {
        range.start + self.index((range.end - range.start) as usize) as u64
    }

    /// Returns true in `percent` of the calls.
    pub fn chance(&mut self, percent: usize) -> bool {
        self.index(100) < percent
    }

    /// Returns one of `options`.
    pub fn choose<T: Copy>(&mut self, options: &[T]) -> T {
        options[self.index(options.len())]
    }

    /// Returns a number in `low..high` whose logarithm is uniform.
    pub fn log_uniform(&mut self, low: f64, high: f64) -> f64 {
        low * (high / low).powf(self.fraction())
    }

    /// Returns an exponentially distributed number.
    pub fn exponential(&mut self, mean: f64) -> f64 {
        mean * -(1.0 - self.fraction()).ln()
    }
}
