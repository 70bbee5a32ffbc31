//! Opens a resource's devices and offers them to its engine.
//!
//! Opening a device may take any time, so a separate thread does it, at most one for each resource, and its result
//! comes back as a command. The shard serves everybody else meanwhile. After a detach, or when the resource is
//! removed, nobody waits for the thread: what it opens is closed.

use core::time::Duration;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;

use nix::errno::Errno;
use replicator::engine::{AdminRequest, AttachRequest, Input};
use replicator::io::Unmapping;
use replicator::io::{Disk, DiskQueue, MetaQueue, OpenError};
use replicator::meta::{Layout, MetaOptions, Superblock};
use replicator::types::slab::Key;
use replicator::types::{BLOCK_LEN, ByteLen, DiskState, ResourceId, VolumeRow};

use super::Shard;
use super::api::{AttachFailure, AttachSetup, ShardCommand, ShardEvent, ShardHandle};
use super::foreign_disks::{Expected, is_filled};
use super::past_writes::may_be_written;
use super::resource::Attaching;
use super::token::{Owner, Place};
use crate::config::MetaPlace;
use crate::config::size_text;
use crate::disk_identity::{self, Identified};
use crate::disk_users;

/// The data device of each volume and the metadata area, open and locked.
pub type Devices = (Vec<Disk>, Disk);

/// Opens the data disks and the metadata area at these paths; may block.
pub type Opener = Arc<dyn Fn(&[PathBuf], &MetaPlace) -> Result<Devices, OpenError> + Send + Sync>;

/// Devices in use are tried again this often, and given up after [`ATTACH_WAIT`].
const ATTACH_PAUSE: Duration = Duration::from_millis(100);
/// How long an attach waits for operations of an earlier process to end (R14). A disk completes or fails its
/// operations within this time. If the device is still in use then, something else has it, and an administrator must
/// look.
const ATTACH_WAIT: Duration = Duration::from_secs(10);

pub(super) fn open_devices(disks: &[PathBuf], meta: &MetaPlace) -> Result<Devices, OpenError> {
    let opened: Result<Vec<_>, _> = disks.iter().map(|disk| Disk::open(disk)).collect();
    let mut opened = opened?;
    let area = match opened.first_mut().filter(|_| meta.is_internal()) {
        Some(first) => first.split_off(meta.origin),
        None => Disk::open(&meta.path)?,
    };
    check_no_writer(&[disks, std::slice::from_ref(&meta.path)].concat())?;
    Ok((opened, area))
}

/// Refuses disks that a guest writes to directly, because its definition still names the disk and it was started with
/// its host, for example; or that this host may have mounted through a loop device. Such writes would be marked
/// nowhere. The lock keeps out everything else.
fn check_no_writer(disks: &[PathBuf]) -> Result<(), OpenError> {
    match disk_users::guest_or_loop(disks) {
        Some((path, by)) => Err(OpenError::WrittenTo { path, by }),
        None => Ok(()),
    }
}

/// What the thread needs that opens the devices of an attach.
struct Opening {
    opener: Opener,
    disks: Vec<PathBuf>,
    meta: MetaPlace,
    options: MetaOptions,
    /// The resource's NBD socket.
    socket: PathBuf,
    expected: Expected,
}

impl Opening {
    /// Opens the devices, and checks that they belong to the resource. May block.
    fn open(&self) -> Result<Box<(Devices, Identified)>, OpenError> {
        let (disks, meta) = (&self.disks, &self.meta);
        let mut devices = (self.opener)(disks, meta)
            .inspect_err(|error| self.expected.note_writer(error, disks, meta))?;
        let mut identified = disk_identity::of_all(devices.0.iter().map(Disk::file));
        let own = self
            .expected
            .check((disks, meta), &devices, &identified.devices)?;
        if let Some(own) = &own {
            self.expected
                .note_past_writes(own, (disks, meta), &devices, &self.socket)?;
            make_room(&mut devices.1, own, self.options);
        }
        identified.filled = own.is_some_and(|own| {
            is_filled(&own, &devices.0) || may_be_written(&self.socket, &own, &devices.0)
        });
        Ok(Box::new((devices, identified)))
    }
}

