//! The devices of a shard's resources: attaching them, their operations, and releasing them.
//!
//! A *shard* is an event loop thread, and each of its resources has an *engine*, a replication state machine without
//! I/O. [`Disks`] submits the engines' disk operations, and returns the completions to them as inputs. A system call
//! that may block, such as `open` or `close`, runs on a helper thread; on open devices that is called a *job*.
//!
//! The volumes of a resource form one address space, the *row*, in which each has a *place*. Devices stay open and
//! locked until their last operation has completed, so that a late write cannot land on data that a later attach has
//! written (R14).
//!
//! This file also keeps the engines informed of what their devices can do, which may change at run time: whether they
//! have a volatile cache, support FUA, and free space on a discard. A *durable* write is one with `RWF_DSYNC`.

mod activity;
mod attach;
mod jobs;
mod markers;
mod open;
mod outside_writes;
mod owner_check;
mod postponed_merge;
mod replica;
mod stamp;
mod survey;

use std::sync::atomic::Ordering;

use core::time::Duration;

use replicator::engine::{AdminRequest, AttachRequest, DiskCommand, Event, Input, MetaRequest};
use replicator::io::probe::note_completion;
use replicator::io::{BufferPool, Completion, Disk, Holes, Op, OpenError};
use replicator::types::slab::Key;
use replicator::types::{
    BlockCount, ByteLen, DeviceIdentity, DiskError, DiskState, Instant, OpId, ReplicaMark,
    ResourceId, VolumeId, VolumeRow,
};

use super::api::{AttachSetup, ShardEvent, ShardSetup};
use super::reactor::{KeyMap, Reactor, Timer};
use super::resources::{Resource, Resources};
use attach::Attacher;
pub(super) use jobs::VolumeChange;
use jobs::{Jobs, Lengths, Outcome, off_shard};
pub(super) use open::open_devices;
use open::row_len;
pub(crate) use open::{Devices, Opener};
use replica::{DiskStatus, Replica};
pub use stamp::StampFile;
use survey::{AGAIN_AFTER, Surveyor};
use twinblk_host::disk_identity::Identified;

/// How often block devices are probed again: for a volatile write cache, and for discard support if discards have freed
/// nothing.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// The shorter interval for devices without a volatile cache. If one appears unnoticed, a durable write may consume the
/// error that a flush should have reported.
const PROBE_INTERVAL_WRITE_THROUGH: Duration = Duration::from_secs(5);
/// How soon devices are probed after a uevent, which may mean that their cache mode has changed. Until then, their
/// durable writes get flushes.
const PROBE_INTERVAL_STALE: Duration = Duration::from_secs(1);

/// The devices of all resources of a shard.
pub(super) struct Disks {
    replicas: KeyMap<Replica>,
    attacher: Attacher,
    surveyor: Surveyor,
    jobs: Jobs,
    /// Buffers for disk operations; bounded by the engines' own limits.
    pool: BufferPool,
    boot_id: u128,
}

impl Disks {
    pub(super) fn new(setup: &ShardSetup, opener: Opener) -> Self {
        Self {
            replicas: KeyMap::default(),
            attacher: Attacher::new(setup.node, opener),
            surveyor: Surveyor::default(),
            jobs: Jobs::new(),
            pool: BufferPool::new(),
            boot_id: setup.boot_id,
        }
    }

    /// Adds a resource, as yet without devices.
    pub(super) fn add(&mut self, key: Key) {
        self.replicas.insert(key, Replica::default());
    }

    /// Has the devices of a removed resource closed once no operation can land on them (R14), and then forgets it.
    /// Returns whether it is forgotten.
    pub(super) fn try_remove(&mut self, io: &Reactor, resources: &Resources, key: Key) -> bool {
        self.begin_job(io, resources, key);
        let is_idle = self.replicas.get(key).is_some_and(Replica::is_idle);
        is_idle && self.replicas.remove(key).is_some()
    }

    pub(super) fn replica(&self, key: Key) -> Option<&Replica> {
        self.replicas.get(key)
    }

    /// What a snapshot shows of a resource's devices. `disk`: their state according to its engine.
    pub(super) fn status(&self, io: &Reactor, key: Key, disk: DiskState) -> Option<DiskStatus> {
        let state = match disk {
            DiskState::Diskless if self.attacher.is_pending(key) => DiskState::Attaching,
            state => state,
        };
        Some(self.replicas.get(key)?.status(state, io.backend_kind()))
    }

