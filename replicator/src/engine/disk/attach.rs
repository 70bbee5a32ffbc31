//! The life cycle of the local replica: attach, failure and detach.
//!
//! ```text
//! Diskless ─▶ Attaching ─▶ Attached ─▶ Detaching (flush, record as closed) ─▶ LettingGo ─▶ Diskless
//!                              └─────▶ Failed ───────────────────────────────────▲
//! ```
//!
//! Most of this file decides how a disk error is recorded. A replica is normally recorded as *failed*, and then needs a
//! full resync. If it may be the only copy of acknowledged writes, or the peer knows all that it can lack, it is
//! recorded with a *lost cache* instead: it counts as after a power cut, with everything flushed still intact. Both
//! records go to the superblock and to the voter store, since the superblock may be on the failing disk (R23).
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. The *voter
//! store* is this node's quorum state, a file on the host's root disk. A *session* is one replication connection to the
//! peer; it begins with a *hello* from each side. An *activation* is a node's right to serve guests, from a view that
//! it has committed until it steps down or restarts. A *mark* is a dirty bit in the bitmap. A *Leave* is the view
//! change that drops the Primary's own replica, so that it serves from the peer's disk. An *Add* is the view change
//! that lists a replica as in sync. Numbered rules and promises are in docs/dev/rules.md.
//!
//! The *rules* cited here: a Primary's failed replica counts again without a resync only if nothing was acknowledged
//! without it (D1). A failed disk has lost at most its unflushed writes, unless it was truncated (D2). A peer that
//! lacks acknowledged writes gets them again or leaves the view (R16). A view in which such writes may be missing is
//! *lossy*, and guests must be restarted (R17). A replica is *doubted* if its disk may not be the one that its metadata
//! describe. `self.missed` lists in memory the writes that a Primary's failed disk misses, so that only those are
//! copied back to it.

use super::failure::{Cache, Failure};
use super::ops::{DiskOp, EndedMeta, MetaThen};
use super::sampler::Sampler;
use super::{AttachState, LocalDisk};
use crate::engine::{
    Action, AttachError, AttachRequest, CloseReason, DiskCommand, Engine, Event, GrowEnd,
    MetaRequest, Outbox, ReplicaMark, VerifyEnd,
};
use crate::meta::evidence::Evidence;
use crate::meta::recovery::note_lost_cache;
use crate::meta::{Conversion, Loader, Recovered, ReplicaState};
use crate::protocol::{Message, WriteId};
use crate::types::slab::Key;
use crate::types::{BlockCount, CacheLoss, DiskError, View};

/// An attach in progress.
#[derive(Clone, Debug)]
pub(crate) struct Attaching {
    pub(super) request: AttachRequest,
    pub(super) stage: AttachStage,
}

/// The stage of an attach, before the engine begins to use the replica.
#[derive(Clone, Debug)]
pub(crate) enum AttachStage {
    /// The metadata are being read.
    Loading(Loader),
    /// The metadata were read, and the pages that recovery has changed are being made durable before the replica is
    /// used.
    Marking(Box<Recovered>),
    /// The metadata were read, and are being rewritten for the configured options.
    Converting(Box<Recovered>, Conversion),
}

impl Attaching {
    pub(super) fn loader(&mut self) -> Option<&mut Loader> {
        match &mut self.stage {
            AttachStage::Loading(loader) => Some(loader),
            AttachStage::Marking(_) | AttachStage::Converting(..) => None,
        }
    }
}

impl Engine {
    /// Passes the result of comparing the disks' content with the sector samples in their metadata, for the next
    /// attach. Without it, an attach compares only the disks' identities, and no samples are kept.
    pub fn set_evidence(&mut self, evidence: Evidence) {
        self.disk.evidence = Some(evidence);
    }

