//! Repairs blocks that this disk cannot read and the peer can, by writing them again.
//!
//! A bad sector returns an error to each read until it is written. The guest gets the peer's data. Then each block of
//! the failed read is read again, one at a time and under its own lock, and if this disk still cannot read it, the
//! peer's data are written to both disks. That is an ordinary write in every respect (activity log, barrier, marks),
//! except that no guest waits for it.
//!
//! Invariant: the peer supplies data only while it is in sync (`request/read.rs`), so the write changes nothing that
//! guests can see. A disk that fails the write counts as failed, as after any write.
//!
//! This file holds the queue of blocks to repair, and [`RepairReason`], which an online verify uses for its repairs,
//! too.

use std::collections::VecDeque;

use crate::engine::request::alignment::Part;
use crate::types::{BlockIndex, BlockRange, DiskError};

/// At most this many ranges are remembered for repair. Any other is found again by the next read of it.
const REPAIRS_MAX: usize = 64;

/// Why a block is written although no guest wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RepairReason {
    /// The verify with this number found that it differs: it is written as this disk has it.
    Differs(u64),
    /// The verify with this number could read it on the peer alone: it is written as the peer has it.
    UnreadableInVerify(u64, BlockIndex),
    /// This disk could not read it for a guest: it is written as the peer has it. Each such block has its own number.
    Unreadable(u64),
}

/// The blocks that this disk could not read, and how far their repair is.
#[derive(Clone, Debug, Default)]
pub(crate) struct Repair {
    /// Ranges with at least one block that could not be read.
    waiting: VecDeque<BlockRange>,
    /// How many blocks were begun; the newest has this number.
    begun: u64,
    /// The repair that is running: its number, and its block.
    under_way: Option<(u64, BlockIndex)>,
}

/// Whether writing the block again may help.
pub(super) fn is_bad_sector(error: DiskError) -> bool {
    matches!(
        error,
        DiskError::Io | DiskError::Corrupt | DiskError::Other(_)
    )
}

/// Outcome for a block that was to be repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RepairOutcome {
    /// The disk can read it: another block of the same read was bad, or the fault has passed.
    NotNeeded,
    /// It was written on both disks.
    Repaired,
    /// A disk, the peer or the role was lost before the end.
    Interrupted,
}

impl Repair {
    /// Takes the next block.
    fn next(&mut self) -> Option<BlockIndex> {
        let range = self.waiting.pop_front()?;
        let block = range.start();
        let rest = block.0 + 1;
        if rest < range.end().0 {
            let rest = BlockRange::between(BlockIndex(rest), range.end());
            self.waiting.push_front(rest);
        }
        Some(block)
    }

    /// Remembers a range that this disk answered with `error`, and that the guest got from the peer.
    pub(crate) fn note_unreadable(
        &mut self,
        local_usable: bool,
        range: BlockRange,
        error: DiskError,
    ) {
        let is_bad = is_bad_sector(error);
        let known = self.waiting.contains(&range);
        if is_bad && !known && local_usable && self.waiting.len() < REPAIRS_MAX {
            self.waiting.push_back(range);
        }
    }

    /// Whether ranges wait for their repair.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Forgets what waits, because the role or the disk changes. The next read of a bad block finds it again.
    pub(crate) fn forget(&mut self) {
        self.waiting.clear();
        self.under_way = None;
    }

    pub(super) fn forget_waiting(&mut self) {
        self.waiting.clear();
    }

    /// Whether a block waits, and no other is being repaired.
    pub(super) fn is_due(&self) -> bool {
        self.has_waiting() && self.under_way.is_none()
    }

    /// Takes the next block, and returns the write that rewrites it. The caller submits that like a part of a guest's
    /// write.
    pub(super) fn begin_next(&mut self) -> Option<Part> {
        let block = self.next()?;
        self.begun += 1;
        self.under_way = Some((self.begun, block));
        Some(Part::reread(block, RepairReason::Unreadable(self.begun)))
    }

    /// Ends the repair with this number, and returns its block. `None` for a repair that ends late, after a change of
    /// role or disk has made [`Self::forget`] drop it.
    pub(super) fn end(&mut self, nr: u64) -> Option<BlockIndex> {
        Some(self.under_way.take_if(|(begun, _)| *begun == nr)?.1)
    }
}
