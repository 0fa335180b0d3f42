//! Random numbers that a seed repeats.

use std::time::Duration;

/// A seeded random number generator (splitmix64).
#[derive(Clone, Debug)]
pub struct SplitMixRng(u64);

impl SplitMixRng {
    pub fn new(seed: u64) -> SplitMixRng {
        SplitMixRng(seed)
    }

    /// The next 64 bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number below `end`.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next_u64() % end.max(1)
    }

    /// Returns a random duration between `from` and `to` milliseconds.
    pub fn millis(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_millis(from + self.below(to.saturating_sub(from)))
    }

    /// Returns a random string that compresses to no less than three quarters of its size.
    pub fn text(&mut self, bytes: usize) -> String {
        const LETTERS: &[u8; 64] =
            b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
        let mut text = String::with_capacity(bytes + 10);
        while text.len() < bytes {
            let bits = self.next_u64();
            text.extend((0..10).map(|at| LETTERS[(bits >> (6 * at)) as usize & 63] as char));
        }
        text.truncate(bytes);
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_values_repeat_for_a_seed_and_stay_in_range() {
        let mut one = SplitMixRng::new(7);
        let mut other = SplitMixRng::new(7);
        for _ in 0..1000 {
            assert_eq!(one.next_u64(), other.next_u64());
            let time = one.millis(20, 30).as_millis();
            assert_eq!(other.millis(20, 30).as_millis(), time);
            assert!((20..30).contains(&time));
        }
        assert_eq!(one.text(1001).len(), 1001);
    }
}
