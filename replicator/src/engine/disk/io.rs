//! Submits the engine's disk operations, routes their completions, and reacts to a disk that hangs.
//!
//! A read or write may first wait for two kinds of metadata: the *samples* (recorded sectors by which an attach
//! recognises the disk), and the *integrity map* (a checksum of each block). Each operation carries its purpose, a
//! [`DiskOp`] or [`MetaThen`], which selects the request, resync or verify that continues when it completes.
//!
//! Only one flush runs at a time, and is *shared* by all who wait for it. A disk reports a lost cache only once, so a
//! flush is *proven* only when the metadata and FUA writes that ran beside it have succeeded, too.
//!
//! An operation is *late* once it exceeds the disk timeout. A Primary then gives up its disk only if the peer's disk
//! has shown a *sign of life*, by completing something since. A Secondary reports the timeout and ends the session.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. A
//! *session* is one replication connection to the peer; it begins with a *hello* from each side. A *flush round*
//! flushes the local disk and, by a barrier, the peer's. Numbered rules and promises are in docs/dev/rules.md.
//!
//! A Primary is *strict* while the peer may be listed as in sync. The peer is *equal* if it holds the same data, apart
//! from writes in flight. A *stranger* is a peer that the view lists as in sync, but whose replica cannot be relied on.

use super::AttachState;
use super::attach::Attaching;
use super::integrity::Run;
use super::ops::{DiskOp, MetaThen};
use super::stall::Devices;
use crate::engine::replication::session::Phase;
use crate::engine::resync::bitmap_base::name_base;
use crate::engine::{
    Action, AttachError, CloseReason, DiskCommand, DiskReply, Engine, Event, Outbox, ReplicaMark,
};
use crate::protocol::{Message, WriteId};
use crate::types::slab::Key;
use crate::types::{BlockCount, BlockRange, DiskError, InSync, Instant, OpId, Payload};

impl Engine {
    /// Starts a read, write or flush for the purpose `what`. Reads and writes pass the samples and the integrity map
    /// first, and either may delay them.
    pub(crate) fn submit_io(&mut self, what: DiskOp, command: DiskCommand, out: &mut Outbox) {
        if matches!(command, DiskCommand::Flush) {
            return self.disk.flush(self.now, &self.config, what, out);
        }
        let may_flush = what.writes_durably() && !self.disk.is_write_through();
        let on = Devices::of(&self.config.row, &command).with_flush(may_flush);
        let key = self.disk.ops.begin_disk(what, on);
        if let Some(command) =
            self.disk
                .admit_to_samples(self.now, &self.config.row, key, command, out)
        {
            self.submit_through_map(key, (what, on), command, out);
        }
    }

    fn submit_through_map(
        &mut self,
        key: Key,
        (what, on): (DiskOp, Devices),
        command: DiskCommand,
        out: &mut Outbox,
    ) {
        if let Some(command) = self.disk.admit_to_map(
            self.now,
            &self.config,
            self.authority.is_taking_over(),
            key,
            command,
            out,
        ) {
            self.disk.submit(self.now, key, (what, on), command, out);
        }
    }

    /// Handles the completion of an operation on data. The first FUA write to a disk without a hardware identity is
    /// held back until the samples record it, so that the disk cannot be mistaken for a blank one.
    pub(crate) fn handle_disk_done(
        &mut self,
        op: OpId,
        result: Result<DiskReply, DiskError>,
        out: &mut Outbox,
    ) {
        let op = Key::from_u64(op.0);
        if self.disk.shared_flush.is(op) {
            self.on_shared_flush(result, out);
        } else if result.is_err() || !self.disk.hold_for_first_data(self.now, op, out) {
            self.end_disk_op(op, result, out);
        }
    }

    fn end_disk_op(&mut self, op: Key, result: Result<DiskReply, DiskError>, out: &mut Outbox) {
        let Some((what, result)) = self
            .disk
            .end_op(self.now, &self.config.row, op, result, out)
        else {
            return;
        };
        if what.resyncs() {
            // The resync may end now, or hit its rate limit. Zero turns off the fast path that skips such checks
            // (`pump.rs`).
            self.calm_until = Instant::ZERO;
        }
        let ended = match what {
            // `ended` is passed to a shared flush that waits for this operation as its proof. That happens only for FUA
            // writes. A FUA write that merely found the disk full is reported here as a plain write, and counts as a
            // success for the flush, since it does not mean that the cache was lost.
            DiskOp::Write(_) | DiskOp::PeerWrite(_) => Ok(()),
            _ => result.as_ref().map(|_| ()).map_err(|error| *error),
        };
        self.route_disk_result(what, result, out);
        if self.disk.shared_flush.take_concurrent_fua_write(op) {
            self.settle_shared_flush(ended, out);
        }
    }

