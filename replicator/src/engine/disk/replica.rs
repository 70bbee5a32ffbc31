//! The attached replica: what its metadata say, and how that is changed.
//!
//! A change is recorded in the superblock, and one that a failed disk might not take in the voter store, too (R23).

use super::LocalDisk;
use super::ops::MetaThen;
use super::writeback::Writeback;
use crate::engine::{Action, EngineConfig, Outbox, ReplicaMark};
use crate::meta::recovery::note_lost_cache;
use crate::meta::{ActivityLog, Bitmap, ReplicaState, Superblock, SuperblockWriter};
use crate::protocol::ReplicaClaim;
use crate::types::{
    BlockCount, DeviceIdentity, Instant, OpId, ReplicaId, View, ViewCause, ViewNumber,
};

/// Metadata and devices of the attached (or failed) replica.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    pub(crate) superblock: SuperblockWriter,
    pub(crate) activity_log: ActivityLog,
    pub(crate) bitmap: Bitmap,
    pub(super) writeback: Writeback,
    /// The replica was last open in another boot and was not closed: writes that completed without a flush may be lost.
    pub(crate) lost_volatile: bool,
    /// It was closed in order before a new voter store attached it for the first time. So its disk has everything that
    /// was written to it up to the superblock's `last_view`.
    pub(crate) was_closed: bool,
    /// Size of all data devices in blocks, as last measured.
    pub(super) device: BlockCount,
    /// Identities of the data devices, including those of volumes that wait to join.
    pub(super) devices: Vec<DeviceIdentity>,
    /// A device is not the one that the metadata know, or was put back to older data (`device_identity.rs`).
    pub(crate) doubted: bool,
    /// Size in blocks of the newest view that this node had recorded when it attached the replica; that of the
    /// metadata if it had recorded none.
    pub(crate) reaches: BlockCount,
    /// The newest view that the metadata had heard of when the replica was attached. The next one may include a volume
    /// whose join they record.
    pub(super) heard_of: ViewNumber,
    /// Value of `PendingOps::meta_failures` when it was attached. Unless that has grown since, it is known which pages
    /// of the bitmap are on disk.
    pub(super) meta_failures: u64,
}

impl LocalDisk {
    pub(crate) fn replica(&self) -> Option<&Replica> {
        self.replica.as_ref()
    }

    /// The superblock with every change that was requested, durable or not.
    pub(crate) fn superblock(&self) -> Option<&Superblock> {
        Some(self.replica()?.superblock.current())
    }

    pub(crate) fn replica_id(&self) -> Option<ReplicaId> {
        Some(self.replica.as_ref()?.superblock.current().replica)
    }

    pub(crate) fn replica_state(&self) -> Option<ReplicaState> {
        Some(self.replica.as_ref()?.superblock.current().state)
    }

    /// Whether a replica is there, and has lost no write that completed without a flush.
    pub(crate) fn kept_volatile(&self) -> bool {
        self.replica().is_some_and(|it| !it.lost_volatile)
    }

    /// Whether marked blocks may be equal, so that a resync compares digests first.
    pub(crate) fn marks_are_coarse(&self) -> bool {
        self.coarse
    }

    pub(crate) fn says_ahead(&self) -> bool {
        self.superblock().is_some_and(|it| it.may_be_ahead)
    }

    /// Whether both replicas were declared equal and no comparison has proven it yet.
    pub(crate) fn is_assumed_equal(&self) -> bool {
        self.superblock().is_some_and(|it| it.assumed_equal)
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

    /// What a hello says about the attached replica, if it is to report this `size`.
    pub(crate) fn claim(&self, size: BlockCount) -> Option<ReplicaClaim> {
        if !self.is_attached() {
            return None;
        }
        let replica = self.replica()?;
        let superblock = replica.superblock.current();
        let failed = superblock.state == ReplicaState::Failed || replica.doubted;
        // A failure of the disk does not mean that somebody has given up what `create-md` found on it, or was told.
        let is_new = superblock.is_new() && !replica.doubted;
        Some(ReplicaClaim {
            replica: superblock.replica,
            data_generation: superblock.data_generation,
            size_blocks: size.0,
            // Metadata put back to before the first resync must not claim to be new: the source's marks cover only
            // what this replica has missed since that resync.
            blank: superblock.state == ReplicaState::Blank && !replica.doubted,
            zero_proven: superblock.zero_proven && !failed,
            bitmap_base: superblock.bitmap_base.filter(|_| !failed || is_new),
            dirty_blocks: replica.bitmap.count().0,
            marks_are_coarse: self.coarse,
            inconsistent: failed
                || (superblock.state == ReplicaState::SyncTarget
                    && superblock.in_sync_from.is_none()),
            lost_volatile: replica.lost_volatile,
        })
    }

    /// Changes the superblock and writes it; `then` follows once the change is durable.
    pub(crate) fn record(
        &mut self,
        now: Instant,
        change: impl FnOnce(&mut Superblock),
        then: MetaThen,
        out: &mut Outbox,
    ) {
        let coarse = self.coarse;
        let Some(replica) = &mut self.replica else {
            return;
        };
        // After a failed metadata write it is not known which pages are on disk: the recorded number stays.
        let is_known = self.ops.meta_failures() == replica.meta_failures;
        let written = is_known.then(|| replica.bitmap.written_pages());
        let page = replica.superblock.next_write(|superblock| {
            superblock.bits_coarse = coarse;
            superblock.bitmap_pages_written = written.unwrap_or(superblock.bitmap_pages_written);
            change(superblock);
        });
        self.counters.superblock_writes += 1;
        self.meta_write(now, vec![page], then, out);
    }

    /// Has the voter store record a fact about the replica.
    pub(crate) fn record_in_store(&mut self, mark: ReplicaMark, out: &mut Outbox) {
        match mark {
            ReplicaMark::LostCache => self.lost_cache = self.replica_id(),
            ReplicaMark::Attached(_) => {
                // Now the metadata say what is missing. If it counts as failed, that mark follows.
                self.lost_cache = None;
                self.note_whether_failed(false);
            }
            ReplicaMark::Failed => self.note_whether_failed(true),
            ReplicaMark::Clean => self.note_whether_failed(false),
            _ => {}
        }
        let key = self.ops.begin_mark();
        out.push(Action::Mark {
            op: OpId(key.to_u64()),
            mark,
        });
    }

    pub(crate) fn note_whether_failed(&mut self, failed: bool) {
        self.marked_failed = self.replica_id().map(|replica| (replica, failed));
    }

    /// The caller records the same in the superblock's `boot_id`.
    pub(crate) fn set_lost_volatile(&mut self, lost: bool) {
        if let Some(replica) = &mut self.replica {
            replica.lost_volatile = lost;
        }
    }

    /// The next change of the superblock records this, too.
    pub(crate) fn set_coarse(&mut self, coarse: bool) {
        self.coarse = coarse;
    }

    /// What the voter store records of a failure that an attach finds, if there was one.
    ///
    /// Of a new replica only the metadata remember it. The resource may begin with that replica, and if the voter store
    /// still called it failed after the next crash, the only copy could not serve.
    pub(super) fn mark_of_old_failure(&self) -> Option<ReplicaMark> {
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
}
