//! Starts the *shards*, the data path threads, and makes them look like one to the rest of the daemon: each resource
//! runs on one shard, and its commands are routed there.
//!
//! With a single shard nothing is routed: its command queue is the handle. A *turn* is one iteration of a shard's event
//! loop.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use replicator::types::ResourceId;
use twinblk_os::guarded::Guarded;

use super::api::{ShardCommand, ShardHandle, ShardSetup, ShardSink};
use super::handover::{Moved, MovedTo};
use super::reactor::{LISTENER, ShardGroup, ShardQueue};
use super::resources::engines;
use super::{ShardThread, Shared, Surroundings, start_in};

/// The running shards.
pub struct RunningShards {
    /// Takes commands for all of them.
    pub handle: Arc<dyn ShardHandle>,
    /// Their event loops, which end after [`ShardCommand::Stop`].
    pub threads: Vec<JoinHandle<()>>,
}

/// Starts `count` shards and waits until they take commands.
///
/// # Errors
/// When a thread, a backend or a socket cannot be created.
pub fn start(
    count: usize,
    mut setup: ShardSetup,
    sink: impl Fn() -> Box<dyn ShardSink>,
) -> io::Result<RunningShards> {
    let shared = Shared::among(count, setup.nbd_tcp.is_some());
    let group = shared.group.clone();
    let mut setups: Vec<_> = (1..count).map(|_| setup.without_sockets()).collect();
    let inherited = std::mem::take(&mut setup.inherited_sockets);
    // Only shard `LISTENER` gets the TCP listeners. Each Unix socket inherited from the previous daemon process goes to
    // the shard of its resource.
    setups.insert(LISTENER, setup);
    for socket in inherited {
        let shard = group.assign_shard(resource_of(&socket.path));
        if socket.awaited {
            // The resource is expected to come up again, and TCP clients wait for that.
            shared.nbd.note_returning(shard);
        }
        setups[shard].inherited_sockets.push(socket);
    }
    let (mut queues, mut threads) = (Vec::new(), Vec::new());
    for (nr, setup) in setups.into_iter().enumerate() {
        let surroundings = Surroundings {
            shared: Shared {
                group: group.seen_by(nr),
                ..shared.clone()
            },
            ..Surroundings::real()
        };
        let ShardThread { queue, thread } = start_in(surroundings, setup, sink(), engines())?;
        queues.push(queue);
        threads.push(thread);
    }
    group.set_queues(queues.clone());
    let handle: Arc<dyn ShardHandle> = match queues.len() {
        1 => queues.remove(0),
        _ => Arc::new(Shards {
            group,
            queues,
            rounds: Guarded::default(),
        }),
    };
    Ok(RunningShards { handle, threads })
}

/// The resource whose NBD socket has this path: the file is named after it.
fn resource_of(socket: &Path) -> ResourceId {
    ResourceId::of_name(&socket.file_stem().unwrap_or_default().to_string_lossy())
}

/// The handle for several shards.
struct Shards {
    group: ShardGroup,
    queues: Vec<Arc<ShardQueue>>,
    rounds: Guarded<Rounds>,
}

impl Shards {
    /// Number of the shard that a command goes to. A command for an unknown resource has no effect, so it goes to the
    /// listening shard.
    fn shard_for(&self, command: &ShardCommand) -> usize {
        let resource = match command {
            ShardCommand::Add(setup) => return self.group.assign_shard(setup.resource),
            ShardCommand::Remove { resource }
            | ShardCommand::Attach { resource, .. }
            | ShardCommand::Measure { resource, .. }
            | ShardCommand::LendMeta { resource, .. }
            | ShardCommand::Reconnect { resource, .. }
            | ShardCommand::Device { resource, .. }
            | ShardCommand::Volumes { resource, .. }
            | ShardCommand::Opened { resource, .. }
            | ShardCommand::Engine { resource, .. }
            | ShardCommand::Moved(Moved(MovedTo::Forwarded(resource, ..)))
            | ShardCommand::Migration { resource, .. }
            | ShardCommand::Lock { resource, .. }
            | ShardCommand::Reserve { resource, .. }
            | ShardCommand::Free { resource, .. } => *resource,
            // Access by TCP concerns the listening shard. The other commands are sent by shards to themselves, or
            // go to all.
            ShardCommand::NbdAccess(_)
            | ShardCommand::Closing
            | ShardCommand::Called { .. }
            | ShardCommand::Surveyed { .. }
            | ShardCommand::Moved(_)
            | ShardCommand::KeepListeners
            | ShardCommand::Stop => return LISTENER,
        };
        self.group.shard_of(resource).unwrap_or(LISTENER)
    }

    /// The number and command queue of each shard that has work.
    fn busy_queues(&self) -> impl Iterator<Item = (usize, &Arc<ShardQueue>)> {
        let queues = self.queues.iter().enumerate();
        queues.filter(|(nr, _)| self.group.has_work(*nr))
    }
}

impl ShardHandle for Shards {
    fn send(&self, command: ShardCommand) {
        let all = |command: fn() -> ShardCommand| {
            self.queues.iter().for_each(|queue| queue.send(command()));
        };
        match command {
            ShardCommand::KeepListeners => all(|| ShardCommand::KeepListeners),
            ShardCommand::Stop => all(|| ShardCommand::Stop),
            command => self.queues[self.shard_for(&command)].send(command),
        }
    }

    fn wake(&self) {
        self.busy_queues().for_each(|(_, queue)| queue.wake());
    }

    /// Number of rounds in which every shard with work has made a turn. A shard that hangs stops the count, however
    /// busy the others are.
    fn turns(&self) -> u64 {
        let mut rounds = self.rounds.lock();
        let turns = self.busy_queues().map(|(nr, queue)| (nr, queue.turns()));
        rounds.note(&turns.collect::<Vec<_>>())
    }
}

/// Counts the rounds of [`Shards::turns`].
#[derive(Debug, Default)]
struct Rounds {
    /// Turns of each shard at the end of the last round.
    turns: Vec<u64>,
    count: u64,
}

impl Rounds {
    /// Takes the number and the turns of each shard that has work; returns how many rounds there were.
    fn note(&mut self, turns: &[(usize, u64)]) -> u64 {
        let before = |nr| self.turns.get(nr).copied().unwrap_or(0);
        if turns.iter().all(|&(nr, turns)| turns != before(nr)) {
            self.count += 1;
            for &(nr, turns) in turns {
                self.turns.resize(self.turns.len().max(nr + 1), 0);
                self.turns[nr] = turns;
            }
        }
        self.count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One of two busy shards hangs in a system call while the other one goes on.
    #[test]
    fn a_shard_that_hangs_is_seen_beside_a_busy_one() {
        let mut rounds = Rounds::default();
        let mut note = |turns: &[(usize, u64)]| rounds.note(turns);
        assert_eq!(note(&[(0, 5), (1, 900)]), 1);
        assert_eq!(note(&[(0, 6), (1, 901)]), 2);
        for busy in 7..100 {
            assert_eq!(note(&[(0, busy), (1, 901)]), 2, "the second one hangs");
        }
        assert_eq!(note(&[(0, 100), (1, 902)]), 3, "it was only slow");
        // A shard without resources is neither checked nor woken.
        assert_eq!(note(&[(0, 101)]), 4);
        assert_eq!(note(&[(0, 102), (1, 902), (2, 1)]), 4);
        assert_eq!(note(&[(0, 102), (1, 903), (2, 1)]), 5);
    }
}