    fn route_disk_result(
        &mut self,
        what: DiskOp,
        result: Result<DiskReply, DiskError>,
        out: &mut Outbox,
    ) {
        match what {
            // The operation timed out earlier, and its owner got an error then.
            DiskOp::Late => {}
            DiskOp::Write(key) => self.on_local_write(key, done(result), out),
            DiskOp::DurableWrite(key) | DiskOp::WriteFlush(key) => {
                self.disk.end_fua(self.now, key);
                self.on_write_flush(key, done(result), out);
            }
            DiskOp::Edge { .. } | DiskOp::Read(_) => match data(result) {
                // A replica that has failed meanwhile may have lost acknowledged writes: its data are not used.
                Ok(_) if !self.local_usable() => {
                    self.on_local_read_error(what, DiskError::Gone, out);
                }
                Ok(data) => self.on_guest_blocks(what, Ok(data), out),
                // A truncated or vanished device fails the replica, unlike a bad sector, provided that the peer can
                // serve. A write would extend a truncated file again, with zeroes where data were. A vanished device
                // would go unnoticed while guests only read, since the peer answers, and the healthy peer could be
                // removed in its favour.
                Err(error @ (DiskError::Short | DiskError::Gone))
                    if self.strict() && self.peer.is_equal() =>
                {
                    self.fail_local_disk(error, out);
                    self.on_local_read_error(what, error, out);
                }
                Err(error) => self.on_local_read_error(what, error, out),
            },
            DiskOp::GuestFlush(request) => self.on_guest_flush(request, done(result), out),
            DiskOp::RoundFlush(epoch) => self.on_round_flush(epoch, done(result), out),
            DiskOp::PeerWrite(key) => self.on_peer_write(key, done(result), out),
            DiskOp::PeerDurableWrite(key) | DiskOp::PeerWriteFlush(key) => {
                self.disk.end_fua(self.now, key);
                self.on_peer_write_flush(key, done(result), out);
            }
            DiskOp::PeerFlush => self.on_peer_flush(done(result), out),
            DiskOp::PeerRead(key) => self.on_peer_read(key, data(result), out),
            DiskOp::SourceRead(key) => self.on_source_read(key, data(result), out),
            DiskOp::TargetDigest(key) => self.on_target_digest(key, data(result), out),
            DiskOp::TargetWrite(key) => self.on_target_write(key, done(result), out),
            DiskOp::OwnRead(key) => self.on_own_copy_read(key, data(result), out),
            DiskOp::OwnWrite(key) => self.on_own_copy_written(key, done(result), out),
            DiskOp::VerifyRead(key) => self.on_verify_read(key, data(result), out),
            DiskOp::DigestRead(key) => self.on_digest_read(key, data(result), out),
            DiskOp::FindHoles(session) => self.on_own_holes(session, result.ok(), out),
            DiskOp::GrowZeroes(run) => self.on_grow_zeroes(run, done(result), out),
            DiskOp::GrowFlush(run) => self.on_grow_flush(run, done(result), out),
            DiskOp::MapFlush => self.on_map_flush(done(result), out),
            DiskOp::RescueFlush => {
                self.disk.failure.end_flush(result.is_ok());
                out.push(Action::Event(Event::Changed));
            }
            DiskOp::DetachFlush => self.on_detach_flush(done(result), out),
        }
    }

