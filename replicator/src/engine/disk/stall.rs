//! Detects a local disk that hangs, by timing the operations under way on each device.
//!
//! An operation may fail; it may also never end. One that has not ended after the disk timeout is *late*. What
//! follows depends on who else has the data:
//!
//! * A Primary whose peer is whole treats it like an error: its own replica is out, and the peer serves from here
//!   on (`fail_local_disk`, `pump_leave`). But a late operation may still land (R14), so it counts until the disk
//!   reports its end. Until then the device is neither closed nor attached again. Guests do not wait for it:
//!   nothing writes to a failed replica, so its blocks need no lock.
//! * The only replica waits. An error would be wrong, since the write may land a second later.
//! * A Secondary reports it and ends the session, so that the Primary goes on without it. It has not failed: when its
//!   disk has answered it reconnects, and gets what it missed.
//!
//! A disk that completes other operations meanwhile is slow rather than hung, and a flush has to write back a
//! whole cache: both get [`Engine::SLOW_DISK_TIMEOUTS`] times as long. So does a durable write to a disk with a cache.
//! So does an operation that waits behind an earlier flush or trim. A device that is seen to work for others, such as
//! a backup program, gets up to [`BUSY_TIMEOUTS`] times as long.
//!
//! Each volume has its own device, which says nothing about the others. They are watched one by one, and the
//! first that is late or doubtful decides for the replica.
//!
//! Reads of an online verify are not watched here: no guest waits for them (`verify/read_timeout.rs`).
//!
//! Before an operation is late, the disk becomes *doubtful*: it has been silent for a fraction of the timeout. The peer
//! is then no longer removed from the in-sync replicas, since it may have to serve. The peer is *whole* if its replica
//! is complete and consistent. *Signs of life* are reads by which a Primary checks that the peer's disks work, before
//! it gives up its own.
//!
//! Numbered rules and promises are in docs/dev/rules.md.

use core::time::Duration;
use std::collections::VecDeque;

use super::ops::{DiskOp, PendingOps};
use super::{AttachState, LocalDisk};
use crate::engine::{Action, DiskCommand, Engine, EngineConfig, Event, Outbox};
use crate::types::slab::Key;
use crate::types::time::earliest;
use crate::types::{Instant, SessionId, VolumeRow};

/// How many disk timeouts an operation may wait for a device that is busy (promise 10).
const BUSY_TIMEOUTS: u32 = 12;

/// Operations of one kind on one device: when those under way began, and when the last one ended.
#[derive(Clone, Debug, Default)]
pub(crate) struct OpTimes {
    /// Start times, oldest first. Some of these operations may have ended already, but never the first.
    start_times: VecDeque<(Instant, Key)>,
    /// When an operation of any kind last ended on the device.
    last_end: Instant,
    /// When an operation of this kind last ended.
    last_own_end: Instant,
    /// An operation that began later has ended before the oldest one, so the disk is not just working through a
    /// long queue in order.
    overtaken: bool,
}

impl OpTimes {
    /// `start_times` is swept of ended operations when it is longer than twice the number under way plus this.
    const SWEEP_ABOVE: usize = 64;

    fn begin(&mut self, now: Instant, op: Key) {
        self.start_times.push_back((now, op));
    }

    /// An operation on the device has ended; `is_this_kind`: it was of this kind.
    fn end(
        &mut self,
        now: Instant,
        is_this_kind: bool,
        under_way: usize,
        is_live: impl Fn(Key) -> bool,
    ) {
        self.last_end = now;
        if is_this_kind {
            self.last_own_end = now;
            self.overtaken = self.start_times.front().is_some_and(|(_, op)| is_live(*op));
        }
        while self
            .start_times
            .front()
            .is_some_and(|(_, op)| !is_live(*op))
        {
            self.start_times.pop_front();
        }
        if self.start_times.len() > 2 * under_way + Self::SWEEP_ABOVE {
            self.start_times.retain(|(_, op)| is_live(*op));
        }
    }

    fn oldest(&self) -> Option<Instant> {
        self.start_times.front().map(|(began, _)| *began)
    }

    /// Start of the oldest operation, if a later one has ended before it.
    fn oldest_overtaken(&self) -> Option<Instant> {
        self.oldest().filter(|_| self.overtaken)
    }

    /// When no operation of this kind will have ended for `timeout`, even if the device does other things.
    fn stuck_at(&self, timeout: Duration) -> Option<Instant> {
        Some(self.oldest()?.max(self.last_own_end).plus(timeout))
    }

    /// When no operation of any kind will have ended for `timeout`, even if the queue is long.
    fn silent_at(&self, timeout: Duration) -> Option<Instant> {
        Some(self.oldest()?.max(self.last_end).plus(timeout))
    }
}

