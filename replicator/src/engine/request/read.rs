//! Guest reads on the Primary: from the local disk, or from the peer if the local disk fails the read or is out of use.
//!
//! A guest must never see data that a failover could take back (R15 in docs/dev/rules.md). So a read holds a shared
//! lock on its blocks, which keeps it behind writes in flight, and its result is dropped and read again later if the
//! replicas may differ when it completes. A read is *parked* while it waits for the peer to be able to answer. The same
//! path fetches *edges*, the partly covered blocks of an unaligned write.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. A Primary
//! is *strict* while the peer may be listed as in sync: it then needs the peer's acknowledgements, and a *lease*, the
//! peer's promise not to take over before a given time. The peer is *equal* if it holds the same data, apart from
//! writes in flight. A *session* is one replication connection to the peer; it begins with a *hello* from each side.

use super::admission::Asks;
use super::overlap::{Access, LockOwner, Ticket};
use super::{GuestIo, alignment};
use crate::engine::disk::ops::DiskOp;
use crate::engine::{CloseReason, DiskCommand, Engine, Outbox};
use crate::protocol::{Message, WriteId};
use crate::types::slab::Key;
use crate::types::{
    BlockRange, ByteLen, ByteOffset, ByteRange, DiskError, Payload, RequestId, SessionId,
};

/// A guest read in progress. It holds its blocks shared, so it never sees a write that the peer
/// does not have yet (R15).
#[derive(Clone, Debug)]
pub(crate) struct Read {
    request: Key,
    /// The bytes that the guest wants; `range` is the whole blocks that contain them.
    asked: ByteRange,
    pub(super) range: BlockRange,
    ticket: Ticket,
    /// It holds its lock, and was submitted to a disk or the peer.
    started: bool,
}

/// A read that waits until the peer can answer it. `for_op` says who gets the data, and `error` is the local disk's
/// error, which is returned if the peer cannot help.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ParkedRead {
    for_op: DiskOp,
    range: BlockRange,
    error: DiskError,
}

/// Blocks being read from the peer, in pieces of one frame.
#[derive(Clone, Debug)]
pub(crate) struct RemoteRead {
    for_op: DiskOp,
    range: BlockRange,
    /// Why the local disk did not answer.
    error: DiskError,
    session: SessionId,
    pieces: Vec<(BlockRange, Option<Payload>)>,
}

impl Engine {
    pub(super) fn begin_read(
        &mut self,
        id: RequestId,
        offset: ByteOffset,
        len: ByteLen,
        out: &mut Outbox,
    ) {
        self.counters.reads += 1;
        self.counters.read_bytes += len.0;
        let request = self.guests.begin_request(self.now, id, Asks::Read, 1);
        let asked = ByteRange::new(offset, len).expect("checked against the volume at admission");
        if asked.is_empty() {
            self.end_part(request, Ok(Some(Payload::default())), out);
            return;
        }
        let range = asked.blocks_outward();
        let ticket = Ticket::default();
        let key = self.guests.reads.insert(Read {
            request,
            asked,
            range,
            ticket,
            started: false,
        });
        self.lock_read(key, range, out);
    }

    fn lock_read(&mut self, key: Key, range: BlockRange, out: &mut Outbox) {
        let (ticket, held) = self
            .locks
            .acquire(range, Access::Shared, LockOwner::Read(key));
        if let Some(read) = self.guests.reads.get_mut(key) {
            read.ticket = ticket;
        }
        if held {
            self.on_read_locked(key, out);
        }
    }

    pub(crate) fn on_read_locked(&mut self, key: Key, out: &mut Outbox) {
        let Some(read) = self.guests.reads.get_mut(key) else {
            return;
        };
        read.started = true;
        let range = read.range;
        self.read_blocks(DiskOp::Read(key), range, out);
    }

    /// Reads blocks for a guest: from the local disk, or from the peer when there is none.
    pub(super) fn read_blocks(&mut self, what: DiskOp, range: BlockRange, out: &mut Outbox) {
        if self.local_usable() {
            self.submit_io(what, DiskCommand::Read(range), out);
        } else {
            self.read_from_peer(what, range, DiskError::Gone, out);
        }
    }

    /// Reads blocks from the peer because the local disk failed to, or there is none. Only a peer that is equal may
    /// answer: it is in `in_sync` and no block is marked as dirty, so its data cannot be stale (F16). If the peer has
    /// the only good replica and is away, the read waits for it; if the peer is only slow, the read waits for room in
    /// its window. If the only good replica was the local one and has failed, the read waits, too, like all other
    /// requests.
    pub(crate) fn read_from_peer(
        &mut self,
        what: DiskOp,
        range: BlockRange,
        error: DiskError,
        out: &mut Outbox,
    ) {
        if !self.peer_may_answer() && !self.waits_for_a_disk() {
            self.on_guest_blocks(what, Err(error), out);
            return;
        }
        self.guests.queues.parked_reads.push_back(ParkedRead {
            for_op: what,
            range,
            error,
        });
        self.pump_parked_reads(out);
    }