    /// Routes the completion of a metadata operation. Returns its error, if that may mean that the disk has lost its
    /// cache: a flush that ran beside the operation then fails, too.
    pub(crate) fn handle_meta_done(
        &mut self,
        op: OpId,
        result: Result<DiskReply, DiskError>,
        out: &mut Outbox,
    ) -> Result<(), DiskError> {
        let mut ended = result.as_ref().map(|_| ()).map_err(|error| *error);
        let Some(op) = self.disk.ops.end_meta(Key::from_u64(op.0)) else {
            return ended;
        };
        let then = op.then;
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
        self.disk.note_meta_end(op, result.is_ok());
        self.disk.stall.note_meta_answer(self.now, &self.disk.ops);
        match result {
            Ok(reply) => self.on_meta(then, reply, out),
            // A bad sector need not fail the attach: the loader decides whether it can do without these pages.
            Err(DiskError::Io) if then == MetaThen::Load && self.disk.attaching.is_some() => {
                if let Some(loader) = self.disk.attaching.as_mut().and_then(Attaching::loader) {
                    loader.feed_unreadable();
                }
                self.load_next(out);
            }
            Err(error) if self.disk.state == AttachState::Attaching => {
                self.refuse_attach(AttachError::Disk(error), out);
            }
            // Any other failure takes the replica out of use. Work that waited for this write is ended, too.
            Err(error) => {
                crate::rare!("a metadata write fails");
                if then == MetaThen::Closed {
                    self.on_closed(out);
                }
                if then == MetaThen::Invalidated {
                    self.invalidate.on_recorded(false, out);
                }
                self.fail_local_disk(error, out);
                if then == MetaThen::MapOpened {
                    self.on_map_opened(Err(error), out);
                }
                if then == MetaThen::Samples {
                    self.on_samples_recorded(Err(error), out);
                }
            }
        }
        ended
    }

    /// Continues after a successful metadata operation. A follow-up that belongs to an earlier session is dropped.
    fn on_meta(&mut self, then: MetaThen, reply: DiskReply, out: &mut Outbox) {
        let session = self.peer.session_id();
        match then {
            MetaThen::Nothing => {}
            MetaThen::EarlierWrites => self.load_next(out),
            MetaThen::Load => {
                let loader = self.disk.attaching.as_mut().and_then(Attaching::loader);
                if let (Some(loader), DiskReply::Data(bytes)) = (loader, reply) {
                    loader.feed(&bytes);
                    self.load_next(out);
                }
            }
            MetaThen::LoadedMarks => self.finish_load(out),
            MetaThen::Attached => {
                if self.disk.state == AttachState::Attaching
                    && let Some(replica) = self.disk.replica_id()
                {
                    // Only now is the replica entered in the voter store, this node's state on the root disk: from then
                    // on later attaches trust its bitmap (`is_unvouched`).
                    self.disk
                        .record_in_store(ReplicaMark::Attached(replica), out);
                    if let Some(mark) = self.disk.store_entry_for_old_failure() {
                        self.disk.record_in_store(mark, out);
                    }
                    self.disk.note_opened(out);
                    self.disk.begin_integrity(&self.config);
                    self.disk.set_state(AttachState::Attached, out);
                    out.push(Action::Event(Event::Attached(Ok(replica))));
                    self.align_with_view(out);
                    self.own_resync.on_attached(&self.authority);
                }
            }
            MetaThen::PutBack => self.on_put_back_recorded(out),
            MetaThen::Activated(view) => self.on_activation_recorded(view, out),
            MetaThen::ActivityLog => self.on_activity_log_written(out),
            MetaThen::TargetRecorded(of) if session == Some(of) => self.on_target_recorded(out),
            MetaThen::BitmapPages => self.disk.on_bitmap_pages_written(),
            MetaThen::WholeRecorded(of) if session == Some(of) => self.on_whole_recorded(out),
            MetaThen::AddBegun(view) => self.on_add_recorded(view, out),
            MetaThen::AddRecorded(view, of) if session == Some(of) => {
                self.peer.send(Message::AddReady { view }, out);
            }
            MetaThen::LeaveRecorded(view, of) if session == Some(of) => {
                self.peer.send(Message::LeaveReady { view }, out);
            }
            MetaThen::OwnTargetRecorded => self.on_own_target_recorded(out),
            MetaThen::OwnReturnRecorded(view) => self.on_own_return_recorded(view, out),
            MetaThen::TargetRecorded(_)
            | MetaThen::WholeRecorded(_)
            | MetaThen::AddRecorded(..)
            | MetaThen::LeaveRecorded(..) => {}
            MetaThen::ProtocolRecorded(protocol, of) => {
                self.peer.on_protocol_recorded(protocol, of, out);
            }
            MetaThen::AheadRecorded(change) => self.ahead_record.on_recorded(change),
            MetaThen::Invalidated => self.invalidate.on_recorded(true, out),
            MetaThen::GrowPages(run) => self.write_growth(run, out),
            MetaThen::Grown(run) => self.on_growth_recorded(run, out),
            MetaThen::GrownTwice(run) => self.on_growth_recorded_twice(run, out),
            MetaThen::Closed => self.on_close_recorded(out),
            MetaThen::MapRead(run) => self.on_map_read(run, reply, out),
            MetaThen::MapOpened => self.on_map_opened(Ok(()), out),
            MetaThen::Samples => self.on_samples_recorded(Ok(()), out),
            MetaThen::MapClosed => {
                self.disk
                    .close_next_pages(self.now, self.authority.is_taking_over(), out)
            }
        }
    }