/// The data devices that an operation uses, `first` to `last`. Few operations use more than one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Devices {
    first: usize,
    last: usize,
    /// The operation writes zeroes.
    zeroes: bool,
    /// The operation is a write for which the kernel may flush.
    flushes: bool,
}

impl Devices {
    /// The data devices that a command uses: all of them for a flush.
    pub(super) fn of(row: &VolumeRow, command: &DiskCommand) -> Devices {
        match command {
            DiskCommand::Flush => Devices {
                first: 0,
                last: row.last_place(),
                zeroes: false,
                flushes: false,
            },
            DiskCommand::Read(range)
            | DiskCommand::FindHoles { range, .. }
            | DiskCommand::Write { range, .. }
            | DiskCommand::Zeroes { range, .. } => {
                let (first, last) = if row.is_several() {
                    let start = row.place_of(range.start());
                    let places = row.locate(*range).map(|it| it.place);
                    places.fold((start, start), |(min, max), it| (min.min(it), max.max(it)))
                } else {
                    (0, 0)
                };
                Devices {
                    first,
                    last,
                    zeroes: matches!(command, DiskCommand::Zeroes { .. }),
                    flushes: false,
                }
            }
        }
    }

    pub(super) fn with_flush(self, flushes: bool) -> Self {
        Self { flushes, ..self }
    }
}

/// Operations on one data device, by kind.
#[derive(Clone, Debug, Default)]
struct DeviceWatch {
    data: OpTimes,
    /// A guest's trim begins many of these at once. A filesystem works them off one by one, for seconds each and in
    /// any order. So neither the duration of one nor an overtaking says anything: they are late only together.
    zeroes: OpTimes,
    flushes: OpTimes,
    /// When the device was last seen to complete a request of any program.
    busy_at: Instant,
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
    /// The id of these reads. Each probe uses a new one. It fits in 32 bits, which the id of a guest's read never does
    /// (`Key::to_u64`).
    id: u32,
    /// Number of reads that have not succeeded yet.
    missing: usize,
}

impl SignsOfLife {
    /// Takes the answer to read `id`, and returns whether it was the last one missing. A late answer to an earlier
    /// probe does not count: another volume's disk may hang, and would pass for one that answers.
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
    meta: OpTimes,
    /// When the metadata device was last seen to complete a request of any program.
    meta_busy_at: Instant,
    /// Since when an operation has been late.
    late_since: Option<Instant>,
    /// An operation is still late after its grace time, and nothing can be done but wait.
    silent: bool,
    /// The latest probe of the peer's disks.
    signs: Option<SignsOfLife>,
    /// When the peer's disk has last failed. The same cause may hit what was under way here.
    peer_failed_at: Option<Instant>,
}

impl Stall {
    pub(super) fn new(devices: usize) -> Self {
        Self {
            devices: vec![DeviceWatch::default(); devices],
            meta: OpTimes::default(),
            meta_busy_at: Instant::ZERO,
            late_since: None,
            silent: false,
            signs: None,
            peer_failed_at: None,
        }
    }

    /// Watches `count` devices from now on. Removed devices stay watched, since they may still have operations
    /// under way.
    fn watch_devices(&mut self, count: usize) {
        let count = count.max(self.devices.len());
        self.devices.resize(count, DeviceWatch::default());
    }

    /// The earliest time that `of` returns for any device.
    fn earliest_of(&self, of: impl Fn(&DeviceWatch) -> Option<Instant>) -> Option<Instant> {
        self.devices.iter().filter_map(of).min()
    }

    pub(super) fn watch_disk_op(
        &mut self,
        now: Instant,
        op: Key,
        command: &DiskCommand,
        on: Devices,
    ) {
        for device in &mut self.devices[on.first..=on.last] {
            let watch = match command {
                DiskCommand::Flush => &mut device.flushes,
                DiskCommand::Zeroes { .. } => &mut device.zeroes,
                _ if on.flushes => &mut device.flushes,
                _ => &mut device.data,
            };
            watch.begin(now, op);
        }
    }

    pub(super) fn watch_meta_op(&mut self, now: Instant, op: Key) {
        self.meta.begin(now, op);
    }

    pub(super) fn note_disk_answer(
        &mut self,
        now: Instant,
        ops: &PendingOps,
        what: DiskOp,
        on: Devices,
    ) {
        let flushed = what.flushes() || on.flushes;
        let (now, under_way) = (now, ops.disk_ops());
        for device in &mut self.devices[on.first..=on.last] {
            let is_data = !flushed && !on.zeroes;
            for (watch, is_this_kind) in [
                (&mut device.data, is_data),
                (&mut device.zeroes, on.zeroes),
                (&mut device.flushes, flushed),
            ] {
                watch.end(now, is_this_kind, under_way, |op| ops.contains(op));
            }
        }
    }

