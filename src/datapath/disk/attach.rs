//! Opens a resource's devices for an attach on a helper thread, and retries while they are in use.
//!
//! Opening a device may take any time, so a separate thread does it, at most one for each resource, and its result
//! comes back as a command. The shard serves everybody else meanwhile. After a detach, or when the resource is
//! removed, nobody waits for the thread: what it opens is closed.
//!
//! The shard is the event loop thread that owns the resource. A device is in use while its lock is held, which includes
//! the time in which writes of a killed daemon are still in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use core::time::Duration;

use nix::errno::Errno;
use replicator::io::{Disk, OpenError};
use replicator::meta::evidence::Evidence;
use replicator::types::slab::Key;
use replicator::types::{Instant, NodeId, ResourceId};
use twinblk_os::guarded::Guarded;

use super::markers::Markers;
use super::open::{Opener, Opening, first_of};
use super::owner_check::own_superblock;
use crate::api::{AttachSetup, ResourceSetup, ShardCommand, ShardHandle};
use crate::reactor::{Reactor, Timer};
use crate::resources::Resources;
use crate::save_watch::SaveWatch;

/// Devices in use are tried again this often, and given up after [`ATTACH_WAIT`].
const ATTACH_PAUSE: Duration = Duration::from_millis(100);
/// How long an attach waits for operations of an earlier process to end (R14). A disk completes or fails its
/// operations within this time. If the device is still in use then, something else has it, and an administrator must
/// look.
const ATTACH_WAIT: Duration = Duration::from_secs(10);

/// An attach whose devices are being opened, or are in use and will be tried again.
pub(super) struct Attaching {
    setup: AttachSetup,
    /// Number of this attach; devices opened for another one are not used.
    order: u64,
    /// Why the last try failed; `None` before the first failure, which alone is logged.
    last_error: Option<OpenError>,
    retry_at: Instant,
    give_up_at: Instant,
    /// Filled in by the opening thread.
    findings: Arc<Guarded<Findings>>,
}

/// What the opening thread has read from the disks: which volumes are half written, and whether the disks' content
/// matches the samples in the metadata.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) markers: Markers,
    pub(super) evidence: Option<Evidence>,
}

impl Attaching {
    pub(super) fn setup(&self) -> &AttachSetup {
        &self.setup
    }

    pub(super) fn take_findings(&self) -> Findings {
        std::mem::take(&mut *self.findings.lock())
    }
}

/// Marks a saved memory image of the resource's guest as stale if the disks may have changed while they were closed.
/// Normally a write does that, but a replica that becomes the source of a resync gets no write.
fn invalidate_save_if_changed(
    watch: &SaveWatch,
    meta_path: &Path,
    meta: &Disk,
    is_reverting: bool,
) -> Result<(), OpenError> {
    if !watch.may_have_save() {
        return Ok(());
    }
    let superblock = own_superblock(meta_path, meta)?;
    let may_have_changed = is_reverting || superblock.is_none_or(|own| own.full_sync_needed);
    // `admit_write` durably marks the saved image as stale. If it cannot, the attach must fail.
    if may_have_changed && !watch.admit_write() {
        let (path, errno) = (meta_path.to_owned(), Errno::EROFS);
        return Err(OpenError::Os { path, errno });
    }
    Ok(())
}

/// The attaches of a shard that wait for their devices. Its methods return an error when they give an attach up.
pub(super) struct Attacher {
    node: NodeId,
    opener: Opener,
    pending: BTreeMap<Key, Attaching>,
    /// Resources whose devices a thread is opening. The thread may outlive its attach, and its resource.
    opening: BTreeSet<ResourceId>,
    /// Attaches that were begun so far.
    attach_count: u64,
}

impl Attacher {
    pub(super) fn new(node: NodeId, opener: Opener) -> Self {
        Self {
            node,
            opener,
            pending: BTreeMap::new(),
            opening: BTreeSet::new(),
            attach_count: 0,
        }
    }

    /// Replaces any earlier attach of the resource; [`Self::try_open`] has to follow.
    pub(super) fn begin(&mut self, now: Instant, key: Key, setup: AttachSetup) {
        self.attach_count += 1;
        let attaching = Attaching {
            setup,
            order: self.attach_count,
            last_error: None,
            retry_at: now,
            give_up_at: now.plus(ATTACH_WAIT),
            findings: Arc::default(),
        };
        self.pending.insert(key, attaching);
    }

    pub(super) fn cancel(&mut self, key: Key) {
        self.pending.remove(&key);
    }

    pub(super) fn is_pending(&self, key: Key) -> bool {
        self.pending.contains_key(&key)
    }

    pub(super) fn is_due(&self, key: Key, now: Instant) -> bool {
        self.pending.get(&key).is_some_and(|it| it.retry_at <= now)
    }

