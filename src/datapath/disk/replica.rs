//! The devices of one resource, from their attach until no operation can land on them any more.
//!
//! The resource's *engine*, its replication state machine, asks for the operations and gets their results. When it
//! detaches or refuses the devices, the replica is *letting go*: it takes no new operations, and closes the devices
//! after the last completion. Until then their lock keeps a new attach from racing with a late write (R14).
//!
//! A *job* is a blocking system call on a helper thread. The volumes form one address space, the *row*, in which each
//! has a *place*.

use replicator::engine::{Event, Input};
use replicator::io::disk::DiskKind;
use replicator::io::fua::FlushReason;
use replicator::io::probe::{self, DiskProbe};
use replicator::io::{
    BackendKind, BufferPool, Completion, Disk, DiskQueue, IoFile, KnownExtent, MetaQueue,
    OpenError, Unmapping, unmapping, write_cache,
};
use replicator::types::slab::Key;
use replicator::types::{BLOCK_LEN, DiskError, DiskState, Instant, OpId, ReplicaMark, VolumeRow};

use super::activity::Activity;
use super::jobs::{Job, Outcome, VolumeChange, Wanted, measure};
use super::markers::Markers;
use super::open::Devices;
use super::outside_writes::LastRecord;
use super::stamp::StampFile;
use crate::api::{AttachFailure, OpenDevices, ResourceSetup, ShardEvent};
use crate::reactor::{Owner, Place, Reactor};
use crate::resources::Resource;
use crate::snapshot::FlushReasons;
use twinblk_host::config::size_text;
use twinblk_host::disk_identity;

/// The data devices and the metadata area of a resource, and what went wrong with them.
#[derive(Default)]
pub(crate) struct Replica {
    disk: Option<DiskQueue>,
    meta: Option<MetaQueue>,
    /// The volumes that a restore or rollback has left half written.
    pub(super) markers: Markers,
    /// The engine has released its devices; they are closed after the last operation on them.
    letting_go: bool,
    /// The engine's refusal of the devices. It is reported once they are closed, since its remedy may need them.
    refusal: Option<Event>,
    /// The jobs that are requested but not started yet.
    wanted: Wanted,
    /// A job is running; there is at most one at a time.
    has_job: bool,
    /// The replica's id and the write count of its superblock, as the engine last reported them. The records made at
    /// the close name both, and are valid only for that superblock.
    last_record: LastRecord,
    /// Records the disks' times or write counters at the close, so that the next attach notices foreign writes.
    pub(super) stamp: StampFile,
    /// Records the time of the last operation, for the same check after a crash.
    activity: Option<Activity>,
    attach_error: Option<AttachFailure>,
    /// Place of the volume whose disk failed.
    failed_place: Option<usize>,
    /// Why that disk, or a single one, failed.
    disk_failure: Option<DiskError>,
    /// Failed disk operations that the engine has not heard of yet, each with the place of its volume; bounded by
    /// the engine's operations in flight.
    errors: Vec<(OpId, usize)>,
    /// `[disk] fua`, as its devices have it.
    allows_fua: bool,
    /// Why each device needs a flush in place of FUA writes, as last reported to the daemon.
    flush_reasons: FlushReasons,
}

/// The fields of a [`ShardSnapshot`](crate::api::ShardSnapshot) that are about devices.
pub(crate) struct DiskStatus {
    pub state: DiskState,
    pub io_backend: Option<&'static str>,
    pub attach_error: Option<AttachFailure>,
    pub failed_place: Option<usize>,
    pub disk_failure: Option<DiskError>,
    /// The devices have failed or are being released, but operations on them are still in flight.
    pub unfinished: bool,
    pub devices: Option<OpenDevices>,
}

impl Replica {
    /// Takes the devices of the resource `key` into use.
    pub(super) fn open(
        &mut self,
        key: Key,
        setup: &ResourceSetup,
        (disks, meta): Devices,
        pool: &BufferPool,
    ) {
        for (volume, disk) in setup.row.disk_ids().zip(&disks) {
            let freed = match disk.unmapping() {
                Unmapping::Punch => "every trimmed block".to_owned(),
                Unmapping::Thin { chunk_len } => {
                    format!("whole chunks of {} in the thin pool", size_text(chunk_len))
                }
                Unmapping::Nothing => "nothing, since this disk cannot release space".to_owned(),
            };
            let (resource, volume) = (&setup.name, volume.0);
            tracing::info!(
                resource,
                "what a trim frees here, in volume {volume}: {freed}"
            );
        }
        self.activity = Activity::begin(&setup.nbd_socket);
        let place = Place::of(key);
        let (disk_tokens, meta_tokens) = (Owner::Disk(place).token(), Owner::Meta(place).token());
        self.disk = Some(DiskQueue::new(
            setup.row.clone(),
            disks,
            pool.clone(),
            disk_tokens,
        ));
        let origin = meta.origin();
        self.meta = Some(MetaQueue::new(meta, origin, pool.clone(), meta_tokens));
    }

