//! Repairs blocks that this disk cannot read and the peer can, by writing them again.
//!
//! A bad sector returns an error to each read until it is written. The guest gets the peer's data. Then each block of
//! the failed read is read again, one at a time and under its own lock, and if this disk still cannot read it, the
//! peer's data are written to both disks. That is an ordinary write in every respect (activity log, barrier, marks),
//! except that no guest waits for it.
//!
//! Invariant: only an equal peer supplies data (`request/read.rs`), so the write changes nothing that guests can see. A
//! disk that fails the write is out, as after any write: while both replicas are UpToDate, either node may be lost.

use std::collections::VecDeque;

use crate::engine::request::alignment::Part;
use crate::engine::{Action, Engine, Event, Outbox};
use crate::types::slab::Key;
use crate::types::{BlockIndex, BlockRange, DiskError};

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
    /// Number and place of the block that is being repaired.
    under_way: Option<(u64, BlockIndex)>,
}

impl Engine {
    /// At most this many ranges are remembered for repair. Any other is found again by the next read of it.
    const REPAIRS_MAX: usize = 64;

    /// Remembers a range that this disk answered with `error`, and that the guest got from the peer.
    pub(crate) fn note_unreadable(&mut self, range: BlockRange, error: DiskError) {
        let is_bad = is_bad_sector(error);
        let known = self.repair.waiting.contains(&range);
        if is_bad && !known && self.local_usable() && self.repair.waiting.len() < Self::REPAIRS_MAX
        {
            self.repair.waiting.push_back(range);
        }
    }

    /// Whether ranges wait for their repair.
    pub(crate) fn repair_waits(&self) -> bool {
        !self.repair.waiting.is_empty()
    }

    /// Begins to repair the next block, once guests may write.
    pub(crate) fn pump_repair(&mut self, out: &mut Outbox) {
        while !self.repair.waiting.is_empty() && self.repair.under_way.is_none() {
            if !self.local_usable() || !self.strict() {
                // The view does not count on the peer any more, or every block has to come from the peer.
                self.repair.waiting.clear();
                return;
            }
            if self.may_admit().is_err() || self.guests.is_suspended() {
                return;
            }
            let Some(block) = self.repair.next() else {
                continue;
            };
            self.repair.begun += 1;
            self.repair.under_way = Some((self.repair.begun, block));
            let part = Part::reread(block, RepairReason::Unreadable(self.repair.begun));
            self.begin_write(Key::default(), part, false, out);
        }
    }

    /// Ends the repair of the block with this number.
    pub(crate) fn on_repair_ended(&mut self, nr: u64, outcome: RepairOutcome, out: &mut Outbox) {
        // A repair of an earlier activation may still be under way.
        let Some((_, block)) = self.repair.under_way.take_if(|(begun, _)| *begun == nr) else {
            return;
        };
        if outcome == RepairOutcome::Repaired {
            self.note_repaired(block, out);
        }
    }

    /// Counts and reports a block that this disk could not read and that was written as the peer has it.
    pub(crate) fn note_repaired(&mut self, block: BlockIndex, out: &mut Outbox) {
        self.counters.mended_blocks += 1;
        out.push(Action::Event(Event::BlockRepaired(block)));
    }

    /// Forgets what waits, because the role or the disk changes. The next read of a bad block finds it again.
    pub(crate) fn forget_repairs(&mut self) {
        self.repair.waiting.clear();
        self.repair.under_way = None;
    }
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
}
