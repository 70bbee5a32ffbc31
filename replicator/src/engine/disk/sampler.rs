//! Keeps the recorded samples of the data disks valid while the disks are written.
//!
//! A *sample* describes the content of one sector. The replica's metadata hold a few for each volume, so that an attach
//! can tell whether a disk is still the same, or was replaced or restored (`meta/evidence.rs` does that check). This
//! matters most for an *anonymous* disk, one without a unique identity. A *record* is one write of all samples to the
//! metadata, with a *slot* for each volume. A volume *claims* the samples that it knows to be durable.
//!
//! Invariant: whenever the power fails, every recorded sample is true of its disk, so an unchanged disk is always
//! recognised. A sample is recorded only after a flush, and a write that contradicts a recorded sample waits until a
//! record without that sample is durable.
//!
//! The first data on an anonymous disk count as durable only once a record distinguishes the disk from a blank one.
//!
//! The *row* is all volumes of the resource as one address space, and a *place* is a volume's position in it.
//!
//! `takes_over` parameters say that this node is about to become Primary, and waits for all disk operations to end.

use core::time::Duration;
use std::collections::VecDeque;

use super::ops::MetaThen;
use super::{AttachState, LocalDisk};
use crate::engine::{DiskCommand, Outbox};
use crate::meta::PAGE_LEN;
use crate::meta::evidence::Evidence;
use crate::meta::samples::volume::{VolumeSamples, Write};
use crate::meta::samples::{self, Slots};
use crate::types::slab::Key;
use crate::types::{DeviceIdentity, Instant, Places, ReplicaId, VolumeRow};

/// Mean time between records of newer samples, each of which may make a few later writes wait.
const INTERVAL: Duration = Duration::from_secs(60);
/// Mean time between records if a disk has no identity, so that only its samples distinguish it from an older copy.
const INTERVAL_ANONYMOUS: Duration = Duration::from_secs(1);
/// Number of records that may be written ahead of that rate after a quiet period.
const BURST: u32 = 3;

/// The samples of the replica that was attached last.
#[derive(Clone, Debug)]
pub(super) struct Sampler {
    replica: ReplicaId,
    volumes: Vec<VolumeSamples>,
    /// The records that could be on the disk after a crash, oldest first. The last `writing` of them are still being
    /// written.
    records: VecDeque<Slots>,
    writing: usize,
    /// Writes that contradict one of `records`; bounded by the engine's operations in flight.
    waiting: Vec<(Key, DiskCommand)>,
    /// FUA writes that have completed on an anonymous disk, but are not reported until a record distinguishes the disk
    /// from a blank one. They are bounded like `waiting`.
    held: Vec<Key>,
    /// The volumes can claim more than the newest record does.
    has_unrecorded_samples: bool,
    /// [`INTERVAL_ANONYMOUS`] if any disk lacks a unique identity, else [`INTERVAL`].
    interval: Duration,
    /// The rate limit for records. Each record moves this time on by `interval`, and the next one is allowed [`BURST`]
    /// intervals before it.
    paced_until: Instant,
}

/// The parts of a write, each with the place of its volume; none for another command.
fn writes<'c>(
    row: &'c VolumeRow,
    command: &'c DiskCommand,
) -> impl Iterator<Item = (usize, Write<'c>)> {
    let written = match command {
        DiskCommand::Write { range, payload } => Some((*range, Some(&payload[..]))),
        DiskCommand::Zeroes { range, .. } => Some((*range, None)),
        DiskCommand::Read(_) | DiskCommand::FindHoles { .. } | DiskCommand::Flush => None,
    };
    written.into_iter().flat_map(move |(range, bytes)| {
        row.locate(range).filter_map(move |piece| {
            let skipped = usize::try_from(piece.in_row.start().0 - range.start().0).ok()?;
            let bytes = bytes.map(|bytes| &bytes[skipped * PAGE_LEN..]);
            Some((piece.place, Write::new(piece.on_disk?, bytes)))
        })
    })
}

/// Whether `command` would change a sector so that its sample in `record` no longer matches.
fn contradicts(row: &VolumeRow, command: &DiskCommand, record: &Slots) -> bool {
    writes(row, command).any(
        |(place, write)| matches!(record.get(place), Some(Some(slot)) if write.contradicts(slot)),
    )
}

impl Sampler {
    pub(super) fn new(evidence: Evidence) -> Box<Self> {
        Box::new(Self {
            replica: evidence.replica,
            volumes: evidence.volumes,
            records: VecDeque::new(),
            writing: 0,
            waiting: Vec::new(),
            held: Vec::new(),
            has_unrecorded_samples: false,
            interval: INTERVAL,
            paced_until: Instant::ZERO,
        })
    }