    /// Notes that an operation on its devices begins or has ended.
    pub(super) fn note_activity(&mut self, now: Instant) {
        if let Some(activity) = &mut self.activity {
            activity.note(now);
        }
    }

    /// The data devices in the order of the row, then the metadata area.
    pub(super) fn all_disks(&self) -> impl Iterator<Item = &Disk> {
        let data = self.disk.iter().flat_map(DiskQueue::disks);
        data.chain(self.meta.as_ref().map(MetaQueue::disk))
    }

    /// Gives the daemon a health probe for each open device. Internal metadata, which begin at an offset other than 0,
    /// get none: they are probed with their disk.
    pub(super) fn report_disks(&self, io: &Reactor, setup: &ResourceSetup) {
        let volumes = setup.row.disk_ids().map(Some).chain([None]);
        let separate = self.all_disks().filter(|disk| disk.origin().0 == 0);
        io.report_disks(
            setup.resource,
            volumes.zip(separate.map(DiskProbe::of)).collect(),
        );
    }

    pub(super) fn allows_fua(&self) -> bool {
        self.allows_fua
    }

    /// Passes `[disk] fua` on to the devices, and reports what has changed about their layers.
    pub(super) fn update_fua(&mut self, io: &Reactor, setup: &ResourceSetup) {
        self.allows_fua = io.allows_fua();
        let mut reasons = FlushReasons::new();
        let volumes = setup.row.disk_ids().map(Some).chain([None]);
        for (volume, disk) in volumes.zip(self.all_disks()) {
            let fua = disk.file().fua();
            fua.set_enabled(self.allows_fua);
            let lacks_ring = disk.backend(io.backend_kind()) != BackendKind::IoUring;
            reasons.push((
                volume,
                fua.flush_reason()
                    .or(lacks_ring.then_some(FlushReason::NoRing)),
            ));
        }
        if reasons != self.flush_reasons {
            self.flush_reasons.clone_from(&reasons);
            io.tell_flush_reasons(setup.resource, reasons);
        }
    }

    /// Reports that the devices cannot be opened.
    pub(super) fn fail_attach(&mut self, io: &Reactor, resource: &Resource, error: OpenError) {
        self.attach_error = Some(AttachFailure::Open(error.clone()));
        let resource = resource.setup().resource;
        io.tell(ShardEvent::OpenFailed { resource, error });
    }

    pub(super) fn is_open(&self) -> bool {
        self.disk.is_some()
    }

    pub(super) fn is_letting_go(&self) -> bool {
        self.letting_go
    }

    /// Whether no operation can land on its devices any more (R14), and no job uses them.
    pub(super) fn is_idle(&self) -> bool {
        !self.has_job
            && self.disk.as_ref().is_none_or(|it| it.in_flight() == 0)
            && self.meta.as_ref().is_none_or(|it| it.in_flight() == 0)
    }

    /// The disk queue; `None` once the engine has released the devices.
    pub(super) fn queue(&self) -> Option<&DiskQueue> {
        self.disk.as_ref().filter(|_| !self.letting_go)
    }

    /// The disk queue, also while the devices are being released.
    pub(super) fn open_queue(&self) -> Option<&DiskQueue> {
        self.disk.as_ref()
    }

    pub(super) fn open_queue_mut(&mut self) -> Option<&mut DiskQueue> {
        self.disk.as_mut()
    }

    /// The disk queue for new operations; `None` once the engine has released the device.
    pub(super) fn disk_in_use(&mut self) -> Option<&mut DiskQueue> {
        self.disk.as_mut().filter(|_| !self.letting_go)
    }

    /// Like [`Self::disk_in_use`], for the metadata area.
    pub(super) fn meta_in_use(&mut self) -> Option<&mut MetaQueue> {
        self.meta.as_mut().filter(|_| !self.letting_go)
    }

