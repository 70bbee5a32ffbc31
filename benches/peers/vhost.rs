//! The same load over vhost-user-blk, with the driver of libblkio. Queues take the place of connections.

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::memfd::{MFdFlags, memfd_create};
use replicator::types::{Histogram, SplitMix64};
use virtio_driver::{EventFd, QueueNotifier, VhostUser, VirtioBlkQueue, VirtioBlkTransport};
use vm_memory::{Bytes, FileOffset, MmapRegion, VolatileMemory};

use crate::load::{BLOCK, Load, Places, Run, Written, pattern};

/// Version 1, event indices, several queues, flush.
const FEATURES: u64 = 1 << 32 | 1 << 29 | 1 << 12 | 1 << 9;
/// Each request takes three descriptors.
const QUEUE_SIZE: u16 = 256;

/// One outstanding request.
struct Slot {
    /// Offset of its buffer in the shared memory.
    at: usize,
    block: usize,
    since: Instant,
    /// For a read: the stamp that its block has.
    reads: Option<u64>,
}

struct Queue<'a> {
    ring: VirtioBlkQueue<'a, Option<Slot>>,
    kick: Box<dyn QueueNotifier>,
    call: Arc<EventFd>,
    places: Places,
    /// Offsets of the buffers that are not in use.
    free: Vec<usize>,
}

/// The buffers of all requests.
struct Buffers {
    shared: MmapRegion,
    /// Only lends its addresses to the shared memory: the driver takes slices, and tells the device their addresses.
    addresses: Vec<u8>,
}

/// See [`crate::load::run`].
pub(crate) fn run(
    socket: &Path,
    load: Load,
    written: &mut Written,
    mut goes_on: impl FnMut(u64) -> bool,
) -> Result<Run> {
    let path = socket.to_str().context("a path in UTF-8")?;
    let mut transport: Box<VirtioBlkTransport> =
        Box::new(VhostUser::new(path, FEATURES).context(path.to_owned())?);
    let rings = VirtioBlkQueue::setup_queues(&mut *transport, load.connections, QUEUE_SIZE)?;
    let mut buffers = Buffers::share(&mut *transport, load.connections * load.depth * load.len)?;
    let part = written.len() / load.connections;
    let queue = |(nr, ring)| Queue {
        ring,
        kick: transport.get_submission_notifier(nr),
        call: transport.get_completion_fd(nr),
        places: Places::new(nr * part..(nr + 1) * part, load.len),
        free: (0..load.depth)
            .map(|it| (nr * load.depth + it) * load.len)
            .collect(),
    };
    let mut queues: Vec<Queue<'_>> = rings.into_iter().enumerate().map(queue).collect();
    queues
        .iter_mut()
        .for_each(|it| it.ring.set_used_notif_enabled(true));
    let mut run = Run {
        writes: 0,
        seconds: 0.0,
        latencies: Histogram::default(),
        wrong_reads: 0,
    };
    let begin = Instant::now();
    loop {
        if goes_on(run.writes) {
            for queue in &mut queues {
                queue.submit(load, &mut buffers, written)?;
            }
        }
        if queues.iter().all(|it| it.free.len() == load.depth) {
            break;
        }
        receive(&mut queues, &buffers, &mut run)?;
    }
    run.seconds = begin.elapsed().as_secs_f64();
    queues[0].ring.flush(None)?;
    queues[0].kick.notify()?;
    receive(&mut queues, &buffers, &mut run)?;
    Ok(run)
}

/// Waits for at least one answer, and takes all that are there.
fn receive(queues: &mut [Queue<'_>], buffers: &Buffers, run: &mut Run) -> Result<()> {
    loop {
        let mut has_any = false;
        for queue in queues.iter_mut() {
            has_any |= queue.take_answers(buffers, run)?;
        }
        if has_any {
            return Ok(());
        }
        let mut fds: Vec<_> = queues
            .iter()
            .map(|it| PollFd::new(it.call.as_fd(), PollFlags::POLLIN))
            .collect();
        ensure!(
            poll(&mut fds, PollTimeout::from(20_000_u16))? > 0,
            "the server does not answer"
        );
        for (queue, _) in queues
            .iter()
            .zip(&fds)
            .filter(|(_, fd)| fd.any() == Some(true))
        {
            queue.call.read()?;
        }
    }
}

impl Buffers {
    fn share(transport: &mut VirtioBlkTransport, len: usize) -> Result<Self> {
        let file = File::from(memfd_create("buffers", MFdFlags::MFD_CLOEXEC)?);
        file.set_len(len as u64)?;
        let addresses = vec![0; len];
        transport.map_mem_region(addresses.as_ptr().addr(), len, file.as_raw_fd(), 0)?;
        let shared = MmapRegion::from_file(FileOffset::new(file, 0), len)?;
        shared.as_volatile_slice().write_slice(&pattern(len), 0)?;
        Ok(Self { shared, addresses })
    }
}

impl Queue<'_> {
    fn submit(&mut self, load: Load, buffers: &mut Buffers, written: &mut Written) -> Result<()> {
        if self.free.is_empty() {
            return Ok(());
        }
        let shared = buffers.shared.as_volatile_slice();
        while let Some(at) = self.free.pop() {
            let block = self.places.take();
            let reads = (SplitMix64::first(self.places.random) % 100 < load.read_percent)
                .then(|| written[block]);
            let slot = Some(Slot {
                at,
                block,
                since: Instant::now(),
                reads,
            });
            let (offset, buffer) = (
                (block * BLOCK) as u64,
                &mut buffers.addresses[at..at + load.len],
            );
            if reads.is_some() {
                self.ring.read(offset, buffer, slot)?;
                continue;
            }
            // A read leaves the same pattern between the stamps.
            for index in 0..load.len / BLOCK {
                self.places.random = SplitMix64::first(self.places.random);
                written[block + index] = self.places.random;
                for end in [0, BLOCK - 8] {
                    shared
                        .write_slice(&self.places.random.to_le_bytes(), at + index * BLOCK + end)?;
                }
            }
            self.ring.write(offset, buffer, slot)?;
        }
        if self.ring.avail_notif_needed() {
            self.kick.notify()?;
        }
        Ok(())
    }

    /// Returns whether there was any.
    fn take_answers(&mut self, buffers: &Buffers, run: &mut Run) -> Result<bool> {
        let (mut has_any, now) = (false, Instant::now());
        for answer in self.ring.completions() {
            ensure!(answer.ret == 0, "the server answers {}", answer.ret);
            has_any = true;
            let Some(slot) = answer.context else {
                continue;
            };
            if let Some(stamp) = slot.reads {
                let found: [u8; 8] = buffers
                    .shared
                    .as_volatile_slice()
                    .read_obj(slot.at + BLOCK - 8)?;
                run.wrong_reads += u64::from(found != stamp.to_le_bytes());
            }
            run.latencies
                .add(u64::try_from(now.duration_since(slot.since).as_nanos())?);
            run.writes += 1;
            self.places.give_back(slot.block);
            self.free.push(slot.at);
        }
        Ok(has_any)
    }
}