    /// The volumes of `row` have these `devices` from now on.
    pub(super) fn note_devices(&mut self, row: &VolumeRow, devices: &[DeviceIdentity]) {
        let is_identified =
            |place: usize| devices.get(place).is_some_and(DeviceIdentity::is_unique);
        self.interval = match row.disk_places().all(is_identified) {
            true => INTERVAL,
            false => INTERVAL_ANONYMOUS,
        };
        // Volumes beyond the end of the row were removed, so their samples are dropped.
        let gone = self.volumes.iter_mut().skip(row.count());
        gone.for_each(VolumeSamples::release);
    }

    fn must_wait(&self, row: &VolumeRow, command: &DiskCommand) -> bool {
        self.records
            .iter()
            .any(|record| contradicts(row, command, record))
    }

    fn is_anonymous(&self) -> bool {
        self.interval == INTERVAL_ANONYMOUS
    }

    /// Whether a volume has durable data, although `record` would accept a blank disk for it.
    fn lacks_data(&self, record: &Slots) -> bool {
        self.volumes.iter().enumerate().any(|(place, volume)| {
            !matches!(record.get(place), Some(Some(slot)) if slot.has_data())
                && volume.claims_data()
        })
    }

    pub(super) fn take_held(&mut self) -> Vec<Key> {
        core::mem::take(&mut self.held)
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Notes that a write has succeeded. `is_durable`: it had FUA, so its samples need no flush.
    pub(super) fn end_write(&mut self, op: Key, is_durable: bool) {
        for volume in &mut self.volumes {
            self.has_unrecorded_samples |= volume.end_write(op, is_durable);
        }
    }

    pub(super) fn begin_flush(&mut self) {
        self.volumes.iter_mut().for_each(VolumeSamples::begin_flush);
    }

    pub(super) fn end_flush(&mut self) {
        for volume in &mut self.volumes {
            self.has_unrecorded_samples |= volume.end_flush();
        }
    }

    /// A write or flush has failed, be it of data or of metadata on the same disk.
    pub(super) fn note_error(&mut self) {
        self.volumes.iter_mut().for_each(VolumeSamples::note_error);
    }

    fn slots(&self) -> Slots {
        self.volumes.iter().map(VolumeSamples::slot).collect()
    }

    /// The newest record, without the samples that writes in flight contradict. No new samples are added, unless a
    /// volume would have none left: a sector that is written again and again would otherwise cost a record each time.
    fn weakened(&self) -> Slots {
        let mut slots = self.slots();
        for (slot, old) in slots
            .iter_mut()
            .zip(self.records.back().into_iter().flatten())
        {
            let (Some(slot), Some(old)) = (slot, old) else {
                continue;
            };
            let all = slot.samples.clone();
            slot.samples.retain_mut(|sample| {
                let old = old.samples.iter().find(|old| old.sector == sample.sector);
                if let Some(old) = old.filter(|old| old.content.admits(sample.content)) {
                    sample.content = old.content;
                }
                old.is_some()
            });
            if slot.samples.is_empty() {
                slot.samples = all;
            }
        }
        slots
    }

    /// The oldest record in flight has been written, or has failed. Returns the waiting writes that may now be
    /// submitted; after a failure, all of them, to be failed.
    pub(super) fn end_record(&mut self, row: &VolumeRow, is_ok: bool) -> Vec<(Key, DiskCommand)> {
        if is_ok {
            self.records.drain(..self.records.len() - self.writing);
        }
        self.writing -= 1;
        let all = core::mem::take(&mut self.waiting).into_iter();
        let (waiting, ended) = all.partition(|(_, command)| is_ok && self.must_wait(row, command));
        self.waiting = waiting;
        ended
    }
}

impl LocalDisk {
    /// The volumes whose disks did not match their recorded samples at the attach.
    pub(super) fn rejected_places(&self) -> Places {
        let volumes = self.sampler.iter().flat_map(|sampler| &sampler.volumes);
        let rejected = volumes
            .enumerate()
            .filter(|(_, volume)| volume.is_rejected());
        rejected.map(|(place, _)| place).collect()
    }

    /// Accepts the present disks of the first `count` volumes as the replica's own, even if they did not match their
    /// old samples. Returns whether there is anything to record.
    pub(super) fn accept_samples(&mut self, count: usize) -> bool {
        let Some(sampler) = &mut self.sampler else {
            return false;
        };
        for place in 0..count {
            if VolumeSamples::at(&mut sampler.volumes, place).accept() {
                // `Instant::ZERO` lifts the rate limit, so the next record is due at once.
                (sampler.has_unrecorded_samples, sampler.paced_until) = (true, Instant::ZERO);
            }
        }
        sampler.has_unrecorded_samples
    }