    /// Gives the result of a disk operation to `engine`, once it is complete. Returns whether a device has refused to
    /// unmap.
    pub(super) fn on_disk(
        &mut self,
        io: &mut Reactor,
        completion: Completion,
        engine: impl FnOnce(Input),
    ) -> bool {
        self.note_activity(io.now());
        let Some(queue) = &mut self.disk else {
            return false;
        };
        if let Some((op, result)) = queue.on_completion(&mut io.backend(), completion) {
            if let (Err(_), Some(failed)) = (&result, queue.failed()) {
                self.errors.push((op, failed));
            }
            engine(Input::DiskDone { op, result });
        }
        queue.take_refusal()
    }

    /// Gives the results of the metadata operations that end with this completion to `engine`.
    pub(super) fn on_meta(
        &mut self,
        io: &mut Reactor,
        completion: Completion,
        mut engine: impl FnMut(Input),
    ) {
        self.note_activity(io.now());
        if let Some(queue) = &mut self.meta {
            for (op, result) in queue.on_completion(&mut io.backend(), completion) {
                engine(Input::MetaDone { op, result });
            }
        }
    }

    /// Place of the volume on which `op` has failed.
    pub(super) fn take_failed_place(&mut self, op: OpId) -> Option<usize> {
        let nr = self.errors.iter().position(|(failed, _)| *failed == op)?;
        Some(self.errors.swap_remove(nr).1)
    }

    /// Notes what the engine has just asked to be recorded about this replica on the root disk. A [`ReplicaMark`] is
    /// such a record, not a dirty bit.
    pub(super) fn note_mark(&mut self, mark: ReplicaMark) {
        self.last_record.note(mark);
    }

    /// Updates the recorded errors and the release state from an engine event. Returns the event, unless it is a
    /// refused attach, which is reported after the close. `blamed`: place of the volume whose operation has just
    /// failed.
    pub(super) fn on_event(
        &mut self,
        name: &str,
        event: Event,
        blamed: Option<usize>,
    ) -> Option<Event> {
        match &event {
            Event::Attached(Ok(_)) => {
                self.attach_error = None;
                self.failed_place = None;
                self.disk_failure = None;
            }
            Event::Attached(Err(error)) => {
                self.attach_error = Some(AttachFailure::Engine(error.clone()));
                if self.is_open() {
                    (self.letting_go, self.refusal) = (true, Some(event));
                    return None;
                }
            }
            // When the metadata area failed, no volume's disk is blamed.
            Event::DiskFailed(error) => {
                self.disk_failure = Some(*error);
                self.failed_place = match error {
                    DiskError::Timeout => self.disk.as_ref().and_then(DiskQueue::slowest),
                    _ => blamed,
                };
            }
            Event::Detached => self.letting_go |= self.is_open(),
            event => log_finding(name, event),
        }
        Some(event)
    }

    pub(super) fn wanted(&mut self) -> &mut Wanted {
        &mut self.wanted
    }

    /// The job to begin now, if any. [`Self::end_job`] has to follow.
    pub(super) fn begin_job(&mut self, resource: &Resource) -> Option<Job> {
        if self.has_job {
            return None;
        }
        let job = match self.letting_go || resource.is_removing() {
            true => {
                if let Some(change) = std::mem::take(&mut self.wanted).change {
                    // The pending change of volumes is reported as not applied.
                    change.end(false);
                }
                self.closing_job(resource.setup())
            }
            false => self
                .change_job()
                .or_else(|| self.measuring_job(&resource.setup().row))
                .or_else(|| self.probing_job()),
        };
        self.has_job = job.is_some();
        job
    }

    /// Records that the job has ended. Returns the engine's postponed refusal if the devices are now closed.
    pub(super) fn end_job(&mut self) -> Option<Event> {
        self.has_job = false;
        self.letting_go &= self.is_open();
        self.refusal.take_if(|_| !self.letting_go)
    }

