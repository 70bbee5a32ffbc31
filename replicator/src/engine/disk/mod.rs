//! The local replica: its devices, its metadata, and the operations on both.

pub(super) mod attach;
pub(super) mod device_identity;
pub(super) mod growth;
pub(super) mod integrity;
pub(super) mod io;
pub(super) mod load;
pub(super) mod ops;
pub(super) mod replica_identity;
pub(super) mod shared_flush;
pub(super) mod stall;
pub(super) mod tracking;
pub(super) mod writeback;

use self::attach::Attaching;
use self::integrity::Integrity;
use self::ops::{MetaThen, PendingOps};
use self::shared_flush::SharedFlush;
use self::stall::Stall;
use self::writeback::Writeback;
use super::{Counters, EngineConfig, Outbox, ReplicaMark};
use crate::meta::recovery::note_lost_cache;
use crate::meta::{ActivityLog, Bitmap, ReplicaState, Superblock, SuperblockWriter};
use crate::types::{BlockCount, DeviceIdentity, Instant, ReplicaId, View, ViewCause, ViewNumber};

/// The backing devices and the metadata of this node's replica. Other folders may read the [`Replica`], and change it
/// only through methods.
#[derive(Clone, Debug)]
pub(crate) struct LocalDisk {
    state: AttachState,
    attaching: Option<Attaching>,
    replica: Option<Replica>,
    /// It outlives its replica until the next attach, since operations under way use it.
    integrity: Option<Box<Integrity>>,
    /// The replica whose disk may have lost its cache, until it is attached again. The metadata and the voter store may
    /// both have been unable to record that yet.
    lost_cache: Option<ReplicaId>,
    /// Whether a replica counts as failed, as the voter store was last told. It may not have recorded that yet.
    marked_failed: Option<(ReplicaId, bool)>,
    /// Marked blocks may be equal: the next resync compares digests first.
    coarse: bool,
    detach_flushing: bool,
    /// A failure during the detach was recorded, or is being recorded.
    detach_failed: bool,
    shared_flush: SharedFlush,
    stall: Stall,
    ops: PendingOps,
    /// Only those for writes of metadata and for checksum errors.
    counters: Counters,
}

