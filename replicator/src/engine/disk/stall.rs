//! A disk that does not answer.
//!
//! An operation may fail; it may also never end. One that has not ended after the disk timeout is *late*. What
//! follows depends on who else has the data:
//!
//! * A Primary whose peer is whole treats it like an error: its own replica is out, and the peer serves from here
//!   on (`fail_local_disk`, `pump_leave`). But a late operation may still land (R14), so it counts until the disk
//!   reports its end. Until then the device is neither closed nor attached again. Guests do not wait for it:
//!   nothing writes to a failed replica, so its blocks need no lock.
//! * The only replica waits. An error would be wrong, since the write may land a second later.
//! * A Secondary reports it and ends the session, so that the Primary goes on without it. It has not failed: when
//!   its disk has answered it greets again, and gets what it missed.
//!
//! A disk that completes other operations meanwhile is slow rather than hung, and a flush has to write back a
//! whole cache: both get [`Engine::SLOW_DISK_TIMEOUTS`] times as long.
//!
//! Each volume has its own device, which says nothing about the others. They are watched one by one, and the
//! first that is late or doubtful decides for the replica.
//!
//! Reads of an online verify are not watched here: no guest waits for them (`verify/read_timeout.rs`).

use core::time::Duration;
use std::collections::VecDeque;

use super::attach::MetaThen;
use super::ops::{DiskOp, Op};
use crate::engine::replication::session::Phase;
use crate::engine::{Action, CloseReason, DiskCommand, Engine, Event, LocalDisk, Outbox};
use crate::protocol::{Message, WriteId};
use crate::types::slab::Key;
use crate::types::time::earliest;
use crate::types::{BlockCount, BlockIndex, BlockRange, DiskError, InSync, Instant, SessionId};

/// Operations of one kind on one device: when those under way began, and when the last one ended.
#[derive(Clone, Debug, Default)]
pub(crate) struct Watch {
    /// Start times, oldest first. Some of these operations may have ended already, but never the first.
    begun: VecDeque<(Instant, Key)>,
    last_end: Instant,
    /// When an operation of this kind last ended.
    last_own_end: Instant,
    /// An operation that began later has ended before the oldest one, so the disk is not just working through a
    /// long queue in order.
    overtaken: bool,
}

impl Watch {
    /// `begun` is swept of ended operations when it is longer than twice the number under way plus this.
    const SWEEP_ABOVE: usize = 64;

    fn begin(&mut self, now: Instant, op: Key) {
        self.begun.push_back((now, op));
    }

    /// An operation on the device has ended; `mine`: it was of this kind.
    fn end(&mut self, now: Instant, mine: bool, under_way: usize, is_live: impl Fn(Key) -> bool) {
        self.last_end = now;
        if mine {
            self.last_own_end = now;
            self.overtaken = self.begun.front().is_some_and(|(_, op)| is_live(*op));
        }
        while self.begun.front().is_some_and(|(_, op)| !is_live(*op)) {
            self.begun.pop_front();
        }
        if self.begun.len() > 2 * under_way + Self::SWEEP_ABOVE {
            self.begun.retain(|(_, op)| is_live(*op));
        }
    }

    fn oldest(&self) -> Option<Instant> {
        self.begun.front().map(|(began, _)| *began)
    }

    /// Start of the oldest operation, if a later one has ended before it.
    fn oldest_overtaken(&self) -> Option<Instant> {
        self.oldest().filter(|_| self.overtaken)
    }

    /// When no operation of this kind will have ended for `patience`, even if the device does other things.
    fn stuck_at(&self, patience: Duration) -> Option<Instant> {
        Some(self.oldest()?.max(self.last_own_end).plus(patience))
    }

    /// When no operation of any kind will have ended for `patience`, even if the queue is long.
    fn silent_at(&self, patience: Duration) -> Option<Instant> {
        Some(self.oldest()?.max(self.last_end).plus(patience))
    }
}

/// The data devices that an operation uses, `first` to `last`. Few operations use more than one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Devices {
    first: usize,
    last: usize,
    /// The operation writes zeroes.
    zeroes: bool,
}