    /// Returns the command if it may be submitted now. A write that contradicts a recorded sample waits instead, and
    /// [`Sampler::end_record`] returns it once a record without that sample is durable.
    pub(super) fn admit_to_samples(
        &mut self,
        now: Instant,
        row: &VolumeRow,
        op: Key,
        command: DiskCommand,
        out: &mut Outbox,
    ) -> Option<DiskCommand> {
        let Some(sampler) = &mut self.sampler else {
            return Some(command);
        };
        for (place, write) in writes(row, &command) {
            let volume = VolumeSamples::at(&mut sampler.volumes, place);
            // A write implies that the disk is accepted. That matters for a volume that is being added, which is zeroed
            // before the metadata name its disk.
            sampler.has_unrecorded_samples |= volume.accept();
            volume.begin_write(op, &write);
        }
        if !sampler.must_wait(row, &command) {
            return Some(command);
        }
        let record_in_flight = sampler.records.back().filter(|_| sampler.writing > 0);
        let needs_record = record_in_flight.is_none_or(|record| contradicts(row, &command, record));
        sampler.waiting.push((op, command));
        if needs_record {
            let slots = sampler.weakened();
            self.write_samples(now, slots, out);
        }
        None
    }

    fn write_samples(&mut self, now: Instant, slots: Slots, out: &mut Outbox) {
        let Some(sampler) = &mut self.sampler else {
            return;
        };
        let [first, second] = samples::encode(&slots, sampler.replica);
        sampler.records.push_back(slots);
        sampler.writing += 1;
        // The two copies are written one after the other, so a power cut can tear only one.
        self.meta_write(now, vec![first], MetaThen::Nothing, out);
        self.meta_write(now, vec![second], MetaThen::Samples, out);
    }

    /// Records everything that the volumes can claim now.
    pub(super) fn record_samples(&mut self, now: Instant, out: &mut Outbox) {
        let Some(sampler) = &mut self.sampler else {
            return;
        };
        sampler.has_unrecorded_samples = false;
        let slots = sampler.slots();
        if sampler.records.back() != Some(&slots) {
            self.write_samples(now, slots, out);
        }
    }

    /// Records the first data of a disk without identity. Returns whether such a record is on its way.
    pub(super) fn record_first_data(&mut self, now: Instant, out: &mut Outbox) -> bool {
        let Some(sampler) = self
            .sampler
            .as_ref()
            .filter(|sampler| sampler.is_anonymous())
        else {
            return false;
        };
        let lacks_data = |record: &Slots| sampler.lacks_data(record);
        if self.state != AttachState::Attached || !sampler.records.iter().any(lacks_data) {
            return false;
        }
        if !sampler.records.back().is_some_and(lacks_data) {
            return sampler.writing > 0;
        }
        self.record_samples(now, out);
        true
    }

    /// Called when `op` has succeeded. Returns whether its completion must be held back: it is a FUA write, and waits
    /// for [`Self::record_first_data`]. [`Sampler::take_held`] returns it after the next record.
    pub(super) fn hold_for_first_data(&mut self, now: Instant, op: Key, out: &mut Outbox) -> bool {
        let Some(sampler) = self
            .sampler
            .as_mut()
            .filter(|sampler| sampler.is_anonymous())
        else {
            return false;
        };
        if !self
            .ops
            .disk_op(op)
            .is_some_and(|(what, _)| what.writes_durably())
        {
            return false;
        }
        sampler.end_write(op, true);
        let waits = self.record_first_data(now, out);
        if waits && let Some(sampler) = &mut self.sampler {
            sampler.held.push(op);
        }
        waits
    }

    /// When newer samples are to be recorded. Not during a takeover, which waits for every operation.
    pub(crate) fn samples_deadline(&self, takes_over: bool) -> Option<Instant> {
        let sampler = self
            .sampler
            .as_ref()
            .filter(|sampler| sampler.has_unrecorded_samples)?;
        let burst = Instant::ZERO.plus(sampler.interval * BURST);
        (self.state == AttachState::Attached && !takes_over)
            .then(|| Instant::ZERO.plus(sampler.paced_until.since(burst)))
    }

    pub(crate) fn are_samples_due(&self, now: Instant, takes_over: bool) -> bool {
        self.samples_deadline(takes_over)
            .is_some_and(|due| due <= now)
    }

    pub(super) fn tick_samples(&mut self, now: Instant, takes_over: bool, out: &mut Outbox) {
        if self.are_samples_due(now, takes_over)
            && let Some(sampler) = &mut self.sampler
        {
            sampler.paced_until = sampler.paced_until.max(now).plus(sampler.interval);
            self.record_samples(now, out);
        }
    }
}
