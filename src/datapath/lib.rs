//! The data path. Each shard is one thread that owns an I/O backend and everything that moves bytes on it: the
//! engines and disks of its resources, their clients, and the links to the peer.
//!
//! One turn of the event loop: wait; give commands, completions and deadlines to engines and sessions as inputs;
//! carry out the actions that they return; then send, once per socket, everything that was queued for it. The shard
//! decides nothing: whether a write may be acknowledged is the engine's business, whether this node may serve is
//! the controller's.
//!
//! ```text
//!             ┌── completion ─────────────── backend.turn() ◀───────────────┐
//!             ▼                                                             │
//!   NBD session, link decoder ──▶ inputs ──▶ Engine::handle ──▶ actions ──▶ disk and metadata
//!             ▲                                                 │           queues, send queues
//!             └───────────── replies, frames ◀──────────────────┘
//! ```
//!
//! The loop (`event_loop`, `commands`, `dispatch`) owns one part from each folder. A folder uses only those above it:
//!
//! | folder | part | owns |
//! |---|---|---|
//! | `reactor` | `Reactor` | the I/O backend, timers, the queues to other threads |
//! | `net` | | TLS and socket options |
//! | `buffers` | `Buffers` | the memory budget of all clients |
//! | `resources` | `Resources` | the engines with their inputs, leases and published state |
//! | `disk` | `Disks` | devices, from attach to release |
//! | `peer` | `PeerLinks` | the connections to the peer |
//! | `frontend` | `Clients`, `Admission`, `Requests` | what all frontends share |
//! | `nbd` | `NbdServer` | NBD sockets and sessions |
//! | `vhost` | `VhostServer` | vhost-user sockets and sessions |
//!
//! Invariant: actions are carried out in order, in the turn that produced them; queued data waits for nothing but
//! its socket.
//!
//! An *engine* is the I/O-free replication state machine of one resource. The *controller* runs the quorum protocol on
//! another thread, and tells the shard when this node may serve. This file starts a shard's thread.

pub mod api;
mod buffers;
mod busy;
mod commands;
mod disk;
mod dispatch;
mod event_loop;
mod frontend;
pub mod guest_memory;
mod handover;
mod nbd;
mod net;
pub mod offline_metadata;
mod peer;
mod reactor;
mod resources;
mod router;
pub mod save_watch;
pub mod snapshot;
#[cfg(test)]
mod tests;
mod vhost;

use std::io;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use core::time::Duration;

use nix::errno::Errno;
use replicator::io::{Backend, clock, open_backend};

use self::api::{ShardSetup, ShardSink};
use buffers::SharedMemory;
use disk::open_devices;
pub(crate) use disk::{Devices, Opener};
use event_loop::Shard;
pub use frontend::{forwarded_pids, guests_on_record, is_guest, owners_file, owners_on_record};
pub(crate) use handover::Moved;
use nbd::SharedNbd;
use reactor::ShardGroup;
pub(crate) use reactor::ShardQueue;
pub use reactor::{SHARDS_MAX, shards_for};
pub(crate) use resources::EngineFactory;
use resources::SharedLinkUse;
#[cfg(test)]
use resources::engines;
pub use router::start;

/// A running shard.
#[derive(Debug)]
pub(crate) struct ShardThread {
    /// The shard's command queue.
    pub queue: Arc<ShardQueue>,
    /// The event loop; it ends after [`ShardCommand::Stop`].
    pub thread: JoinHandle<()>,
}

/// The environment of a shard's thread; tests replace parts of it.
pub struct Surroundings {
    /// Makes the I/O backend; called on the thread that uses it.
    pub backend: Box<dyn FnOnce() -> Result<Box<dyn Backend>, Errno> + Send>,
    /// Time the machine has been suspended since it booted.
    pub suspended: Box<dyn Fn() -> Duration + Send>,
    /// Opens devices; called on a separate thread, since it may block.
    pub opener: Opener,
    shared: Shared,
}

impl Surroundings {
    /// The real backend, clock and devices of this host.
    pub fn real() -> Self {
        Self {
            backend: Box::new(open_backend),
            suspended: Box::new(clock::suspended),
            opener: Arc::new(open_devices),
            shared: Shared::among(1, false),
        }
    }
}

/// What one shard shares with the others of its daemon.
#[derive(Clone)]
struct Shared {
    group: ShardGroup,
    memory: Arc<SharedMemory>,
    nbd: Arc<SharedNbd>,
    link_use: Arc<SharedLinkUse>,
}

impl Shared {
    /// The shared state of `count` shards, with the handle of the first one. `accepts_tcp`: NBD clients can connect by
    /// TCP.
    fn among(count: usize, accepts_tcp: bool) -> Self {
        Self {
            group: ShardGroup::of(count),
            memory: Arc::new(SharedMemory::of(count)),
            nbd: Arc::new(SharedNbd::new(accepts_tcp)),
            link_use: Arc::default(),
        }
    }
}

/// Starts a shard's thread and waits until it takes commands.
///
/// # Errors
/// When a thread, the backend or a socket cannot be created.
pub(crate) fn start_in(
    surroundings: Surroundings,
    setup: ShardSetup,
    sink: Box<dyn ShardSink>,
    engines: EngineFactory,
) -> io::Result<ShardThread> {
    let (ready, is_ready) = mpsc::channel();
    let thread = std::thread::Builder::new()
        .name(surroundings.shared.group.thread_name())
        .spawn(move || {
            // The thread that uses the ring must create it: the kernel accepts submissions from one thread only.
            let shard = Shard::new(surroundings, setup, sink, engines);
            match shard {
                Ok(shard) => {
                    if ready.send(Ok(shard.queue())).is_ok() {
                        shard.run();
                    }
                }
                // A failed send can be ignored: the caller is gone, and the shard has not started.
                Err(error) => drop(ready.send(Err(error))),
            }
        })?;
    let queue = is_ready
        .recv()
        .map_err(|_| io::Error::other("the shard ended at once"))??;
    Ok(ShardThread { queue, thread })
}
