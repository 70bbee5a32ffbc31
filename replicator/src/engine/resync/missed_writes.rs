//! What a disk misses while an operator has taken it from this Primary (`detach`). If it comes back as it left, only
//! that is copied to it (`primary_target.rs`).
//!
//! Guests use the peer's disk meanwhile, and only this node writes there. So it can mark in memory what its own disk
//! lacks, and neither node has to record anything. The marks end with the activation or the process: then everything is
//! copied.
//!
//! Invariant: the marks cover every block in which the two disks may differ. What could make them differ in another way
//! ends the marks: an error of this disk, anything else that was done to it, or doubts about the peer's.

use crate::engine::{Engine, Outbox, ReplicaMark};
use crate::meta::{Bitmap, Superblock};
use crate::protocol::ReplicaClaim;
use crate::types::{BlockIndex, BlockRange, ReplicaId};

/// The marks, and what they are relative to.
#[derive(Clone, Debug)]
pub(crate) struct Missed {
    marks: Bitmap,
    /// The peer's replica, which has everything.
    peer: ReplicaId,
    /// The replica that this engine let go of, and the sequence of its superblock then. Whoever uses the replica
    /// raises that.
    left: Option<(ReplicaId, u64)>,
    /// The replica is attached again, as it was left.
    is_back: bool,
}

impl Engine {
    /// The disk is about to leave, and works. Marks what may not be durable on both disks yet: this one may lose its
    /// cache before it comes back.
    pub(crate) fn begin_missed(&mut self) {
        self.missed = None;
        // Otherwise the disks may differ already, and copying everything makes them equal.
        let is_known = !self.may_differ() && !self.disk.is_assumed_equal();
        let peer = self.peer.replica();
        let (Some(replica), Some(peer)) = (self.disk.replica().filter(|_| is_known), peer) else {
            return;
        };
        let mut marks = replica.bitmap.clone();
        marks.unsettle_all();
        for range in self.write_log.unretired() {
            marks.set(range);
        }
        self.missed = Some(Missed {
            marks,
            peer,
            left: None,
            is_back: false,
        });
    }

    /// A write is submitted, but not to this disk.
    pub(crate) fn note_missed(&mut self, range: BlockRange) {
        if let Some(missed) = &mut self.missed {
            missed.marks.set(range);
        }
    }

    /// The engine is about to forget its replica.
    pub(crate) fn note_left(&mut self) {
        if let (Some(missed), Some(replica)) = (&mut self.missed, self.disk.replica()) {
            let superblock = replica.superblock.current();
            missed.left = Some((superblock.replica, superblock.sequence));
            missed.is_back = false;
        }
    }

    /// The last operation on the disk has ended. Has the daemon remember the state of the metadata, so that it can tell
    /// later whether others wrote to the disk.
    pub(crate) fn tell_left(&mut self, out: &mut Outbox) {
        if let Some((_, written)) = self.missed.as_ref().and_then(|it| it.left) {
            self.disk
                .record_in_store(ReplicaMark::Written(written), out);
        }
    }

    /// A replica is attached, with the superblock `found`. `is_same`: nothing suggests that disk or metadata are others
    /// than before.
    pub(crate) fn note_back(&mut self, found: &Superblock, is_same: bool) {
        let found = Some((found.replica, found.sequence));
        let missed = self.missed.take();
        let missed = missed.filter(|it| is_same && it.left == found);
        self.missed = missed.map(|missed| Missed {
            is_back: true,
            ..missed
        });
    }

    /// The peer serves for this Primary in a new session. If it has another replica, or marks of its own, as after
    /// others wrote to its disk, the marks here do not cover every difference. Nor do they if its marks are coarse: its
    /// disk may be another one, or put back to older data under a new voter store.
    pub(crate) fn check_missed(&mut self) {
        let is_sure = |it: &&ReplicaClaim| it.dirty_blocks == 0 && !it.marks_are_coarse;
        let peer = self.peer.claim().filter(is_sure).map(|it| it.replica);
        self.missed = self.missed.take().filter(|it| Some(it.peer) == peer);
        if peer.is_none() {
            self.copy_all_again();
        }
    }

    /// Takes the marks when the copying begins. From now on this disk misses nothing more. `None`: everything must be
    /// copied.
    pub(super) fn take_missed(&mut self) -> Option<Bitmap> {
        let volume = self.volume_blocks();
        let reaches = |it: &Missed| it.marks.size() >= volume;
        let missed = self.missed.take().filter(|it| it.is_back && reaches(it))?;
        crate::rare!("a disk that comes back to a Primary gets only what it missed");
        let mut marks = missed.marks;
        // The device may be larger than the volume, and the peer has no such blocks.
        let end = BlockIndex(marks.size().0);
        marks.clear(BlockRange::between(BlockIndex(volume.0), end));
        Some(marks)
    }
}
