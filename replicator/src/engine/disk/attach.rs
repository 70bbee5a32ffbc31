//! The local replica: attaching it, recording its state, taking it out after a failure, letting go of it.
//!
//! Each state is recorded before anything relies on it: "in sync as of this view" before guests are served, "resync
//! target" before the first block from the source is written, "failed" in two places (R23).

use super::integrity::Run;
use super::ops::{DiskOp, Op};
use crate::engine::replication::session::Phase;
use crate::engine::{
    Action, AttachError, AttachRequest, CloseReason, DiskCommand, DiskReply, Engine, Event,
    GrowEnd, LocalDisk, MetaRequest, Outbox, ReplicaMark, VerifyEnd,
};
use crate::meta::recovery::note_lost_cache;
use crate::meta::{Conversion, Loader, Recovered, ReplicaState, Superblock};
use crate::protocol::{Message, ReplicaClaim, WriteId};
use crate::types::slab::Key;
use crate::types::{DiskError, OpId, ReplicaId, ReplicationProtocol, SessionId, ViewNumber};

/// What follows when a metadata operation has succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetaThen {
    /// Nothing waits for the operation.
    Nothing,
    /// What an earlier process wrote to the metadata is durable: they can be read for an attach.
    EarlierWrites,
    /// A part of the metadata was read during an attach: pass it to the loader.
    Load,
    /// Pages that an attach writes before it takes the replica over are durable.
    LoadedMarks,
    /// The attach is recorded.
    Attached,
    /// It is recorded that the metadata were put back to an older state, for `repair-md` to ask about.
    PutBack,
    /// The activation is recorded: guests may be served.
    Activated(ViewNumber),
    /// An activity-log transaction is durable.
    ActivityLog,
    /// The state "resync target" is recorded.
    TargetRecorded(SessionId),
    /// Pages of the bitmap are durable.
    BitmapPages,
    /// It is recorded that this replica lacks nothing any more.
    WholeRecorded(SessionId),
    /// The Primary's replica has recorded that this Add begins (R19).
    AddBegun(ViewNumber),
    /// "In sync from this view on" is recorded (R19).
    AddRecorded(ViewNumber, SessionId),
    /// It is recorded that the Primary's replica needs everything when it returns (R18).
    LeaveRecorded(ViewNumber, SessionId),
    /// This Primary's own replica is recorded as a resync target (`resync/primary_target.rs`).
    OwnTargetRecorded,
    /// "In sync from this view on" is recorded of this Primary's own replica.
    OwnReturnRecorded(ViewNumber),
    /// The protocol that this replica answers for is recorded.
    ProtocolRecorded(ReplicationProtocol, SessionId),
    /// "Only this disk may have some acknowledged writes" is recorded, by the change with this number.
    AheadRecorded(u64),
    /// It is recorded that this replica's data are given up.
    Invalidated,
    /// Some pages of the larger bitmap are written, for the growth with this number.
    GrowPages(u64),
    /// One superblock copy records the larger volume, for the growth with this number.
    Grown(u64),
    /// The second superblock copy records the larger volume, too, for the growth with this number.
    GrownTwice(u64),
    /// The replica is recorded as closed.
    Closed,
    /// Pages of the integrity map were read.
    MapRead(Run),
    /// Pages of the integrity map are zeroed: their blocks may be written.
    MapOpened,
    /// Pages of the integrity map have their checksums back.
    MapClosed,
}

impl MetaThen {
    /// Whether it need not follow once the disk is given up. Operations on data that wait for the map still count (R14),
    /// and end only with it.
    pub(super) fn may_be_given_up(self) -> bool {
        !matches!(self, Self::Invalidated | Self::MapRead(_) | Self::MapOpened)
    }
}

/// An attach in progress.
#[derive(Clone, Debug)]
pub(crate) struct Attaching {
    pub(crate) request: AttachRequest,
    pub(crate) stage: AttachStage,
}

