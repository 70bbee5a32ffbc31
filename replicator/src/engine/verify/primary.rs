//! Online verify, the Primary's side: compares both replicas while guests use them.
//!
//! The Primary sends a `VerifyRequest` for each range, and the Secondary answers with `VerifyDigests`. A *pass* takes
//! no lock, so it delays nothing, and it proves nothing but equality: equal digests come from equal bytes, and a write
//! in between makes the block equal again. A *look* holds its block under a shared lock: earlier writes have ended here
//! and were sent, later ones wait. The peer orders that request behind the writes that it received before, so both
//! sides read the result of exactly the same writes.
//!
//! Blocks that are holes on both replicas need no pass (`resync/holes.rs`).
//!
//! The end of this file also drives the repair of blocks that a guest's read found unreadable on this disk.
//!
//! Nothing is marked. A mark says that the peer lacks a write, and would hold up guests' reads of a block
//! although nobody knows which copy is the good one. A repaired block goes through the activity log like any
//! write, so a crash in the middle is handled like a crash during a write.
//!
//! The *pace* is the rate limit, which verifies share with resyncs.
//!
//! A *mark* is a dirty bit in the bitmap. A *session* is one replication connection to the peer; it begins with a
//! *hello* from each side. The *gate* is the check, at admission and before each reply, that this node may serve.
//!
//! Replicas are *assumed equal* after `--assume-clean`, until a verify proves or refutes it. `verify.owed` counts the
//! digest requests that the peer has not answered. `verify.begun` counts verifies, and so numbers the current one.

use core::time::Duration;
use std::collections::VecDeque;

use super::digest::digests;
use super::read_timeout::COMPARING_OPS_MAX;
use super::repair::{RepairOutcome, RepairReason};
use super::{Verify, repair};
use crate::engine::disk::ops::DiskOp;
use crate::engine::replication::session::Phase;
use crate::engine::request::alignment;
use crate::engine::request::alignment::Part;
use crate::engine::request::gate::Closed;
use crate::engine::request::overlap::{Access, LockOwner, Ticket};
use crate::engine::resync::holes::Step;
use crate::engine::resync::orders::time_of;
use crate::engine::{
    Action, CloseReason, DiskCommand, Engine, Event, Outbox, VerifyEnd, VerifyReport,
};
use crate::protocol::frame::DIGEST_LEN;
use crate::protocol::{Message, WriteId};
use crate::types::slab::Key;
use crate::types::{BlockCount, BlockIndex, BlockRange, DiskError, Instant, Payload};

/// An order for an online verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifyOrder {
    /// Compare every block. Ignored unless this is a Primary with a usable disk and an equal peer.
    Start {
        /// Whether blocks that differ are written again as they are here.
        repair: bool,
    },
    /// Like [`Self::Start`], but slowly, and a later [`Self::Start`] replaces it.
    StartInBackground {
        /// As for [`Self::Start`].
        repair: bool,
    },
    /// Stop the running verify.
    Stop,
}

/// The progress of the running verify. `cursor` is the first block that no pass has requested yet.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    cursor: BlockIndex,
    /// Blocks that differed in a pass and have to be looked at.
    suspects: VecDeque<Suspect>,
    /// Number of looks under way.
    looks: usize,
    /// Number of repair writes under way.
    repairing: usize,
    /// When the pace allows the next pass.
    due: Instant,
    /// Only the pace holds up the next pass.
    paced: bool,
}

/// A block that is not known to be the same on both sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Suspect {
    block: BlockIndex,
    /// Both sides could read the block, and its content differed. If this side cannot read it later, the peer's
    /// data must not replace it.
    differed: bool,
}

/// A range for which both sides compute digests. `ours` and `theirs` are `None` until that side has answered, and then
/// hold its digests or its read error.
#[derive(Clone, Debug)]
pub(crate) struct Compare {
    range: BlockRange,
    kind: Kind,
    /// When both sides were asked for digests; `None` while the block is not locked yet.
    asked: Option<Instant>,
    ours: Option<Result<Payload, DiskError>>,
    theirs: Option<Result<Payload, DiskError>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Pass,
    Look { ticket: Ticket, differed: bool },
}