    pub(super) fn note_meta_answer(&mut self, now: Instant, ops: &PendingOps) {
        // The metadata may share a device with the data. Reads and writes that began after this metadata write may then
        // have waited behind its flush, so their device counts as busy until now, and not as hung.
        for device in &mut self.devices {
            if self.meta.oldest() < device.data.oldest() {
                device.busy_at = now;
            }
        }
        self.meta
            .end(now, true, ops.meta_ops(), |op| ops.contains(op));
    }

    pub(super) fn oldest_op_began(&self) -> Option<Instant> {
        let of_data = self.earliest_of(DeviceWatch::oldest);
        earliest(of_data, self.meta.oldest())
    }

    /// Notes whether an operation is `late` now, and returns whether its grace time is over.
    pub(super) fn note_late(&mut self, now: Instant, late: bool) -> bool {
        self.late_since = late.then(|| self.late_since.unwrap_or(now));
        self.is_past_grace(now)
    }

    fn is_past_grace(&self, now: Instant) -> bool {
        self.late_since
            .is_some_and(|since| now >= since.plus(Engine::LATE_GRACE))
    }

    /// Reports when waiting for a late operation begins or ends.
    pub(super) fn report_silence(&mut self, now: Instant, out: &mut Outbox) {
        let silent = self.is_past_grace(now);
        if core::mem::replace(&mut self.silent, silent) != silent {
            out.push(Action::Event(Event::Changed));
        }
    }

    /// Stops watching the operations under way, which are given up.
    pub(super) fn forget_ops(&mut self) {
        for device in &mut self.devices {
            device.data.start_times.clear();
            device.zeroes.start_times.clear();
            device.flushes.start_times.clear();
        }
        self.meta.start_times.clear();
        self.late_since = None;
    }

    /// Whether the peer was asked for signs of life in `session`, not before `since`.
    pub(super) fn has_asked(&self, session: SessionId, since: Instant) -> bool {
        self.signs
            .is_some_and(|signs| signs.session == session && signs.asked >= since)
    }

    /// Expects `count` signs of life, and returns the id of their reads.
    pub(super) fn begin_probe(&mut self, now: Instant, session: SessionId, count: usize) -> u32 {
        let id = self.signs.map_or(0, |it| it.id.wrapping_add(1));
        self.signs = Some(SignsOfLife {
            session,
            asked: now,
            id,
            missing: count,
        });
        id
    }

    /// Takes the answer to read `id`, and returns whether all of the peer's disks have answered now.
    pub(super) fn note_probe_reply(&mut self, id: u32) -> bool {
        self.signs.as_mut().is_some_and(|signs| signs.take(id))
    }
}

impl LocalDisk {
    /// Whether nothing can reach the disk any more that matters to a session. On a failed replica, operations
    /// that were given up do not matter: no session uses it before it is attached again, and that waits for all
    /// of them (R14).
    pub(crate) fn is_quiet(&self) -> bool {
        if self.is_abandoned() {
            self.ops.all_given_up()
        } else {
            self.ops.awaited() == 0
        }
    }

    /// When the disk becomes doubtful: after a fraction of the timeout without any completion, or after the whole
    /// timeout for flushes and zeroes. It is doubtful at once if an operation from before the failure of the peer's
    /// disk is still under way, since one cause may have hit both.
    fn doubtful_at(&self, config: &EngineConfig) -> Option<Instant> {
        let timeout = config.disk_timeout?;
        let time_limit = timeout / Engine::DISK_DOUBT_PARTS;
        let stall = &self.stall;
        let of_data = stall.earliest_of(|device| {
            let zeroes = device.zeroes.stuck_at(timeout);
            let slow = earliest(zeroes, device.flushes.stuck_at(timeout));
            earliest(device.data.silent_at(time_limit), slow)
        });
        let at = earliest(of_data, stall.meta.silent_at(time_limit));
        let with_peer = (stall.peer_failed_at)
            .filter(|at| stall.oldest_op_began().is_some_and(|began| began <= *at));
        earliest(at, with_peer).filter(|_| self.is_attached())
    }

    /// The peer's disk has failed. This disk counts as doubtful until it has completed what is under way now, since one
    /// cause may have hit both (D3).
    pub(crate) fn note_peer_failure(&mut self, now: Instant) {
        self.stall.peer_failed_at = Some(now);
    }