/// Makes a metadata file long enough for other options. If that fails, the engine reports that it has no room.
fn make_room(meta: &mut Disk, own: &Superblock, options: MetaOptions) {
    let layout = Layout::for_volume(own.size, options).filter(|_| options != own.options);
    if let Some(Err(error)) = layout.map(|it| meta.grow_to(it.total())) {
        tracing::warn!(%error, "a metadata file cannot be extended");
    }
}

impl Shard {
    pub(super) fn attach(&mut self, id: ResourceId, setup: AttachSetup) {
        let Some(&key) = self.by_id.get(&id) else {
            return;
        };
        let Some(resource) = self.resources.get_mut(key).filter(|it| !it.removing) else {
            return;
        };
        self.attach_orders += 1;
        resource.attaching = Some(Attaching {
            setup,
            order: self.attach_orders,
            refused: None,
            retry_at: self.now,
            give_up_at: self.now.plus(ATTACH_WAIT),
        });
        self.try_attach(key);
    }

    pub(super) fn try_attach(&mut self, key: Key) {
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        let Some(mut attaching) = resource.attaching.take() else {
            return;
        };
        let closing = resource.is_letting_go() || resource.snapshot().disk == DiskState::Detaching;
        if resource.disk.is_some() && !closing {
            // Opening the devices a second time would wait for this process's own lock.
            tracing::error!(
                resource = resource.setup.name,
                "attach of an attached resource"
            );
            return;
        }
        resource.note_change();
        let path = first_of(&attaching.setup.disks);
        if closing {
            // The last operations of the earlier attach still hold the lock.
            self.attach_failed(key, attaching, OpenError::InUse { path });
        } else if !self.opening.contains_key(&resource.setup.resource) {
            self.open_in_thread(key, attaching);
        } else if self.now >= attaching.give_up_at {
            // Only the last of several tries has not ended yet, so an earlier error is reported if there was one.
            let error = attaching.refused.take();
            let error = error.unwrap_or(OpenError::NoAnswer { path });
            self.attach_failed(key, attaching, error);
        } else {
            // `on_opened` comes before that, or never.
            attaching.retry_at = attaching.give_up_at;
            resource.attaching = Some(attaching);
        }
    }

    /// Has a thread open the devices, whose result comes back as [`ShardCommand::Opened`].
    fn open_in_thread(&mut self, key: Key, mut attaching: Attaching) {
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        let (id, order, setup) = (resource.setup.resource, attaching.order, &attaching.setup);
        let opening = Opening {
            opener: Arc::clone(&self.opener),
            disks: setup.disks.clone(),
            meta: setup.meta.clone(),
            options: setup.options,
            socket: resource.setup.nbd_socket.clone(),
            expected: Expected {
                node: self.setup.node,
                resource: id,
                neighbours: setup.neighbours.clone(),
                known: setup.stored.known,
                alone: setup.stored.alone,
                row: resource.setup.row.clone(),
            },
        };
        let (queue, name) = (Arc::clone(&self.queue), resource.setup.name.clone());
        let open = move || {
            let opened = catch_unwind(AssertUnwindSafe(|| opening.open()));
            let devices = opened.unwrap_or_else(|_| {
                // A bug; but without an answer the resource could never be attached again.
                tracing::error!(
                    resource = name,
                    "opening a device panicked; its message is above"
                );
                let (path, errno) = (first_of(&opening.disks), Errno::EIO);
                Err(OpenError::Os { path, errno })
            });
            queue.send(ShardCommand::Opened {
                resource: id,
                order,
                devices,
            });
        };
        let thread = std::thread::Builder::new().name("open".to_owned());
        attaching.retry_at = match thread.spawn(open) {
            Ok(_) => {
                self.opening.insert(id, order);
                attaching.give_up_at
            }
            Err(error) if self.now < attaching.give_up_at => {
                tracing::warn!(%error, "cannot start a thread that opens a device; it is tried again");
                self.now.plus(ATTACH_PAUSE)
            }
            Err(error) => {
                let errno = error.raw_os_error().map_or(Errno::EAGAIN, Errno::from_raw);
                let path = first_of(&attaching.setup.disks);
                return self.attach_failed(key, attaching, OpenError::Os { path, errno });
            }
        };
        resource.attaching = Some(attaching);
    }