    /// The devices stay open and locked until no operation can land on them any more (R14); only then has the engine
    /// got all its completions.
    fn closing_job(&mut self, setup: &ResourceSetup) -> Option<Job> {
        if !self.is_idle() {
            return None;
        }
        let disks: Vec<Disk> = self.disk.take()?.disks().cloned().collect();
        let activity = self.activity.take();
        let meta = self.meta.take().map(|it| it.disk().clone());
        let record = self.letting_go.then_some(self.last_record);
        // A refused attach gets no stamp. After a disk failure the stamp has no sequence number, since the last
        // superblock writes may be lost.
        let superblock = record
            .and_then(LastRecord::superblock)
            .filter(|_| self.refusal.is_none())
            .map(|(replica, sequence)| (replica, self.disk_failure.is_none().then_some(sequence)));
        let (socket, stamp) = (setup.nbd_socket.clone(), self.stamp.clone());
        let volumes = Vec::from_iter(setup.row.disk_ids());
        Some(Box::new(move || {
            if let Some(record) = record {
                record.keep(&socket, disks.iter());
            }
            if let Some(superblock) = superblock {
                stamp.record(superblock, volumes.into_iter().zip(&disks));
            }
            if let Some(activity) = activity {
                activity.end();
            }
            probe::close(disks.into_iter().chain(meta));
            Outcome::Closed
        }))
    }

    /// If requested, a job that reads the current lengths of the metadata area and of the disk at the end of the row.
    fn measuring_job(&mut self, row: &VolumeRow) -> Option<Job> {
        if !std::mem::take(&mut self.wanted.measure) {
            return None;
        }
        let (row, meta_len) = (row.clone(), self.wanted.meta_len.take());
        let disk = self.queue()?.disk(row.growing().unwrap_or(0))?.clone();
        let meta = self.meta_disk()?.clone();
        Some(Box::new(move || {
            Outcome::Measured(measure(&row, &disk, &meta, meta_len))
        }))
    }

    /// If requested, a job that checks again whether the devices support discard and FUA, and have a write cache.
    fn probing_job(&mut self) -> Option<Job> {
        if !std::mem::take(&mut self.wanted.probe) {
            return None;
        }
        let numbers = self.queue()?.not_unmapping().into_iter();
        let found = numbers.map(|number| (number, unmapping::of_device(number)));
        let all = Vec::from_iter(self.queue()?.block_devices()).into_iter();
        let caches = all.map(|number| (number, write_cache::is_write_through(number)));
        let disks = Vec::from_iter(self.all_disks().cloned());
        Some(Box::new(move || {
            for disk in disks {
                disk.file().fua().inspect();
                disk.inspect_pool();
            }
            Outcome::Probed {
                unmapping: found.collect(),
                write_through: caches.collect(),
            }
        }))
    }

    /// If the volumes are to change, a job that reads the identities and lengths of the new row's devices. It runs
    /// before the change, so that the engine learns of the row and its devices at once.
    fn change_job(&mut self) -> Option<Job> {
        let change = self.wanted.change.take()?;
        // The first `stay` places keep their open disks, and `change.disks` has those for the rest.
        let stay = change.row.count().saturating_sub(change.disks.len());
        let disk_at = |place: usize| {
            let queue = self.queue()?;
            match place.checked_sub(stay) {
                Some(nr) => change.disks.get(nr).cloned(),
                None => queue.disk(place).cloned(),
            }
        };
        let disks: Vec<Disk> = change.row.disk_places().filter_map(disk_at).collect();
        let measured = disk_at(change.row.growing().unwrap_or(0)).zip(self.meta_disk().cloned());
        Some(Box::new(move || Outcome::Inspected {
            identities: disks
                .iter()
                .map(|it| disk_identity::of(it.file()))
                .collect(),
            lengths: measured.and_then(|(disk, meta)| measure(&change.row, &disk, &meta, None)),
            change,
        }))
    }

    /// Keeps the first `stay` disks and appends those of `change`. The disks that are no longer used are put into
    /// `change.disks`, for the caller to close. Returns `false`, and changes nothing, if one of those is busy.
    pub(super) fn set_row(&mut self, change: &mut VolumeChange, stay: usize) -> bool {
        let row = &change.row;
        if let Some(queue) = &mut self.disk {
            let mut leaving: Vec<Disk> = queue.disks().cloned().collect();
            if !queue.may_release_for(row) || !queue.leave(stay) {
                return false;
            }
            queue.join(row.clone(), std::mem::take(&mut change.disks));
            leaving.retain(|old| queue.disks().all(|it| it.number() != old.number()));
            change.disks = leaving;
        }
        self.failed_place.take_if(|place| *place >= row.count());
        true
    }

    pub(super) fn meta_disk(&self) -> Option<&Disk> {
        self.meta
            .as_ref()
            .filter(|_| !self.letting_go)
            .map(MetaQueue::disk)
    }

