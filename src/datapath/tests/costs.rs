//! What a replicated write and an idle pair cost in operations, wake-ups and allocations. Counts mean the same on
//! any machine, times do not.
//!
//! An operation is work for the kernel; a wake-up is a system call, and at depth 1 most of the latency. A busy machine
//! adds wake-ups, since completions that would have come together come one by one. So writes are counted in many short
//! stretches, and the best one shows what this code needs when nothing disturbs it.
//!
//! The volumes are in memory, since the completions of a slow disk never come together.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use core::time::Duration;

use nbd_frontend::ClientCommand;
use nix::errno::Errno;
use replicator::io::{
    Backend, BackendKind, Completion, FileRoute, Op, OpKey, Socket, Token, Wait, Waker, clock,
    open_backend,
};

use super::pair::Pair;
use super::rig::Guest;
use test_common::{TestDir, allocations};

#[global_allocator]
static ALLOCATOR: allocations::Counting = allocations::Counting;

/// The most writes in a stretch: more than are in flight at once, and few enough that some stretch is undisturbed.
const WRITES: u64 = 64;
const STRETCHES: usize = 60;
/// A shard publishes its state twice a second, which allocates. On a busy machine a stretch therefore has only as many
/// writes as fit into this time, so that most stretches lie between two publications.
const STRETCH_TIME: Duration = Duration::from_millis(150);

/// The Primary receives, writes, sends to the peer, gets the acknowledgement and answers; the Secondary receives,
/// writes and acknowledges.
const OPS_DEPTH_1: f64 = 8.0;
/// The Primary wakes for the request, its disk and the peer's answer, the Secondary for the write and its disk; a send
/// wakes nobody. The extra half allows for a ping or a publication in a long stretch, but not for one more wake-up in
/// each write. Where disk and peer are fast, their completions come together, which saves one.
const WAKE_UPS_DEPTH_1: f64 = 5.5;
/// Two disk operations for each write. Socket operations carry several writes at once, and usually add hardly a fifth
/// of an operation.
const OPS_DEPTH_32: f64 = 3.0;
/// Allows for batches of four on either node. Half of this is usual; with a wake-up for each completion it would be
/// above two.
const WAKE_UPS_DEPTH_32: f64 = 0.5;
/// With FUA there is also a flush on either node, and a wake-up for its end.
const DURABLE_OPS_DEPTH_1: f64 = OPS_DEPTH_1 + 2.0;
const DURABLE_WAKE_UPS_DEPTH_1: f64 = WAKE_UPS_DEPTH_1 + 2.0;
/// Writes share their flushes: with two flushes for each write, it would be five in all.
const DURABLE_OPS_DEPTH_32: f64 = OPS_DEPTH_32 + 0.5;
/// Three times what a ping and its answer each second need on either node.
const WAKE_UPS_IDLE_SECOND: f64 = 10.0;

/// One meter for the backend of each shard, in the order in which they were made: A's, B's.
static METERS: Mutex<Vec<Arc<Meter>>> = Mutex::new(Vec::new());

#[derive(Debug, Default)]
struct Meter {
    ops: AtomicU64,
    turns: AtomicU64,
    /// Of the shard's thread, as of the beginning of its last turn.
    allocations: AtomicU64,
}

/// The best backend, with its operations and turns counted.
struct Metered {
    inner: Box<dyn Backend>,
    meter: Arc<Meter>,
}

fn metered() -> Result<Box<dyn Backend>, Errno> {
    let meter = Arc::<Meter>::default();
    METERS.lock().unwrap().push(Arc::clone(&meter));
    let inner = open_backend()?;
    Ok(Box::new(Metered { inner, meter }))
}

/// Has the ring carry out writes and flushes, as it does for a block device. For a file in memory, the event loop would
/// carry them out itself.
fn as_on_a_device(mut op: Op) -> Op {
    if let Op::Write { file, .. } | Op::Sync { file } = &mut op {
        file.route = FileRoute::Ring;
    }
    // On a device, a durable write is the same operation with one more flag. On tmpfs it would go to a thread.
    if let Op::Write { durable, .. } = &mut op {
        *durable = false;
    }
    op
}

impl Backend for Metered {
    fn kind(&self) -> BackendKind {
        self.inner.kind()
    }

    fn waker(&self) -> Waker {
        self.inner.waker()
    }

    fn adopt(&self, fd: OwnedFd) -> Result<Socket, Errno> {
        self.inner.adopt(fd)
    }

    fn submit(&mut self, token: Token, op: Op) -> OpKey {
        self.meter.ops.fetch_add(1, Ordering::Relaxed);
        self.inner.submit(token, as_on_a_device(op))
    }

    fn cancel(&mut self, key: OpKey) {
        self.inner.cancel(key);
    }

    fn turn(&mut self, wait: Wait, done: &mut Vec<Completion>) -> Result<(), Errno> {
        self.meter.turns.fetch_add(1, Ordering::Relaxed);
        (self.meter.allocations).store(allocations::count(), Ordering::Relaxed);
        self.inner.turn(wait, done)
    }

    fn in_flight(&self) -> usize {
        self.inner.in_flight()
    }
}

/// Operations, wake-ups and allocations of both shards together.
#[derive(Clone, Copy, Debug)]
struct Cost {
    ops: f64,
    wake_ups: f64,
    allocations: f64,
}