    /// Takes the result of the thread that opened a resource's devices.
    pub(super) fn on_opened(
        &mut self,
        id: ResourceId,
        order: u64,
        devices: Result<(Devices, Identified), OpenError>,
    ) {
        self.opening.remove(&id);
        let Some(&key) = self.by_id.get(&id) else {
            return;
        };
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        let Some(attaching) = resource.attaching.take_if(|it| it.order == order) else {
            // These were opened for an earlier attach; if there is a newer one, it makes its own try.
            drop(devices);
            self.try_attach(key);
            return;
        };
        let row = &resource.setup.row;
        let measured = devices.and_then(|(devices, identified)| {
            let len = row_len(row, &attaching.setup.disks, &devices.0)?;
            Ok((devices, identified, len))
        });
        match measured {
            Ok((devices, identified, len)) => {
                self.offer(key, &attaching.setup, devices, identified, len);
            }
            Err(error) => self.attach_failed(key, attaching, error),
        }
    }

    /// Tries again later if the error may pass and there is time left; otherwise reports it.
    fn attach_failed(&mut self, key: Key, mut attaching: Attaching, error: OpenError) {
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        resource.note_change();
        if error.is_transient() && self.now < attaching.give_up_at {
            if attaching.refused.is_none() {
                tracing::info!(resource = resource.setup.name, %error, "the disk cannot be attached yet");
            }
            attaching.refused = Some(error);
            attaching.retry_at = self.now.plus(ATTACH_PAUSE);
            resource.attaching = Some(attaching);
            return;
        }
        resource.attach_error = Some(AttachFailure::Open(error.clone()));
        let resource = resource.setup.resource;
        self.sink.tell(ShardEvent::OpenFailed { resource, error });
    }

    /// Adds volumes behind those that the resource has, or removes some that have not joined yet. Returns whether that
    /// was possible.
    pub(super) fn take_volumes(
        &mut self,
        id: ResourceId,
        row: VolumeRow,
        disks: Vec<Disk>,
    ) -> bool {
        let Some(&key) = self.by_id.get(&id) else {
            return false;
        };
        let Some(resource) = self.resources.get_mut(key).filter(|it| !it.removing) else {
            return false;
        };
        // Devices that are being opened or closed belong to the old row.
        let busy = resource.attaching.is_some() || resource.is_letting_go();
        let stay = resource.setup.row.count().min(row.count());
        let fits = stay + disks.len() == row.count();
        if busy || !fits || !resource.may_take_row(&row) {
            return false;
        }
        if let Some(queue) = &mut resource.disk {
            if !queue.leave(stay) {
                return false;
            }
            queue.join(row.clone(), disks);
        }
        resource.set_row(row.clone());
        let disks = resource.disk.iter().flat_map(DiskQueue::disks);
        let devices = disks.map(|disk| disk_identity::of(disk.file())).collect();
        for request in [AdminRequest::Volumes(row), AdminRequest::Devices(devices)] {
            self.inputs.push_back((key, Input::Admin(request)));
        }
        self.tell_unmapping(key);
        self.measure(id, None);
        true
    }

    /// Tells the engine how long its devices are now. `meta_len`: first make a metadata file at least this long.
    pub(super) fn measure(&mut self, id: ResourceId, meta_len: Option<ByteLen>) {
        let Some(&key) = self.by_id.get(&id) else {
            return;
        };
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        let (Some(disk), Some(meta)) = (&resource.disk, &resource.meta) else {
            return;
        };
        let last = resource.setup.row.last_place();
        let before_last = resource.setup.row.offset(last).0;
        let (Some(disk), meta) = (disk.disk(last), meta.disk()) else {
            return;
        };
        // A file that cannot get that space is reported as too short, whatever its length: the order that needs it is
        // refused then, and nothing begins that would make this replica fail.
        let most = meta_len.and_then(|len| {
            let error = meta.lengthen(len).err()?;
            tracing::warn!(%error, "a metadata file cannot be extended");
            Some(ByteLen(len.0.saturating_sub(BLOCK_LEN)))
        });
        match (disk.measure(), meta.measure()) {
            (Ok(device), Ok(meta)) => {
                let device = ByteLen(before_last.saturating_add(whole_blocks(device).0));
                let meta = most.map_or(meta, |most| meta.min(most));
                let request = AdminRequest::Measured { device, meta };
                self.inputs.push_back((key, Input::Admin(request)));
                resource.note_change();
            }
            (Err(error), _) | (_, Err(error)) => {
                tracing::warn!(%error, "the size of a device cannot be read")
            }
        }
    }