impl LocalDisk {
    pub(crate) fn new(devices: usize) -> Self {
        Self {
            state: AttachState::Diskless,
            attaching: None,
            replica: None,
            integrity: None,
            lost_cache: None,
            marked_failed: None,
            coarse: false,
            detach_flushing: false,
            detach_failed: false,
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

    pub(crate) fn replica(&self) -> Option<&Replica> {
        self.replica.as_ref()
    }

    /// The superblock with every change that was requested, durable or not.
    pub(crate) fn superblock(&self) -> Option<&Superblock> {
        Some(self.replica()?.superblock.current())
    }

    pub(crate) fn ops(&self) -> &PendingOps {
        &self.ops
    }

    /// A session or an activation begins: the operations under way are old ones from now on (R14).
    pub(crate) fn begin_era(&mut self) {
        self.ops.begin_era();
    }

    /// Whether a replica is there, and has lost no write that completed without a flush.
    pub(crate) fn kept_volatile(&self) -> bool {
        self.replica().is_some_and(|it| !it.lost_volatile)
    }

    /// The caller records the same in the superblock's `boot_id`.
    pub(crate) fn set_lost_volatile(&mut self, lost: bool) {
        if let Some(replica) = &mut self.replica {
            replica.lost_volatile = lost;
        }
    }

    /// Whether marked blocks may be equal, so that a resync compares digests first.
    pub(crate) fn marks_are_coarse(&self) -> bool {
        self.coarse
    }

    /// The next change of the superblock records this, too.
    pub(crate) fn set_coarse(&mut self, coarse: bool) {
        self.coarse = coarse;
    }

    /// Completes the engine's `others` with what is counted here.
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

    /// Whether this replica may be promoted as far as its own record goes (R10). The register
    /// decides whether a view names it.
    pub(crate) fn eligible(&self) -> bool {
        let Some(replica) = &self.replica else {
            return false;
        };
        let superblock = replica.superblock.current();
        let whole = matches!(superblock.state, ReplicaState::InSync { .. })
            || (superblock.in_sync_from.is_some() && superblock.state != ReplicaState::Failed);
        self.is_attached() && whole && !replica.doubted
    }

    /// Whether the attached replica is the one that `view` names for this node. Its disk may have been replaced while
    /// the voters decided, and the controller hears of that later. Also true if the view names none, as in tests: the
    /// controller refuses such a view itself.
    pub(crate) fn is_named_in(&self, config: &EngineConfig, view: &View) -> bool {
        let attached = self.replica.as_ref();
        let named = view.replicas[config.node.index()];
        named.is_none() || named == attached.map(|it| it.superblock.current().replica)
    }

    /// Whether the replica has what `view` says that it has. The controller has checked that, but by facts that may be
    /// older than a lost cache or the beginning of a resync, and an activation would erase the record of these.
    pub(crate) fn is_whole_for(&self, view: &View) -> bool {
        self.replica.as_ref().is_some_and(|replica| {
            let kept = self.eligible() && (view.lossy || !replica.lost_volatile);
            kept || replica.superblock.current().is_new() || view.cause == ViewCause::Forced
        })
    }

    /// What the voter store records of a failure that an attach finds, if there was one.
    ///
    /// Of a new replica only the metadata remember it. The resource may begin with that replica, and if the voter store
    /// still called it failed after the next crash, the only copy could not serve.
    fn mark_of_old_failure(&self) -> Option<ReplicaMark> {
        let replica = self.replica.as_ref()?;
        let superblock = replica.superblock.current();
        if superblock.state != ReplicaState::Failed {
            return None;
        }
        match superblock.is_new() && !replica.doubted {
            true => Some(ReplicaMark::Clean),
            false => Some(ReplicaMark::Failed),
        }
    }

    /// Records in two places that this replica failed (R23).
    pub(crate) fn record_failed(&mut self, now: Instant, out: &mut Outbox) {
        crate::rare!("a failed replica is recorded in two places (R23)");
        self.record_in_store(ReplicaMark::Failed, out);
        self.record(now, Superblock::note_failed, MetaThen::Nothing, out);
    }

    /// Records a replica that had failed before a Remove or Leave, then on its way, made it the only one. It is
    /// recorded as `fail_local_disk` does with an only replica; otherwise no node could ever serve again.
    pub(crate) fn record_only(&mut self, now: Instant, view: ViewNumber, out: &mut Outbox) {
        // In this order: whoever dies in between must not come back with a replica that seems whole.
        self.record_in_store(ReplicaMark::LostCache, out);
        self.record_in_store(ReplicaMark::Clean, out);
        self.record(
            now,
            |superblock| {
                superblock.state = ReplicaState::InSync { since: view };
                note_lost_cache(superblock);
            },
            MetaThen::Nothing,
            out,
        );
    }

    pub(crate) fn says_ahead(&self) -> bool {
        self.superblock().is_some_and(|it| it.may_be_ahead)
    }

    /// Whether both replicas were declared equal and no comparison has proven it yet.
    pub(crate) fn is_assumed_equal(&self) -> bool {
        self.superblock().is_some_and(|it| it.assumed_equal)
    }

    /// Records that both replicas were compared and nothing is assumed any more.
    pub(crate) fn record_equal(&mut self, now: Instant, out: &mut Outbox) {
        if self.is_assumed_equal() {
            let change = |it: &mut Superblock| it.assumed_equal = false;
            self.record(now, change, MetaThen::Nothing, out);
        }
    }

    /// The peer is about to become the first Primary, and the operator has heard what is on this disk: everything may
    /// be copied over it.
    pub(crate) fn give_way(&mut self, now: Instant, out: &mut Outbox) {
        let replica = self.replica.as_ref();
        if replica.is_some_and(|it| it.superblock.current().is_protected()) {
            self.record(now, Superblock::give_way, MetaThen::Nothing, out);
        }
    }

    /// Records that the loss in a lossy view has become visible, since guests are served. Nothing waits for this
    /// record: if it is lost, the next activation is only lossy once more.
    pub(crate) fn note_loss_shown(
        &mut self,
        now: Instant,
        config: &EngineConfig,
        out: &mut Outbox,
    ) {
        if let Some(replica) = &mut self.replica {
            replica.lost_volatile = false;
        }
        let boot_id = config.boot_id;
        self.record(
            now,
            |superblock| superblock.boot_id = boot_id,
            MetaThen::Nothing,
            out,
        );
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

    /// Forgets the counters, and the keys of operations if `is_idle` and none is under way. Returns whether it has done
    /// both.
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

/// Metadata and devices of the attached (or failed) replica.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    pub(crate) superblock: SuperblockWriter,
    pub(crate) activity_log: ActivityLog,
    pub(crate) bitmap: Bitmap,
    writeback: Writeback,
    /// The replica was last open in another boot and was not closed: writes that completed without a flush may be lost.
    pub(crate) lost_volatile: bool,
    /// It was closed in order before a new voter store attached it for the first time. So its disk has everything that
    /// was written to it up to the superblock's `last_view`.
    pub(crate) was_closed: bool,
    /// Size of all data devices in blocks, as last measured.
    device: BlockCount,
    /// Identities of the data devices, including those of volumes that wait to join.
    devices: Vec<DeviceIdentity>,
    /// A device is not the one that the metadata know, or was put back to older data (`device_identity.rs`).
    pub(crate) doubted: bool,
    /// Size in blocks of the newest view that this node had recorded when it attached the replica; that of the
    /// metadata if it had recorded none.
    pub(crate) reaches: BlockCount,
    /// The newest view that the metadata had heard of when the replica was attached. The next one may include a volume
    /// whose join they record.
    heard_of: ViewNumber,
    /// Value of `PendingOps::meta_failures` when it was attached. Unless that has grown since, it is known which pages
    /// of the bitmap are on disk.
    meta_failures: u64,
}
