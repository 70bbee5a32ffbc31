//! Tracks the writes that this Primary's own disk misses after it has failed, or an operator has detached it. If the
//! disk comes back unchanged, only those blocks are copied to it (`primary_target.rs`; D2 in docs/dev/rules.md).
//!
//! Guests use the peer's disk meanwhile, and only this node writes there. So it can mark in memory what its own disk
//! lacks, and neither node has to record anything. The marks end with the activation or the process: then everything is
//! copied.
//!
//! Invariant: the marks cover every block in which the two disks may differ. So they are dropped whenever the disks
//! could differ in another way: if this disk was truncated or otherwise changed, or if the peer's disk is in doubt.
//!
//! A *mark* is a dirty bit in the bitmap. An *activation* is a node's right to serve guests, from a view that it has
//! committed until it steps down or restarts.
//!
//! A write is *unretired* until both disks have flushed it. The superblock's *sequence* counts its writes, and so shows
//! whether anybody else has used the replica.

use core::ops::RangeInclusive;

use crate::engine::disk::LocalDisk;
use crate::engine::replication::PeerLink;
use crate::engine::replication::write_log::WriteLog;
use crate::engine::{Outbox, ReplicaMark};
use crate::meta::{Bitmap, Superblock};
use crate::protocol::ReplicaClaim;
use crate::types::{BlockCount, BlockIndex, BlockRange, ReplicaId};

/// What this Primary's own disk misses since it went out of use, if that is known.
#[derive(Clone, Debug, Default)]
pub(crate) struct MissedWrites {
    record: Option<Missed>,
}

impl MissedWrites {
    /// Starts tracking when the disk goes out of use. The marks begin with all that may not be durable on both disks
    /// yet, since this disk may lose its cache before it returns. `may_differ`: a verify suggests that the disks differ
    /// already.
    pub(crate) fn begin(
        &mut self,
        peer: &PeerLink,
        disk: &LocalDisk,
        write_log: &WriteLog,
        may_differ: bool,
    ) {
        self.record = None;
        // If a verify suggests a difference, or the disks were only declared equal (`--assume-clean`), nothing is
        // tracked: copying everything then makes them equal.
        let is_known = !may_differ && !disk.is_assumed_equal();
        let peer = peer.replica();
        let (Some(replica), Some(peer)) = (disk.replica().filter(|_| is_known), peer) else {
            return;
        };
        let mut marks = replica.bitmap.clone();
        // Marks that were cleared, but whose blocks both disks have not flushed yet, are set again.
        marks.unsettle_all();
        for range in write_log.unretired() {
            marks.set(range);
        }
        self.record = Some(Missed {
            marks,
            peer,
            left: None,
            is_back: false,
        });
    }

    /// A write is submitted, but not to this disk.
    pub(crate) fn note_write(&mut self, range: BlockRange) {
        if let Some(missed) = &mut self.record {
            missed.marks.set(range);
        }
    }

    /// The engine is about to forget its replica. Remembers its id and superblock sequence, to recognise it later.
    pub(crate) fn note_left(&mut self, disk: &LocalDisk) {
        if let (Some(missed), Some(replica)) = (&mut self.record, disk.replica()) {
            let superblock = replica.superblock.current();
            let sequences = replica.superblock.written()..=superblock.sequence;
            missed.left = Some((superblock.replica, sequences));
            missed.is_back = false;
        }
    }

    /// A replica is attached, with the superblock `found`. The marks are kept only if it is the one that left, unused
    /// since. `is_same`: nothing suggests that its disk or metadata were replaced or restored.
    pub(crate) fn note_reattached(&mut self, found: &Superblock, is_same: bool) {
        let is_as_left = |missed: &Missed| {
            missed.left.as_ref().is_some_and(|(replica, sequences)| {
                *replica == found.replica && sequences.contains(&found.sequence)
            })
        };
        let missed = self.record.take();
        let missed = missed.filter(|missed| is_same && is_as_left(missed));
        self.record = missed.map(|missed| Missed {
            is_back: true,
            ..missed
        });
    }

    /// Checks the peer's replica at the start of a new connection, and returns whether it is unchanged. It is not if it
    /// has marks of its own, as after another program wrote to its disk, or asks for a comparison by digests ("coarse"
    /// marks), as after a swap or a restore. The marks here are dropped then, and also if it is another replica.
    pub(crate) fn check_peer(&mut self, peer: &PeerLink) -> bool {
        let is_unchanged = |it: &&ReplicaClaim| it.dirty_blocks == 0 && !it.marks_are_coarse;
        let peer = peer.claim().filter(is_unchanged).map(|it| it.replica);
        self.record = self.record.take().filter(|it| Some(it.peer) == peer);
        peer.is_some()
    }

    /// Takes the marks when the copying begins. From now on this disk misses nothing more. `None`: everything must be
    /// copied.
    pub(super) fn take(&mut self, volume: BlockCount) -> Option<Bitmap> {
        let covers_volume = |it: &Missed| it.marks.size() >= volume;
        let missed = self
            .record
            .take()
            .filter(|it| it.is_back && covers_volume(it))?;
        crate::rare!("a disk that comes back to a Primary gets only what it missed");
        let mut marks = missed.marks;
        // The device may be larger than the volume, and the peer has no such blocks.
        let end = BlockIndex(marks.size().0);
        marks.clear(BlockRange::between(BlockIndex(volume.0), end));
        Some(marks)
    }

    /// The last operation on the disk has ended. Records the superblock's sequence on the host's root disk, so that the
    /// daemon can tell later whether another program has written to the disk.
    pub(crate) fn record_final_sequence(&mut self, disk: &mut LocalDisk, out: &mut Outbox) {
        if let Some((_, sequences)) = self.record.as_ref().and_then(|it| it.left.as_ref()) {
            disk.record_in_store(ReplicaMark::Written(*sequences.start()), out);
        }
    }

    /// The marks may not cover every difference any more: everything has to be copied.
    pub(crate) fn forget(&mut self) {
        self.record = None;
    }
}

/// The marks, and what they are relative to.
#[derive(Clone, Debug)]
struct Missed {
    marks: Bitmap,
    /// The peer's replica, which has everything.
    peer: ReplicaId,
    /// The replica that this engine let go of, and the sequences that its superblock may have had then: a failing disk
    /// may have missed the last records. Whoever uses the replica raises the sequence.
    left: Option<(ReplicaId, RangeInclusive<u64>)>,
    /// The replica is attached again, as it was left.
    is_back: bool,
}
