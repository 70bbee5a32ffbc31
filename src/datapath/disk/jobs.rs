//! System calls on open devices that the I/O backend does not make: measuring, identifying and closing them.
//!
//! Each may wait for a hung disk or file server, even `fstat` and `close`, so a short-lived thread makes it.
//!
//! Invariant: a replica has at most one job under way, and its devices change only between jobs. So an outcome is always
//! about the devices that the replica has, and a hung disk keeps one thread.
//!
//! The caller is a *shard*, an event loop thread, which must never block. A *row* is all volumes of a resource as one
//! address space, of which only one volume can grow.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{Receiver, SendError, Sender, SyncSender, channel, sync_channel};
use std::thread;

use replicator::io::{Disk, Unmapping, probe};
use replicator::types::slab::Key;
use replicator::types::{BLOCK_LEN, BlockCount, ByteLen, DeviceIdentity, VolumeRow};

use super::open::whole_blocks;
use crate::api::ShardHandle;
use crate::reactor::Reactor;
use twinblk_os::threads::{STACK_LEN, spawn_named};

/// Work that may block, with the devices that it needs.
pub(super) type Job = Box<dyn FnOnce() -> Outcome + Send>;

/// What a job has done or found.
pub(super) enum Outcome {
    Closed,
    /// The lengths of the devices; `None` if they could not be read.
    Measured(Option<Lengths>),
    /// For each block device, by its device number: whether a discard frees space, and whether it lacks a volatile
    /// cache.
    Probed {
        unmapping: Vec<(u64, Unmapping)>,
        write_through: Vec<(u64, bool)>,
    },
    /// The identities and lengths of the devices that the replica would have after a `change` of its volumes.
    Inspected {
        change: VolumeChange,
        identities: Vec<DeviceIdentity>,
        lengths: Option<Lengths>,
    },
}

/// The usable lengths of a row of volumes and of its metadata area.
pub(super) struct Lengths {
    pub(super) device: ByteLen,
    pub(super) meta: ByteLen,
}

/// The fields of a [`ShardCommand::Volumes`](crate::api::ShardCommand::Volumes).
pub(crate) struct VolumeChange {
    pub row: VolumeRow,
    pub disks: Vec<Disk>,
    pub begun: Arc<AtomicBool>,
    pub answer: SyncSender<bool>,
}

impl VolumeChange {
    /// Closes `disks`, and then answers: the caller may go on to delete them.
    pub(crate) fn end(self, is_taken: bool) {
        off_shard(move || {
            probe::close(self.disks);
            self.answer.try_send(is_taken).ok();
        });
    }
}

/// The jobs that are requested for a replica and have not begun, at most one of each kind.
#[derive(Default)]
pub(super) struct Wanted {
    pub(super) change: Option<VolumeChange>,
    pub(super) measure: bool,
    /// A metadata file is made at least this long before it is measured.
    pub(super) meta_len: Option<ByteLen>,
    pub(super) probe: bool,
}

/// The jobs under way for a shard's replicas.
pub(super) struct Jobs {
    sender: Sender<(Key, thread::Result<Outcome>)>,
    ended: Receiver<(Key, thread::Result<Outcome>)>,
}

impl Jobs {
    pub(super) fn new() -> Self {
        let (sender, ended) = channel();
        Self { sender, ended }
    }

    /// Begins a job for the resource `key`. Its end wakes the shard.
    pub(super) fn begin(&self, io: &Reactor, key: Key, job: Job) {
        let (sender, shard) = (self.sender.clone(), io.queue());
        off_shard(move || {
            // Fails if the shard has stopped.
            sender.send((key, catch_unwind(AssertUnwindSafe(job)))).ok();
            shard.wake();
        });
    }

    /// # Panics
    /// If the job has panicked, since its replica would otherwise wait for it for ever.
    pub(super) fn next_ended(&self) -> Option<(Key, Outcome)> {
        let (key, outcome) = self.ended.try_recv().ok()?;
        Some((key, outcome.unwrap_or_else(|panic| resume_unwind(panic))))
    }
}

/// Runs `work` on a thread of its own, or here if the system starts no more threads.
pub(super) fn off_shard<W: FnOnce() + Send + 'static>(work: W) {
    // `work` is sent to the thread after the spawn, so that it is still here to be run if the spawn fails.
    let (sender, receiver) = sync_channel::<W>(1);
    let run = move || receiver.recv().map(|work| work());
    if let Err(error) = spawn_named("disk-job", STACK_LEN, run) {
        tracing::warn!(%error, "cannot start a thread, so the event loop waits for a device");
    }
    if let Err(SendError(work)) = sender.send(work) {
        work();
    }
}

/// Measures a row by the disk of its growing volume. `meta_len`: first make a metadata file at least this long.
pub(super) fn measure(
    row: &VolumeRow,
    disk: &Disk,
    meta: &Disk,
    meta_len: Option<ByteLen>,
) -> Option<Lengths> {
    // A file that cannot get that space is reported as too short, whatever its length: the command that needs it is
    // refused then, and nothing begins that would make this replica fail.
    let meta_len_max = meta_len.and_then(|len| {
        let error = meta.lengthen(len).err()?;
        tracing::warn!(%error, "a metadata file cannot be extended");
        Some(ByteLen(len.0.saturating_sub(BLOCK_LEN)))
    });
    match (disk.measure(), meta.measure()) {
        (Ok(device), Ok(meta)) => Some(Lengths {
            device: row
                .end_with_growing_size(BlockCount::whole_blocks_in(whole_blocks(device)))
                .bytes(),
            meta: meta_len_max.map_or(meta, |meta_len_max| meta.min(meta_len_max)),
        }),
        (Err(error), _) | (_, Err(error)) => {
            tracing::warn!(%error, "the size of a device cannot be read");
            None
        }
    }
}