    /// Begins to attach a replica: flushes its metadata, then reads them (`load.rs` continues). Does nothing if a
    /// replica is attached already.
    pub(crate) fn attach(&mut self, request: AttachRequest, out: &mut Outbox) {
        let evidence = self.disk.evidence.take();
        if request.filled {
            // `filled` means that another program may have written to the disk, so the list of writes that it missed is
            // incomplete. It is dropped even if this attach is refused, since the next request may not have `filled`
            // set.
            self.missed.forget();
        }
        if matches!(
            self.disk.state,
            AttachState::Attached
                | AttachState::Attaching
                | AttachState::Detaching
                | AttachState::LettingGo
        ) {
            return;
        }
        // This Primary's view still lists the failed replica as in sync, or an Add of it is under way. The new disk
        // must not be mistaken for that replica.
        if self.authority.own_in_sync() || self.authority.is_adding_own_replica() {
            out.push(Action::Event(Event::Attached(Err(AttachError::Serving))));
            return;
        }
        if !self.disk.ops.is_idle() {
            // Operations still under way on the failed disk may overwrite what is resynced to it (R14).
            let error = AttachError::Disk(DiskError::Timeout);
            out.push(Action::Event(Event::Attached(Err(error))));
            return;
        }
        if !self.authority.is_active() {
            self.end_session(CloseReason::DiskChanged, out);
        }
        self.forget_replica();
        self.disk.integrity = None;
        self.disk.sampler = evidence.map(Sampler::new);
        self.disk.note_devices(&self.config, &request.devices);
        // The seal is the highest view whose writes this node refuses for good, because it once began a takeover.
        self.authority.raise_seal(request.seal);
        // A lost cache is known either in memory, which is newer, or from the voter store.
        let recorded = request.known.last.zip(request.known.cache_lost);
        crate::rare!(
            "only this process knows of a lost cache (R17)",
            if self.disk.lost_cache.is_some() && recorded.is_none()
        );
        let lost_cache = self.disk.lost_cache.or(recorded);
        let loader = Loader::new(request.meta_len).with_lost_cache(lost_cache);
        let stage = AttachStage::Loading(loader);
        self.disk.attaching = Some(Attaching { request, stage });
        self.disk.set_state(AttachState::Attaching, out);
        // The last process may have died between a write and the flush behind it. If that write were read from the
        // disk's cache and then relied on, a power cut could tear it together with the other superblock copy, or undo
        // marks that are in no activity log any more. Writing no pages only flushes.
        let flush = MetaRequest::Write(Vec::new());
        self.disk
            .meta(self.now, flush, MetaThen::EarlierWrites, out);
    }

    /// Drops the replica's metadata from memory, with all state of the engine that refers to them.
    fn forget_replica(&mut self) {
        self.missed.note_left(&self.disk);
        self.disk.replica = None;
        self.target_snapshot.forget();
        self.grow.forget_room();
        self.repair.forget();
        self.guests.forget_logged();
    }

    /// Requests the next read of the metadata that the loader needs, or finishes the attach if it needs no more.
    pub(super) fn load_next(&mut self, out: &mut Outbox) {
        let Some(loader) = self.disk.attaching.as_mut().and_then(Attaching::loader) else {
            return;
        };
        match loader.next_read() {
            Some(range) => {
                let (offset, len) = (range.offset(), range.len());
                self.disk.meta(
                    self.now,
                    MetaRequest::Read { offset, len },
                    MetaThen::Load,
                    out,
                );
            }
            None => self.finish_load(out),
        }
    }

    pub(super) fn refuse_attach(&mut self, error: AttachError, out: &mut Outbox) {
        self.forget_replica();
        self.disk.attaching = None;
        self.disk.set_state(AttachState::Diskless, out);
        out.push(Action::Event(Event::Attached(Err(error))));
    }

    /// Undoes an attach without writing to the device, because a newer view shows that it holds no replica of the
    /// resource.
    pub(crate) fn undo_attach(&mut self, error: AttachError, out: &mut Outbox) {
        self.end_session(CloseReason::DiskChanged, out);
        self.release_device(out);
        out.push(Action::Event(Event::Attached(Err(error))));
    }

    /// A write, flush or metadata write failed: takes this replica out at once (promise 6), and records that in two
    /// places before anything depends on it (R23).
    pub(crate) fn fail_local_disk(&mut self, error: DiskError, out: &mut Outbox) {
        self.fail_replica(error, None, out);
    }

    /// Like [`Self::fail_local_disk`], for a write without FUA on this Primary. A disk that is only full has not lost
    /// its cache, which a flush then tries to save.
    pub(crate) fn fail_own_write(&mut self, error: DiskError, out: &mut Outbox) {
        self.fail_replica(
            error,
            (error == DiskError::NoSpace).then_some(Cache::Flushing),
            out,
        );
    }

