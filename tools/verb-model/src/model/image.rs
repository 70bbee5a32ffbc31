//! The content of a volume, as one number for each block.

pub(crate) const BLOCK_LEN: usize = 4096;

/// Names one write. Its block is this number over and over, so 0 stands for zeroes.
pub(crate) type Stamp = u64;

/// Stands for a block that no client has written.
const GARBAGE: Stamp = Stamp::MAX;

const STAMP_LEN: usize = size_of::<Stamp>();

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Image(pub(crate) Vec<Stamp>);

pub(crate) fn block_bytes(stamp: Stamp) -> Vec<u8> {
    stamp.to_le_bytes().repeat(BLOCK_LEN / STAMP_LEN)
}

impl Image {
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let stamp = |block: &[u8]| match block.split_first_chunk::<STAMP_LEN>() {
            Some((first, rest)) if block.starts_with(rest) => Stamp::from_le_bytes(*first),
            _ => GARBAGE,
        };
        Self(bytes.chunks(BLOCK_LEN).map(stamp).collect())
    }

    pub(crate) fn blocks(&self) -> usize {
        self.0.len()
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