    /// Begins to open the resource's devices. [`Self::on_opened`] continues.
    pub(super) fn attach(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        setup: AttachSetup,
    ) {
        self.attacher.begin(io.now(), key, setup);
        self.try_attach(io, resources, key);
    }

    /// Ends an attach that waits for its devices.
    pub(super) fn cancel_attach(&mut self, key: Key) {
        self.attacher.cancel(key);
    }

    pub(super) fn on_attach_timer(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
    ) {
        if self.attacher.is_due(key, io.now()) {
            self.try_attach(io, resources, key);
        }
    }

    /// Makes the next attempt of a pending attach. It has to wait while the previous devices are being closed.
    fn try_attach(&mut self, io: &mut Reactor, resources: &mut Resources, key: Key) {
        let replica = self
            .replicas
            .get_mut(key)
            .filter(|_| self.attacher.is_pending(key));
        let (Some(replica), Some(resource)) = (replica, resources.get_mut(key)) else {
            return;
        };
        let closing = replica.is_letting_go() || resource.snapshot().disk == DiskState::Detaching;
        if replica.is_open() && !closing {
            // Opening the devices a second time would wait for this process's own lock.
            tracing::error!(resource = resource.name(), "attach of an attached resource");
            return self.attacher.cancel(key);
        }
        resource.note_change();
        if let Err(error) = self.attacher.try_open(io, key, resource.setup(), closing) {
            replica.fail_attach(io, resource, error);
        }
    }

    /// Takes the result of the thread that opened a resource's devices, and offers them to its engine.
    pub(super) fn on_opened(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        (id, order): (ResourceId, u64),
        devices: Result<(Devices, Identified), OpenError>,
    ) {
        self.attacher.note_thread_ended(id);
        let Some(key) = resources.key_of(id) else {
            return off_shard(move || drop(devices));
        };
        let Some(attaching) = self.attacher.take(key, order) else {
            // These were opened for an earlier attach; if there is a newer one, it makes its own try.
            off_shard(move || drop(devices));
            return self.try_attach(io, resources, key);
        };
        let (Some(replica), Some(resource)) = (self.replicas.get_mut(key), resources.get_mut(key))
        else {
            return;
        };
        resource.note_change();
        let setup = attaching.setup();
        let measured = devices.and_then(|(devices, identified)| {
            let len = row_len(&resource.setup().row, &setup.disks, &devices.0)?;
            Ok((devices, identified, len))
        });
        let (devices, identified, device_len) = match measured {
            Ok(measured) => measured,
            Err(error) => {
                if let Err(error) = self
                    .attacher
                    .retry(io, key, resource.setup(), attaching, error)
                {
                    replica.fail_attach(io, resource, error);
                }
                return;
            }
        };
        let request = AttachRequest {
            device_len,
            devices: identified.devices,
            reverting: identified.reverting,
            filled: identified.filled,
            meta_len: devices.1.len(),
            options: setup.options,
            boot_id: self.boot_id,
            marked_failed: setup.stored.failed,
            known: setup.stored.known,
            seal: setup.stored.seal,
        };
        let found = attaching.take_findings();
        replica.markers = found.markers;
        replica.stamp = setup.stamp.clone();
        if let Some(evidence) = found.evidence {
            resource.engine_mut().set_evidence(evidence);
        }
        replica.open(key, resource.setup(), devices, &self.pool);
        replica.report_disks(io, resource.setup());
        // The engine needs the devices' capabilities before the attach, since the following handshake reports them to
        // the peer.
        self.update_capabilities(io, resources, key);
        resources.push(key, Input::Admin(AdminRequest::Attach(Box::new(request))));
    }

    /// Begins to add volumes behind those that the resource has, or to remove some that have not joined yet.
    pub(super) fn change_volumes(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        change: VolumeChange,
    ) {
        let Some(replica) = self.replicas.get_mut(key).filter(|it| it.is_open()) else {
            return self.apply_volume_change(io, resources, key, change, Vec::new(), None);
        };
        if let Some(earlier) = replica.wanted().change.replace(change) {
            earlier.end(false);
        }
        self.begin_job(io, resources, key);
    }