/// Operations on one data device, by kind.
#[derive(Clone, Debug, Default)]
struct DeviceWatch {
    data: Watch,
    /// A guest's trim begins many of these at once. A filesystem works them off one by one, for seconds each and in
    /// any order. So neither the duration of one nor an overtaking says anything: they are late only together.
    zeroes: Watch,
    flushes: Watch,
}

impl DeviceWatch {
    fn oldest(&self) -> Option<Instant> {
        let slow = earliest(self.zeroes.oldest(), self.flushes.oldest());
        earliest(self.data.oldest(), slow)
    }
}

/// Blocks that the peer was asked to read, only to see whether its disks answer.
#[derive(Clone, Copy, Debug)]
struct SignsOfLife {
    session: SessionId,
    asked: Instant,
    /// Id of these reads. Each time another one is used, always lower than that of a read for a guest (`Key::to_u64`).
    id: u32,
    /// Number of reads that have not succeeded yet.
    missing: usize,
}

impl SignsOfLife {
    /// Takes the answer to read `id`, and returns whether it was the last one missing. A late answer to reads of before
    /// does not count: another volume's disk may hang, and would pass for one that answers.
    fn take(&mut self, id: u32) -> bool {
        // A broken peer may answer more often than it was asked.
        let counts = id == self.id && self.missing > 0;
        self.missing -= usize::from(counts);
        counts && self.missing == 0
    }
}

/// Operations on the local disks, watched to notice a disk that hangs.
#[derive(Clone, Debug)]
pub(crate) struct Stall {
    /// One for each volume.
    devices: Vec<DeviceWatch>,
    meta: Watch,
    /// Number of data operations that were given up and have not ended.
    given_up: usize,
    /// Since when an operation has been late.
    late_since: Option<Instant>,
    /// An operation is still late after its grace time, and nothing can be done but wait.
    silent: bool,
    signs: Option<SignsOfLife>,
}

impl Stall {
    pub(crate) fn new(devices: usize) -> Self {
        Self {
            devices: vec![DeviceWatch::default(); devices],
            meta: Watch::default(),
            given_up: 0,
            late_since: None,
            silent: false,
            signs: None,
        }
    }

    /// Watches `count` devices from now on. Removed devices stay watched, since they may still have operations
    /// under way.
    pub(crate) fn watch_devices(&mut self, count: usize) {
        let count = count.max(self.devices.len());
        self.devices.resize(count, DeviceWatch::default());
    }

    /// The earliest time that `of` returns for any device.
    fn earliest_of(&self, of: impl Fn(&DeviceWatch) -> Option<Instant>) -> Option<Instant> {
        self.devices.iter().filter_map(of).min()
    }
}

impl Engine {
    /// The data devices that a command uses: all of them for a flush.
    pub(super) fn devices_of(&self, command: &DiskCommand) -> Devices {
        let row = &self.config.row;
        match command {
            DiskCommand::Flush => Devices {
                first: 0,
                last: row.last_place(),
                zeroes: false,
            },
            DiskCommand::Read(range)
            | DiskCommand::Write { range, .. }
            | DiskCommand::Zeroes { range, .. } => {
                let end = BlockIndex(range.end().0.saturating_sub(1));
                let first = row.place_of(range.start());
                Devices {
                    first,
                    last: row.place_of(end).max(first),
                    zeroes: matches!(command, DiskCommand::Zeroes { .. }),
                }
            }
        }
    }

    pub(super) fn watch_disk_op(&mut self, op: Key, command: &DiskCommand, on: Devices) {
        for device in &mut self.stall.devices[on.first..=on.last] {
            let watch = match command {
                DiskCommand::Flush => &mut device.flushes,
                DiskCommand::Zeroes { .. } => &mut device.zeroes,
                _ => &mut device.data,
            };
            watch.begin(self.now, op);
        }
    }

    pub(super) fn watch_meta_op(&mut self, op: Key) {
        self.stall.meta.begin(self.now, op);
    }