    /// Takes this Primary's working disk out of use on an operator's order. The disk is needed again if the peer's disk
    /// fails before the Leave.
    pub(crate) fn give_up_local_disk(&mut self, out: &mut Outbox) {
        // `true`: the disk has every acknowledged write. A flush is started to save its cache.
        self.judge_cache(true, Some(Cache::Flushing), out);
        self.stop_local_disk(DiskError::Gone, out);
    }

    /// Notes whether a disk that goes out of use still has every acknowledged write, so that it can serve again without
    /// a restart of the guests (D1). `had_all_writes` says that the disk had them all until now. `cache` is what the
    /// cause of the failure implies about its volatile cache; `None` means that the cache may be lost.
    fn judge_cache(&mut self, had_all_writes: bool, cache: Option<Cache>, out: &mut Outbox) {
        let disk = &mut self.disk;
        // If every write is flushed already, the cache holds nothing that the failure could have lost.
        let is_empty = match self.authority.is_active() {
            true => disk.shared_flush.is_clean(&disk.ops),
            // The session ends, so a write that is under way is never acknowledged.
            false => disk.shared_flush.is_flushed(),
        };
        let cache = is_empty
            .then_some(Cache::Empty)
            .or(cache)
            .filter(|_| had_all_writes && disk.has_unflushed_writes_intact());
        disk.failure = Failure::new(disk.replica_id().zip(cache));
        if cache == Some(Cache::Flushing) {
            self.submit_io(DiskOp::RescueFlush, DiskCommand::Flush, out);
        }
    }

    /// Records a disk error as a failure or a lost cache, and takes the replica out of use. `cache`: what the kind of
    /// error says about the disk's volatile cache; `None`: it may be lost.
    fn fail_replica(&mut self, error: DiskError, cache: Option<Cache>, out: &mut Outbox) {
        // This Secondary's disk is the only one that takes writes, because the Primary's has failed.
        let serves_diskless_primary = !self.authority.is_active() && self.is_only_for_peer();
        // A truncated disk has lost flushed data, too.
        let keeps_flushed = error != DiskError::Short;
        // A Secondary whose unflushed writes the Primary's bitmap covers, so that a partial resync repairs a lost
        // cache.
        let is_follower = !self.authority.is_active()
            && self.disk.is_attached()
            && self.disk.is_covered_by_peer_bitmap();
        // Under protocols A and B, a Secondary acknowledges writes that its disk has not got yet.
        let acks_after_write = self.disk.superblock().is_some_and(|superblock| {
            superblock.boot_id == self.config.boot_id && !superblock.may_be_behind
        });
        let had_all_writes = self.authority.own_in_sync()
            || serves_diskless_primary
            || is_follower && acks_after_write;
        if self.disk.is_attached() {
            self.judge_cache(had_all_writes && keeps_flushed, cache, out);
            self.begin_tracking_missed_writes();
        } else if cache.is_none() {
            self.disk.failure.note_error();
        }
        if !keeps_flushed {
            self.disk.failure.is_truncated = true;
            self.missed.forget();
        }
        self.counters.io_errors += 1;
        if !matches!(
            self.disk.state,
            AttachState::Attached | AttachState::Detaching
        ) {
            return;
        }
        if self.disk.state == AttachState::Detaching
            && core::mem::replace(&mut self.disk.detach_failed, true)
        {
            // The second failure during a detach. Neither a failure nor an orderly end can be recorded any more: the
            // replica is left as if the process had died.
            return self.on_closed(out);
        }
        // Do not mark the view's only replica as failed. Nothing can be acknowledged without it, so nothing depends
        // on the mark; and after a passing fault, such as a full filesystem, it could never be promoted again. Writes
        // that were not flushed may be lost, as after a power cut: the boot id is cleared, so the next activation
        // counts as lossy (R17). The same holds for a replica that alone has some acknowledged writes (protocol A),
        // until the peer has them, too (`pump_leave`).
        if self.authority.is_only_in_sync()
            || serves_diskless_primary
            || self.has_unreplicated_acks()
        {
            crate::rare!("the disk of the only replica fails (R17)");
            (self.disk).record_lost_cache(self.now, CacheLoss::WritesAndMarks, out);
        } else if is_follower && keeps_flushed {
            crate::rare!("a Secondary's disk fails, and keeps what it has flushed (D2)");
            (self.disk).record_lost_cache(self.now, CacheLoss::Writes, out);
        } else {
            self.disk.record_failed(self.now, out);
        }
        if self.disk.state == AttachState::Detaching {
            // The detach goes on, with the state that was just recorded.
            return;
        }
        self.stop_local_disk(error, out);
    }

