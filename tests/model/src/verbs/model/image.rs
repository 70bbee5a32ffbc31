//! The content of a volume, as one number for each block.

use std::ops::Range;

use testkit::guest::Manner;

pub(crate) const BLOCK_LEN: usize = 4096;

/// Names one write. Its block is this number over and over, so 0 stands for zeroes.
pub(crate) type Stamp = u64;

/// Stands for a block that no client has written.
const GARBAGE: Stamp = Stamp::MAX;

/// Stands for the first block of the guest's disk: its boot sector, and whatever it writes behind that.
pub(crate) const GUEST: Stamp = Stamp::MAX - 1;

const STAMP_LEN: usize = size_of::<Stamp>();

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Image(pub(crate) Vec<Stamp>);

pub(crate) fn block_bytes(stamp: Stamp) -> Vec<u8> {
    match stamp {
        GUEST => {
            let mut block = Manner::Idle.boot_sector().to_vec();
            block.resize(BLOCK_LEN, 0);
            block
        }
        _ => stamp.to_le_bytes().repeat(BLOCK_LEN / STAMP_LEN),
    }
}

impl Image {
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let stamp = |block: &[u8]| match block.split_first_chunk::<STAMP_LEN>() {
            Some((first, rest)) if block.starts_with(rest) => Stamp::from_le_bytes(*first),
            _ if block.starts_with(&Manner::Idle.boot_sector()) => GUEST,
            _ => GARBAGE,
        };
        Self(bytes.chunks(BLOCK_LEN).map(stamp).collect())
    }

    pub(crate) fn blocks(&self) -> usize {
        self.0.len()
    }

    /// The blocks that a client may write.
    pub(crate) fn writable(&self) -> Range<usize> {
        usize::from(self.0.first() == Some(&GUEST))..self.blocks()
    }

    /// Cut off, or filled up with zeroes.
    pub(crate) fn resized(&self, blocks: usize) -> Self {
        let mut stamps = self.0.clone();
        stamps.resize(blocks, 0);
        Self(stamps)
    }

    /// The blocks that are not zeroes.
    pub(crate) fn written(&self) -> Vec<usize> {
        (0..self.blocks()).filter(|&it| self.0[it] != 0).collect()
    }
}
