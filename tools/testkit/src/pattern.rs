//! The contents of a block that the writer writes: they show which write it was, and whether all of it is
//! there.
//!
//! ```text
//! 0..8 magic | 8..16 run | 16..24 block | 24..32 sequence | 32..4064 filler | 4064..4096 digest
//! ```

use crate::Random;

/// Bytes of a block.
pub const BLOCK_LEN: usize = 4096;

const MAGIC: u64 = u64::from_le_bytes(*b"twbdemo1");
const DIGEST_LEN: usize = 32;
const DIGEST_AT: usize = BLOCK_LEN - DIGEST_LEN;

/// Which write made a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Id of the run.
    pub run: u64,
    /// Where the block belongs, in blocks from the start of the volume.
    pub block: u64,
    /// Number of the write, in the order of sending; never 0.
    pub sequence: u64,
}

/// What was found in a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// Zeroes: never written.
    Blank,
    /// One whole write.
    Written(Stamp),
    /// Anything else: torn, foreign, damaged.
    Damaged,
}

impl Content {
    /// Number of the write of this run that put this into `block`: 0 if nothing is there, `None` if no write did.
    pub fn sequence(self, run: u64, block: u64) -> Option<u64> {
        match self {
            Self::Blank => Some(0),
            Self::Written(stamp) if stamp.run == run && stamp.block == block => {
                Some(stamp.sequence)
            }
            Self::Written(_) | Self::Damaged => None,
        }
    }
}

/// The bytes of a write.
pub fn encode(stamp: Stamp) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(BLOCK_LEN);
    for word in [MAGIC, stamp.run, stamp.block, stamp.sequence] {
        bytes.extend(word.to_le_bytes());
    }
    let mut filler = Random::new(stamp.run ^ stamp.block.rotate_left(32) ^ stamp.sequence);
    while bytes.len() < DIGEST_AT {
        bytes.extend(filler.next_u64().to_le_bytes());
    }
    let digest = blake3::hash(&bytes);
    bytes.extend(digest.as_bytes());
    bytes
}

/// Determines what a block holds.
pub fn decode(bytes: &[u8]) -> Content {
    if bytes == [0; BLOCK_LEN] {
        return Content::Blank;
    }
    let (body, digest) = bytes.split_at(DIGEST_AT.min(bytes.len()));
    if !body.starts_with(&MAGIC.to_le_bytes()) || blake3::hash(body).as_bytes() != digest {
        return Content::Damaged;
    }
    let word = |index: usize| u64::from_le_bytes(body.as_chunks().0[index]);
    Content::Written(Stamp {
        run: word(1),
        block: word(2),
        sequence: word(3),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: Stamp = Stamp {
        run: 7,
        block: 65_535,
        sequence: 12_345,
    };

    #[test]
    fn a_block_tells_which_write_made_it() {
        let bytes = encode(STAMP);
        assert_eq!(bytes.len(), BLOCK_LEN);
        assert_eq!(decode(&bytes), Content::Written(STAMP));
        assert_eq!(decode(&[0; BLOCK_LEN]), Content::Blank);
    }

    #[test]
    fn any_flipped_byte_is_damage() {
        let bytes = encode(STAMP);
        for at in (0..BLOCK_LEN).step_by(61) {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x40;
            assert_eq!(decode(&damaged), Content::Damaged, "byte {at}");
        }
    }

    #[test]
    fn half_of_one_write_and_half_of_another_is_damage() {
        let older = encode(STAMP);
        let newer = encode(Stamp {
            sequence: 12_346,
            ..STAMP
        });
        let torn = [&newer[..2048], &older[2048..]].concat();
        assert_eq!(decode(&torn), Content::Damaged);
        assert_eq!(decode(&older[..512]), Content::Damaged);
    }
}
