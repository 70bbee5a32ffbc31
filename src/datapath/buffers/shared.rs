//! Shares the memory for guests and links among the shards, so that its limits are those of the whole daemon.
//!
//! Each shard counts its own use, and reports it to the others after each client it serves. Up to its share it need
//! not ask, since the others leave it that much; beyond it, the use of all shards counts. So the limit holds,
//! except for what is granted at the very same moment, and for the share of a shard whose first client comes when
//! the others use everything.
//!
//! Memory that is freed on one shard wakes no other: a shard with waiting clients soon asks again. A single shard
//! needs none of this.
//!
//! A shard is one event loop thread of the data path. Links are the replication connections to the peer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use core::time::Duration;

use replicator::io::BufferPool;
use replicator::types::Instant;

use super::{ASK_EVERY, GUEST_BYTES_MAX};
use crate::reactor::{Count, Counted};

/// All shares together are a fourth of the memory, so a single busy shard can have most of it.
const SHARES_DIVISOR: usize = 4;
/// Most bytes received from the peer that are still in use; beyond that, receiving waits until some are freed. The
/// peer's flow control keeps it far below half of this, so the limit only stops a peer that ignores that. The other
/// half may be held by guests that read from the peer's disk and do not take their replies.
const RECEIVED_BYTES_MAX: usize = 2 * GUEST_BYTES_MAX;
/// Memory counts as short for this long after a client last waited for it. An idle shard makes a turn only every
/// other second, when the controller thread checks whether it hangs.
const SHORT_FOR: Duration = Duration::from_secs(4);

/// The use of memory by all shards.
pub(crate) struct SharedMemory {
    /// The clients of all frontends.
    clients: Count,
    taken: Vec<ShardUse>,
    /// When a client last waited for memory, as an [`Instant`]; 0: never.
    short_at: AtomicU64,
    /// Like `short_at`, but only for a client that reads its replies, and so is not to blame for the shortage.
    starved_at: AtomicU64,
}

/// Bytes in use on one shard. On cache lines of its own, so that reporting them costs the other shards nothing.
#[derive(Default)]
#[repr(align(128))]
struct ShardUse {
    by_guests: AtomicUsize,
    awaited: AtomicUsize,
    /// Payloads of writes held by `suspend-io`.
    suspended: AtomicUsize,
    links: BufferPool,
}

/// Memory in use for guests, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct InUse {
    pub(super) taken: usize,
    /// Part of `taken` for payloads that have arrived only in part.
    pub(super) awaited: usize,
}

impl SharedMemory {
    pub(crate) fn of(shards: usize) -> Self {
        Self {
            taken: (0..shards).map(|_| ShardUse::default()).collect(),
            clients: Count::default(),
            short_at: AtomicU64::new(0),
            starved_at: AtomicU64::new(0),
        }
    }

    pub(super) fn has_one_shard(&self) -> bool {
        self.taken.len() <= 1
    }

    pub(super) fn one_more_client(&self) -> Counted {
        self.clients.one_more()
    }

    pub(super) fn client_count(&self) -> usize {
        self.clients.get()
    }

    /// Bytes that a shard can have whatever the others use.
    fn share(&self) -> usize {
        GUEST_BYTES_MAX / SHARES_DIVISOR / self.taken.len().max(1)
    }

    /// Publishes a shard's use of memory to the others.
    pub(super) fn tell(&self, shard: usize, own: InUse) {
        if let Some(taken) = self.taken.get(shard) {
            taken.by_guests.store(own.taken, Ordering::Relaxed);
            taken.awaited.store(own.awaited, Ordering::Relaxed);
        }
    }

    /// Memory in use, as it counts for a shard that has `own` and wants `more` bytes: within its share only its
    /// own, beyond that the use of all.
    pub(super) fn in_use(&self, shard: usize, own: InUse, more: usize) -> InUse {
        if self.has_one_shard() || own.taken + more <= self.share() {
            return own;
        }
        let others = self.taken.iter().enumerate().filter(|(nr, _)| *nr != shard);
        // Another shard counts with at least its share, which it may take without asking.
        let reserved_for = |taken| match taken {
            // Each client holds at least one buffer. So a shard that uses nothing has no clients, and needs no share.
            0 => 0,
            _ => self.share().max(taken),
        };
        others.fold(own, |all, (_, it)| InUse {
            taken: all.taken + reserved_for(it.by_guests.load(Ordering::Relaxed)),
            awaited: all.awaited + it.awaited.load(Ordering::Relaxed),
        })
    }