impl Engine {
    /// Blocks in one pass while guests have requests under way.
    const VERIFY_BLOCKS_BUSY: u64 = 32;
    /// Number of passes under way; only one while guests have requests under way.
    const VERIFY_WINDOW: usize = 8;
    /// Number of blocks looked at or repaired at a time. Guests' writes of these blocks wait.
    const VERIFY_LOOKS: usize = 4;

    /// A verify that falls behind its pace, because of timers and full windows, makes up for at most this time.
    const VERIFY_BURST: Duration = Duration::from_millis(100);

    /// Bytes a second of a verify in the background: 1 TiB in nine hours. The throttle watches only this resource's
    /// writes, but readers and other resources share its disks.
    const VERIFY_BACKGROUND_RATE: u64 = 32 << 20;

    pub(crate) fn handle_verify_order(&mut self, order: VerifyOrder, out: &mut Outbox) {
        match order {
            VerifyOrder::Stop => self.end_verify(VerifyEnd::Stopped, out),
            VerifyOrder::Start { repair } => {
                if self.verify.runs_in_background() {
                    self.end_verify(VerifyEnd::Stopped, out);
                }
                self.begin_verify(repair, false, out);
            }
            VerifyOrder::StartInBackground { repair } => self.begin_verify(repair, true, out),
        }
    }

    fn begin_verify(&mut self, repair: bool, background: bool, out: &mut Outbox) {
        let mirrors = self
            .peer
            .session()
            .is_some_and(|session| matches!(session.phase, Phase::MirrorSource));
        // Until the peer has all that was acknowledged, the session still mirrors after this disk failed. Such a disk
        // may have lost its cache: what differs then is no corruption, and no reason to doubt the peer's copy.
        if !mirrors || !self.local_usable() || self.verify.run.is_some() || self.shrink.is_running()
        {
            return;
        }
        self.verify.begun += 1;
        if let Some(holes) = self.peer.holes_mut() {
            holes.begin_verify(self.now);
        }
        // Differences that an earlier verify found still count until this one has compared every block.
        self.verify.unrepaired = self.verify.is_known_to_differ();
        self.verify.outdated = false;
        self.verify.report = Some(VerifyReport {
            repair,
            background,
            total_blocks: self.volume_blocks().0,
            began: self.now,
            ..VerifyReport::default()
        });
        self.verify.run = Some(Run {
            cursor: BlockIndex(0),
            suspects: VecDeque::new(),
            looks: 0,
            repairing: 0,
            due: self.now,
            paced: false,
        });
        let (running, same) = (true, false);
        self.peer.send(Message::VerifyState { running, same }, out);
        out.push(Action::Event(Event::Changed));
    }

    /// Begins looks and passes until their windows are full, as long as a guest's write would be served, too.
    pub(crate) fn pump_verify(&mut self, out: &mut Outbox) {
        // A verify that is held needs no deadline: only another input can let it go on.
        if let Some(run) = &mut self.verify.run {
            run.paced = false;
        }
        while self.verify.run.is_some()
            && self.may_admit().is_ok()
            && !self.guests.is_suspended()
            && self.advance_verify(out)
        {}
        self.end_verify_when_done(out);
    }

    /// Begins one look or pass; `false` if there is nothing to begin now.
    fn advance_verify(&mut self, out: &mut Outbox) -> bool {
        let busy = self.guests.has_requests();
        let (volume, now) = (self.volume_blocks(), self.now);
        let passes = self.verify.compares.len();
        // Reads and requests of a stopped verify may still be under way.
        let full = self.disk.ops().comparing_ops() >= COMPARING_OPS_MAX;
        if full || self.verify.owed >= Self::DIGESTS_MAX / 2 {
            return false;
        }
        let Some(run) = &mut self.verify.run else {
            return false;
        };
        if run.looks + run.repairing < Self::VERIFY_LOOKS
            && let Some(suspect) = run.suspects.pop_front()
        {
            run.looks += 1;
            self.begin_look(suspect, out);
            return true;
        }
        let window = if busy { 1 } else { Self::VERIFY_WINDOW };
        let rest = BlockRange::between(run.cursor, BlockIndex(volume.0));
        if !run.suspects.is_empty() || run.looks > 0 || passes >= window || rest.is_empty() {
            return false;
        }
        if run.due > now {
            run.paced = true;
            return false;
        }
        let blocks_max = if busy {
            Self::VERIFY_BLOCKS_BUSY
        } else {
            Self::VERIFY_BLOCKS_MAX
        };
        match self.step_at(rest, out) {
            Step::Wait => return false,
            Step::Skip(holes) => self.verify.skip_holes(holes),
            Step::Read => {
                let range = alignment::pieces(rest, blocks_max).next().unwrap_or(rest);
                self.verify.move_behind(range);
                self.note_verify_pace(range.count());
                self.begin_pass(range, out);
            }
        }
        true
    }

