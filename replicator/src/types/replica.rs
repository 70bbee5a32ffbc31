//! What an engine reports about its replica, in the terms that the controller decides by.

use super::{DataGeneration, ReplicaId, ViewNumber};

/// What the controller knows of an attached replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaFacts {
    /// Identity of the replica.
    pub replica: ReplicaId,
    /// The lineage that it was last served or copied in; `None` if there was none.
    pub data_generation: Option<DataGeneration>,
    /// Usable size in blocks; 0 if not known yet.
    pub size_blocks: u64,
    /// Its own superblock does not forbid promoting it (R10): it is whole, not outdated and not failed.
    pub eligible: bool,
    /// It was never part of a view.
    pub blank: bool,
    /// It was never part of a view when its disk failed, so it holds nothing of the resource.
    pub failed_new: bool,
    /// It was never part of a view, and its disk holds data that nobody has given up: the first view must not be
    /// shorter than them.
    pub protected: bool,
    /// It is left over from another resource of the same name: it has another data generation, and the newest
    /// view of this resource never named it.
    pub stranger: bool,
    /// Its host restarted while acknowledged writes were not yet durable (R16).
    pub lost_volatile: bool,
    /// Blocks are marked in its bitmap, and may differ from the peer's. After a crash these include the extents
    /// of its activity log.
    pub unclean: bool,
    /// Its metadata were written for another disk, or it was restored to an older state, so nobody knows what
    /// it holds.
    pub other_device: bool,
    /// Others wrote to its disk while it was not attached, so both replicas may hold something that the other lacks.
    pub outside_writes: bool,
    /// Its disk has not answered for a while, so the peer may have to serve soon.
    pub doubtful: bool,
    /// It took writes under protocol A, so acknowledged writes may be missing here, even if another
    /// protocol is configured now.
    pub behind: bool,
    /// It was Primary under protocol A, so acknowledged writes may exist only here, even if another
    /// protocol is configured now.
    pub ahead: bool,
    /// It says that it is whole, but its marks are relative to no other replica. If the view counts on the peer, too,
    /// its node's voter store was lost, so the disk may have been restored from a backup together with its metadata.
    /// The number is that of the view in which it was served last, if it was closed in order afterwards; else
    /// [`ViewNumber::NONE`]. `None`: its marks are relative to another replica, or it is not whole.
    pub unvouched: Option<ViewNumber>,
}

impl ReplicaFacts {
    /// Whether a resource can begin with it: it holds nothing that was ever served or copied. A failure of its disk
    /// changes nothing about that, but nobody knows what is on a disk that its metadata do not know.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.blank || (self.failed_new && !self.other_device)
    }
}

/// What the voter store remembers about a replica: it must survive the death of the data device (R23).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaMark {
    /// Its disk failed: not eligible for anything until replaced or fully resynced.
    Failed,
    /// The replica is whole again.
    Clean,
    /// This replica was attached.
    Attached(ReplicaId),
    /// The superblock was written at least this many times. Metadata with a smaller count were restored from a backup.
    Written(u64),
    /// Like [`Self::Written`], after an attach and at the beginning of a resync. From now on the disk takes writes, and
    /// may lose those in its cache if the host loses power.
    Opened(u64),
    /// The disk of the only copy failed, and may have lost its cache. The metadata may be unable to record that.
    LostCache,
    /// The replica is about to be flushed and closed. Once that is done, a power cut loses nothing of it.
    Closing,
}