    pub(crate) fn note_disk_answer(&mut self, what: DiskOp, on: Devices) {
        if what == DiskOp::Late {
            self.stall.given_up -= 1;
        }
        let flushed = what.flushes();
        let (now, under_way, ops) = (self.now, self.disk_ops, &self.ops);
        for device in &mut self.stall.devices[on.first..=on.last] {
            let is_data = !flushed && !on.zeroes;
            for (watch, mine) in [
                (&mut device.data, is_data),
                (&mut device.zeroes, on.zeroes),
                (&mut device.flushes, flushed),
            ] {
                watch.end(now, mine, under_way, |op| ops.get(op).is_some());
            }
        }
    }

    pub(super) fn note_meta_answer(&mut self) {
        let (now, under_way, ops) = (self.now, self.meta_ops, &self.ops);
        let watch = &mut self.stall.meta;
        watch.end(now, true, under_way, |op| ops.get(op).is_some());
    }

    /// Whether nothing can reach the disk any more that matters to a session. On a failed replica, operations
    /// that were given up do not matter: no session uses it before it is attached again, and that waits for all
    /// of them (R14).
    pub(crate) fn disk_is_quiet(&self) -> bool {
        if matches!(self.local, LocalDisk::Failed | LocalDisk::LettingGo) {
            self.disk_ops - self.comparing_ops == self.stall.given_up
        } else {
            self.ops_that_count() == 0
        }
    }

    /// Whether the disk has been silent for so long that its operations may soon be late. The peer must not be
    /// removed now, since it may have to serve.
    pub(crate) fn disk_is_doubtful(&self) -> bool {
        self.doubtful_at().is_some_and(|at| at <= self.now)
    }

    /// Whether an operation is late.
    pub(crate) fn disk_is_late(&self) -> bool {
        self.stall.late_since.is_some() || self.stall.silent
    }

    /// Until this time, no operation that is under way or begins from now on can be late or make the disk
    /// doubtful, in any order of their ends.
    pub(crate) fn prompt_until(&self) -> Option<Instant> {
        let patience = self.config.disk_timeout? / Self::DISK_DOUBT_PARTS;
        Some(self.oldest_op_began()?.plus(patience))
    }

    fn oldest_op_began(&self) -> Option<Instant> {
        let of_data = self.stall.earliest_of(DeviceWatch::oldest);
        earliest(of_data, self.stall.meta.oldest())
    }

    fn doubtful_at(&self) -> Option<Instant> {
        let timeout = self.config.disk_timeout?;
        let patience = timeout / Self::DISK_DOUBT_PARTS;
        let stall = &self.stall;
        let of_data = stall.earliest_of(|device| {
            let zeroes = device.zeroes.stuck_at(timeout);
            let slow = earliest(zeroes, device.flushes.stuck_at(timeout));
            earliest(device.data.silent_at(patience), slow)
        });
        let at = earliest(of_data, stall.meta.silent_at(patience));
        at.filter(|_| self.local == LocalDisk::Attached)
    }

    /// Whether an operation is late and was not given up. On a Primary this means that no other replica can serve
    /// instead.
    pub(crate) fn disk_is_silent(&self) -> bool {
        self.stall.silent
    }

    /// When the oldest operation will be late, if anything may wait for it.
    fn late_at(&self) -> Option<Instant> {
        let short = self.config.disk_timeout?;
        let long = short * Self::SLOW_DISK_TIMEOUTS;
        let of_data = self.stall.earliest_of(|device| {
            let data = &device.data;
            // A write may wait behind a long trim of the same file: it gets more time while the trim makes
            // progress, up to a limit.
            let trimmed = device.zeroes.last_own_end;
            let bound = long * Self::TRIM_TIMEOUTS;
            let slow = data
                .oldest_overtaken()
                .map(|began| began.max(trimmed).plus(long).min(began.plus(bound)));
            let hung = earliest(slow, data.silent_at(short));
            let flushes = device.flushes.oldest().map(|began| began.plus(long));
            let zeroes = device.zeroes.oldest().map(|began| began.plus(bound));
            let zeroes = earliest(zeroes, device.zeroes.stuck_at(long));
            earliest(hung, earliest(flushes, zeroes))
        });
        let meta = &self.stall.meta;
        match self.local {
            LocalDisk::Attached => earliest(of_data, meta.silent_at(long)),
            LocalDisk::Failed | LocalDisk::LettingGo if self.waits_for_map() => {
                earliest(of_data, meta.silent_at(short))
            }
            LocalDisk::Failed | LocalDisk::LettingGo => of_data,
            LocalDisk::Diskless | LocalDisk::Attaching | LocalDisk::Detaching => None,
        }
    }