    /// Makes the change if that is possible now, and answers it.
    fn apply_volume_change(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        mut change: VolumeChange,
        identities: Vec<DeviceIdentity>,
        lengths: Option<Lengths>,
    ) {
        let (Some(replica), Some(resource)) = (self.replicas.get_mut(key), resources.get_mut(key))
        else {
            return change.end(false);
        };
        let row = change.row.clone();
        // The thread that asked may have given up; it then keeps the old row of volumes.
        let is_wanted = !change.begun.swap(true, Ordering::AcqRel) && !resource.is_removing();
        // Devices that are being opened or closed belong to the old row.
        let busy = self.attacher.is_pending(key) || replica.is_letting_go();
        // The first `stay` volumes keep their devices, and the change must bring one for each further volume.
        let stay = resource.setup().row.count().min(row.count());
        let fits = stay + change.disks.len() == row.count();
        if !is_wanted
            || busy
            || !fits
            || !resource.engine().may_take_row(&row)
            || !replica.set_row(&mut change, stay)
        {
            return change.end(false);
        }
        resource.set_row(row.clone());
        replica.report_disks(io, resource.setup());
        let devices = row.by_place(identities);
        for request in [AdminRequest::Volumes(row), AdminRequest::Devices(devices)] {
            resources.push(key, Input::Admin(request));
        }
        self.update_capabilities(io, resources, key);
        report_lengths(resources, key, lengths);
        change.end(true);
    }

    /// Requests a job that measures the devices, and reports their lengths to the engine. `meta_len`: first make a
    /// metadata file at least this long.
    pub(super) fn measure(
        &mut self,
        io: &Reactor,
        resources: &Resources,
        key: Key,
        meta_len: Option<ByteLen>,
    ) {
        if let Some(wanted) = self.replicas.get_mut(key).map(Replica::wanted) {
            (wanted.measure, wanted.meta_len) = (true, wanted.meta_len.max(meta_len));
        }
        self.begin_job(io, resources, key);
    }

    /// Begins the next job of a resource, if one is due.
    fn begin_job(&mut self, io: &Reactor, resources: &Resources, key: Key) {
        if let (Some(replica), Some(resource)) = (self.replicas.get_mut(key), resources.get(key))
            && let Some(job) = replica.begin_job(resource)
        {
            self.jobs.begin(io, key, job);
        }
    }

    /// Takes the outcome of a job that has ended, and returns its resource.
    pub(super) fn end_next_job(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
    ) -> Option<Key> {
        let (key, outcome) = self.jobs.next_ended()?;
        let owners = self.replicas.get_mut(key).zip(resources.get_mut(key));
        let (replica, resource) = owners.expect("a resource stays until its job has ended");
        resource.note_change();
        if let Some(event) = replica.end_job() {
            let resource = resource.setup().resource;
            io.tell(ShardEvent::Engine { resource, event });
        }
        match outcome {
            Outcome::Closed => self.try_attach(io, resources, key),
            Outcome::Measured(lengths) => report_lengths(resources, key, lengths),
            Outcome::Probed {
                unmapping,
                write_through,
            } => {
                if let Some(queue) = replica.open_queue_mut() {
                    for (number, found) in write_through {
                        queue.note_write_through(number, found);
                    }
                    for (number, found) in unmapping {
                        queue.note_unmapping(number, found);
                    }
                }
                self.update_capabilities(io, resources, key);
            }
            Outcome::Inspected {
                change,
                identities,
                lengths,
            } => self.apply_volume_change(io, resources, key, change, identities, lengths),
        }
        self.begin_job(io, resources, key);
        Some(key)
    }

    pub(super) fn meta_disk(&self, key: Key) -> Option<&Disk> {
        self.replicas.get(key)?.meta_disk()
    }

    /// The first volume of an attached replica that a rollback or a restore has left half written. `size` is the agreed
    /// size of the resource. Volumes beyond it are still being added, and are ignored.
    pub(super) fn half_written(
        &self,
        key: Key,
        row: &VolumeRow,
        size: BlockCount,
    ) -> Option<VolumeId> {
        let replica = self.replicas.get(key).filter(|it| it.queue().is_some())?;
        let mut marked = replica.markers.volumes(row);
        marked
            .find(|(place, _)| row.size_of(*place, size).0 > 0)
            .map(|(_, volume)| volume)
    }

