//! The local replica: its data devices, its metadata, and the operations under way on both. [`LocalDisk`] holds that
//! state for the replication engine. It does no I/O, but asks the *executor*, the engine's caller, for it.
//!
//! | module | about |
//! |---|---|
//! | `attach`, `load`, `failure` | taking a replica into use and out of it |
//! | `replica`, `growth` | the state and size in its superblock |
//! | `replica_identity`, `device_identity`, `sampler` | recognising swapped or restored disks, by id or by sampled sectors |
//! | `tracking`, `writeback` | the dirty bitmap and the activity log |
//! | `ops`, `io`, `stall` | operations in flight, their completions, and timeouts |
//! | `integrity` | a checksum of each block |
//! | `shared_flush`, `write_through`, `fua` | making data durable, by one flush at a time or by FUA writes |
//!
//! The *voter store* is this node's quorum state, a file on the host's root disk. A *session* is one replication
//! connection to the peer; it begins with a *hello* from each side. An *activation* is a node's right to serve guests,
//! from a view that it has committed until it steps down or restarts. A *mark* is a dirty bit in the bitmap.
//!
//! A *view* is the cluster's numbered, majority-agreed record of the Primary and the in-sync replicas. R14 is a safety
//! rule in docs/dev/rules.md: nothing new begins while an operation of an earlier session or activation may still reach
//! the disk.

pub(super) mod attach;
pub(super) mod device_identity;
mod failure;
pub(super) mod fua;
pub(super) mod growth;
pub(super) mod integrity;
pub(super) mod io;
pub(super) mod load;
pub(super) mod ops;
pub(super) mod replica;
pub(super) mod replica_identity;
mod sampler;
pub(super) mod shared_flush;
pub(super) mod stall;
pub(super) mod tracking;
mod write_through;
pub(super) mod writeback;

use self::attach::Attaching;
use self::failure::Failure;
use self::fua::FuaTrial;
use self::integrity::Integrity;
use self::ops::PendingOps;
use self::replica::Replica;
use self::sampler::Sampler;
use self::shared_flush::SharedFlush;
use self::stall::Stall;
use super::Counters;
use crate::meta::evidence::Evidence;
use crate::types::{CacheLoss, ReplicaId};

/// The backing devices and the metadata of this node's replica. Other folders may read the [`Replica`], and change it
/// only through methods.
#[derive(Clone, Debug)]
pub(crate) struct LocalDisk {
    state: AttachState,
    attaching: Option<Attaching>,
    replica: Option<Replica>,
    /// The block checksums; `None` if they are not enabled. They stay after a detach until the next attach, since
    /// operations under way still use them.
    integrity: Option<Box<Integrity>>,
    /// Whether the disks still match the checksums of a few *sample* sectors in their metadata, which reveals a swapped
    /// or restored disk. The executor compares them before an attach, and that attach takes the result from here.
    evidence: Option<Evidence>,
    /// Keeps those sample sectors up to date. Like `integrity`, it stays until the next attach. `None`: no `evidence`
    /// was given.
    sampler: Option<Box<Sampler>>,
    /// The replica whose disk may have lost its cache, until it is attached again. The metadata and the voter store may
    /// both have been unable to record that yet.
    lost_cache: Option<(ReplicaId, CacheLoss)>,
    /// The id of a replica, and whether this process last told the voter store that it has failed (`true`) or is
    /// usable. The store may not have recorded that yet, so an attach prefers this to the stored value. `None`: the
    /// stored value applies.
    marked_failed: Option<(ReplicaId, bool)>,
    /// Whether the disk that failed last still has every acknowledged write.
    failure: Failure,
    /// The marks may cover blocks that are equal on both replicas, as after a crash, when whole extents of the activity
    /// log are marked. The next resync then compares digests before it copies.
    coarse: bool,
    /// The final flush of a detach was submitted, and the detach has not ended yet.
    detach_flushing: bool,
    /// A failure during the detach was recorded, or is being recorded.
    detach_failed: bool,
    /// The executor has found no volatile cache in the data devices.
    write_through: bool,
    /// Decides whether a FUA write is sent to the device as such, or as a write and a flush. `None`: always the latter,
    /// unless the devices are write-through.
    fua_trial: Option<Box<FuaTrial>>,
    /// The one device flush in flight, and the operations that wait for it or for the next one.
    shared_flush: SharedFlush,
    /// Times the operations under way, to detect a disk that hangs.
    stall: Stall,
    /// All operations that the executor has not completed yet.
    ops: PendingOps,
    /// The counters of metadata writes and checksum errors. The engine keeps all others.
    counters: Counters,
}

impl LocalDisk {
    pub(crate) fn new(devices: usize) -> Self {
        Self {
            state: AttachState::Diskless,
            attaching: None,
            replica: None,
            integrity: None,
            evidence: None,
            sampler: None,
            lost_cache: None,
            marked_failed: None,
            failure: Failure::default(),
            coarse: false,
            detach_flushing: false,
            detach_failed: false,
            write_through: false,
            fua_trial: None,
            shared_flush: SharedFlush::default(),
            stall: Stall::new(devices),
            ops: PendingOps::default(),
            counters: Counters::default(),
        }
    }

    pub(crate) fn state(&self) -> AttachState {
        self.state
    }

    pub(crate) fn is_attached(&self) -> bool {
        self.state == AttachState::Attached
    }

    /// Whether the disk has failed or is being closed without a flush: no session uses it before the next attach.
    fn is_abandoned(&self) -> bool {
        matches!(self.state, AttachState::Failed | AttachState::LettingGo)
    }

    pub(crate) fn is_write_through(&self) -> bool {
        self.write_through
    }

    pub(crate) fn ops(&self) -> &PendingOps {
        &self.ops
    }

    /// A session or an activation begins. The operations under way count as old from now on, and the new session or
    /// activation waits for them, so that they cannot overwrite newer data (R14).
    pub(crate) fn begin_era(&mut self) {
        self.ops.begin_era();
    }

    /// Returns the engine's counters, `others`, with those that are kept here filled in.
    pub(crate) fn complete_counters(&self, others: Counters) -> Counters {
        Counters {
            superblock_writes: self.counters.superblock_writes,
            bitmap_writes: self.counters.bitmap_writes,
            activity_log_writes: self.counters.activity_log_writes,
            integrity_writes: self.counters.integrity_writes,
            checksum_errors: self.counters.checksum_errors,
            ..others
        }
    }

    pub(crate) fn check_invariants(&self) {
        self.ops.check_invariants();
        self.shared_flush.check_invariants();
        match self.state {
            AttachState::Attached | AttachState::Detaching | AttachState::Failed => {
                assert!(self.replica.is_some())
            }
            AttachState::Diskless | AttachState::LettingGo => assert!(self.replica.is_none()),
            AttachState::Attaching => {}
        }
        assert!(self.attaching.is_none() || self.state == AttachState::Attaching);
    }

    /// Resets history on which no decision depends, so that the test that explores all orders of events recognises
    /// equal states. It resets the counters and, if the engine `is_idle` and no operation is under way, the allocation
    /// of operation keys. Returns whether it has done both.
    #[cfg(test)]
    pub(crate) fn forget_past(&mut self, is_idle: bool) -> bool {
        self.counters = Counters::default();
        is_idle && self.ops.forget_keys()
    }
}

/// State of the local backing device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttachState {
    Diskless,
    Attaching,
    Attached,
    Failed,
    /// Being flushed and closed in order.
    Detaching,
    /// Not used any more. `Event::Detached` follows once none of its operations is under way (R14): the executor then
    /// forgets the device, and completions would get lost.
    LettingGo,
}
