//! Digests of blocks, which two replicas compare instead of the data.
//!
//! A digest is a truncated, keyed BLAKE3 hash. Each connection between the nodes has its own key, so that a guest
//! cannot prepare different blocks with equal digests.

pub(super) use crate::protocol::frame::DIGEST_LEN;
use crate::types::{BLOCK_LEN, Payload};

/// The digest of one block.
pub(crate) type Digest = [u8; DIGEST_LEN];

/// Computes digests with one key. Volumes are full of zeroes, so the digest of a zero block is computed once.
pub(crate) struct Digester<'a> {
    key: &'a [u8; 32],
    of_zeroes: Option<Digest>,
}

impl<'a> Digester<'a> {
    pub(crate) fn new(key: &'a [u8; 32]) -> Self {
        Self {
            key,
            of_zeroes: None,
        }
    }

    /// The digest of one whole block.
    pub(crate) fn digest(&mut self, block: &[u8]) -> Digest {
        if !is_zero(block) {
            return keyed(block, self.key);
        }
        let key = self.key;
        *self.of_zeroes.get_or_insert_with(|| keyed(block, key))
    }
}

/// The digests of whole blocks, one after the other.
pub(crate) fn digests(data: &Payload, key: &[u8; 32]) -> Payload {
    let mut digester = Digester::new(key);
    let blocks = blocks(data);
    let mut all = Vec::with_capacity(blocks.len() * DIGEST_LEN);
    for block in blocks {
        all.extend_from_slice(&digester.digest(block));
    }
    all.into()
}

/// Splits `data` into blocks.
pub(crate) fn blocks(data: &[u8]) -> core::slice::Chunks<'_, u8> {
    data.chunks(usize::try_from(BLOCK_LEN).unwrap_or(usize::MAX))
}

/// Whether the block is all zeroes.
pub(crate) fn is_zero(block: &[u8]) -> bool {
    static ZEROES: [u8; 4096] = [0; 4096];
    block == ZEROES
}

fn keyed(block: &[u8], key: &[u8; 32]) -> Digest {
    let hash = blake3::keyed_hash(key, block);
    let mut digest = [0; DIGEST_LEN];
    digest.copy_from_slice(&hash.as_bytes()[..DIGEST_LEN]);
    digest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_block_has_the_digest_that_it_has_alone() {
        let key = [7; 32];
        let mut data = vec![0; 5 * 4096];
        data[4096] = 1;
        data[4 * 4096 - 1] = 1;
        let all = digests(&data.clone().into(), &key);
        assert_eq!(all.len(), 5 * DIGEST_LEN);
        for (block, digest) in data.chunks(4096).zip(all.chunks(DIGEST_LEN)) {
            assert_eq!(digest, keyed(block, &key));
        }
        assert_eq!(all[..DIGEST_LEN], all[4 * DIGEST_LEN..], "zeroes");
        assert_ne!(all[DIGEST_LEN..2 * DIGEST_LEN], all[..DIGEST_LEN]);
    }

    #[test]
    fn one_byte_makes_a_block_more_than_zeroes() {
        for at in [0, 1, 31, 2048, 4095] {
            let mut block = [0; 4096];
            assert!(is_zero(&block));
            block[at] = 0x80;
            assert!(!is_zero(&block), "byte {at}");
        }
    }
}
