//! Resync: the source's side, and what both sides share.
//!
//! The source is the Primary. Both sides send the marked parts of their bitmaps and unite them (`bitmap_exchange.rs`);
//! a full resync has nothing to unite. The target durably records that it is a resync target, and sends `ResyncReady`.
//! It then sends a `ResyncRequest` for each run of marked blocks. The source answers with `ResyncData`, and the target
//! confirms with `ResyncAck` once it has written the blocks.
//!
//! The order of messages serves as a lock between the two nodes: the source reads a block under a shared lock and
//! answers in the stream that also carries guests' writes, so the newest data is written last. Each side clears a mark
//! once the block is on the target's disk. The cleared state reaches a disk only after both sides have flushed (promise
//! 4 in docs/dev/rules.md).
//!
//! A *mark* is a dirty bit in the bitmap. A cleared mark is *settled* once both disks have flushed the block; only then
//! may it be cleared on disk. A *flush round* flushes the local disk and, by a barrier, the peer's. A *view* is the
//! numbered, majority-agreed record of which node is Primary and which replicas are in sync. A *session* is one
//! replication connection to the peer; it begins with a *hello* from each side.
//!
//! A resync *equalises* if both replicas are listed as in sync, as after a crash; guests then wait for it.
//!
//! A *stranger* is a peer that the view lists as in sync, but whose replica cannot be relied on until it is removed and
//! added again.

use std::collections::BTreeSet;

use super::bitmap_base::{name_base, record_base};
use super::bitmap_exchange::{send_bitmap_slice, word_start};
use super::holes::HOLES_ACK;
use crate::engine::disk::ops::DiskOp;
use crate::engine::replication::handshake::Sync;
use crate::engine::replication::session::{Phase, Session};
use crate::engine::request::alignment;
use crate::engine::request::overlap::{Access, LockOwner, Ticket};
use crate::engine::verify::digest::{Digester, blocks, is_zero};
use crate::engine::{Action, CloseReason, DiskCommand, Engine, Event, Outbox, Progress};
use crate::protocol::frame::DIGEST_LEN;
use crate::protocol::{Message, ResyncReply, WriteId};
use crate::types::slab::Key;
use crate::types::{BLOCK_LEN, BlockCount, BlockIndex, BlockRange, DiskError, Instant, Payload};

/// State of a running resync at its source.
#[derive(Clone, Debug)]
pub(crate) struct SourceSync {
    pub(crate) sync: Sync,
    /// Where the next slice of this side's marks begins; `None` once all are sent.
    pub(crate) unsent: Option<BlockIndex>,
    stage: SourceStage,
    /// Requests that the target has completed since the last round for their marks was started.
    acks: u32,
    /// A block could not be read. Its mark stays, so this resync cannot end.
    unreadable: bool,
    /// The unreadable blocks that were reported, at most `Engine::UNREADABLE_REPORTS_MAX`.
    reported_blocks: BTreeSet<BlockIndex>,
    /// When guests stop waiting for the replicas to be equal.
    deadline: Instant,
}

/// Stage of a resync at its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SourceStage {
    /// The target's bitmap is arriving.
    Exchanging,
    /// The target's bitmap has arrived, and the target is not ready yet.
    Recording,
    /// The target has recorded that it is one, and requests blocks.
    Pulling,
    /// No block is marked, and the closing flush round was requested. New marks lead back to `Pulling`.
    Closing,
}

/// A read at the source that the target requested. `digests` describe the target's own blocks, and are empty if it
/// wants no comparison. `started`: the read has its lock (`ticket`), and is on the disk.
#[derive(Clone, Debug)]
pub(crate) struct SourceRead {
    id: WriteId,
    range: BlockRange,
    digests: Payload,
    ticket: Ticket,
    started: bool,
}

impl SourceSync {
    /// Bitmaps are still being exchanged or recorded.
    pub(crate) fn is_exchanging(&self) -> bool {
        matches!(self.stage, SourceStage::Exchanging | SourceStage::Recording)
    }

    /// Until when guests wait for this resync. `None`: they do not, because it need not make both replicas equal
    /// or cannot, with an unreadable block. Guests stop waiting after [`Engine::EQUALISE_TIME`] in any case.
    pub(crate) fn awaited_until(&self) -> Option<Instant> {
        let awaited = self.sync.equalise && !self.unreadable;
        awaited.then_some(self.deadline)
    }
}

impl Engine {
    /// At most this many unreadable blocks are reported one by one: with more, the disk has to be replaced anyway.
    const UNREADABLE_REPORTS_MAX: usize = 1000;
    /// Cleared marks are settled after this many requests at the latest. Both sides do that in one step, whose length
    /// grows with the number of runs.
    const SETTLE_EVERY_REQUESTS: u32 = 8192;

