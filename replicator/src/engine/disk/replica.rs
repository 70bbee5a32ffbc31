//! Reads and updates the persistent state of this node's replica (its copy of a resource), so that a stale or failed
//! replica is never taken for an up-to-date one.
//!
//! Example: the data disk fails, the host reboots, and the disk answers again, but without its last writes. The
//! *superblock*, the header of the replica's metadata, may be on the same disk and may have missed the failure. So a
//! failure is recorded twice: in the superblock, and in the *voter store*, a file on the host's root disk (R23 in
//! docs/dev/rules.md).
//!
//! The first half of this file answers questions: may the replica be promoted, and what does the handshake tell the
//! peer about it? The second half records changes. It does no I/O itself, but queues the writes in an [`Outbox`].
//!
//! A *view* is the cluster's numbered, majority-agreed record of which node is Primary and which replicas are in sync.
//! The *controller* negotiates views, and *activates* the engine when this node may serve in one. A view is *lossy* if
//! acknowledged writes may be missing in it. A *mark* in the bitmap is a dirty bit; a [`ReplicaMark`] is an entry in
//! the voter store.

use super::LocalDisk;
use super::failure::Failure;
use super::ops::MetaThen;
use super::writeback::Writeback;
use crate::engine::{Action, EngineConfig, Outbox, ReplicaMark, UncleanEnd};
use crate::meta::recovery::note_lost_cache;
use crate::meta::{ActivityLog, Bitmap, ReplicaState, Superblock, SuperblockWriter};
use crate::protocol::ReplicaClaim;
use crate::types::{
    BlockCount, CacheLoss, DeviceIdentity, Instant, OpId, ReplicaId, View, ViewCause, ViewNumber,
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
    /// This node has served as Primary since the replica was attached, or was last equal to the peer's. So the replica
    /// may have marks that the peer lacks, and that are not durable yet.
    pub(super) has_served: bool,
    /// The replica was closed cleanly before a new voter store attached it for the first time. So its disk has every
    /// write up to the superblock's `last_view`.
    pub(crate) was_closed: bool,
    /// Whether the process or the host died during the replica's previous use. `None`: it was closed cleanly.
    pub(crate) unclean_end: Option<UncleanEnd>,
    /// Size of all data devices in blocks, as last measured.
    pub(super) device: BlockCount,
    /// Identities of the data devices, including those of volumes that wait to join.
    pub(super) devices: Vec<DeviceIdentity>,
    /// The replica's content is not trusted: a device is not the one that the metadata name, or was restored to older
    /// data (`device_identity.rs`).
    pub(crate) doubted: bool,
    /// Size in blocks according to the newest view that this node had recorded at the attach, or according to the
    /// metadata if it had recorded none.
    pub(crate) view_size_at_attach: BlockCount,
    /// The newest view that the metadata mentioned at the attach. If they record that a volume is being added, the next
    /// view may include that volume.
    pub(super) last_view_at_attach: ViewNumber,
    /// Value of `PendingOps::meta_failures` at the attach. As long as that count is unchanged, no metadata write has
    /// failed, so it is known which pages of the bitmap are on disk.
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

    /// Whether there is a replica, and it has lost no completed but unflushed write.
    pub(crate) fn has_unflushed_writes_intact(&self) -> bool {
        self.replica().is_some_and(|replica| !replica.lost_volatile)
    }

    /// Whether dirty blocks may in fact equal the peer's, so that a resync compares digests before it copies.
    pub(crate) fn marks_are_coarse(&self) -> bool {
        self.coarse
    }

    /// Whether the replica may hold acknowledged writes that the peer never got, from serving under the asynchronous
    /// protocol A.
    pub(crate) fn may_be_ahead(&self) -> bool {
        self.superblock()
            .is_some_and(|superblock| superblock.may_be_ahead)
    }

    /// Whether both replicas were declared equal and no comparison has proven it yet.
    pub(crate) fn is_assumed_equal(&self) -> bool {
        self.superblock()
            .is_some_and(|superblock| superblock.assumed_equal)
    }

    /// Whether the replica's own metadata allow its promotion (R10). The voters decide separately whether the view
    /// lists it as in sync.
    pub(crate) fn eligible(&self) -> bool {
        let Some(replica) = &self.replica else {
            return false;
        };
        let superblock = replica.superblock.current();
        // `in_sync_from` is set once a resync is complete, before the view that lists this replica again is known here.
        let whole = matches!(superblock.state, ReplicaState::InSync { .. })
            || (superblock.in_sync_from.is_some() && superblock.state != ReplicaState::Failed);
        self.is_attached() && whole && !replica.doubted
    }

    /// Whether the attached replica is the one that `view` names for this node. The disk may have been replaced during
    /// the vote, which the controller learns only later. Also true if the view names no replica, as in tests: the
    /// controller refuses such a view itself.
    pub(crate) fn is_named_in(&self, config: &EngineConfig, view: &View) -> bool {
        let attached = self.replica.as_ref();
        let named = view.replicas[config.node.index()];
        named.is_none() || named == attached.map(|replica| replica.superblock.current().replica)
    }

    /// Whether the replica has the data that `view` assumes, so that the node may be activated in it. A new replica and
    /// a forced promotion are exempt.
    ///
    /// The controller has checked this too, but its facts may predate the loss of the disk's cache or the start of a
    /// resync, and an activation would erase the record of either.
    pub(crate) fn is_current_for(&self, view: &View) -> bool {
        self.replica.as_ref().is_some_and(|replica| {
            let has_view_data = self.eligible() && (view.lossy || !replica.lost_volatile);
            has_view_data
                || replica.superblock.current().is_new()
                || view.cause == ViewCause::Forced
        })
    }

    /// Describes the attached replica for the handshake with the peer, which derives the direction and extent of a
    /// resync from it. `size` is the size to report.
    pub(crate) fn claim(&self, size: BlockCount) -> Option<ReplicaClaim> {
        if !self.is_attached() {
            return None;
        }
        let replica = self.replica()?;
        let superblock = replica.superblock.current();
        let failed = superblock.state == ReplicaState::Failed || replica.doubted;
        // A new replica keeps its `bitmap_base` even after a disk failure. That field protects the data that
        // `create-md` found on the disk, or records what it was told about them, and a failure revokes neither.
        let is_new = superblock.is_new() && !replica.doubted;
        Some(ReplicaClaim {
            replica: superblock.replica,
            data_generation: superblock.data_generation,
            size_blocks: size.0,
            // Metadata that were restored to a state before the first resync must not claim to be blank: the source's
            // dirty bitmap covers only the writes that this replica has missed since that resync.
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

    /// Asks the voter store to record `mark`, and updates the engine's copy of what the store holds.
    pub(crate) fn record_in_store(&mut self, mark: ReplicaMark, out: &mut Outbox) {
        match mark {
            ReplicaMark::LostCache(loss) => {
                let lost = self.replica_id().map(|replica| (replica, loss));
                let earlier = self
                    .lost_cache
                    .filter(|(replica, _)| Some(*replica) == self.replica_id());
                // If this replica has a lost cache already, the worse of the two losses stays.
                self.lost_cache = earlier.filter(|(_, earlier)| *earlier > loss).or(lost);
            }
            ReplicaMark::Attached(_) => {
                // From now on the metadata record the lost cache. If the replica counts as failed, a `Failed` mark
                // follows.
                self.lost_cache = None;
                self.failure = Failure::default();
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

    /// Remembers, in memory only, whether the voter store lists this replica as failed.
    pub(crate) fn note_whether_failed(&mut self, failed: bool) {
        self.marked_failed = self.replica_id().map(|replica| (replica, failed));
    }

    /// Sets [`Replica::lost_volatile`] in memory. The caller persists it through the superblock's `boot_id`.
    pub(crate) fn set_lost_volatile(&mut self, lost: bool) {
        if let Some(replica) = &mut self.replica {
            replica.lost_volatile = lost;
        }
    }

    /// Sets [`Replica::has_served`].
    pub(crate) fn set_has_served(&mut self, has_served: bool) {
        if let Some(replica) = &mut self.replica {
            replica.has_served = has_served;
        }
    }

    /// Whether the Primary's bitmap would cover all that this replica lacks after a power cut, so that a partial resync
    /// suffices (D2). That is not so if this replica has served as Primary since they were last equal.
    pub(super) fn is_covered_by_peer_bitmap(&self) -> bool {
        self.replica().is_some_and(|replica| {
            let superblock = replica.superblock.current();
            let is_in_use = !superblock.is_new() && superblock.state != ReplicaState::Failed;
            is_in_use && !replica.doubted && !replica.has_served
        })
    }

    /// Records a failure that leaves the replica as after a power cut, in both the voter store and the superblock (R23).
    pub(super) fn record_lost_cache(&mut self, now: Instant, loss: CacheLoss, out: &mut Outbox) {
        self.record_in_store(ReplicaMark::LostCache(loss), out);
        let change = |superblock: &mut Superblock| note_lost_cache(superblock, loss);
        self.record(now, change, MetaThen::Nothing, out);
    }

    /// Sets [`Self::marks_are_coarse`] in memory. The next superblock write persists it.
    pub(crate) fn set_coarse(&mut self, coarse: bool) {
        self.coarse = coarse;
    }

    /// The entry for the voter store if an attach finds the superblock in the state `Failed`.
    ///
    /// For a new replica the entry is `Clean`, so that only the metadata remember the failure. The resource may be
    /// first served from that replica, and if the voter store still listed it as failed after the next crash, the only
    /// copy could not serve.
    pub(super) fn store_entry_for_old_failure(&self) -> Option<ReplicaMark> {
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

    /// Records the failure of this replica in both the voter store and the superblock (R23).
    pub(crate) fn record_failed(&mut self, now: Instant, out: &mut Outbox) {
        crate::rare!("a failed replica is recorded in two places (R23)");
        self.record_in_store(ReplicaMark::Failed, out);
        self.record(now, Superblock::note_failed, MetaThen::Nothing, out);
    }

    /// Records a failed replica as in sync, but with a lost cache, because it has become the only copy: it failed while
    /// a view change (a Remove or Leave) was in flight that made it so. `fail_local_disk` treats an only copy in the
    /// same way; otherwise no node could ever serve again.
    pub(crate) fn record_only_copy(&mut self, now: Instant, view: ViewNumber, out: &mut Outbox) {
        // The order matters: after a crash between the two entries, the replica must not appear intact.
        self.record_in_store(ReplicaMark::LostCache(CacheLoss::WritesAndMarks), out);
        self.record_in_store(ReplicaMark::Clean, out);
        self.record(
            now,
            |superblock| {
                superblock.state = ReplicaState::InSync { since: view };
                note_lost_cache(superblock, CacheLoss::WritesAndMarks);
            },
            MetaThen::Nothing,
            out,
        );
        if let Some(replica) = &self.replica {
            self.failure
                .note_reinstated(replica.superblock.current(), view);
        }
    }

    /// Clears `assumed_equal`, after both replicas were compared.
    pub(crate) fn record_equal(&mut self, now: Instant, out: &mut Outbox) {
        if self.is_assumed_equal() {
            let change = |superblock: &mut Superblock| superblock.assumed_equal = false;
            self.record(now, change, MetaThen::Nothing, out);
        }
    }

    /// Drops the protection of the data that `create-md` found on this disk, so that a resync may overwrite them. The
    /// peer is about to become the first Primary, and the operator was told what this disk holds.
    pub(crate) fn allow_overwrite_by_peer(&mut self, now: Instant, out: &mut Outbox) {
        let replica = self.replica.as_ref();
        if replica.is_some_and(|replica| replica.superblock.current().is_protected()) {
            self.record(
                now,
                Superblock::allow_overwrite_by_peer,
                MetaThen::Nothing,
                out,
            );
        }
    }

    /// Clears the record of a lost cache once guests are served in a lossy view, since the loss is then visible to
    /// them. Nothing waits for this write: if it is lost, the next activation is merely lossy again.
    pub(crate) fn record_loss_visible(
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