    /// Begins an engine's operation on its data.
    pub(super) fn begin_disk(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        op: OpId,
        command: DiskCommand,
    ) {
        let durable = resources
            .get(key)
            .is_some_and(|resource| resource.engine().is_durable_write(op));
        if durable {
            self.follow_fua_setting(io, resources, key);
        }
        let mut replica = self.replicas.get_mut(key);
        if let Some((replica, resource)) = replica.as_mut().zip(resources.get(key)) {
            let is_write = matches!(
                command,
                DiskCommand::Write { .. } | DiskCommand::Zeroes { .. }
            );
            // The first write after a guest's memory was saved must durably mark that image as stale. If that fails,
            // refuse the write.
            if is_write && !resource.setup().save_watch.admit_write() {
                let result = Err(DiskError::ReadOnly);
                resources.push(key, Input::DiskDone { op, result });
                return;
            }
            replica.markers.note(&resource.setup().row, &command);
            replica.note_activity(io.now());
        }
        match replica.and_then(Replica::disk_in_use) {
            Some(queue) => {
                // For a thin volume, start a *survey*, which asks its pool for the unallocated ranges. That takes
                // seconds, so this search for holes does not wait for it; later searches use its result.
                if let DiskCommand::FindHoles { range, since } = command
                    && let Some(resource) = resources.get(key)
                {
                    let place = resource.setup().row.place_of(range.start());
                    queue.expire_survey(place, since);
                    self.surveyor
                        .survey_to_await(io, resource.name(), queue, place);
                }
                queue.begin_with(&mut io.backend(), op, command, durable);
            }
            None => {
                let result = Err(DiskError::Gone);
                resources.push(key, Input::DiskDone { op, result });
            }
        }
    }

    /// Begins an engine's operation on its metadata.
    pub(super) fn begin_meta(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        op: OpId,
        request: MetaRequest,
    ) {
        self.follow_fua_setting(io, resources, key);
        let mut replica = self.replicas.get_mut(key);
        if let Some(replica) = &mut replica {
            replica.note_activity(io.now());
        }
        match replica.and_then(Replica::meta_in_use) {
            Some(queue) => queue.begin(&mut io.backend(), op, request),
            None => {
                let result = Err(DiskError::Gone);
                resources.push(key, Input::MetaDone { op, result });
            }
        }
    }

    /// Applies a change of the configuration key `[disk] fua` to the resource's devices.
    fn follow_fua_setting(&mut self, io: &mut Reactor, resources: &mut Resources, key: Key) {
        if self
            .replicas
            .get(key)
            .is_some_and(|replica| replica.allows_fua() != io.allows_fua())
        {
            self.update_capabilities(io, resources, key);
        }
    }

    /// A read of whole blocks of the volume at `place` that bypasses the engine; `None` without a disk.
    pub(super) fn direct_read(
        &self,
        key: Key,
        place: usize,
        offset: u64,
        len: usize,
    ) -> Option<Op> {
        let file = self.replicas.get(key)?.queue()?.disk(place)?.file().clone();
        let buf = self.pool.take(len);
        Some(Op::Read { file, offset, buf })
    }

    /// Passes the completion of a data operation to the engine. It may allow devices to be closed, or show that they
    /// refuse discards.
    pub(super) fn on_disk(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        completion: Completion,
    ) {
        let Some(replica) = self.replicas.get_mut(key) else {
            return;
        };
        note_completion(io.now(), &completion.op);
        probe_if_stale(io, key, &completion.op);
        let refuses_to_unmap = replica.on_disk(io, completion, |input| resources.push(key, input));
        if replica.is_letting_go() {
            self.begin_job(io, resources, key);
        }
        if refuses_to_unmap {
            self.update_capabilities(io, resources, key);
        }
    }

    /// Passes the completion of a metadata operation to the engine.
    pub(super) fn on_meta(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        completion: Completion,
    ) {
        let Some(replica) = self.replicas.get_mut(key) else {
            return;
        };
        note_completion(io.now(), &completion.op);
        probe_if_stale(io, key, &completion.op);
        replica.on_meta(io, completion, |input| resources.push(key, input));
        if replica.is_letting_go() {
            self.begin_job(io, resources, key);
        }
    }

    /// Place of the volume whose error `input` reports to the engine; `None` for any other input.
    pub(super) fn take_failed_place(&mut self, key: Key, input: &Input) -> Option<usize> {
        let Input::DiskDone { op, result: Err(_) } = input else {
            return None;
        };
        self.replicas.get_mut(key)?.take_failed_place(*op)
    }

    /// Lets the resource's devices react to an event of its engine, such as a detach. Returns the event for the caller
    /// to report, or `None` for a refused attach, which is reported once the devices are closed. `blamed` is the result
    /// of [`Self::take_failed_place`] for the input that caused the event.
    pub(super) fn on_event(
        &mut self,
        io: &Reactor,
        resources: &Resources,
        key: Key,
        event: Event,
        blamed: Option<usize>,
    ) -> Option<Event> {
        let name = resources.get(key)?.name();
        let event = self.replicas.get_mut(key)?.on_event(name, event, blamed);
        self.begin_job(io, resources, key);
        event
    }