    /// Begins a resync at its source: sends the bitmap, and records that it is relative to the peer's replica.
    pub(crate) fn begin_source(&mut self, sync: Sync, out: &mut Outbox) {
        // The view lists the peer as in sync, but the handshake has shown that its replica needs more than equalising.
        let stranger = self.authority.peer_in_sync() && !sync.equalise;
        self.peer.set_stranger(stranger);
        self.peer.record_peer_progress(self.now);
        self.enter(
            Phase::SyncSource(SourceSync {
                sync,
                unsent: Some(BlockIndex(0)),
                stage: SourceStage::Exchanging,
                acks: 0,
                unreadable: false,
                reported_blocks: BTreeSet::new(),
                deadline: self.peer.equalise_deadline(self.now),
            }),
            out,
        );
        if sync.full {
            self.disk.mark_everything();
        }
        self.disk.forget_marks_beyond(self.volume_blocks());
        if stranger {
            // Ask the quorum controller to drop the peer from the view, so that guests need not wait for it. It is
            // added again after the resync.
            crate::rare!("a peer that the view counts on is not whole");
            out.push(Action::Event(Event::PeerUnprepared));
        }
        let own = self.peer.session().and_then(Session::own_replica);
        let source_size = own.map_or(0, |replica| replica.size_blocks);
        self.send_bitmap(sync, BlockIndex(source_size), out);
        record_base(self.now, &mut self.peer, &mut self.disk, sync.full, out);
    }

    /// This side has sent `BitmapEnd`.
    fn on_bitmap_sent(&mut self, out: &mut Outbox) {
        let total_blocks = self.disk.dirty_blocks();
        let has_begun = self
            .peer
            .source_mut()
            .is_some_and(|it| it.stage == SourceStage::Recording);
        if has_begun && let Some(progress) = &mut self.resync.progress {
            // Guests have marked more blocks since the target's bitmap arrived.
            progress.total_blocks = total_blocks;
        }
        self.begin_pulling(out);
    }

    pub(crate) fn on_bitmap_chunk(&mut self, first_block: u64, bits: &Payload, out: &mut Outbox) {
        let expected = self
            .peer
            .session()
            .is_some_and(|session| match &session.phase {
                Phase::SyncSource(source) => source.stage == SourceStage::Exchanging,
                Phase::SyncTarget(target) => !target.pulling,
                _ => false,
            });
        if !expected || !self.disk.unite_bitmap(first_block, bits) {
            self.end_session(CloseReason::Protocol, out);
        }
    }

