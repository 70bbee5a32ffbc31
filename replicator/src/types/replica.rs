//! Two descriptions of a replica (one node's copy of a resource) that keep a stale copy from being promoted to Primary.
//!
//! The replication engine owns the disks, but the *controller* decides about promotions. So the engine sends it
//! [`ReplicaFacts`]. For example, after a power cut the engine reports `lost_volatile`, and the controller first waits
//! for a peer that may still have the lost writes.
//!
//! A disk cannot be relied on to record its own failure. So the engine also writes each [`ReplicaMark`] to the *voter
//! store*, a file on the host's root disk.
//!
//! A *view* is the cluster's numbered, majority-agreed record of which node is Primary and which replicas are in sync.
//! The *superblock* is the header of a replica's metadata. R10 and similar numbers refer to docs/dev/rules.md.

use super::{DataGeneration, ReplicaId, ViewNumber};

/// The state of an attached replica, as the engine reports it to the controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaFacts {
    /// Identity of the replica.
    pub replica: ReplicaId,
    /// Random id of the history of its data, as of when it was last served or resynced; `None` if it never was. A
    /// forced promotion starts a new generation.
    pub data_generation: Option<DataGeneration>,
    /// Usable size in blocks; 0 if not known yet.
    pub size_blocks: u64,
    /// Its own superblock allows its promotion (R10): the replica is not partly resynced, outdated or failed.
    pub eligible: bool,
    /// It is freshly created, and was never part of a view.
    pub blank: bool,
    /// Its disk failed while it was still blank, so it holds no data of the resource.
    pub failed_new: bool,
    /// It was never part of a view, and its disk holds existing data that no operator has agreed to discard. The size
    /// in the first view must not truncate them.
    pub protected: bool,
    /// It is a foreign replica, left over from another resource of the same name: it has another data generation, and
    /// the newest view of this resource never named it.
    pub stranger: bool,
    /// It may have lost its write cache: its host restarted while acknowledged writes were not yet durable (R16).
    pub lost_volatile: bool,
    /// Its bitmap has dirty blocks, which may differ from the peer's. After a crash these include the recently written
    /// extents of its activity log.
    pub unclean: bool,
    /// Its content is unknown: the metadata were written for another disk, or the disk was restored to an older state.
    pub other_device: bool,
    /// Another program wrote to its disk while it was detached, so each replica may hold data that the other lacks.
    pub outside_writes: bool,
    /// Its disk is stalled: it has not answered for a while, so the peer may have to take over soon.
    pub doubtful: bool,
    /// It may lack acknowledged writes, because it was Secondary under the asynchronous protocol A. This holds even if
    /// another protocol is configured now.
    pub behind: bool,
    /// It may have acknowledged writes that the peer lacks, because it was Primary under protocol A. This holds even if
    /// another protocol is configured now.
    pub ahead: bool,
    /// `Some` if nothing confirms that the replica is current: its superblock says "in sync", but its dirty bitmap is
    /// not relative to any other replica. If the view lists the peer as in sync too, this node's voter store was lost,
    /// so the disk may have been restored from a backup together with its metadata.
    ///
    /// The value is the view in which the replica was last served if it was closed cleanly afterwards, and otherwise
    /// [`ViewNumber::NONE`]. It is `None` if the bitmap is relative to another replica, or the superblock does not say
    /// "in sync".
    pub unvouched: Option<ViewNumber>,
}

impl ReplicaFacts {
    /// Whether the replica was never served or resynced, so that a new resource can start from it. A disk failure does
    /// not change that, unless the disk is also not the one that the metadata name: then its content is unknown.
    pub fn is_new(&self) -> bool {
        self.blank || (self.failed_new && !self.other_device)
    }
}

/// What a disk that has failed may have lost with its cache, from the least to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CacheLoss {
    /// Writes that were not flushed. The Primary has marked them, so a resync copies only those.
    Writes,
    /// Also marks that only this replica had, if its metadata are on the same disk. Every block must be compared.
    WritesAndMarks,
}

/// An entry about a replica in the voter store, where it survives a failure of the data device (R23).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaMark {
    /// Its disk failed. The replica is not eligible until it is replaced or fully resynced.
    Failed,
    /// The replica no longer counts as failed.
    Clean,
    /// The replica with this id was attached.
    Attached(ReplicaId),
    /// The superblock was written at least this many times. Metadata with a smaller count were restored from a backup.
    Written(u64),
    /// Like [`Self::Written`], but recorded after an attach and at the start of a resync. From now on the disk takes
    /// writes, and may lose the cached ones in a power cut.
    Opened(u64),
    /// Its disk failed, and is left as after a power cut. The metadata may be unable to record that.
    LostCache(CacheLoss),
    /// The replica is about to be flushed and closed. Once that is done, a power cut loses none of its writes.
    Closing,
}