    /// Whether the peer holds all that guests may read.
    fn peer_may_answer(&self) -> bool {
        self.strict() && self.peer.is_equal()
    }

    /// Whether this node is Primary, and its own disk has failed or is not in sync.
    fn waits_for_a_disk(&self) -> bool {
        self.authority.is_active() && !self.local_usable()
    }

    fn ask_peer(&mut self, parked: ParkedRead, out: &mut Outbox) {
        let Some(session) = self.peer.session_id() else {
            return;
        };
        crate::rare!("a read is served from the peer");
        self.note_request_to_peer();
        let pieces = remote_pieces(parked.range);
        let wanted: Vec<_> = pieces.iter().map(|(piece, _)| *piece).collect();
        let key = self.guests.remote_reads.insert(RemoteRead {
            for_op: parked.for_op,
            range: parked.range,
            error: parked.error,
            session,
            pieces,
        });
        for range in wanted {
            self.peer.send(
                Message::ReadRequest {
                    read: WriteId(key.to_u64()),
                    range,
                },
                out,
            );
        }
    }

    /// Handles the peer's answer to one piece of a read, and completes the read with the last piece or the first error.
    pub(crate) fn on_read_reply(
        &mut self,
        id: WriteId,
        range: BlockRange,
        data: Result<Payload, DiskError>,
        out: &mut Outbox,
    ) {
        // The read was not for a guest, but only probed whether the peer's disk works.
        if self.handle_probe_reply(id, data.is_ok()) {
            return;
        }
        let key = Key::from_u64(id.0);
        let Some(remote) = self.guests.remote_reads.get_mut(key) else {
            return;
        };
        if remote.pieces.iter().all(|(piece, _)| *piece != range) {
            // The peer answers for a range that was not requested: the right answer might never come.
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        self.peer.record_peer_progress(self.now);
        let data = data.and_then(|data| {
            if data.len() as u64 == range.len().0 {
                Ok(data)
            } else {
                Err(DiskError::Short)
            }
        });
        match data {
            Err(error) => {
                crate::rare!("the peer cannot read a block either");
                let what = remote.for_op;
                self.guests.remote_reads.remove(key);
                self.on_guest_blocks(what, Err(error), out);
                return;
            }
            Ok(data) => {
                for (piece, slot) in &mut remote.pieces {
                    if *piece == range {
                        *slot = Some(data.clone());
                    }
                }
            }
        }
        if remote.pieces.iter().all(|(_, data)| data.is_some()) {
            let Some(remote) = self.guests.remote_reads.remove(key) else {
                return;
            };
            // The peer had the data. If the local error was a bad sector, queue these blocks to be rewritten.
            if matches!(remote.for_op, DiskOp::Read(_)) {
                self.repair
                    .note_unreadable(self.local_usable(), remote.range, remote.error);
            }
            let whole = join(remote.pieces);
            self.on_guest_blocks(remote.for_op, Ok(whole), out);
        }
    }

    /// The session ended: reads that the peer has not answered wait for the next session, or fail.
    pub(crate) fn lose_remote_reads(&mut self, session: SessionId, out: &mut Outbox) {
        for key in self.guests.remote_reads.keys() {
            let lost = self
                .guests
                .remote_reads
                .get(key)
                .is_some_and(|remote| remote.session == session);
            if lost && let Some(remote) = self.guests.remote_reads.remove(key) {
                crate::rare!("a read from the peer is asked again");
                let RemoteRead {
                    for_op,
                    range,
                    error,
                    ..
                } = remote;
                self.read_from_peer(for_op, range, error, out);
            }
        }
    }

    /// Sends waiting reads to the peer as far as its window allows, or fails them if the peer cannot answer any more.
    pub(super) fn pump_parked_reads(&mut self, out: &mut Outbox) {
        while let Some(parked) = self.guests.queues.parked_reads.front().copied() {
            let answerable = self.peer_may_answer();
            if answerable && self.guests.remote_window_fits(parked.range) {
                self.guests.queues.parked_reads.pop_front();
                self.ask_peer(parked, out);
            } else if answerable || self.waits_for_a_disk() {
                return;
            } else {
                self.guests.queues.parked_reads.pop_front();
                self.on_guest_blocks(parked.for_op, Err(parked.error), out);
            }
        }
    }

    /// A local read failed: tries the peer. The replica stays in use, since an unreadable block breaks none of
    /// its promises.
    pub(crate) fn on_local_read_error(&mut self, what: DiskOp, error: DiskError, out: &mut Outbox) {
        self.counters.io_errors += 1;
        self.counters.read_errors += 1;
        let range = match what {
            DiskOp::Read(key) => self.guests.reads.get(key).map(|read| read.range),
            DiskOp::Edge { write, edge } => {
                self.guests.note_unreadable_edge(write);
                // A verify has just found that the peer's block differs, so it is no replacement.
                let is_for_verify = self.guests.repairs_for_verify(write);
                self.guests
                    .edge_block(write, edge)
                    .filter(|_| !is_for_verify)
            }
            _ => None,
        };
        match range {
            Some(range) => self.read_from_peer(what, range, error, out),
            None => self.on_guest_blocks(what, Err(error), out),
        }
    }

    /// Passes the result of a read, from either replica, to its owner: an unaligned write, a guest's read, or the
    /// resync of this Primary's own disk.
    pub(crate) fn on_guest_blocks(
        &mut self,
        what: DiskOp,
        result: Result<Payload, DiskError>,
        out: &mut Outbox,
    ) {
        match what {
            DiskOp::Edge { write, edge } => self.on_edge_read(write, edge, result, out),
            DiskOp::Read(key) => self.on_guest_read(key, result, out),
            DiskOp::OwnRead(key) => self.on_own_copy_read(key, result, out),
            _ => unreachable!("nothing else is read this way"),
        }
    }

    fn on_guest_read(&mut self, key: Key, result: Result<Payload, DiskError>, out: &mut Outbox) {
        let may_show_data = self.may_show_data();
        let Some(read) = self.guests.reads.get_mut(key) else {
            return;
        };
        let is_awaited = self.guests.requests.get(read.request).is_some();
        if is_awaited && !may_show_data {
            crate::rare!("a read may not be told yet (R15)");
            // Drops the data and releases the lock: the resync may be waiting for it.
            read.started = false;
            let ticket = read.ticket;
            self.guests.queues.blocked_reads.push(key);
            self.release_lock(ticket, out);
            return;
        }
        let Some(read) = self.guests.reads.remove(key) else {
            return;
        };
        self.release_lock(read.ticket, out);
        if is_awaited {
            let data = result.map(|data| Some(alignment::cut(read.asked, read.range, &data)));
            self.end_part(read.request, data, out);
        }
    }

    /// Whether a guest may get the result of a read now. The data may include a write that only this disk has:
    /// the peer must have it too, or be out of the view (R15). After this disk failed, the data may include a
    /// write that only the peer has: this replica must be out of the view first.
    pub(super) fn may_show_data(&self) -> bool {
        self.may_reply() && (!self.strict() || (self.peer.is_equal() && !self.leaving()))
    }

    /// Repeats the reads whose results could not be given to their guests.
    pub(super) fn pump_blocked_reads(&mut self, out: &mut Outbox) {
        if self.guests.queues.blocked_reads.is_empty() || !self.may_show_data() {
            return;
        }
        for key in core::mem::take(&mut self.guests.queues.blocked_reads) {
            if let Some(range) = self.guests.reads.get(key).map(|read| read.range) {
                self.lock_read(key, range, out);
            }
        }
    }

    /// Step-down: forgets reads that have not reached the disk. Those on the disk end by themselves.
    pub(crate) fn drop_waiting_reads(&mut self, out: &mut Outbox) {
        // The requests are gone already; this only releases the locks.
        for parked in core::mem::take(&mut self.guests.queues.parked_reads) {
            self.on_guest_blocks(parked.for_op, Err(parked.error), out);
        }
        self.guests.queues.blocked_reads.clear();
        let gone = self.guests.reads.remove_where(|read| !read.started);
        self.release_locks(gone.into_iter().map(|read| read.ticket), out);
    }
}

impl GuestIo {
    /// Whether the peer reads blocks that guests wait for. Reads for a resync of this Primary's own disk (`OwnRead`) do
    /// not count: a bad sector on the peer may take minutes, and would make one session after the other time out.
    pub(crate) fn reads_from_peer(&self) -> bool {
        let mut reads = self.remote_reads.iter();
        reads.any(|(_, remote)| !matches!(remote.for_op, DiskOp::OwnRead(_)))
    }

    /// Whether the peer may be asked for `range` as well. A single request may have any size.
    fn remote_window_fits(&self, range: BlockRange) -> bool {
        let asked: usize = self.remote_reads.iter().map(|(_, r)| r.pieces.len()).sum();
        asked == 0 || asked + remote_pieces(range).len() <= Engine::WRITES_MAX
    }
}

fn remote_pieces(range: BlockRange) -> Vec<(BlockRange, Option<Payload>)> {
    let blocks_max = alignment::PART_LEN_MAX / crate::types::BLOCK_LEN;
    alignment::pieces(range, blocks_max)
        .map(|piece| (piece, None))
        .collect()
}

fn join(mut pieces: Vec<(BlockRange, Option<Payload>)>) -> Payload {
    if pieces.len() == 1
        && let Some((_, Some(only))) = pieces.pop()
    {
        return only;
    }
    let mut whole = Vec::new();
    for (_, data) in pieces {
        whole.extend_from_slice(&data.unwrap_or_default());
    }
    whole.into()
}