    /// The peer's whole bitmap has arrived, on either side. A target now records that it is one.
    pub(crate) fn on_bitmap_end(&mut self, out: &mut Outbox) {
        let now = self.now;
        if let Some(source) = self.peer.source_mut()
            && source.stage == SourceStage::Exchanging
        {
            source.stage = SourceStage::Recording;
        } else if let Some(target) = self.peer.target_mut()
            && !target.pulling
        {
            target.pulling = true;
            self.record_target(out);
        } else {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        let total_blocks = self.disk.dirty_blocks();
        let full = self.peer.resync().is_some_and(|sync| sync.full);
        self.resync.progress = Some(Progress {
            total_blocks,
            rule: self.peer.session().and_then(|session| session.rule),
            // A full resync makes the last verify's result obsolete. A resync also counts as full if it continues an
            // interrupted full one.
            full: self.verify.outdate(full),
            began: now,
            ..Progress::default()
        });
    }

    pub(crate) fn on_resync_ready(&mut self, out: &mut Outbox) {
        if let Some(source) = self.peer.source_mut()
            && source.stage == SourceStage::Recording
            && source.unsent.is_none()
        {
            source.stage = SourceStage::Pulling;
            self.close_resync_when_done(out);
        } else {
            self.end_session(CloseReason::Protocol, out);
        }
    }

    pub(crate) fn on_resync_request(
        &mut self,
        id: WriteId,
        range: BlockRange,
        digests: Payload,
        out: &mut Outbox,
    ) {
        let blocks = range.count().0;
        let digested =
            digests.is_empty() || digests.len() as u64 == blocks.saturating_mul(DIGEST_LEN as u64);
        let fits = !range.is_empty()
            && blocks <= Self::RESYNC_REQUEST_BLOCKS
            && range.end().0 <= self.volume_blocks().0;
        let pulling = self
            .peer
            .source_mut()
            .is_some_and(|source| !source.is_exchanging());
        if !pulling
            || !fits
            || !digested
            || self.resync.source_reads.len() >= Self::RESYNC_REQUESTS_MAX
        {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        let read = SourceRead {
            id,
            range,
            digests,
            ticket: Ticket::default(),
            started: false,
        };
        let key = self.resync.source_reads.insert(read);
        let (ticket, held) = self
            .locks
            .acquire(range, Access::Shared, LockOwner::Source(key));
        if let Some(read) = self.resync.source_reads.get_mut(key) {
            read.ticket = ticket;
        }
        if held {
            self.on_source_locked(key, out);
        }
    }

    pub(crate) fn on_source_locked(&mut self, key: Key, out: &mut Outbox) {
        let Some(read) = self.resync.source_reads.get_mut(key) else {
            return;
        };
        read.started = true;
        let range = read.range;
        self.submit_io(DiskOp::SourceRead(key), DiskCommand::Read(range), out);
    }

    pub(crate) fn on_source_read(
        &mut self,
        key: Key,
        result: Result<Payload, DiskError>,
        out: &mut Outbox,
    ) {
        let Some(read) = self.resync.source_reads.remove(key) else {
            return;
        };
        if self.peer.source_mut().is_some() {
            self.answer_resync(&read, result, out);
        }
        self.release_lock(read.ticket, out);
    }

    /// Answers a request in runs of like blocks: equal by digest, all zero, or data.
    fn answer_resync(
        &mut self,
        read: &SourceRead,
        result: Result<Payload, DiskError>,
        out: &mut Outbox,
    ) {
        let (id, range) = (read.id, read.range);
        let data = match result {
            Ok(data) => data,
            Err(error) => return self.answer_unreadable(read, error, out),
        };
        let runs = runs(&data, &read.digests, &self.peer.digest_key(&self.config));
        let last_run = runs.len() - 1;
        for (nr, (first, count, kind)) in runs.into_iter().enumerate() {
            let piece = BlockRange::new(
                BlockIndex(range.start().0 + first as u64),
                BlockCount(count as u64),
            );
            let block = usize::try_from(BLOCK_LEN).unwrap_or(usize::MAX);
            let reply = match kind {
                RunKind::Same => ResyncReply::Same,
                RunKind::Zeroes => ResyncReply::Zeroes,
                RunKind::Data => {
                    ResyncReply::Data(data.slice(first * block, (first + count) * block))
                }
            };
            match kind {
                // The counts are (copied, found equal).
                RunKind::Same => self.resync.count_blocks(0, count as u64),
                RunKind::Zeroes | RunKind::Data => self.resync.count_blocks(count as u64, 0),
            }
            let last = nr == last_run;
            self.peer.send(
                Message::ResyncData {
                    id,
                    range: piece,
                    reply,
                    last,
                },
                out,
            );
        }
    }

    fn answer_unreadable(&mut self, read: &SourceRead, error: DiskError, out: &mut Outbox) {
        self.counters.read_errors += 1;
        if self.peer_kept_everything() {
            // Guests wait for a resync that cannot end, and the peer has every acknowledged write: this disk
            // counts as failed.
            crate::rare!("a source cannot read what its peer still has");
            self.fail_local_disk(error, out);
            return;
        }
        crate::rare!("a source cannot read a block that only it has");
        self.counters.io_errors += 1;
        if let Some(source) = self.peer.source_mut() {
            source.unreadable = true;
            let block = read.range.start();
            if read.range.count() == BlockCount(1)
                && source.reported_blocks.len() < Self::UNREADABLE_REPORTS_MAX
                && source.reported_blocks.insert(block)
            {
                out.push(Action::Event(Event::BlockUnreadable(block)));
            }
        }
        self.resync.note_unreadable(read.range);
        let message = Message::ResyncData {
            id: read.id,
            range: read.range,
            reply: ResyncReply::Unreadable,
            last: true,
        };
        self.peer.send(message, out);
    }

    /// Whether the target is in `in_sync` and still has every write that it acknowledged.
    fn peer_kept_everything(&mut self) -> bool {
        let lost = self.peer.claim().is_none_or(|claim| claim.lost_volatile);
        !lost
            && self
                .peer
                .source_mut()
                .is_some_and(|source| source.sync.equalise)
    }

    /// The target has written `range`, or has skipped it as a hole of both replicas (`id` is then `HOLES_ACK`). Clears
    /// its marks.
    pub(crate) fn on_resync_ack(&mut self, id: WriteId, range: BlockRange, out: &mut Outbox) {
        if range.end().0 > self.volume_blocks().0 || self.peer.source_mut().is_none() {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        if let Some(holes) = self.peer.holes_mut().filter(|_| id == HOLES_ACK) {
            holes.note_skipped(range.count());
            self.resync.count_blocks(0, range.count().0);
        }
        self.disk.clear_dirty(range);
        self.note_progress();
        self.settle_now_and_then(out);
        self.close_resync_when_done(out);
    }

    /// Starts a flush round now and then, after which both sides write their cleared marks to disk. So an
    /// interrupted resync does not start from zero.
    fn settle_now_and_then(&mut self, out: &mut Outbox) {
        let is_late = self.now.since(self.rounds.peer_round_began()) >= Self::SETTLE_EVERY;
        let are_many = self.peer.source_mut().is_some_and(|source| {
            source.acks = source.acks.saturating_add(1);
            source.acks >= Self::SETTLE_EVERY_REQUESTS
        });
        let unsettled_min = if is_late || are_many {
            1
        } else {
            Self::SETTLE_EVERY_BLOCKS
        };
        if !self.rounds.is_running() && self.disk.unsettled_blocks() >= unsettled_min {
            if let Some(source) = self.peer.source_mut() {
                source.acks = 0;
            }
            self.want_round(out);
        }
    }

    /// Starts the closing flush round if no block is marked. After that round the peer is equal.
    fn close_resync_when_done(&mut self, out: &mut Outbox) {
        let clean = self.disk.dirty_blocks() == 0;
        if let Some(source) = self.peer.source_mut()
            && source.stage == SourceStage::Pulling
            && clean
        {
            source.stage = SourceStage::Closing;
            self.want_round(out);
        }
    }

    /// A flush round has ended; `with_peer` says that the peer has flushed, too. If it was the closing one of a resync,
    /// the peer now holds everything durably, and ordinary replication (`MirrorSource`) takes over.
    pub(crate) fn on_round_over(&mut self, with_peer: bool, out: &mut Outbox) {
        let Some(source) = self.peer.source_mut() else {
            return;
        };
        if source.stage != SourceStage::Closing || !with_peer {
            return;
        }
        let equalise = source.sync.equalise;
        if self.disk.dirty_blocks() > 0
            || self.disk.unsettled_blocks() > 0
            // Only the simulator takes this branch. It is legal, since another round does no harm.
            || crate::buggify!("the last round of a resync is repeated")
        {
            if let Some(source) = self.peer.source_mut() {
                source.stage = SourceStage::Pulling;
            }
            self.close_resync_when_done(out);
            if self.disk.dirty_blocks() == 0 {
                self.want_round(out);
            }
            return;
        }
        self.end_progress();
        // The replicas are equal, which ends what a verify had found and the need to compare by digests. A full resync
        // can now record that the bitmap is relative to the peer's replica.
        self.verify.settle();
        self.disk.set_coarse(false);
        name_base(self.now, &mut self.peer, &mut self.disk, out);
        self.enter(Phase::MirrorSource, out);
        if !equalise {
            out.push(Action::Event(Event::ResyncDone));
        }
    }

    pub(super) fn note_progress(&mut self) {
        let left = self.disk.dirty_blocks() + self.own_resync_left();
        if let Some(progress) = &mut self.resync.progress {
            progress.done_blocks = progress.total_blocks.saturating_sub(left);
            let is_marked = |block: &BlockIndex| {
                let replica = self.disk.replica();
                replica.is_some_and(|it| it.bitmap.is_set(*block))
            };
            progress.unreadable = progress.unreadable.filter(is_marked);
        }
    }

    pub(super) fn end_progress(&mut self) {
        let now = self.now;
        self.note_progress();
        if let Some(progress) = &mut self.resync.progress {
            progress.ended.get_or_insert(now);
        }
    }

    /// The session ended, possibly during a resync: reads on the disk end by themselves, and marks whose clearing
    /// was not settled are set again.
    pub(crate) fn abandon_resync(&mut self, phase: Phase, out: &mut Outbox) {
        if matches!(phase, Phase::SyncSource(_) | Phase::SyncTarget(_)) {
            self.end_progress();
        }
        self.disk.unsettle();
        let gone = self.resync.source_reads.remove_where(|read| !read.started);
        crate::rare!(
            "a session ends while a resync waits for a lock",
            if !gone.is_empty()
        );
        self.release_locks(gone.into_iter().map(|read| read.ticket), out);
        self.abandon_target(out);
    }

    /// Begins to send this side's marks. In a full resync both sides have marked everything up to `source_size`, the
    /// size in the source's hello, so only marks beyond it are sent.
    pub(super) fn send_bitmap(&mut self, sync: Sync, source_size: BlockIndex, out: &mut Outbox) {
        let from = if sync.full {
            source_size
        } else {
            BlockIndex(0)
        };
        if send_bitmap_slice(self.now, &mut self.peer, &self.disk, word_start(from), out) {
            self.on_bitmap_sent(out);
        }
    }

    /// Sends the next slice of the bitmap. A ping follows each slice, and its answer shows that the peer has taken it.
    pub(crate) fn pump_exchange(&mut self, out: &mut Outbox) {
        if let Some(from) = self.peer.unsent().and_then(|unsent| *unsent)
            && !self.peer.awaits_pong()
            && send_bitmap_slice(self.now, &mut self.peer, &self.disk, from, out)
        {
            self.on_bitmap_sent(out);
        }
    }
}

/// How a run of blocks is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunKind {
    Same,
    Zeroes,
    Data,
}

/// Zeroes between data are sent as zeroes from this many blocks on (64 KiB); fewer are sent as data.
const ZERO_RUN_MIN: usize = 16;

/// Splits `data` into runs of like blocks: (first, count, kind), in order. Each run is an operation at the
/// target, so a few zero blocks between data count as data.
fn runs(data: &Payload, digests: &[u8], key: &[u8; 32]) -> Vec<(usize, usize, RunKind)> {
    let mut digester = Digester::new(key);
    let mut runs: Vec<(usize, usize, RunKind)> = Vec::new();
    for (nr, block) in blocks(data).enumerate() {
        let theirs = digests.get(nr * DIGEST_LEN..(nr + 1) * DIGEST_LEN);
        let kind = if theirs.is_some_and(|theirs| theirs == digester.digest(block)) {
            RunKind::Same
        } else if is_zero(block) {
            RunKind::Zeroes
        } else {
            RunKind::Data
        };
        match runs.last_mut() {
            Some((_, count, last)) if *last == kind => *count += 1,
            _ => {
                if kind == RunKind::Data {
                    join_short_zeroes(&mut runs);
                }
                match runs.last_mut() {
                    Some((_, count, RunKind::Data)) if kind == RunKind::Data => *count += 1,
                    _ => runs.push((nr, 1, kind)),
                }
            }
        }
    }
    runs
}

/// Called before a data block is added: if the last run is a few zero blocks behind data, it becomes part of that data.
fn join_short_zeroes(runs: &mut Vec<(usize, usize, RunKind)>) {
    if let [.., (_, data, RunKind::Data), (_, zeroes, RunKind::Zeroes)] = runs.as_mut_slice()
        && *zeroes < ZERO_RUN_MIN
    {
        *data += *zeroes;
        runs.pop();
    }
}

/// The first part of `range`, of at most `max` blocks, for one request.
pub(super) fn request_blocks(range: BlockRange, max: u64) -> BlockRange {
    alignment::pieces(range, max).next().unwrap_or(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Past bug: 512 KiB of alternating data and zero blocks caused 128 operations for each of 16 requests.
    #[test]
    fn few_zeroes_between_data_are_data() {
        let kinds = |blocks: &[u8]| {
            let data: Vec<u8> = blocks.iter().flat_map(|byte| [*byte; 4096]).collect();
            runs(&data.into(), &[], &[7; 32])
        };
        let mixed: Vec<u8> = (0..128).map(|nr| nr % 2).collect();
        assert_eq!(
            kinds(&mixed),
            [(0, 1, RunKind::Zeroes), (1, 127, RunKind::Data)]
        );
        let mut hole = vec![0; ZERO_RUN_MIN + 2];
        (hole[0], hole[ZERO_RUN_MIN + 1]) = (1, 1);
        let (data, end) = (RunKind::Data, ZERO_RUN_MIN + 1);
        assert_eq!(
            kinds(&hole),
            [
                (0, 1, data),
                (1, ZERO_RUN_MIN, RunKind::Zeroes),
                (end, 1, data)
            ]
        );
    }

    #[test]
    fn like_blocks_travel_as_one_run() {
        let key = [7; 32];
        let mut data = vec![0u8; 4 * 4096];
        data[2 * 4096..].fill(9);
        let mut digests = vec![0u8; 4 * DIGEST_LEN];
        digests[3 * DIGEST_LEN..].copy_from_slice(&Digester::new(&key).digest(&data[3 * 4096..]));
        let found = runs(&data.into(), &digests, &key);
        assert_eq!(
            found,
            [
                (0, 2, RunKind::Zeroes),
                (2, 1, RunKind::Data),
                (3, 1, RunKind::Same)
            ]
        );
    }
}