    /// Whether zeroing is faster than writing on the volume at `place`, both here and on the peer.
    pub(crate) fn zeroes_are_fast(
        &self,
        resource: &Resource,
        place: usize,
        may_unmap: bool,
    ) -> bool {
        resource.engine().peer_unmaps(place)
            && self
                .queue()
                .is_some_and(|it| it.zeroes_are_fast(place, may_unmap))
    }

    /// The file that guests of the volume at `place` read now; `None` if that is no file, or on the peer.
    pub(crate) fn guest_image_file(&self, resource: &Resource, place: usize) -> Option<&IoFile> {
        let disk = self.queue()?.disk(place)?;
        let knows_holes = disk.kind() == DiskKind::File && may_report_holes(resource);
        knows_holes.then(|| disk.file())
    }

    /// Extents known to be zero on the block device that guests of the volume at `place` read now; empty if that is
    /// no block device, or on the peer. Offset and length are within the volume.
    pub(crate) fn known_extents(
        &self,
        resource: &Resource,
        place: usize,
        (offset, len): (u64, u64),
        count_max: usize,
    ) -> Vec<KnownExtent> {
        let queue = self.queue().filter(|_| may_report_holes(resource));
        queue.map_or_else(Vec::new, |queue| {
            queue.known_extents(place, offset, len, count_max)
        })
    }

    /// The devices' part of the status. `state`: the engine's view of the disk.
    pub(super) fn status(&self, state: DiskState, loop_backend: BackendKind) -> DiskStatus {
        let disks = self.queue();
        let is_abandoned = self.letting_go || state == DiskState::Failed;
        DiskStatus {
            // Commands wait for `Diskless` before they hand the devices to other programs.
            state: match state {
                DiskState::Diskless if self.refusal.is_some() => DiskState::Attaching,
                DiskState::Diskless if self.letting_go => DiskState::Detaching,
                state => state,
            },
            io_backend: disks.map(|_| loop_backend.word()),
            attach_error: self.attach_error.clone(),
            failed_place: self.failed_place,
            disk_failure: self.disk_failure,
            unfinished: is_abandoned && self.is_open() && !self.is_idle(),
            devices: disks
                .zip(self.meta.as_ref())
                .map(|(disks, meta)| OpenDevices {
                    disks: disks.disks().map(Disk::number).collect(),
                    meta: meta.disk().number(),
                }),
        }
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(self.disk.is_some(), self.meta.is_some());
        assert!(
            !(self.letting_go && self.is_idle()),
            "released devices stay locked"
        );
    }
}

/// Whether guests may be told where the disk has holes. With an integrity map they must read there, too: a hole may
/// be a write that the disk has lost.
fn may_report_holes(resource: &Resource) -> bool {
    resource.engine().reads_are_local() && !resource.engine().checks_integrity()
}

/// Logs what an engine has found on the devices of the resource `name`.
fn log_finding(name: &str, event: &Event) {
    match event {
        Event::OtherDevice(other) => {
            let disk = other.place;
            let (before, now) = (&other.expected, &other.found);
            tracing::warn!(
                resource = %name, disk, %before, %now,
                "the disk is not the one that its metadata belongs to, so all of it is compared with the peer's"
            );
        }
        Event::DeviceReverted => {
            tracing::warn!(
                resource = %name,
                "LVM is restoring the volume from a snapshot, so the replica is invalid until it is copied from \
                 the peer"
            );
        }
        Event::PutBack => {
            tracing::warn!(
                resource = %name,
                "its metadata is older than the one last used here, so it was restored from a backup or a \
                 snapshot, and all of it is compared with the peer's"
            );
        }
        Event::BlockRepaired(block) => {
            let byte = block.0 * BLOCK_LEN;
            tracing::warn!(resource = %name, byte, "a block that could not be read is written again");
        }
        Event::BlockCorrupt(block) => {
            let byte = block.0 * BLOCK_LEN;
            tracing::warn!(resource = %name, byte, "the disk returned other data than were written");
        }
        Event::NoRoomForOptions { needs } => {
            let needs = needs.0;
            tracing::warn!(resource = %name, needs, "its metadata is too small for the configured options");
        }
        Event::BlockUnreadable(block) => {
            let byte = block.0 * BLOCK_LEN;
            tracing::warn!(
                resource = %name, byte,
                "a block of the only up-to-date copy cannot be read: no resync can end until the guest writes it \
                 again"
            );
        }
        _ => {}
    }
}