/// Stage of an attach before the replica is taken over.
#[derive(Clone, Debug)]
pub(crate) enum AttachStage {
    /// The metadata are being read.
    Loading(Loader),
    /// They were read, and pages are being written that must be durable before the replica is taken over.
    Marking(Box<Recovered>),
    /// Likewise, and they get other options.
    Converting(Box<Recovered>, Conversion),
}

impl Attaching {
    fn loader(&mut self) -> Option<&mut Loader> {
        match &mut self.stage {
            AttachStage::Loading(loader) => Some(loader),
            AttachStage::Marking(_) | AttachStage::Converting(..) => None,
        }
    }
}

impl Engine {
    pub(crate) fn attach(&mut self, request: AttachRequest, out: &mut Outbox) {
        if request.filled {
            // Even if this attempt is refused: the next one may not know of it.
            self.missed = None;
        }
        if matches!(
            self.local,
            LocalDisk::Attached
                | LocalDisk::Attaching
                | LocalDisk::Detaching
                | LocalDisk::LettingGo
        ) {
            return;
        }
        if self.authority.own_in_sync() || self.authority.adds_own() {
            // The view counts on the replica that failed, or may soon: this one must not be taken for it.
            out.push(Action::Event(Event::Attached(Err(AttachError::Serving))));
            return;
        }
        if self.disk_ops > 0 || self.meta_ops > 0 {
            // Operations still under way on the failed disk may overwrite what is resynced to it (R14).
            let error = AttachError::Disk(DiskError::Timeout);
            out.push(Action::Event(Event::Attached(Err(error))));
            return;
        }
        if !self.authority.is_active() {
            self.end_session(CloseReason::DiskChanged, out);
        }
        self.forget_replica();
        self.integrity = None;
        self.authority.raise_seal(request.seal);
        let recorded = request.known.last.filter(|_| request.known.cache_lost);
        crate::rare!(
            "only this process knows of a lost cache (R17)",
            if self.lost_cache.is_some() && recorded.is_none()
        );
        let lost_cache = self.lost_cache.or(recorded);
        let loader = Loader::new(request.meta_len).with_lost_cache(lost_cache);
        let stage = AttachStage::Loading(loader);
        self.attaching = Some(Attaching { request, stage });
        self.set_local(LocalDisk::Attaching, out);
        // The last process may have died between a write and the flush behind it. If that write were read from the
        // disk's cache and then relied on, a power cut could tear it together with the other superblock copy, or undo
        // marks that are in no activity log any more. Writing no pages only flushes.
        let flush = MetaRequest::Write(Vec::new());
        self.meta(flush, MetaThen::EarlierWrites, out);
    }

    /// Forgets the replica. Its writes under way must not release extents in the activity log of a later replica.
    fn forget_replica(&mut self) {
        self.note_left();
        self.replica = None;
        self.forget_snapshot();
        self.forget_room();
        self.forget_repairs();
        for key in self.writes.keys() {
            if let Some(submitted) = self.submitted_mut(key) {
                submitted.logged = false;
            }
        }
    }

    fn set_local(&mut self, local: LocalDisk, out: &mut Outbox) {
        self.local = local;
        out.push(Action::Event(Event::Changed));
    }

    fn load_next(&mut self, out: &mut Outbox) {
        let Some(loader) = self.attaching.as_mut().and_then(Attaching::loader) else {
            return;
        };
        match loader.next_read() {
            Some(range) => {
                let (offset, len) = (range.offset(), range.len());
                self.meta(MetaRequest::Read { offset, len }, MetaThen::Load, out);
            }
            None => self.finish_load(out),
        }
    }

    pub(super) fn refuse_attach(&mut self, error: AttachError, out: &mut Outbox) {
        self.forget_replica();
        self.attaching = None;
        self.set_local(LocalDisk::Diskless, out);
        out.push(Action::Event(Event::Attached(Err(error))));
    }