    pub(crate) fn stall_deadline(&self) -> Option<Instant> {
        let doubtful = self.doubtful_at().filter(|at| *at > self.now);
        earliest(doubtful, self.late_deadline())
    }

    fn late_deadline(&self) -> Option<Instant> {
        match self.stall.late_since {
            None => self.late_at(),
            // After that only other inputs can change anything, and each of them leads to a check.
            Some(since) => Some(since.plus(Self::LATE_GRACE)).filter(|at| *at > self.now),
        }
    }

    /// Acts on late operations, after a short grace time. After a process was stopped, everything seems late
    /// while the answers are still unread: they are handled first.
    pub(crate) fn tick_disk(&mut self, out: &mut Outbox) {
        self.try_peer_disk(out);
        let late = self.late_at().is_some_and(|at| at <= self.now);
        let since = late.then(|| self.stall.late_since.unwrap_or(self.now));
        self.stall.late_since = since;
        if since.is_some_and(|since| self.now >= since.plus(Self::LATE_GRACE)) {
            self.act_on_late_ops(out);
        }
        let silent = self
            .stall
            .late_since
            .is_some_and(|since| self.now >= since.plus(Self::LATE_GRACE));
        if silent != self.stall.silent {
            self.stall.silent = silent;
            out.push(Action::Event(Event::Changed));
        }
    }

    fn act_on_late_ops(&mut self, out: &mut Outbox) {
        if self.local != LocalDisk::Attached {
            // The replica has failed or is being closed. Guests of the only replica still wait for it.
            crate::rare!("a failed disk still hangs");
            if !self.authority.is_primary_alone_in_sync() {
                self.give_up_disk_ops(out);
            }
        } else if self.authority.is_active() {
            // No guest needs a disk that the view leaves out.
            if !self.authority.own_in_sync() || self.can_go_on_without_disk() {
                crate::rare!("a Primary leaves its hanging disk (R18)");
                self.fail_local_disk(DiskError::Timeout, out);
                self.give_up_disk_ops(out);
            }
        } else if self.holds_up_primary() {
            crate::rare!("a Secondary says that its disk hangs");
            let error = DiskError::Timeout.into();
            let write = WriteId(0);
            self.send(Message::NegAck { write, error }, out);
            self.end_session(CloseReason::DiskChanged, out);
        }
    }

    /// Whether the peer's replica is as good as this one, and the peer can serve from it now.
    fn can_go_on_without_disk(&self) -> bool {
        let is_stranger = self.session.as_ref().is_some_and(|it| it.stranger);
        let whole = !is_stranger
            && self
                .peer_claim()
                .is_some_and(|claim| !claim.blank && !claim.inconsistent && !claim.lost_volatile);
        // The same cause may have stopped the peer's disk, and whichever node gives up its own disk first would
        // then lose. So the peer's disk must first have shown that it works.
        let works = self.owed_acks == 0 && !self.owes_barrier() && self.peer_disk_answers();
        // Acknowledged writes that only this disk has cannot be served from anywhere else (R18).
        let good = self.peer_is_equal() || (whole && !self.ahead_lost);
        self.authority.peer_in_sync() && self.peer_is_recorded() && good && works
    }

    /// Whether the peer's disk has completed something since this disk fell silent. A peer that is greeting has
    /// nothing to answer yet, and is trusted.
    fn peer_disk_answers(&self) -> bool {
        let since = self.oldest_op_began();
        let greeting = !self.replicating();
        let seen = self.session.as_ref().map(|session| session.disk_seen);
        greeting || seen.zip(since).is_some_and(|(seen, since)| seen > since)
    }

