//! A set of a resource's volumes, as the bits of one word. The *row* is the ordered list of all volumes that the
//! resource ever had, and a volume's *place* is its index in that list.

use serde::{Deserialize, Serialize};

/// A set of places in a [`VolumeRow`](super::VolumeRow); empty by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Places(u64);

impl Places {
    /// Every possible place.
    pub const ALL: Self = Self(u64::MAX);

    /// Makes the set from what [`Self::bits`] returned.
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// A bit for each place, the lowest for the first.
    pub fn bits(self) -> u64 {
        self.0
    }

    /// Whether the set contains `place`.
    pub fn has(self, place: usize) -> bool {
        u32::try_from(place).is_ok_and(|place| self.0.checked_shr(place).unwrap_or(0) & 1 == 1)
    }
}

impl FromIterator<usize> for Places {
    /// Ignores places from 64 on, which no row has.
    fn from_iter<I: IntoIterator<Item = usize>>(places: I) -> Self {
        let bit = |place: usize| 1_u64.checked_shl(u32::try_from(place).ok()?);
        let bits = places.into_iter().filter_map(bit);
        Self(bits.fold(0, |all, bit| all | bit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_in_if_it_was_put_in() {
        let places: Places = [0, 3, 63, 64, usize::MAX].into_iter().collect();
        let has: Vec<_> = (0..70).filter(|place| places.has(*place)).collect();
        assert_eq!(has, [0, 3, 63]);
        assert_eq!(Places::from_bits(places.bits()), places);
        assert!(Places::ALL.has(15) && !Places::default().has(0));
    }
}