    /// Lets go of the device without writing to it: a newer view shows that it holds no replica of the resource.
    pub(crate) fn give_back(&mut self, error: AttachError, out: &mut Outbox) {
        self.end_session(CloseReason::DiskChanged, out);
        self.let_go(out);
        out.push(Action::Event(Event::Attached(Err(error))));
    }

    /// Changes the superblock and writes it; `then` follows once the change is durable.
    pub(crate) fn record(
        &mut self,
        change: impl FnOnce(&mut Superblock),
        then: MetaThen,
        out: &mut Outbox,
    ) {
        let coarse = self.coarse;
        let Some(replica) = &mut self.replica else {
            return;
        };
        // After a failed metadata write it is not known which pages are on disk: the recorded number stays.
        let is_known = self.meta_failures == replica.meta_failures;
        let written = is_known.then(|| replica.bitmap.written_pages());
        let page = replica.superblock.next_write(|superblock| {
            superblock.bits_coarse = coarse;
            superblock.bitmap_pages_written = written.unwrap_or(superblock.bitmap_pages_written);
            change(superblock);
        });
        self.counters.superblock_writes += 1;
        self.meta_write(vec![page], then, out);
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
        let key = self.ops.insert(Op::Mark);
        out.push(Action::Mark {
            op: OpId(key.to_u64()),
            mark,
        });
    }

    pub(crate) fn note_whether_failed(&mut self, failed: bool) {
        self.marked_failed = self.replica_id().map(|replica| (replica, failed));
    }

    /// Forgets a mark that ended. A late answer to a previous engine may carry the key of another operation.
    pub(crate) fn end_mark(&mut self, key: Key) {
        if matches!(self.ops.get(key), Some(Op::Mark)) {
            self.ops.remove(key);
        }
    }

    /// Returns the error, if it may mean that the disk lost what it had.
    pub(crate) fn handle_meta_done(
        &mut self,
        op: OpId,
        result: Result<DiskReply, DiskError>,
        out: &mut Outbox,
    ) -> Result<(), DiskError> {
        let mut ended = result.as_ref().map(|_| ()).map_err(|error| *error);
        let Some(Op::Meta {
            then,
            era,
            failures,
            superblock,
        }) = self.ops.remove(Key::from_u64(op.0))
        else {
            return ended;
        };
        let mut result = result;
        if matches!(then, MetaThen::MapRead(_)) && result.is_err() {
            // A bad sector in the map costs only its checksums, and the requests behind a read go on.
            crate::rare!("a page of the integrity map cannot be read");
            tracing::warn!(
                "a part of the integrity map cannot be read, and its checksums are lost"
            );
            self.counters.io_errors += 1;
            self.counters.read_errors += 1;
            (result, ended) = (Ok(DiskReply::Done), Ok(()));
        }
        self.meta_ops -= 1;
        self.note_meta_end(result.is_ok(), superblock, failures);
        self.note_op_ended(era);
        self.note_meta_answer();
        match result {
            Ok(reply) => self.on_meta(then, reply, out),
            Err(DiskError::Io) if then == MetaThen::Load && self.attaching.is_some() => {
                if let Some(loader) = self.attaching.as_mut().and_then(Attaching::loader) {
                    loader.feed_unreadable();
                }
                self.load_next(out);
            }
            Err(error) if self.local == LocalDisk::Attaching => {
                self.refuse_attach(AttachError::Disk(error), out);
            }
            Err(error) => {
                crate::rare!("a metadata write fails");
                if then == MetaThen::Closed {
                    self.on_closed(out);
                }
                if then == MetaThen::Invalidated {
                    self.on_invalidated(false, out);
                }
                self.fail_local_disk(error, out);
                if then == MetaThen::MapOpened {
                    self.on_map_opened(Err(error), out);
                }
            }
        }
        ended
    }