    // --- The shared flush --------------------------------------------------------------------

    /// The flush under way ended.
    fn on_shared_flush(&mut self, result: Result<DiskReply, DiskError>, out: &mut Outbox) {
        if result.is_ok() {
            self.disk.shared_flush.await_proof(&self.disk.ops);
        }
        self.settle_shared_flush(done(result), out);
    }

    /// A metadata operation has ended. These run one after the other, so no later one ran beside the flush.
    pub(crate) fn prove_shared_flush(&mut self, ended: Result<(), DiskError>, out: &mut Outbox) {
        if self.disk.shared_flush.take_unproven() {
            self.settle_shared_flush(ended, out);
        }
    }

    /// The flush, or a write beside it, has ended. The first failure or the last success ends the flush for all
    /// operations that share it.
    fn settle_shared_flush(&mut self, result: Result<(), DiskError>, out: &mut Outbox) {
        if result.is_ok() && self.disk.shared_flush.awaits_proof() {
            return;
        }
        match (&mut self.disk.sampler, result) {
            (Some(sampler), Ok(())) => sampler.end_flush(),
            (Some(sampler), Err(_)) => sampler.note_error(),
            (None, _) => {}
        }
        if result.is_ok() && self.disk.record_first_data(self.now, out) {
            return self.disk.shared_flush.await_metadata();
        }
        let mut ended = self
            .disk
            .shared_flush
            .take_ended(result.is_err(), &self.disk.ops);
        // Flushes requested because of these results wait for the next one.
        for op in ended.drain(..) {
            self.end_disk_op(op, result.map(|()| DiskReply::Done), out);
        }
        self.disk.shared_flush.finish(ended);
        self.disk.begin_shared_flush(self.now, &self.config, out);
    }

    // --- The samples -------------------------------------------------------------------------

    /// A write of the samples has ended. Submits the writes that waited for it, and completes the FUA writes that were
    /// held back. If it failed, they all fail.
    fn on_samples_recorded(&mut self, result: Result<(), DiskError>, out: &mut Outbox) {
        let Some(sampler) = &mut self.disk.sampler else {
            return;
        };
        let held = sampler.take_held();
        for (op, command) in sampler.end_record(&self.config.row, result.is_ok()) {
            match (result, self.disk.ops.disk_op(op)) {
                (Ok(()), Some((what, on))) if what != DiskOp::Late => {
                    self.submit_through_map(op, (what, on), command, out);
                }
                // A write that was given up has no lock on its blocks any more.
                _ => self.end_disk_op(op, Err(result.err().unwrap_or(DiskError::Timeout)), out),
            }
        }
        for op in held {
            self.handle_disk_done(OpId(op.to_u64()), result.map(|()| DiskReply::Done), out);
        }
    }

    pub(crate) fn tick_samples(&mut self, out: &mut Outbox) {
        self.disk
            .tick_samples(self.now, self.authority.is_taking_over(), out);
    }

    // --- The integrity map -------------------------------------------------------------------

    /// A read of the map has ended. Without data it failed, and the checksums are lost: their pages are written again.
    fn on_map_read(&mut self, run: Run, reply: DiskReply, out: &mut Outbox) {
        if let Some(integrity) = &mut self.disk.integrity {
            integrity.end_read(run, reply);
        }
        self.submit_ready(out);
    }

    /// The write that zeroes pages of the map on disk has ended; it must precede any write to their blocks. If it
    /// failed, so has the replica, and the writes that waited fail.
    fn on_map_opened(&mut self, result: Result<(), DiskError>, out: &mut Outbox) {
        let Some(integrity) = &mut self.disk.integrity else {
            return;
        };
        let failed = integrity.end_opening(result.is_ok());
        if let Err(error) = result {
            for op in failed {
                self.end_disk_op(op, Err(error), out);
            }
        }
        self.submit_ready(out);
    }