    /// Offers open devices to the engine. `len`: usable length of the whole row of volumes.
    fn offer(
        &mut self,
        key: Key,
        setup: &AttachSetup,
        (disks, meta): Devices,
        identified: Identified,
        len: ByteLen,
    ) {
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        resource.note_change();
        let request = AttachRequest {
            device_len: len,
            devices: identified.devices,
            reverting: identified.reverting,
            filled: identified.filled,
            meta_len: meta.len(),
            options: setup.options,
            boot_id: self.setup.boot_id,
            marked_failed: setup.stored.failed,
            known: setup.stored.known,
            seal: setup.stored.seal,
        };
        let place = Place::of(key);
        let (disk_tokens, meta_tokens) = (Owner::Disk(place).token(), Owner::Meta(place).token());
        let row = resource.setup.row.clone();
        for (volume, disk) in row.ids().zip(&disks) {
            let freed = match disk.unmapping() {
                Unmapping::Punch => "every trimmed block".to_owned(),
                Unmapping::Thin { chunk_len } => {
                    format!("whole chunks of {} in the thin pool", size_text(chunk_len))
                }
                Unmapping::Nothing => "nothing, since this disk cannot release space".to_owned(),
            };
            let (resource, volume) = (&resource.setup.name, volume.0);
            tracing::info!(
                resource,
                "what a trim frees here, in volume {volume}: {freed}"
            );
        }
        let queue = DiskQueue::new(row, disks, self.pool.clone(), disk_tokens);
        resource.disk = Some(queue);
        let origin = meta.origin();
        resource.meta = Some(MetaQueue::new(meta, origin, self.pool.clone(), meta_tokens));
        // Before the attach, since the handshake that follows it tells the peer.
        self.tell_unmapping(key);
        self.inputs
            .push_back((key, Input::Admin(AdminRequest::Attach(Box::new(request)))));
    }
}

/// The path that errors about all devices of a resource name.
fn first_of(disks: &[PathBuf]) -> PathBuf {
    disks.first().cloned().unwrap_or_default()
}

/// Usable length of the row of volumes on these devices. Each device but the last must hold all of its volume; the
/// last one counts with the length that it has.
fn row_len(row: &VolumeRow, paths: &[PathBuf], disks: &[Disk]) -> Result<ByteLen, OpenError> {
    if disks.len() != row.count() {
        // A bug, but no reason to end all resources.
        let (path, errno) = (first_of(paths), Errno::EINVAL);
        return Err(OpenError::Os { path, errno });
    }
    let last = row.last_place();
    let mut len = ByteLen(0);
    for (place, (disk, path)) in disks.iter().zip(paths).enumerate() {
        let start = row.offset(place).0;
        let own = whole_blocks(disk.len());
        if place < last {
            let needed = ByteLen(row.offset(place + 1).0 - start);
            if own < needed {
                return Err(OpenError::TooShort {
                    path: path.clone(),
                    len: disk.len(),
                    needed,
                });
            }
        }
        len = ByteLen(start.saturating_add(own.0));
    }
    Ok(len)
}

fn whole_blocks(device: ByteLen) -> ByteLen {
    ByteLen(device.0 - device.0 % BLOCK_LEN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usable_length_is_whole_blocks() {
        let usable = |device| whole_blocks(ByteLen(device)).0;
        assert_eq!(
            (usable(10_000), usable(8192), usable(4095)),
            (8192, 8192, 0)
        );
    }
}