    /// Starts to list the writes that this Primary's disk misses from now on. That is possible only if both replicas
    /// are in sync and equal; otherwise the disk needs a full resync.
    pub(crate) fn begin_tracking_missed_writes(&mut self) {
        let authority = &self.authority;
        match authority.own_in_sync() && authority.peer_in_sync() && self.peer.is_equal() {
            true => self.missed.begin(
                &self.peer,
                &self.disk,
                &self.write_log,
                self.verify.may_differ(),
            ),
            false => self.missed.forget(),
        }
    }

    /// A write of the Primary under protocol C failed on this Secondary's disk. A disk that is only full still has all
    /// that it took, and the missed write is not acknowledged before a view leaves this replica out. So the replica is
    /// out of use until it is attached again, but is not recorded as failed. Two disks of one size run full at the same
    /// write, and if both were recorded as failed, neither could ever serve again.
    pub(crate) fn fail_peers_write(&mut self, error: DiskError, out: &mut Outbox) {
        if !self.is_full_secondary(error) {
            return self.fail_local_disk(error, out);
        }
        crate::rare!("a full replica is not written off");
        self.counters.io_errors += 1;
        self.stop_local_disk(error, out);
    }

    /// Like [`Self::fail_peers_write`], but for a write that includes a flush. A full disk may then have lost its
    /// cache, but nothing that was durable: the replica is left as after a power cut (R16, R17).
    pub(crate) fn fail_peers_flush(&mut self, error: DiskError, out: &mut Outbox) {
        if self.is_full_secondary(error) {
            self.missed.forget();
            let loss = match self.disk.is_covered_by_peer_bitmap() {
                true => CacheLoss::Writes,
                false => CacheLoss::WritesAndMarks,
            };
            self.disk.record_lost_cache(self.now, loss, out);
        }
        self.fail_peers_write(error, out);
    }

    fn is_full_secondary(&self, error: DiskError) -> bool {
        error == DiskError::NoSpace && self.disk.is_attached() && !self.authority.is_active()
    }

    /// Stops using the disk until the next attach.
    pub(crate) fn stop_local_disk(&mut self, error: DiskError, out: &mut Outbox) {
        let was_resync_target = self.own_resync.is_running();
        self.forget_own_resync(out);
        self.disk.set_state(AttachState::Failed, out);
        out.push(Action::Event(Event::DiskFailed(error)));
        self.rounds.fail_local(error);
        self.end_verify(VerifyEnd::DiskFailed, out);
        self.grow.end(GrowEnd::DiskFailed(error), out);
        // An activation may still wait for its superblock write, which this disk cannot complete. Stop waiting for that
        // write, so that the activation can go on with the peer's replica.
        if let Some(view) = self.authority.activation() {
            self.on_activation_recorded(view, out);
        }
        // A Primary normally keeps the session, and serves from the peer's disk after a Leave (`pump_leave`); so does
        // one whose Add of the peer may be decided. It ends the session in two cases. If its replica is the only one in
        // sync, it can flush nothing, and so cannot go on as a resync source. If its replica was a resync target, the
        // peer must learn from the next hello that it is gone. A Secondary reports the failure with a `NegAck` for
        // `WriteId(0)`, which names no write.
        let is_only = self.authority.is_primary_alone_in_sync() && !self.peer_may_count();
        if self.authority.is_active() && (is_only || was_resync_target) {
            self.end_session(CloseReason::DiskChanged, out);
        } else if !self.authority.is_active() & self.peer.session().is_some() {
            self.peer.send(
                Message::NegAck {
                    write: WriteId(0),
                    error: error.into(),
                },
                out,
            );
            self.end_session(CloseReason::DiskChanged, out);
        }
    }