    /// Reports `own`, the bytes that held writes take on a shard; returns those on all shards.
    pub(super) fn tell_suspended(&self, shard: usize, own: usize) -> usize {
        if let Some(taken) = self.taken.get(shard) {
            taken.suspended.store(own, Ordering::Relaxed);
        }
        let all = self.taken.iter();
        all.map(|it| it.suspended.load(Ordering::Relaxed)).sum()
    }

    /// Whether that shard has reported any held writes.
    pub(super) fn has_suspended(&self, shard: usize) -> bool {
        let taken = self.taken.get(shard);
        taken.is_some_and(|it| it.suspended.load(Ordering::Relaxed) > 0)
    }

    /// A shard's pool for what it receives from the peer.
    fn links(&self, shard: usize) -> BufferPool {
        let taken = self.taken.get(shard);
        taken.map_or_else(BufferPool::new, |it| it.links.clone())
    }

    /// Whether a shard whose links use `own` bytes must not receive more from the peer. Each shard can always have
    /// its part of the limit.
    fn links_are_full(&self, own: usize) -> bool {
        let all = || self.taken.iter().map(|it| it.links.out_bytes());
        let part = RECEIVED_BYTES_MAX / self.taken.len().max(1);
        own > part && all().sum::<usize>() > RECEIVED_BYTES_MAX
    }

    pub(super) fn note_short(&self, now: Instant) {
        self.short_at.store(now.0, Ordering::Relaxed);
    }

    /// Whether any client has waited for memory within [`SHORT_FOR`].
    pub(super) fn is_short(&self, now: Instant) -> bool {
        let at = Instant(self.short_at.load(Ordering::Relaxed));
        at > Instant::ZERO && now < at.plus(SHORT_FOR)
    }

    pub(super) fn note_starved(&self, now: Instant) {
        self.starved_at.store(now.0, Ordering::Relaxed);
    }

    /// Whether a client that reads its replies has waited within the last few retry intervals.
    pub(super) fn is_starved(&self, now: Instant) -> bool {
        let at = Instant(self.starved_at.load(Ordering::Relaxed));
        at > Instant::ZERO && now < at.plus(ASK_EVERY * 4)
    }
}

/// A shard's buffers for what the peer sends. Separate from those of guests, so that no guest can keep the
/// acknowledgements for all others from being received.
pub(crate) struct LinkBuffers {
    pool: BufferPool,
    shared: Arc<SharedMemory>,
}

impl LinkBuffers {
    /// Those of shard `nr`.
    pub(crate) fn new(shared: Arc<SharedMemory>, nr: usize) -> Self {
        let pool = shared.links(nr);
        Self { pool, shared }
    }

    pub(crate) fn pool(&self) -> &BufferPool {
        &self.pool
    }

    /// Whether receiving from the peer has to wait for free memory.
    pub(crate) fn are_full(&self) -> bool {
        self.shared.links_are_full(self.pool.out_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn having(taken: usize) -> InUse {
        InUse { taken, awaited: 0 }
    }

    /// One shard's guests take all they can get. Those of the others still have their share, and all together stay
    /// within the limit.
    #[test]
    fn a_busy_shard_leaves_the_others_their_share() {
        for shards in [2, 8] {
            let memory = SharedMemory::of(shards);
            // Each has a client that does nothing.
            (1..shards).for_each(|nr| memory.tell(nr, having(4096)));
            let mut own = having(0);
            let fits = |memory: &SharedMemory, nr, own: InUse| {
                memory.in_use(nr, own, MIB).taken + MIB <= GUEST_BYTES_MAX
            };
            while fits(&memory, 0, own) {
                own.taken += MIB;
                memory.tell(0, own);
            }
            assert!(own.taken >= GUEST_BYTES_MAX * 3 / 4, "most of it");
            let mut all = own.taken;
            for nr in 1..shards {
                let mut own = having(0);
                while fits(&memory, nr, own) {
                    own.taken += MIB;
                    memory.tell(nr, own);
                }
                assert_eq!(own.taken, memory.share());
                all += own.taken;
            }
            assert!(all <= GUEST_BYTES_MAX, "{all}");
        }
    }

    #[test]
    fn a_shard_whose_clients_are_the_only_ones_has_all_of_it() {
        let memory = SharedMemory::of(8);
        let own = having(GUEST_BYTES_MAX - MIB);
        assert_eq!(memory.in_use(0, own, MIB), own);
    }

    #[test]
    fn a_shard_alone_counts_only_itself() {
        let memory = SharedMemory::of(1);
        let own = having(GUEST_BYTES_MAX);
        assert_eq!(memory.in_use(0, own, MIB), own);
        let links = memory.links(0);
        let received = links.take(RECEIVED_BYTES_MAX);
        assert!(!memory.links_are_full(links.out_bytes()));
        let more = links.take(1);
        assert!(memory.links_are_full(links.out_bytes()));
        drop((received, more));
    }
}
