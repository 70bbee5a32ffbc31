//! A small pseudo-random generator, for callers that must get the same numbers again from the same seed.

/// SplitMix64 (Steele, Lea, Flood 2014): any state is a good one. Not for secrets. Recorded seeds depend on this exact
/// sequence.
#[derive(Clone, Debug)]
pub struct SplitMix64(u64);

impl SplitMix64 {
    /// What the state grows by with each number.
    pub const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

    /// The stream of this seed.
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The function that makes a number of a state.
    #[inline]
    pub const fn mix(mut word: u64) -> u64 {
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ (word >> 31)
    }

    /// The first number of a seed's stream.
    #[inline]
    pub const fn first(seed: u64) -> u64 {
        Self::new(seed).next_u64()
    }

    /// The next 64 bits.
    #[inline]
    pub const fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(Self::STEP);
        Self::mix(self.0)
    }

    /// A number below `limit`, which must not be 0.
    pub const fn below(&mut self, limit: u64) -> u64 {
        self.next_u64() % limit
    }

    /// Like [`Self::below`], for lengths.
    pub fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).expect("below a length")
    }
}