    /// Tells the replica of a fact, such as a disk failure, that its engine is having recorded in the voter store.
    pub(super) fn note_mark(&mut self, key: Key, mark: ReplicaMark) {
        if let Some(replica) = self.replicas.get_mut(key) {
            replica.note_mark(mark);
        }
    }

    /// Tells the engine whether its devices have a volatile cache, and whether unmapping frees anything. Both may change
    /// while the daemon runs: a logical volume can move to other disks, and frees nothing while it has a snapshot. The
    /// engines on both nodes then let trims do nothing, instead of writing zeroes.
    fn update_capabilities(&mut self, io: &mut Reactor, resources: &mut Resources, key: Key) {
        let Some((replica, resource)) = self.replicas.get_mut(key).zip(resources.get_mut(key))
        else {
            return;
        };
        replica.update_fua(io, resource.setup());
        let Some(queue) = replica.open_queue() else {
            return;
        };
        if queue.block_devices().next().is_some()
            || replica
                .all_disks()
                .any(|disk| disk.file().fua().may_change())
        {
            let interval = match queue.is_write_through() {
                true => PROBE_INTERVAL_WRITE_THROUGH,
                false => PROBE_INTERVAL,
            };
            schedule_probe(io, key, interval);
        }
        // Without FUA, making every write durable would cost a flush for each.
        let has_fua = replica.allows_fua()
            && queue
                .disks()
                .all(|disk| disk.file().fua().flush_reason().is_none());
        resource
            .engine_mut()
            .set_write_through(has_fua && queue.is_write_through());
        // A full thin pool holds a write for a minute before it fails it. By then this may be the last replica, which
        // survives the failure of a plain write, but not that of a durable one. So thin volumes get no durable writes.
        let mut places = 0..resource.setup().row.count();
        let has_thin = places.any(|place| queue.survey(place).is_some());
        resource.engine_mut().allow_durable_writes(!has_thin);
        let exposes = AdminRequest::ExposesOldData(queue.exposes_old_data());
        resources.push(key, Input::Admin(exposes));
        resources.push(key, Input::Admin(AdminRequest::Unmaps(queue.unmaps())));
    }

    /// Checks the block devices of a resource again.
    pub(super) fn on_probe_timer(&mut self, io: &Reactor, resources: &Resources, key: Key) {
        if let Some(replica) = self.replicas.get_mut(key) {
            replica.wanted().probe = true;
        }
        self.begin_job(io, resources, key);
    }

    /// Has the thin pool of the volume at `place` asked for its unallocated ranges (a *survey*), if that is due.
    /// Returns the number of the running survey, and until when to wait for it.
    pub(super) fn survey_to_await(
        &mut self,
        io: &Reactor,
        key: Key,
        resource: &Resource,
        place: usize,
    ) -> Option<(u64, Instant)> {
        let queue = self.replicas.get_mut(key)?.open_queue_mut()?;
        self.surveyor
            .survey_to_await(io, resource.name(), queue, place)
    }

    /// Takes the result of a survey.
    pub(super) fn on_surveyed(&mut self, now: Instant, survey: u64, mut holes: Option<Holes>) {
        for queue in self
            .replicas
            .values_mut()
            .filter_map(Replica::open_queue_mut)
        {
            queue.end_survey(survey, &mut holes, now.plus(AGAIN_AFTER));
        }
    }

    pub(super) fn check_invariants(&self, resources: &Resources) {
        let keys = resources.iter().map(|(key, _)| key);
        assert!(keys.eq(self.replicas.iter().map(|(key, _)| key)));
        for (key, replica) in self.replicas.iter() {
            replica.check_invariants();
            assert!(
                resources.live(key).is_some() || !replica.is_idle(),
                "a removal has not ended"
            );
        }
        self.attacher.check_invariants(resources);
    }
}

fn schedule_probe(io: &mut Reactor, key: Key, interval: Duration) {
    // Rounded up, so that all resources share one wake-up.
    let next = io.now().plus(Duration::from_nanos(1));
    io.set_timer(next.rounded_up(interval), Timer::Probe(key));
}

/// Schedules an early probe if a durable write has found its device's FUA facts outdated by a uevent.
fn probe_if_stale(io: &mut Reactor, key: Key, completed: &Op) {
    if matches!(completed, Op::Write { file, durable: true, .. } if file.fua().is_stale()) {
        schedule_probe(io, key, PROBE_INTERVAL_STALE);
    }
}

fn report_lengths(resources: &mut Resources, key: Key, lengths: Option<Lengths>) {
    if let Some(Lengths { device, meta }) = lengths {
        resources.push(key, Input::Admin(AdminRequest::Measured { device, meta }));
    }
}