    /// Starts a thread that opens the devices, unless an earlier one still runs. `is_closing`: the devices of an
    /// earlier attach are not closed yet.
    pub(super) fn try_open(
        &mut self,
        io: &mut Reactor,
        key: Key,
        resource: &ResourceSetup,
        is_closing: bool,
    ) -> Result<(), OpenError> {
        let Some(mut attaching) = self.pending.remove(&key) else {
            return Ok(());
        };
        let path = first_of(&attaching.setup.disks);
        if is_closing {
            // The last operations of the earlier attach still hold the lock.
            self.retry(io, key, resource, attaching, OpenError::InUse { path })
        } else if !self.opening.contains(&resource.resource) {
            self.open_in_thread(io, key, resource, attaching)
        } else if io.now() >= attaching.give_up_at {
            // The time is up, and a thread is still opening the devices. If an earlier try has failed, its error says
            // more than "no answer".
            Err(attaching.last_error.unwrap_or(OpenError::NoAnswer { path }))
        } else {
            // An open is still running. Wake only at the deadline, since its result arrives as a command.
            attaching.retry_at = attaching.give_up_at;
            self.wait(io, key, attaching);
            Ok(())
        }
    }

    /// Has a thread open the devices, whose result comes back as [`ShardCommand::Opened`].
    fn open_in_thread(
        &mut self,
        io: &mut Reactor,
        key: Key,
        resource: &ResourceSetup,
        mut attaching: Attaching,
    ) -> Result<(), OpenError> {
        let (id, order) = (resource.resource, attaching.order);
        let opening = Opening::new(
            Arc::clone(&self.opener),
            self.node,
            resource,
            &attaching.setup,
        );
        let (queue, name) = (io.queue(), resource.name.clone());
        let path = first_of(&attaching.setup.disks);
        let (row, findings) = (resource.row.clone(), Arc::clone(&attaching.findings));
        let (watch, meta_path) = (
            Arc::clone(&resource.save_watch),
            attaching.setup.meta.path.clone(),
        );
        let open = move || {
            let opened = catch_unwind(AssertUnwindSafe(|| opening.open()));
            let opened = opened.unwrap_or_else(|_| {
                // A bug; but without an answer the resource could never be attached again.
                tracing::error!(
                    resource = name,
                    "opening a device panicked; its message is above"
                );
                let errno = Errno::EIO;
                Err(OpenError::Os { path, errno })
            });
            let opened = opened.and_then(|opened| {
                let ((_, meta), identified, _) = &opened;
                invalidate_save_if_changed(&watch, &meta_path, meta, identified.reverting)?;
                Ok(opened)
            });
            let devices = opened.map(|(devices, identified, evidence)| {
                let markers = Markers::read(&row, &devices.0);
                *findings.lock() = Findings { markers, evidence };
                Box::new((devices, identified))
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
                self.opening.insert(id);
                attaching.give_up_at
            }
            Err(error) if io.now() < attaching.give_up_at => {
                tracing::warn!(%error, "cannot start a thread that opens a device; it is tried again");
                io.now().plus(ATTACH_PAUSE)
            }
            Err(error) => {
                let errno = error.raw_os_error().map_or(Errno::EAGAIN, Errno::from_raw);
                let path = first_of(&attaching.setup.disks);
                return Err(OpenError::Os { path, errno });
            }
        };
        self.wait(io, key, attaching);
        Ok(())
    }

    pub(super) fn note_thread_ended(&mut self, id: ResourceId) {
        self.opening.remove(&id);
    }

    /// Takes the resource's attach, if that is the one with this number.
    pub(super) fn take(&mut self, key: Key, order: u64) -> Option<Attaching> {
        self.pending.get(&key).filter(|it| it.order == order)?;
        self.pending.remove(&key)
    }

    /// Schedules another try if the error is transient and there is time left. Otherwise returns the error.
    pub(super) fn retry(
        &mut self,
        io: &mut Reactor,
        key: Key,
        resource: &ResourceSetup,
        mut attaching: Attaching,
        error: OpenError,
    ) -> Result<(), OpenError> {
        if !error.is_transient() || io.now() >= attaching.give_up_at {
            return Err(error);
        }
        if attaching.last_error.is_none() {
            tracing::info!(resource = resource.name, %error, "the disk cannot be attached yet");
        }
        attaching.last_error = Some(error);
        attaching.retry_at = io.now().plus(ATTACH_PAUSE);
        self.wait(io, key, attaching);
        Ok(())
    }

    fn wait(&mut self, io: &mut Reactor, key: Key, attaching: Attaching) {
        io.set_timer(attaching.retry_at, Timer::Attach(key));
        self.pending.insert(key, attaching);
    }

    pub(super) fn check_invariants(&self, resources: &Resources) {
        assert!(
            self.pending
                .keys()
                .all(|key| resources.live(*key).is_some())
        );
    }
}