    /// Delays the next pass by the limit for resyncs, which a verify keeps, too.
    fn note_verify_pace(&mut self, blocks: BlockCount) {
        let background = self.verify.runs_in_background();
        let own = background.then_some(Self::VERIFY_BACKGROUND_RATE);
        let Some(rate) = self.limit().into_iter().chain(own).min() else {
            return;
        };
        // Computes `now - VERIFY_BURST` without underflow.
        let age = self.now.since(Instant::ZERO.plus(Self::VERIFY_BURST));
        if let Some(run) = &mut self.verify.run {
            let from = run.due.max(Instant::ZERO.plus(age));
            run.due = from.plus(time_of(blocks, rate));
        }
    }

    fn begin_pass(&mut self, range: BlockRange, out: &mut Outbox) {
        let key = self.verify.compares.insert(Compare {
            range,
            kind: Kind::Pass,
            asked: None,
            ours: None,
            theirs: None,
        });
        // `false`: the peer reads at once, without waiting for earlier writes.
        self.ask_digests(key, range, false, out);
    }

    fn begin_look(&mut self, suspect: Suspect, out: &mut Outbox) {
        let Suspect { block, differed } = suspect;
        let range = BlockRange::new(block, BlockCount(1));
        let key = self.verify.compares.insert(Compare {
            range,
            kind: Kind::Look {
                ticket: Ticket::default(),
                differed,
            },
            asked: None,
            ours: None,
            theirs: None,
        });
        let owner = LockOwner::Verify(key);
        let (ticket, held) = self.locks.acquire(range, Access::Shared, owner);
        if let Some(compare) = self.verify.compares.get_mut(key) {
            compare.kind = Kind::Look { ticket, differed };
        }
        if held {
            self.on_verify_locked(key, out);
        }
    }

    pub(crate) fn on_verify_locked(&mut self, key: Key, out: &mut Outbox) {
        if let Some(range) = self.verify.compares.get(key).map(|it| it.range) {
            self.ask_digests(key, range, true, out);
        }
    }

    /// Has both sides read and digest `range`. `in_turn`: the peer reads only after all writes that were sent before.
    fn ask_digests(&mut self, key: Key, range: BlockRange, in_turn: bool, out: &mut Outbox) {
        let id = WriteId(key.to_u64());
        if let Some(compare) = self.verify.compares.get_mut(key) {
            compare.asked = Some(self.now);
        }
        self.note_request_to_peer();
        self.verify.owed += 1;
        self.peer
            .send(Message::VerifyRequest { id, range, in_turn }, out);
        self.submit_io(DiskOp::VerifyRead(key), DiskCommand::Read(range), out);
    }

    pub(crate) fn on_verify_read(
        &mut self,
        key: Key,
        result: Result<Payload, DiskError>,
        out: &mut Outbox,
    ) {
        let digest_key = self.peer.digest_key(&self.config);
        // A late read was given up before, and does not count any more.
        if let Some(compare) = self.verify.compares.get_mut(key)
            && compare.ours.is_none()
        {
            compare.ours = Some(result.map(|data| digests(&data, &digest_key)));
            self.settle_compare(key, out);
        }
    }

    fn give_up_verify_reads(&mut self, timeout: Duration, out: &mut Outbox) {
        let is_late = |it: &Compare| it.asked.is_some_and(|at| self.now.since(at) >= timeout);
        let compares = self.verify.compares.iter();
        let late: Vec<Key> = compares
            .filter_map(|(key, it)| (it.ours.is_none() && is_late(it)).then_some(key))
            .collect();
        for key in late {
            crate::rare!("a verify gives up a read");
            self.on_verify_read(key, Err(DiskError::Timeout), out);
        }
    }