    /// Begins to detach the replica. A working disk is flushed and recorded as closed, so that the next attach needs no
    /// recovery. The request is ignored while a Primary uses the disk.
    pub(crate) fn detach(&mut self, out: &mut Outbox) {
        match self.disk.state {
            AttachState::Attached if !self.authority.is_active() => {
                // The voter store learns of the detach before the superblock says "closed". Otherwise a node that later
                // starts without this disk could claim that the disk lost its cache, although it was closed cleanly.
                self.disk.record_in_store(ReplicaMark::Closing, out);
                self.end_session(CloseReason::DiskChanged, out);
                self.disk.detach_failed = false;
                self.disk.set_state(AttachState::Detaching, out);
            }
            // A failed disk is not flushed, but its operations under way may still land.
            AttachState::Failed => {
                self.reinstate(out);
                self.release_device(out);
            }
            // Nothing relies on this replica yet. Its last metadata operation may hang, and is waited for.
            AttachState::Attaching => {
                self.disk.attaching = None;
                self.release_device(out);
            }
            AttachState::Diskless => out.push(Action::Event(Event::Detached)),
            AttachState::Attached | AttachState::Detaching | AttachState::LettingGo => {}
        }
    }

    /// A Primary lets go of a failed replica that its view still counts on. Nothing was acknowledged without it, so
    /// it is left as after a power cut, and may serve again by R16. The activation ends first, or a Leave could follow
    /// without a record of the failure (D1). A truncated replica stays failed.
    fn reinstate(&mut self, out: &mut Outbox) {
        let Some(began) = self.authority.activation().filter(|_| self.leaving()) else {
            return;
        };
        if self.authority.peer_in_sync() {
            self.step_down(out);
            out.push(Action::Event(Event::NotActivated { view: began }));
        } else if self.disk.replica_state() != Some(ReplicaState::Failed) {
            return;
        }
        if self.disk.failure.is_truncated {
            return;
        }
        self.disk
            .record_only_copy(self.now, self.authority.view_number(), out);
    }

    /// Continues a detach once no operation is under way. While `Detaching`, it writes the remaining bitmap pages and
    /// starts the final flush. While `LettingGo`, it reports the device as detached.
    pub(crate) fn pump_detach(&mut self, out: &mut Outbox) {
        if !self.disk.ops.is_idle() || !self.secondary.is_empty() {
            return;
        }
        match self.disk.state {
            AttachState::Detaching if !self.disk.detach_flushing => {
                if self.disk.write_surplus_pages(self.now, out) {
                    return;
                }
                self.disk.detach_flushing = true;
                self.submit_io(DiskOp::DetachFlush, DiskCommand::Flush, out);
            }
            AttachState::LettingGo => {
                self.missed.record_final_sequence(&mut self.disk, out);
                self.disk.set_state(AttachState::Diskless, out);
                out.push(Action::Event(Event::Detached));
            }
            _ => {}
        }
    }

    fn release_device(&mut self, out: &mut Outbox) {
        self.forget_replica();
        self.disk.set_state(AttachState::LettingGo, out);
    }

    /// The final flush of a detach has ended. Writes the remaining metadata, and records the replica as closed, or as
    /// failed if the flush has failed.
    pub(super) fn on_detach_flush(&mut self, result: Result<(), DiskError>, out: &mut Outbox) {
        self.disk.persist_bitmap(self.now, out);
        let clean = result.is_ok();
        if clean && !self.disk.detach_failed {
            self.disk.close_all_pages(self.now, out);
            self.disk.record_samples(self.now, out);
        }
        // This flush does not bring back writes that an earlier boot lost, or an earlier flush of this detach.
        let cached = self.disk.has_unflushed_writes_intact();
        let whole = cached && !self.disk.detach_failed;
        let only = self.authority.is_only_in_sync() || self.has_unreplicated_acks();
        if !clean {
            // The final flush has failed. Record that in the voter store, too: the metadata may be on the same disk
            // (R23).
            let mark = match only {
                true => ReplicaMark::LostCache(CacheLoss::WritesAndMarks),
                false => ReplicaMark::Failed,
            };
            self.disk.record_in_store(mark, out);
        }
        self.disk.record(
            self.now,
            |superblock| {
                superblock.open &= !(clean && whole);
                // The only copy is not marked as failed; see `fail_local_disk`.
                if !clean && only {
                    note_lost_cache(superblock, CacheLoss::WritesAndMarks);
                } else if !clean {
                    superblock.note_failed();
                }
            },
            MetaThen::Closed,
            out,
        );
    }