    /// Whether the disk has been silent for so long that its operations may soon be late, or has not shown yet that it
    /// has survived the failure of the peer's. The peer must not be removed now, since it may have to serve.
    pub(crate) fn is_doubtful(&self, now: Instant, config: &EngineConfig) -> bool {
        self.doubtful_at(config).is_some_and(|at| at <= now)
    }

    /// Whether an operation is late.
    pub(crate) fn is_late(&self) -> bool {
        self.stall.late_since.is_some() || self.stall.silent
    }

    /// Until this time, no operation that is under way or begins from now on can be late or make the disk
    /// doubtful, in any order of their ends.
    pub(crate) fn earliest_stall_at(&self, config: &EngineConfig) -> Option<Instant> {
        let timeout = config.disk_timeout? / Engine::DISK_DOUBT_PARTS;
        Some(self.stall.oldest_op_began()?.plus(timeout))
    }

    /// Whether an operation is late and was not given up. On a Primary this means that no other replica can serve
    /// instead.
    pub(crate) fn is_silent(&self) -> bool {
        self.stall.silent
    }

    /// When the oldest operation will be late, if anything may wait for it.
    pub(super) fn late_at(&self, config: &EngineConfig) -> Option<Instant> {
        let short = config.disk_timeout?;
        let long = short * Engine::SLOW_DISK_TIMEOUTS;
        let meta = &self.stall.meta;
        // Postpones the deadline `late` to one timeout after the device last worked for any program, but not beyond
        // `BUSY_TIMEOUTS` timeouts after the start of the oldest operation.
        let unless_busy = |late: Option<Instant>, oldest: Option<Instant>, busy_at: Instant| {
            Some(late?.max(busy_at.plus(short).min(oldest?.plus(short * BUSY_TIMEOUTS))))
        };
        let of_data = self.stall.earliest_of(|device| {
            let data = &device.data;
            // A write may wait behind a long trim of the same file: it gets more time while the trim makes
            // progress, up to a limit.
            let trimmed = device.zeroes.last_own_end;
            let bound = long * Engine::TRIM_TIMEOUTS;
            let slow = data
                .oldest_overtaken()
                .map(|began| began.max(trimmed).plus(long).min(began.plus(bound)));
            // An older flush, trim or metadata write may block the reads and writes, so they get the long timeout.
            let is_behind =
                self.is_attached() && earliest(device.oldest(), meta.oldest()) < data.oldest();
            let hung = earliest(slow, data.silent_at(if is_behind { long } else { short }));
            let flushes = device.flushes.oldest().map(|began| began.plus(long));
            let zeroes = device.zeroes.oldest().map(|began| began.plus(bound));
            let zeroes = earliest(zeroes, device.zeroes.stuck_at(long));
            unless_busy(
                earliest(hung, earliest(flushes, zeroes)),
                device.oldest(),
                device.busy_at,
            )
        });
        match self.state {
            AttachState::Attached => earliest(
                of_data,
                unless_busy(meta.silent_at(long), meta.oldest(), self.stall.meta_busy_at),
            ),
            // On a failed disk, hanging metadata matter only if reads or writes wait for them.
            AttachState::Failed | AttachState::LettingGo if self.waits_for_map() => {
                earliest(of_data, meta.silent_at(short))
            }
            AttachState::Failed | AttachState::LettingGo => of_data,
            AttachState::Diskless | AttachState::Attaching | AttachState::Detaching => None,
        }
    }

    fn late_deadline(&self, now: Instant, config: &EngineConfig) -> Option<Instant> {
        match self.stall.late_since {
            None => self.late_at(config),
            // No timer is needed after the grace time: only another input can change the situation, and every input is
            // followed by a check.
            Some(since) => Some(since.plus(Engine::LATE_GRACE)).filter(|at| *at > now),
        }
    }

    pub(crate) fn stall_deadline(&self, now: Instant, config: &EngineConfig) -> Option<Instant> {
        let doubtful = self.doubtful_at(config).filter(|at| *at > now);
        earliest(doubtful, self.late_deadline(now, config))
    }

    /// The resource has `count` volumes now.
    pub(crate) fn watch_devices(&mut self, count: usize) {
        self.stall.watch_devices(count);
    }
}

impl Engine {
    /// Notes that a device has just completed requests of any program. `place` is the volume's position in the
    /// resource; `None` means the metadata device. The engine's caller need only check while
    /// [`ReplicaFacts::doubtful`](crate::types::ReplicaFacts) holds.
    pub fn note_device_busy(&mut self, now: Instant, place: Option<usize>) {
        let stall = &mut self.disk.stall;
        match place.and_then(|place| stall.devices.get_mut(place)) {
            Some(device) => device.busy_at = now,
            None => stall.meta_busy_at = now,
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
