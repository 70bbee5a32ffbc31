//! Prepares the writes of the superblock, the header of a replica's metadata. It is stored in two copies, which are
//! overwritten alternately, so that a crash in a write leaves the other one intact. The valid copy with the higher
//! sequence number counts.
//!
//! This module does no I/O. Its caller writes the page that [`SuperblockWriter::next_write`] returns, and reports
//! success with `end_write` or failure with `fall_back`.

use std::collections::VecDeque;

use super::{CopyIndex, Superblock};
use crate::meta::page::MetaPage;

/// The superblock in use, and the place to write it to next.
///
/// It also remembers what is durable. When a write fails, its change, and those of the writes behind it, must
/// not reach the disk with a later write; and the copy that counts must never be overwritten.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuperblockWriter {
    current: Superblock,
    /// The copy that holds `current`, or will once its write completes. The next write goes to the other one.
    newest: CopyIndex,
    /// The newest content that is known to be on disk.
    durable: Superblock,
    /// The copy that holds `durable`.
    durable_at: CopyIndex,
    /// Contents handed out for writing that are not known to be on disk yet, oldest first.
    on_the_way: VecDeque<Superblock>,
}

impl SuperblockWriter {
    /// Starts from the superblock that [`choose`] has selected among the two on disk. `newest` is the copy that holds
    /// it.
    pub fn new(current: Superblock, newest: CopyIndex) -> Self {
        Self {
            durable: current.clone(),
            durable_at: newest,
            on_the_way: VecDeque::new(),
            current,
            newest,
        }
    }

    /// The newest content, written or being written.
    pub fn current(&self) -> &Superblock {
        &self.current
    }

    /// Sequence of the newest content that is known to be on disk, which counts the writes.
    pub fn written(&self) -> u64 {
        self.durable.sequence
    }

    /// Applies a change and returns the page that makes it durable. The page goes to the *other* copy's place,
    /// with a sequence that is one greater, or more if the change itself raised it. The page must be durable,
    /// or the replica given up, before the next one is written: else a crash could tear both copies. It is
    /// enough to carry out metadata writes one after the other, each made durable.
    pub fn next_write(&mut self, change: impl FnOnce(&mut Superblock)) -> MetaPage {
        let sequence = self.current.sequence;
        change(&mut self.current);
        self.current.sequence = self.current.sequence.max(sequence) + 1;
        self.newest = self.newest.other();
        self.on_the_way.push_back(self.current.clone());
        MetaPage::new(self.newest.offset(), &self.current.encode())
    }

    /// Makes the next write overwrite the newest copy instead of the older one. It must be called before the first
    /// write, and only for metadata that were found to be restored from a backup. If that write tears, the older copy
    /// is left, whose lower sequence still reveals the restore at the next attach.
    pub(crate) fn replace_newest(&mut self) {
        self.newest = self.newest.other();
        self.durable_at = self.newest;
    }

    /// Notes that the oldest page handed out is durable.
    pub fn end_write(&mut self) {
        if let Some(written) = self.on_the_way.pop_front() {
            self.durable = written;
            self.durable_at = self.durable_at.other();
        }
    }

    /// Returns to the durable content after a metadata write failed and those behind it were dropped. The next
    /// page goes to the place that the failed write may have torn, with a sequence that was never used.
    pub fn fall_back(&mut self) {
        let sequence = self.current.sequence;
        self.on_the_way.clear();
        self.current = Superblock {
            sequence,
            ..self.durable.clone()
        };
        self.newest = self.durable_at;
    }

    /// Notes that the recovery at this attach has set dirty bits for blocks that may well equal the peer's, for example
    /// for whole extents of the activity log. The flag reaches the disk with the next write, and survives `fall_back`.
    pub(crate) fn note_bits_coarse(&mut self) {
        self.current.bits_coarse = true;
        self.durable.bits_coarse = true;
    }

    /// Changes the content in memory only. It reaches the disk with the next write, unless one fails before.
    pub(crate) fn amend(&mut self, change: impl FnOnce(&mut Superblock)) {
        change(&mut self.current);
    }

    /// Both copies with the same content, for `create-md`.
    pub(crate) fn both_copies(superblock: &Superblock) -> [MetaPage; 2] {
        let page = superblock.encode();
        [CopyIndex::Second, CopyIndex::First].map(|copy| MetaPage::new(copy.offset(), &page))
    }
}