fn count() -> Cost {
    let sum = |of: fn(&Meter) -> &AtomicU64| {
        let meters = METERS.lock().unwrap();
        let each = meters.iter().map(|meter| of(meter).load(Ordering::Relaxed));
        f64::from(u32::try_from(each.sum::<u64>()).unwrap())
    };
    Cost {
        ops: sum(|meter| &meter.ops),
        wake_ups: sum(|meter| &meter.turns),
        allocations: sum(|meter| &meter.allocations),
    }
}

/// How many writes the next stretch has. `paces` has the time for one write in each earlier stretch. Their median
/// decides, so that a single stall changes nothing.
fn stretch_length(paces: &mut [Duration], depth: u64) -> u64 {
    paces.sort_unstable();
    let Some(median) = paces.get(paces.len() / 2) else {
        return WRITES;
    };
    let fitting = STRETCH_TIME.as_nanos() / median.as_nanos().max(1);
    u64::try_from(fitting).unwrap().clamp(2 * depth, WRITES)
}

/// What each write costs when `write` makes `writes` of them.
fn cost(writes: f64, write: impl FnOnce()) -> Cost {
    let before = count();
    write();
    let after = count();
    Cost {
        ops: (after.ops - before.ops) / writes,
        wake_ups: (after.wake_ups - before.wake_ups) / writes,
        allocations: (after.allocations - before.allocations) / writes,
    }
}

/// What a write costs with `depth` of them in flight; each figure is that of its best stretch.
fn best(guest: &mut Guest, depth: u64, fua: bool) -> Cost {
    let data = [7; 4096];
    let submit = |guest: &mut Guest, nr: u64| {
        guest.submit(ClientCommand::Write {
            offset: nr % 1024 * 4096,
            data: &data,
            fua,
        });
    };
    let mut nr = 0;
    let mut stretch = |writes: u64| {
        let end = nr + writes;
        for first in nr..nr + depth {
            submit(guest, first);
        }
        nr += depth;
        for _ in 0..writes {
            assert!(guest.next_reply().unwrap().result.is_ok());
            if nr < end {
                submit(guest, nr);
                nr += 1;
            }
        }
    };
    let (mut stretches, mut paces) = (Vec::new(), Vec::new());
    for _ in 0..STRETCHES {
        let writes = u32::try_from(stretch_length(&mut paces, depth)).unwrap();
        let begin = clock::now();
        stretches.push(cost(writes.into(), || stretch(writes.into())));
        paces.push(clock::now().since(begin) / writes);
    }
    let least = |of: fn(&Cost) -> f64| stretches.iter().map(of).fold(f64::MAX, f64::min);
    Cost {
        ops: least(|cost| cost.ops),
        wake_ups: least(|cost| cost.wake_ups),
        allocations: least(|cost| cost.allocations),
    }
}

/// Wake-ups per second of an idle pair, however long the sleep took.
#[allow(
    clippy::disallowed_methods,
    reason = "what is counted is that nothing happens meanwhile"
)]
fn idle_wake_ups() -> f64 {
    let (before, begin) = (count(), clock::now());
    std::thread::sleep(Duration::from_secs(1));
    let passed = clock::now().since(begin).as_secs_f64();
    (count().wake_ups - before.wake_ups) / passed
}

#[test]
fn a_write_and_an_idle_second_cost_no_more_than_they_must() {
    let memory = TestDir::under(Path::new("/dev/shm"), "costs");
    let mut pair = Pair::routed_in(memory, metered, [None, None], |_| {}, |direct| direct);
    pair.add_b();
    let mut guest = pair.a.client();
    let one = best(&mut guest, 1, false);
    let many = best(&mut guest, 32, false);
    let durable = [1, 32].map(|depth| best(&mut guest, depth, true));
    // In the first second, the last writes are still made durable.
    let seconds: Vec<f64> = (0..3).map(|_| idle_wake_ups()).collect();
    let idle = seconds.into_iter().fold(f64::MAX, f64::min);
    let found =
        format!("depth 1: {one:?}, depth 32: {many:?}, with FUA: {durable:?}, idle: {idle:.1}");
    println!("{found}");
    assert!(one.ops <= OPS_DEPTH_1, "{found}");
    assert!(many.ops <= OPS_DEPTH_32, "{found}");
    assert!(durable[0].ops <= DURABLE_OPS_DEPTH_1, "{found}");
    assert!(durable[1].ops <= DURABLE_OPS_DEPTH_32, "{found}");
    assert!(idle <= WAKE_UPS_IDLE_SECOND, "{found}");
    // Without a ring each operation is a system call, and the queues of the threads allocate.
    if open_backend().unwrap().kind() == BackendKind::IoUring {
        assert!(one.wake_ups <= WAKE_UPS_DEPTH_1, "{found}");
        assert!(many.wake_ups <= WAKE_UPS_DEPTH_32, "{found}");
        assert!(durable[0].wake_ups <= DURABLE_WAKE_UPS_DEPTH_1, "{found}");
        // No tolerance: what is done once in thousands of writes, such as a flush round, is not in the best stretch.
        for cost in [one, many, durable[0], durable[1]] {
            assert!(cost.allocations == 0.0, "{found}");
        }
    }
}