    /// Notes how a metadata write ended. Writes queued behind a failed one fail with it and are not carried out. No
    /// later write may repeat what these would have recorded: the marks that it relies on may be missing on disk.
    fn note_meta_end(&mut self, is_ok: bool, superblock: bool, failures: u64) {
        if failures < self.meta_failures {
            return;
        }
        self.meta_failures += u64::from(!is_ok);
        match &mut self.replica {
            Some(replica) if !is_ok => replica.superblock.fall_back(),
            Some(replica) if superblock => replica.superblock.end_write(),
            Some(_) | None => {}
        }
    }

    fn on_meta(&mut self, then: MetaThen, reply: DiskReply, out: &mut Outbox) {
        let session = self.session.as_ref().map(|session| session.id);
        match then {
            MetaThen::Nothing => {}
            MetaThen::EarlierWrites => self.load_next(out),
            MetaThen::Load => {
                let loader = self.attaching.as_mut().and_then(Attaching::loader);
                if let (Some(loader), DiskReply::Data(bytes)) = (loader, reply) {
                    loader.feed(&bytes);
                    self.load_next(out);
                }
            }
            MetaThen::LoadedMarks => self.finish_load(out),
            MetaThen::Attached => {
                if self.local == LocalDisk::Attaching
                    && let Some(replica) = self.replica_id()
                {
                    // Only now: a voter store that knows the replica vouches for its marks (`is_unvouched`).
                    self.record_in_store(ReplicaMark::Attached(replica), out);
                    if let Some(mark) = self.mark_of_old_failure() {
                        self.record_in_store(mark, out);
                    }
                    self.note_opened(out);
                    self.begin_integrity();
                    self.set_local(LocalDisk::Attached, out);
                    out.push(Action::Event(Event::Attached(Ok(replica))));
                    self.align_with_view(out);
                    self.want_own_resync();
                }
            }
            MetaThen::PutBack => self.on_put_back_recorded(out),
            MetaThen::Activated(view) => self.on_activation_recorded(view, out),
            MetaThen::ActivityLog => self.on_activity_log_written(out),
            MetaThen::TargetRecorded(of) if session == Some(of) => self.on_target_recorded(out),
            MetaThen::BitmapPages => self.on_bitmap_pages_written(),
            MetaThen::WholeRecorded(of) if session == Some(of) => self.on_whole_recorded(out),
            MetaThen::AddBegun(view) => self.on_add_recorded(view, out),
            MetaThen::AddRecorded(view, of) if session == Some(of) => {
                self.send(Message::AddReady { view }, out);
            }
            MetaThen::LeaveRecorded(view, of) if session == Some(of) => {
                self.send(Message::LeaveReady { view }, out);
            }
            MetaThen::OwnTargetRecorded => self.on_own_target_recorded(out),
            MetaThen::OwnReturnRecorded(view) => self.on_own_return_recorded(view, out),
            MetaThen::TargetRecorded(_)
            | MetaThen::WholeRecorded(_)
            | MetaThen::AddRecorded(..)
            | MetaThen::LeaveRecorded(..) => {}
            MetaThen::ProtocolRecorded(protocol, of) => {
                self.on_protocol_recorded(protocol, of, out);
            }
            MetaThen::AheadRecorded(change) => self.on_ahead_recorded(change),
            MetaThen::Invalidated => self.on_invalidated(true, out),
            MetaThen::GrowPages(run) => self.write_growth(run, out),
            MetaThen::Grown(run) => self.on_growth_recorded(run, out),
            MetaThen::GrownTwice(run) => self.on_growth_kept(run, out),
            MetaThen::Closed => self.on_close_recorded(out),
            MetaThen::MapRead(run) => self.on_map_read(run, reply, out),
            MetaThen::MapOpened => self.on_map_opened(Ok(()), out),
            MetaThen::MapClosed => self.close_next_pages(out),
        }
    }

    pub(crate) fn replica_id(&self) -> Option<ReplicaId> {
        Some(self.replica.as_ref()?.superblock.current().replica)
    }