    /// Submits the operations whose pages of the integrity map are ready, and requests the pages that others need.
    fn submit_ready(&mut self, out: &mut Outbox) {
        let ready = self.disk.integrity.as_mut().map(|it| it.take_ready());
        for (op, command) in ready.into_iter().flatten() {
            match self.disk.ops.disk_op(op) {
                Some((what, on)) if what != DiskOp::Late => {
                    self.disk.submit(self.now, op, (what, on), command, out)
                }
                // It was given up, so its blocks are not locked any more.
                _ => self.end_disk_op(op, Err(DiskError::Timeout), out),
            }
        }
        self.disk
            .request_pages(self.now, &self.config, self.authority.is_taking_over(), out);
    }

    fn on_map_flush(&mut self, result: Result<(), DiskError>, out: &mut Outbox) {
        if let Err(error) = result {
            // The disk reports a lost cache only once, so this error must fail the replica (promise 6).
            self.fail_local_disk(error, out);
        }
        self.disk
            .close_next_pages(self.now, self.authority.is_taking_over(), out);
    }

    // --- Late operations ---------------------------------------------------------------------

    /// Acts on late operations, after a short grace time. After a process was stopped, everything seems late
    /// while the answers are still unread: they are handled first.
    pub(crate) fn tick_disk(&mut self, out: &mut Outbox) {
        self.probe_peer_disk(out);
        let late = self
            .disk
            .late_at(&self.config)
            .is_some_and(|at| at <= self.now);
        if self.disk.stall.note_late(self.now, late) {
            self.act_on_late_ops(out);
        }
        self.disk.stall.report_silence(self.now, out);
    }

    /// Gives up a hanging disk where another replica can serve instead. Otherwise it does nothing, and guests keep
    /// waiting.
    fn act_on_late_ops(&mut self, out: &mut Outbox) {
        if !self.disk.is_attached() {
            // The replica has failed or is being closed. If it is the only one in sync, its guests keep waiting, since
            // a late write may still land.
            crate::rare!("a failed disk still hangs");
            if !self.authority.is_primary_alone_in_sync() {
                self.give_up_disk_ops(out);
            }
        } else if self.authority.is_active() {
            // A Primary can give up its disk if the view does not list it as in sync, or if the peer can serve instead.
            if !self.authority.own_in_sync() || self.can_go_on_without_disk() {
                crate::rare!("a Primary leaves its hanging disk (R18)");
                self.fail_local_disk(DiskError::Timeout, out);
                self.give_up_disk_ops(out);
            }
        } else if self.holds_up_primary() {
            crate::rare!("a Secondary says that its disk hangs");
            let error = DiskError::Timeout.into();
            // Id 0 names no write: the `NegAck` is about the whole disk.
            let write = WriteId(0);
            self.peer.send(Message::NegAck { write, error }, out);
            self.end_session(CloseReason::DiskChanged, out);
        }
    }

    /// Whether the peer's replica is as good as this one, and the peer can serve from it now.
    fn can_go_on_without_disk(&self) -> bool {
        let is_stranger = self.peer.session().is_some_and(|it| it.stranger);
        let whole = !is_stranger
            && self
                .peer
                .claim()
                .is_some_and(|claim| !claim.blank && !claim.inconsistent && !claim.lost_volatile);
        // The same cause may have stopped the peer's disk, and whichever node gives up its own disk first would
        // then lose. So the peer's disk must first have shown that it works.
        let peer_disk_works =
            !self.write_log.owes_acks() && !self.rounds.owes_barrier() && self.peer_disk_answers();
        // Acknowledged writes that only this disk has cannot be served from anywhere else (R18).
        let peer_has_all_writes = self.peer.is_equal() || (whole && !self.write_log.ahead_lost());
        self.authority.peer_in_sync()
            && self.peer_replica_matches_view()
            && peer_has_all_writes
            && peer_disk_works
    }