    /// Makes the peer show whether its disk works, before this disk is late: a peer that owes nothing proves nothing.
    fn try_peer_disk(&mut self, out: &mut Outbox) {
        let is_needed = self.authority.is_active()
            && self.disk_is_doubtful()
            && self.peer_is_equal()
            && !self.peer_disk_answers();
        if is_needed && self.round.is_none() {
            self.want_round(out);
            crate::rare!("the peer's disk is asked for a sign of life");
        } else if is_needed && !self.owes_disk() {
            self.ask_for_signs_of_life(out);
        }
    }

    /// Asks the peer to read the first block of each volume. It has answered the barrier of the present round, but
    /// before this disk fell silent, and the next barrier would say that this disk has flushed, too (promise 4).
    fn ask_for_signs_of_life(&mut self, out: &mut Outbox) {
        let session = self.session.as_ref().map(|session| session.id);
        let (Some(session), Some(since)) = (session, self.oldest_op_began()) else {
            return;
        };
        let is_asked = |signs: SignsOfLife| signs.session == session && signs.asked >= since;
        if self.stall.signs.is_some_and(is_asked) {
            return;
        }
        crate::rare!("the peer is asked to read for a sign of life");
        let row = self.config.row.up_to(self.volume_blocks());
        let id = self.stall.signs.map_or(0, |it| it.id.wrapping_add(1));
        self.stall.signs = Some(SignsOfLife {
            session,
            asked: self.now,
            id,
            missing: row.count(),
        });
        for (_, start) in row.starts() {
            let read = WriteId(id.into());
            let range = BlockRange::new(*start, BlockCount(1));
            self.send(Message::ReadRequest { read, range }, out);
        }
    }

    /// Takes the answer to a read, if that only asked for a sign of life.
    pub(crate) fn takes_sign_of_life(&mut self, read: WriteId, is_ok: bool) -> bool {
        let Ok(id) = u32::try_from(read.0) else {
            return false;
        };
        let signs = self.stall.signs.as_mut().filter(|_| is_ok);
        if signs.is_some_and(|signs| signs.take(id)) {
            self.note_peer_disk();
        }
        true
    }

    /// Whether a Primary may be waiting for this Secondary's disk although it could go on without it.
    fn holds_up_primary(&self) -> bool {
        let only = InSync::only(self.config.node);
        let needed = self
            .authority
            .view()
            .is_some_and(|view| view.in_sync == only);
        let phase = self.session.as_ref().map(|session| &session.phase);
        // During a resync, too: guests wait once too many of their writes wait for this disk.
        let waited_for = matches!(phase, Some(Phase::MirrorTarget | Phase::SyncTarget(_)));
        !needed && waited_for
    }

    /// Gives up all disk operations under way. Everything that waits for them gets a timeout error; when they
    /// really end, they are only counted.
    fn give_up_disk_ops(&mut self, out: &mut Outbox) {
        for device in &mut self.stall.devices {
            device.data.begun.clear();
            device.zeroes.begun.clear();
            device.flushes.begun.clear();
        }
        self.stall.meta.begun.clear();
        self.stall.late_since = None;
        let mut waiting = Vec::new();
        for key in self.ops.keys() {
            match self.ops.get_mut(key) {
                Some(Op::Disk { what, .. }) if *what != DiskOp::Late && !what.only_compares() => {
                    waiting.push(core::mem::replace(what, DiskOp::Late));
                }
                Some(Op::Meta { then, .. }) if then.may_be_given_up() => {
                    *then = MetaThen::Nothing;
                }
                Some(_) | None => {}
            }
        }
        self.stall.given_up += waiting.len();
        for what in waiting {
            self.route_disk_result(what, Err(DiskError::Timeout), out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Story: two volumes, and the peer's second disk hangs. The first one answers late, when its node was asked again.
    #[test]
    fn a_late_answer_is_no_sign_of_life_of_another_disk() {
        let mut signs = SignsOfLife {
            session: SessionId(1),
            asked: Instant::ZERO,
            id: 1,
            missing: 2,
        };
        assert!(!signs.take(0), "asked before");
        assert!(!signs.take(1), "the second disk has not answered");
        assert!(signs.take(1));
        assert!(!signs.take(1), "more than it was asked");
    }
}