    pub(crate) fn replica_state(&self) -> Option<ReplicaState> {
        Some(self.replica.as_ref()?.superblock.current().state)
    }

    /// What the hello says about this replica. `None` if it cannot be used, or if this node serves from the peer's
    /// replica because the view leaves its own out, unless everything is being copied to it.
    pub(crate) fn claim(&self) -> Option<ReplicaClaim> {
        let left =
            self.authority.is_active() && !self.authority.own_in_sync() && !self.resyncs_own();
        if self.local != LocalDisk::Attached || left {
            return None;
        }
        let replica = self.replica.as_ref()?;
        let superblock = replica.superblock.current();
        let failed = superblock.state == ReplicaState::Failed || replica.doubted;
        // A failure of the disk does not mean that somebody has given up what `create-md` found on it, or was told.
        let is_new = superblock.is_new() && !replica.doubted;
        Some(ReplicaClaim {
            replica: superblock.replica,
            data_generation: superblock.data_generation,
            // A Primary reports the size of the volume, any other node what it has room for: it may not know yet of
            // the view that made the volume larger.
            size_blocks: if self.authority.is_active() {
                self.volume_blocks().0
            } else {
                self.replica_blocks().0
            },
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

    /// Target: records the source as the base of the united marks, its lineage, and the state "resync target" unless
    /// this replica still holds every acknowledged write (promise 8).
    pub(crate) fn record_target(&mut self, out: &mut Outbox) {
        let Some(session) = &self.session else { return };
        let (Some(sync), Some(peer)) = (self.sync_of(), &session.hello_received) else {
            return;
        };
        let Some(source) = peer.replica.clone() else {
            return;
        };
        let (id, marked) = (session.id, self.dirty_blocks() > 0);
        // A resync of marked blocks alone does not change which devices are recorded.
        let devices = sync.full.then(|| self.take_devices());
        self.recording = true;
        self.coarse |= sync.coarse;
        if !sync.full {
            self.begin_writeback(out);
        }
        self.record(
            |superblock| {
                if let Some(devices) = devices {
                    superblock.devices = devices;
                }
                superblock.data_generation = source.data_generation;
                superblock.bitmap_base = Some(source.replica).filter(|_| !sync.full);
                superblock.zero_proven = false;
                superblock.full_sync_needed = false;
                superblock.put_back &= !sync.full;
                superblock.only_copy_in = None;
                superblock.assumed_equal &= !sync.full;
                if !sync.equalise {
                    superblock.in_sync_from = None;
                    superblock.state = match superblock.state {
                        _ if marked => ReplicaState::SyncTarget,
                        ReplicaState::SyncTarget => ReplicaState::SyncTarget,
                        _ => ReplicaState::Outdated,
                    };
                }
            },
            MetaThen::TargetRecorded(id),
            out,
        );
        if sync.full {
            self.begin_full_bitmap(out);
        }
    }

    /// Target that the Primary's view names in `in_sync`: records that the source has supplied everything that was
    /// missing. From then on this replica counts as one that kept everything (R16), so nothing is acknowledged on
    /// that basis before the record is durable.
    pub(crate) fn record_whole(&mut self, out: &mut Outbox) {
        let view = self.peer_hello().map_or(ViewNumber::NONE, |peer| peer.view);
        let node = self.config.node;
        let is_left_out = self
            .authority
            .view()
            .is_some_and(|it| it.number > view && !it.in_sync.contains(node));
        if is_left_out {
            // The source went on alone before its hello, or its last blocks, arrived over a stalled connection.
            return self.end_session(CloseReason::DiskChanged, out);
        }
        let Some(session) = &self.session else { return };
        let (session, boot_id, behind) =
            (session.id, self.volatile_scope_id(), self.takes_under_a());
        let Some(replica) = &mut self.replica else {
            return;
        };
        let current = replica.superblock.current();
        let recorded = current.boot_id == boot_id
            && current.may_be_behind == behind
            && current.bits_coarse == self.coarse;
        let lost = core::mem::take(&mut replica.lost_volatile);
        let state = replica.superblock.current().state;
        if !lost && recorded && matches!(state, ReplicaState::InSync { .. }) {
            return;
        }
        self.recording = true;
        self.record(
            |superblock| {
                superblock.boot_id = boot_id;
                superblock.may_be_behind = behind;
                if !matches!(state, ReplicaState::InSync { .. }) {
                    superblock.state = ReplicaState::InSync { since: view };
                    superblock.in_sync_from = None;
                }
            },
            MetaThen::WholeRecorded(session),
            out,
        );
    }

    /// What to record as the superblock's `boot_id`: the boot whose end loses writes that this replica acknowledges in
    /// the present session without a flush. Under protocol C they are at least in the host's memory. Under A and B
    /// they may be only in this process's: the id is 0 then, so that any start except after an orderly end finds them
    /// lost (R16), whichever protocol is configured.
    pub(crate) fn volatile_scope_id(&self) -> u128 {
        let session = self.session.as_ref();
        // A Primary without a disk sends its writes under protocol C.
        let forwarded = session.is_some_and(|it| matches!(it.phase, Phase::ForwardTarget));
        match session.map(|it| it.agreed) {
            Some(ReplicationProtocol::A | ReplicationProtocol::B) if !forwarded => 0,
            _ => self.config.boot_id,
        }
    }

    /// Whether the Primary of the present session may acknowledge writes to guests before they arrive here.
    pub(crate) fn takes_under_a(&self) -> bool {
        let session = self.session.as_ref();
        let forwarded = session.is_some_and(|it| matches!(it.phase, Phase::ForwardTarget));
        !forwarded && session.is_some_and(|it| it.agreed == ReplicationProtocol::A)
    }

    /// Target: records "in sync from `view` on", which is void unless the register agrees (R19).
    pub(crate) fn record_in_sync_from(&mut self, view: ViewNumber, out: &mut Outbox) {
        let Some(session) = self.session.as_ref().map(|session| session.id) else {
            return;
        };
        let (boot_id, behind) = (self.volatile_scope_id(), self.takes_under_a());
        if let Some(replica) = &mut self.replica {
            replica.lost_volatile = false;
        }
        // Otherwise a restart before this node hears of the view would find the replica marked as failed.
        self.record_in_store(ReplicaMark::Clean, out);
        self.record(
            |superblock| {
                superblock.in_sync_from = Some(view);
                superblock.boot_id = boot_id;
                superblock.may_be_behind = behind;
            },
            MetaThen::AddRecorded(view, session),
            out,
        );
    }

    /// Secondary: the Primary's disk failed. Its replica gets everything when it returns, so no marks are kept for it
    /// (R18). This replica has every acknowledged write, and gets the next ones under protocol C: it answers for
    /// everything from now on, even if it had recorded another protocol.
    pub(crate) fn on_leave_marks(&mut self, view: ViewNumber, out: &mut Outbox) {
        let Some(session) = &mut self.session else {
            return;
        };
        session.agreed = ReplicationProtocol::C;
        session.peer_leaves = true;
        let session = session.id;
        let boot_id = self.config.boot_id;
        let whole = self.replica.as_ref().is_some_and(|it| !it.lost_volatile);
        // Cancels a pending invalidate, even if a Remove is on its way: this is the only whole copy now.
        self.end_invalidate(out);
        self.record(
            |superblock| {
                superblock.bitmap_base = None;
                superblock.zero_proven = false;
                superblock.assumed_equal = false;
                superblock.may_be_behind = false;
                if whole {
                    superblock.boot_id = boot_id;
                }
            },
            MetaThen::LeaveRecorded(view, session),
            out,
        );
    }

    /// A write, flush or metadata write failed: takes this replica out at once (promise 6), and records that in two
    /// places before anything depends on it (R23).
    pub(crate) fn fail_local_disk(&mut self, error: DiskError, out: &mut Outbox) {
        self.counters.io_errors += 1;
        self.missed = None;
        if !matches!(self.local, LocalDisk::Attached | LocalDisk::Detaching) {
            return;
        }
        if self.local == LocalDisk::Detaching && core::mem::replace(&mut self.detach_failed, true) {
            // The second failure during a detach. Neither a failure nor an orderly end can be recorded any more: the
            // replica is left as if the process had died.
            return self.on_closed(out);
        }
        // Do not mark the view's only replica as failed. Nothing can be acknowledged without it, so nothing depends
        // on the mark; and after a passing fault, such as a full filesystem, it could never be promoted again. Writes
        // that were not flushed may be lost, as after a power cut: the boot id is cleared, so the next activation
        // counts as lossy (R17). The same holds for a replica that alone has some acknowledged writes (protocol A),
        // until the peer has them, too (`pump_leave`).
        let only_for_peer = !self.authority.is_active() && self.is_only_for_peer();
        if self.authority.is_only_in_sync() || only_for_peer || self.alone_has_answered() {
            crate::rare!("the disk of the only replica fails (R17)");
            // In the voter store, too: the metadata may fail for the same reason (R23).
            self.record_in_store(ReplicaMark::LostCache, out);
            self.record(note_lost_cache, MetaThen::Nothing, out);
        } else {
            self.record_failed(out);
        }
        if self.local == LocalDisk::Detaching {
            // The detach goes on, with the state that was just recorded.
            return;
        }
        self.stop_local_disk(error, out);
    }

    /// A write of the Primary under protocol C failed on this Secondary's disk. A disk that is only full still has
    /// all that it took, and the missed write is not acknowledged before a view leaves this replica out. So it is out
    /// until it is attached again, but is not recorded as failed: two disks of one size run full at the same write,
    /// and if both were, neither could ever serve again.
    pub(crate) fn fail_peers_write(&mut self, error: DiskError, out: &mut Outbox) {
        let attached = self.local == LocalDisk::Attached && !self.authority.is_active();
        if !attached || error != DiskError::NoSpace {
            return self.fail_local_disk(error, out);
        }
        crate::rare!("a full replica is not written off");
        self.counters.io_errors += 1;
        self.stop_local_disk(error, out);
    }

    /// Stops using the disk until the next attach.
    pub(crate) fn stop_local_disk(&mut self, error: DiskError, out: &mut Outbox) {
        let was_copied_to = self.resyncs_own();
        self.forget_own_resync(out);
        self.set_local(LocalDisk::Failed, out);
        out.push(Action::Event(Event::DiskFailed(error)));
        self.fail_round(error);
        self.end_verify(VerifyEnd::DiskFailed, out);
        self.end_grow(GrowEnd::DiskFailed(error), out);
        // An activation that this replica could not record yet goes on with the peer's.
        if let Some(view) = self.authority.activation() {
            self.on_activation_recorded(view, out);
        }
        // A Primary leaves (`pump_leave`), also once the Add is decided that makes the peer count. The only replica can
        // flush nothing, so no mark may be cleared for the peer: it is no resync source any more. A replica that was
        // still copied to is not there any more, which the peer learns from the next hello. A Secondary reports the
        // failure.
        let is_only = self.authority.is_primary_alone_in_sync() && !self.peer_may_count();
        if self.authority.is_active() && (is_only || was_copied_to) {
            self.end_session(CloseReason::DiskChanged, out);
        } else if !self.authority.is_active() && self.session.is_some() {
            self.send(
                Message::NegAck {
                    write: WriteId(0),
                    error: error.into(),
                },
                out,
            );
            self.end_session(CloseReason::DiskChanged, out);
        }
    }

    /// The peer reported that its disk failed, so it acknowledges nothing any more.
    pub(crate) fn on_peer_disk_failed(&mut self, out: &mut Outbox) {
        out.push(Action::Event(Event::PeerDiskFailed));
        self.end_verify(VerifyEnd::DiskFailed, out);
        self.end_session(CloseReason::DiskChanged, out);
    }

    /// Lets go of the device: flushed and marked closed, so that the next attach is a clean one.
    pub(crate) fn detach(&mut self, out: &mut Outbox) {
        match self.local {
            LocalDisk::Attached if !self.authority.is_active() => {
                // Before the replica is recorded as closed: a node without its disk must not say that the disk lost its
                // cache if it was closed in order.
                self.record_in_store(ReplicaMark::Closing, out);
                self.end_session(CloseReason::DiskChanged, out);
                self.detach_failed = false;
                self.set_local(LocalDisk::Detaching, out);
            }
            // A failed disk is not flushed, but its operations under way may still land.
            LocalDisk::Failed => self.let_go(out),
            // Nothing relies on this replica yet. Its last metadata operation may hang, and is waited for.
            LocalDisk::Attaching => {
                self.attaching = None;
                self.let_go(out);
            }
            LocalDisk::Diskless => out.push(Action::Event(Event::Detached)),
            LocalDisk::Attached | LocalDisk::Detaching | LocalDisk::LettingGo => {}
        }
    }

    /// Flushes the device, or reports that it is let go, once no operation is under way.
    pub(crate) fn pump_detach(&mut self, out: &mut Outbox) {
        if self.disk_ops > 0 || self.meta_ops > 0 || !self.peer_work.is_empty() {
            return;
        }
        match self.local {
            LocalDisk::Detaching if !self.detach_flushing => {
                if self.write_surplus_pages(out) {
                    return;
                }
                self.detach_flushing = true;
                self.disk(DiskOp::DetachFlush, DiskCommand::Flush, out);
            }
            LocalDisk::LettingGo => {
                self.tell_left(out);
                self.set_local(LocalDisk::Diskless, out);
                out.push(Action::Event(Event::Detached));
            }
            _ => {}
        }
    }

    fn let_go(&mut self, out: &mut Outbox) {
        self.forget_replica();
        self.set_local(LocalDisk::LettingGo, out);
    }

    pub(crate) fn on_detach_flush(&mut self, result: Result<(), DiskError>, out: &mut Outbox) {
        self.persist_bitmap(out);
        let clean = result.is_ok();
        if clean && !self.detach_failed {
            self.close_all_pages(out);
        }
        // This flush does not bring back writes that an earlier boot lost, or an earlier flush of this detach.
        let cached = self.replica.as_ref().is_some_and(|it| !it.lost_volatile);
        let whole = cached && !self.detach_failed;
        let only = self.authority.is_only_in_sync() || self.alone_has_answered();
        if !clean {
            // In the voter store, too: the metadata may be on the same disk (R23).
            let mark = match only {
                true => ReplicaMark::LostCache,
                false => ReplicaMark::Failed,
            };
            self.record_in_store(mark, out);
        }
        self.record(
            |superblock| {
                superblock.open &= !(clean && whole);
                // The only copy is not marked as failed; see `fail_local_disk`.
                if !clean && only {
                    note_lost_cache(superblock);
                } else if !clean {
                    superblock.note_failed();
                }
            },
            MetaThen::Closed,
            out,
        );
    }

    /// Ends a detach, unless another record is under way, of a view for example. The last mark must count that, too.
    fn on_close_recorded(&mut self, out: &mut Outbox) {
        let superblock = self.replica.as_ref().map(|it| &it.superblock);
        match superblock.is_some_and(|it| it.written() != it.current().sequence) {
            true => self.record(|_| {}, MetaThen::Closed, out),
            false => self.on_closed(out),
        }
    }

    fn on_closed(&mut self, out: &mut Outbox) {
        self.detach_flushing = false;
        self.note_written(out);
        // `let_go` waits for the record of a failure during the detach.
        self.let_go(out);
    }
}