    /// The superblock says "closed". Ends the detach once no other superblock write is in flight, because the voter
    /// store must be told the final number of superblock writes.
    pub(super) fn on_close_recorded(&mut self, out: &mut Outbox) {
        let superblock = self.disk.replica.as_ref().map(|it| &it.superblock);
        // The sequences differ while a later superblock write is in flight. An empty change queues behind that write,
        // and leads here again.
        match superblock.is_some_and(|it| it.written() != it.current().sequence) {
            true => self.disk.record(self.now, |_| {}, MetaThen::Closed, out),
            false => self.on_closed(out),
        }
    }

    /// Ends a detach: tells the voter store how often the superblock was written, and releases the device.
    pub(super) fn on_closed(&mut self, out: &mut Outbox) {
        self.disk.detach_flushing = false;
        self.disk.note_written(out);
        // `release_device` waits for the record of a failure during the detach.
        self.release_device(out);
    }

    /// Repeats the attach's check of the disks' identities when this node learns of a newer view. That view may include
    /// a further volume, or list this replica as the only one in sync. A replaced or restored disk is refused if no
    /// other replica can supply its data, and is otherwise doubted.
    pub(crate) fn recheck_devices_for_view(&mut self, view: &View, out: &mut Outbox) {
        if !self.disk.is_attached() {
            return;
        }
        if self.disk.is_doubted() && self.authority.is_only_in_sync() {
            // The peer's disk failed, and this node died before it heard that its own is the only one left.
            crate::rare!("a doubted replica hears that no other one counts");
            // An attach that knew no view has also doubted the disks of volumes that turn out not to have joined.
            let size_at_attach = self
                .disk
                .replica
                .as_ref()
                .map_or(0, |replica| replica.view_size_at_attach.0);
            let error = self
                .disk
                .device_unknown_up_to(
                    &self.config,
                    BlockCount(size_at_attach.max(view.size_blocks)),
                )
                .map_or(AttachError::PutBack, |device| AttachError::OtherDevice {
                    device,
                    blank: false,
                });
            return self.undo_attach(error, out);
        }
        let Some(device) = self.disk.replaced_device_in(&self.config, view) else {
            return;
        };
        let blank = self.disk.replica_state() == Some(ReplicaState::Blank);
        if blank || self.authority.is_only_in_sync() {
            return self.undo_attach(AttachError::OtherDevice { device, blank }, out);
        }
        crate::rare!("the disk of a volume that has joined is another one");
        self.end_session(CloseReason::DiskChanged, out);
        // The replica stays attached, but every block is compared with the peer's before it counts as in sync.
        self.disk.coarse = true;
        if let Some(replica) = &mut self.disk.replica {
            replica.doubted = true;
        }
        out.push(Action::Event(Event::OtherDevice(device)));
        out.push(Action::Event(Event::Changed));
    }
}

impl LocalDisk {
    /// Forgets a write to the voter store that has completed. It has nothing to do with a mark in the bitmap.
    pub(crate) fn end_mark(&mut self, key: Key) {
        self.ops.end_mark(key);
    }

    pub(super) fn set_state(&mut self, local: AttachState, out: &mut Outbox) {
        self.state = local;
        out.push(Action::Event(Event::Changed));
    }

    /// Notes how a metadata write ended. Writes queued behind a failed one fail with it and are not carried out. No
    /// later write may repeat what these would have recorded: the marks that it relies on may be missing on disk.
    pub(super) fn note_meta_end(&mut self, op: EndedMeta, is_ok: bool) {
        if op.was_dropped {
            return;
        }
        if !is_ok {
            self.ops.note_meta_failure();
            if let Some(sampler) = &mut self.sampler {
                sampler.note_error();
            }
        }
        // After a failure, the superblock in memory reverts to the content that is known to be durable.
        match &mut self.replica {
            Some(replica) if !is_ok => replica.superblock.fall_back(),
            Some(replica) if op.superblock => replica.superblock.end_write(),
            Some(_) | None => {}
        }
    }
}