    pub(crate) fn on_verify_digests(
        &mut self,
        id: WriteId,
        range: BlockRange,
        theirs: Result<Payload, DiskError>,
        out: &mut Outbox,
    ) {
        // Digests count as progress only if nothing else is outstanding. Otherwise they would hide a write that hangs
        // on the peer.
        if self.owes_only_digests() {
            self.peer.record_peer_progress(self.now);
        }
        if self.verify.owed == 0 {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        self.verify.owed -= 1;
        let key = Key::from_u64(id.0);
        // A verify that was stopped meanwhile had requested it.
        let Some(compare) = self.verify.compares.get_mut(key) else {
            crate::rare!("digests come for a verify that was stopped");
            return;
        };
        if compare.range != range || compare.theirs.is_some() {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        compare.theirs = Some(theirs);
        self.settle_compare(key, out);
    }

    /// Compares the digests once both sides have answered.
    fn settle_compare(&mut self, key: Key, out: &mut Outbox) {
        let over = self
            .verify
            .compares
            .get(key)
            .is_some_and(|it| it.ours.is_some() && it.theirs.is_some());
        if !over {
            return;
        }
        let Some(compare) = self.verify.compares.remove(key) else {
            return;
        };
        match compare.kind {
            Kind::Pass => {
                let suspects = compare.differing().filter(|block| !self.is_removed(*block));
                let suspects = Vec::from_iter(suspects);
                self.verify.end_pass(&compare, suspects.into_iter());
            }
            Kind::Look { ticket, differed } => {
                self.end_look(&compare, differed, out);
                self.release_lock(ticket, out);
            }
        }
    }

    /// Evaluates the second, locked comparison of a block: reports a difference or a read error, and starts a repair if
    /// one is allowed. `differed`: both sides could read the block in the pass.
    fn end_look(&mut self, compare: &Compare, differed: bool, out: &mut Outbox) {
        let held = self.guests.is_suspended()
            || matches!(self.may_admit(), Err(Closed::Held(_) | Closed::NotPrimary));
        let assumed = self.disk.is_assumed_equal();
        let Verify {
            run: Some(run),
            report: Some(report),
            begun,
            ..
        } = &mut self.verify
        else {
            return;
        };
        run.looks -= 1;
        let Some(block) = compare.differing().next() else {
            return;
        };
        let number = *begun;
        let reason = match (&compare.ours, &compare.theirs) {
            // A bad sector here is repaired from the peer, as after a guest's read, even without `repair`. Not if the
            // peer's block may differ: the pass found that, or the replicas are only assumed equal.
            (Some(Err(error)), Some(Ok(_)))
                if !assumed && !differed && repair::is_bad_sector(*error) =>
            {
                Some(RepairReason::UnreadableInVerify(number, block))
            }
            // The peer's own checksum says which copy is the bad one.
            (Some(Ok(_)), Some(Err(DiskError::Corrupt))) if !assumed => {
                Some(RepairReason::Differs(number))
            }
            // Only a block that can be read here can be copied from here.
            (Some(Ok(_)), _) if report.repair => Some(RepairReason::Differs(number)),
            _ => None,
        };
        if reason.is_some() && held {
            crate::rare!("a repair waits while guests are held");
            // No repair may begin now, since a handover or `suspend-io` relies on no write being under way. The block
            // is looked at again later.
            run.suspects.push_front(Suspect { block, differed });
            return;
        }
        let both_read = compare.both_read();
        match both_read {
            true => report.note_difference(block),
            false => report.unreadable_blocks += 1,
        }
        if both_read && !report.repair && assumed {
            return self.refute_equality(out);
        }
        if let Some(reason) = reason {
            run.repairing += 1;
            let part = Part::reread(block, reason);
            // The default key means that no guest's request waits for this write. It needs no FUA.
            self.begin_write(Key::default(), part, false, out);
        }
    }

    fn end_verify_when_done(&mut self, out: &mut Outbox) {
        let volume = self.volume_blocks();
        let done = self.verify.run.as_ref().is_some_and(|run| {
            run.cursor.0 >= volume.0 && run.suspects.is_empty() && run.repairing == 0
        });
        if done && self.verify.compares.is_empty() {
            self.end_verify(VerifyEnd::Done, out);
        }
    }

    /// The session has ended, and with it the verify and all that the peer owed it.
    pub(crate) fn lose_verify(&mut self, out: &mut Outbox) {
        self.verify.owed = 0;
        self.end_verify(VerifyEnd::SessionLost, out);
    }

    /// Ends the running verify, if there is one. Reads under way end by themselves.
    pub(crate) fn end_verify(&mut self, end: VerifyEnd, out: &mut Outbox) {
        if self.verify.run.take().is_none() {
            return;
        }
        self.verify.unrepaired &= end != VerifyEnd::Done;
        if let Some(report) = &mut self.verify.report {
            report.end = Some((self.now, end));
            out.push(Action::Event(Event::Verified(report.clone())));
        }
        // `same` tells the peer that the assumption of equality is now proven.
        let (running, same) = (false, self.proves_equality(end, out));
        self.peer.send(Message::VerifyState { running, same }, out);
        out.push(Action::Event(Event::Changed));
        let gone = self.verify.compares.remove_where(|_| true);
        let tickets = gone.into_iter().filter_map(|it| match it.kind {
            Kind::Look { ticket, .. } => Some(ticket),
            Kind::Pass => None,
        });
        self.release_locks(tickets, out);
    }

    /// Gives up late reads.
    pub(crate) fn tick_comparing(&mut self, out: &mut Outbox) {
        if let Some(timeout) = self.verify.take_overdue(self.now, &self.config) {
            self.give_up_verify_reads(timeout, out);
            self.give_up_digest_reads(timeout, out);
        }
    }

    /// Primary: whether a verify that ends this way proves that replicas assumed equal are. If so, this is recorded
    /// here, and the caller must inform the peer.
    fn proves_equality(&mut self, end: VerifyEnd, out: &mut Outbox) -> bool {
        let is_same = self.verify.report().is_some_and(VerifyReport::is_same);
        let proven = end == VerifyEnd::Done && is_same && self.disk.is_assumed_equal();
        if proven {
            self.disk.record_equal(self.now, out);
        }
        proven
    }

    /// Primary: a block differs although the replicas were assumed equal. Ends the verify and has the Secondary give
    /// its data up.
    fn refute_equality(&mut self, out: &mut Outbox) {
        self.end_verify(VerifyEnd::Refuted, out);
        self.peer.send(Message::Invalidate, out);
    }

    // --- Blocks that this disk could not read for a guest ------------------------------------

    /// Begins to repair the next block, once guests may write.
    pub(crate) fn pump_repair(&mut self, out: &mut Outbox) {
        while self.repair.is_due() {
            if !self.local_usable() || !self.strict() {
                // A repair needs both replicas in sync: one to read from, and this one to write to.
                self.repair.forget_waiting();
                return;
            }
            if self.may_admit().is_err() || self.guests.is_suspended() {
                return;
            }
            let Some(part) = self.repair.begin_next() else {
                continue;
            };
            // The default key means that no guest's request waits for this write. It needs no FUA.
            self.begin_write(Key::default(), part, false, out);
        }
    }

    /// Ends the repair of the block with this number.
    pub(crate) fn on_repair_ended(&mut self, nr: u64, outcome: RepairOutcome, out: &mut Outbox) {
        let Some(block) = self.repair.end(nr) else {
            return;
        };
        if outcome == RepairOutcome::Repaired {
            self.note_repaired(block, out);
        }
    }

    /// Counts and reports a block that this disk could not read and that was written as the peer has it.
    pub(crate) fn note_repaired(&mut self, block: BlockIndex, out: &mut Outbox) {
        self.counters.mended_blocks += 1;
        out.push(Action::Event(Event::BlockRepaired(block)));
    }
}

impl Compare {
    fn both_read(&self) -> bool {
        matches!((&self.ours, &self.theirs), (Some(Ok(_)), Some(Ok(_))))
    }

    /// The blocks whose digests differ; all of them if one side could not read the range.
    fn differing(&self) -> impl Iterator<Item = BlockIndex> {
        let (ours, theirs) = (self.ours.clone(), self.theirs.clone());
        self.range
            .iter()
            .enumerate()
            .filter_map(move |(nr, block)| {
                let (ours, theirs) = (digest_at(&ours, nr), digest_at(&theirs, nr));
                (ours.is_none() || ours != theirs).then_some(block)
            })
    }
}

/// The digest of block `nr` of the range that one side read.
fn digest_at(side: &Option<Result<Payload, DiskError>>, nr: usize) -> Option<&[u8]> {
    let digests = side.as_ref()?.as_ref().ok()?;
    digests.get(nr * DIGEST_LEN..(nr + 1) * DIGEST_LEN)
}

impl VerifyReport {
    /// Adds a differing block to the report. Blocks are looked at a few at a time, so they arrive nearly in order.
    fn note_difference(&mut self, block: BlockIndex) {
        self.differing_blocks += 1;
        let next = BlockIndex(block.0 + 1);
        let at = self.ranges.partition_point(|range| range.start() < block);
        let joins_last = at > 0 && self.ranges[at - 1].end() == block;
        let joins_next = self
            .ranges
            .get(at)
            .is_some_and(|range| range.start() == next);
        match (joins_last, joins_next) {
            (true, true) => {
                let end = self.ranges.remove(at).end();
                self.ranges[at - 1] = BlockRange::between(self.ranges[at - 1].start(), end);
            }
            (true, false) => {
                self.ranges[at - 1] = BlockRange::between(self.ranges[at - 1].start(), next);
            }
            (false, true) => {
                self.ranges[at] = BlockRange::between(block, self.ranges[at].end());
            }
            (false, false) if self.ranges.len() < Engine::VERIFY_RANGES_MAX => {
                self.ranges
                    .insert(at, BlockRange::new(block, BlockCount(1)));
            }
            (false, false) => {}
        }
    }
}

impl Verify {
    /// The volume has grown: a running verify compares the new blocks, too.
    pub(crate) fn widen(&mut self, blocks: BlockCount) {
        if self.is_running()
            && let Some(report) = &mut self.report
        {
            crate::rare!("a volume grows during a verify");
            report.total_blocks = blocks.0;
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let run = self.run.as_ref()?;
        run.paced.then_some(run.due)
    }

    /// The limit has changed: the next pass does not wait for the old one.
    pub(crate) fn restart_pace(&mut self, now: Instant) {
        if let Some(run) = &mut self.run {
            run.due = now;
        }
    }

    pub(super) fn oldest_read(&self) -> Option<Instant> {
        let compares = self.compares.iter();
        let waiting = compares.filter(|(_, it)| it.ours.is_none());
        waiting.filter_map(|(_, it)| it.asked).min()
    }

    /// Advances the cursor to the end of `range`.
    fn move_behind(&mut self, range: BlockRange) {
        if let Some(run) = &mut self.run {
            run.cursor = range.end();
        }
    }

    /// Counts blocks as equal that are holes on both replicas.
    fn skip_holes(&mut self, holes: BlockRange) {
        self.move_behind(holes);
        if let Some(report) = &mut self.report {
            report.checked_blocks += holes.count().0;
        }
    }

    fn end_pass(&mut self, compare: &Compare, suspects: impl Iterator<Item = BlockIndex>) {
        let Verify {
            run: Some(run),
            report: Some(report),
            ..
        } = self
        else {
            return;
        };
        report.checked_blocks += compare.range.count().0;
        let differed = compare.both_read();
        run.suspects
            .extend(suspects.map(|block| Suspect { block, differed }));
    }

    /// A block was written again for this verify; `both`: on this disk and on the peer's.
    pub(crate) fn on_repair_ended(&mut self, verify: u64, both: bool) {
        // A repair for a verify that was stopped may still be under way.
        if let Verify {
            run: Some(run),
            report: Some(report),
            begun,
            ..
        } = self
            && *begun == verify
        {
            run.repairing -= 1;
            report.repaired_blocks += u64::from(both);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_are_one_range_whichever_came_first_and_their_number_is_bounded() {
        let mut report = VerifyReport::default();
        for block in [7, 5, 6, 9, 4, 20] {
            report.note_difference(BlockIndex(block));
        }
        let found: Vec<_> = report
            .ranges
            .iter()
            .map(|range| (range.start().0, range.count().0))
            .collect();
        assert_eq!(found, [(4, 4), (9, 1), (20, 1)]);
        for block in 0..1000 {
            report.note_difference(BlockIndex(100 + 2 * block));
        }
        assert_eq!(report.ranges.len(), Engine::VERIFY_RANGES_MAX);
        assert_eq!(report.differing_blocks, 1006);
    }
}