    /// Whether the peer's disk has completed something since this disk fell silent. A peer that is greeting has
    /// nothing to answer yet, and is trusted.
    fn peer_disk_answers(&self) -> bool {
        let since = self.disk.stall.oldest_op_began();
        let greeting = !self.peer.is_replicating();
        let seen = self.peer.session().map(|session| session.disk_seen);
        greeting || seen.zip(since).is_some_and(|(seen, since)| seen > since)
    }

    /// Tests the peer's disk once the local disk has been silent for a while, so that the result is known before the
    /// timeout. An idle peer would otherwise show no sign of life.
    fn probe_peer_disk(&mut self, out: &mut Outbox) {
        let is_needed = self.authority.is_active()
            && self.disk.is_doubtful(self.now, &self.config)
            && self.peer.is_equal()
            && !self.peer_disk_answers();
        if is_needed && !self.rounds.is_running() {
            self.want_round(out);
            crate::rare!("the peer's disk is asked for a sign of life");
        } else if is_needed && !self.awaits_peer_disk() {
            self.send_probe_reads(out);
        }
    }

    /// Asks the peer to read the first block of each volume. A barrier cannot serve as the probe here: the peer
    /// answered the current one before this disk fell silent, and the next one would tell it that this disk has
    /// flushed, too.
    fn send_probe_reads(&mut self, out: &mut Outbox) {
        let session = self.peer.session_id();
        let (Some(session), Some(since)) = (session, self.disk.stall.oldest_op_began()) else {
            return;
        };
        if self.disk.stall.has_asked(session, since) {
            return;
        }
        crate::rare!("the peer is asked to read for a sign of life");
        let row = self.config.row.up_to(self.volume_blocks());
        let id = self.disk.stall.begin_probe(self.now, session, row.count());
        for (_, start) in row.starts() {
            let read = WriteId(id.into());
            let range = BlockRange::new(*start, BlockCount(1));
            self.peer.send(Message::ReadRequest { read, range }, out);
        }
    }

    /// Handles the peer's answer to a read if it was a probe of its disk, and returns whether it was.
    pub(crate) fn handle_probe_reply(&mut self, read: WriteId, is_ok: bool) -> bool {
        // The ids of probing reads fit in 32 bits. Those of guests' reads never do.
        let Ok(id) = u32::try_from(read.0) else {
            return false;
        };
        if is_ok && self.disk.stall.note_probe_reply(id) {
            self.peer.note_disk_answer(self.now);
        }
        true
    }

    /// Whether a Primary may be waiting for this Secondary's disk although it could go on without it.
    fn holds_up_primary(&self) -> bool {
        let only = InSync::only(self.config.node);
        let is_only_copy = self
            .authority
            .view()
            .is_some_and(|view| view.in_sync == only);
        let phase = self.peer.phase();
        // During a resync, too: guests wait once too many of their writes wait for this disk.
        let waited_for = matches!(phase, Some(Phase::MirrorTarget | Phase::SyncTarget(_)));
        !is_only_copy && waited_for
    }

    /// Gives up all disk operations under way. Everything that waits for them gets a timeout error; when they
    /// really end, they are only counted.
    fn give_up_disk_ops(&mut self, out: &mut Outbox) {
        self.disk.stall.forget_ops();
        for what in self.disk.ops.abandon() {
            self.route_disk_result(what, Err(DiskError::Timeout), out);
        }
    }

    /// Writes the next batch of changed bitmap pages. Once no dirty bit is missing on disk, a full resync can record
    /// which replica the bitmap is relative to. Runs only within a session, since a handshake, a takeover and a detach
    /// wait for an idle disk.
    pub(crate) fn pump_writeback(&mut self, out: &mut Outbox) {
        if self.peer.is_greeted() && self.disk.write_next_slice(self.now, out) {
            name_base(self.now, &mut self.peer, &mut self.disk, out);
        }
    }

    pub(crate) fn tick_integrity(&mut self, out: &mut Outbox) {
        self.disk
            .tick_integrity(self.now, &self.config, self.authority.is_taking_over(), out);
    }
}

/// The result of an operation that returns no data.
fn done(result: Result<DiskReply, DiskError>) -> Result<(), DiskError> {
    result.map(|_| ())
}

fn data(result: Result<DiskReply, DiskError>) -> Result<Payload, DiskError> {
    match result? {
        DiskReply::Data(data) => Ok(data),
        DiskReply::Done | DiskReply::Holes(_) => Err(DiskError::Short),
    }
}
