//! Shares the memory for guests and links among the shards, so that its limits are those of the whole daemon.
//!
//! Each shard counts its own use, and reports it to the others after each client it serves. Up to its share it need
//! not ask, since the others leave it that much; beyond it, the use of all shards counts. So the limit holds,
//! except for what is granted at the very same moment, and for the share of a shard whose first client comes when
//! the others use everything.
//!
//! Memory that is freed on one shard wakes no other: a shard with waiting clients soon asks again. A single shard
//! needs none of this.

use core::time::Duration;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use replicator::io::BufferPool;
use replicator::types::Instant;

use super::guest_buffers::GUEST_BYTES_MAX;
use super::token::Owner;
use super::{Shard, Timer};

/// All shares together are a fourth of the memory, so a single busy shard can have most of it.
const SHARES_DIVISOR: usize = 4;
/// How often a shard checks whether others have freed memory that its clients wait for.
const ASK_EVERY: Duration = Duration::from_millis(50);
/// Most bytes received from the peer that are still in use; beyond that, nothing more is received until some are
/// freed. The peer's windows are far below half of this, so it only stops a peer that ignores them. The other half
/// may be held by guests that read from the peer's disk and do not take their answers.
const RECEIVED_BYTES_MAX: usize = 2 * GUEST_BYTES_MAX;
/// Memory counts as short for this long after a client last waited for it. An idle shard makes a turn only every
/// other second, when the controller thread checks whether it hangs.
const SHORT_FOR: Duration = Duration::from_secs(4);

/// How often a client that was never answered goes before those that were.
pub(super) const NEWCOMER_EVERY: Duration = Duration::from_secs(1);

/// The use of memory by all shards.
#[derive(Default)]
pub(super) struct Memory {
    taken: Vec<Taken>,
    /// When a client last waited for memory, as an [`Instant`]; 0: never.
    short_at: AtomicU64,
    /// The same for a client that took its answers.
    starved_at: AtomicU64,
}

/// Bytes in use on one shard. On cache lines of its own, so that reporting them costs the other shards nothing.
#[derive(Default)]
#[repr(align(128))]
struct Taken {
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

impl Memory {
    pub(super) fn of(shards: usize) -> Self {
        Self {
            taken: (0..shards).map(|_| Taken::default()).collect(),
            short_at: AtomicU64::new(0),
            starved_at: AtomicU64::new(0),
        }
    }

    /// Bytes that a shard can have whatever the others use.
    fn share(&self) -> usize {
        GUEST_BYTES_MAX / SHARES_DIVISOR / self.taken.len().max(1)
    }

    pub(super) fn tell(&self, shard: usize, own: InUse) {
        if let Some(taken) = self.taken.get(shard) {
            taken.by_guests.store(own.taken, Ordering::Relaxed);
            taken.awaited.store(own.awaited, Ordering::Relaxed);
        }
    }

    /// Memory in use, as it counts for a shard that has `own` and wants `more` bytes: within its share only its
    /// own, beyond that the use of all.
    pub(super) fn in_use(&self, shard: usize, own: InUse, more: usize) -> InUse {
        if self.taken.len() <= 1 || own.taken + more <= self.share() {
            return own;
        }
        let others = self.taken.iter().enumerate().filter(|(nr, _)| *nr != shard);
        let kept_for = |taken| match taken {
            // Each client has at least a buffer, so this shard has no clients.
            0 => 0,
            _ => self.share().max(taken),
        };
        others.fold(own, |all, (_, it)| InUse {
            taken: all.taken + kept_for(it.by_guests.load(Ordering::Relaxed)),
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
    fn has_suspended(&self, shard: usize) -> bool {
        let taken = self.taken.get(shard);
        taken.is_some_and(|it| it.suspended.load(Ordering::Relaxed) > 0)
    }

    /// A shard's pool for what it receives from the peer.
    pub(super) fn links(&self, shard: usize) -> BufferPool {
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

    fn note_short(&self, now: Instant) {
        self.short_at.store(now.0, Ordering::Relaxed);
    }

    fn is_short(&self, now: Instant) -> bool {
        let at = Instant(self.short_at.load(Ordering::Relaxed));
        at > Instant::ZERO && now < at.plus(SHORT_FOR)
    }
}

impl Shard {
    /// Whether receiving from the peer has to wait for free memory.
    pub(super) fn links_are_full(&self) -> bool {
        let own = self.link_pool.out_bytes();
        self.group.memory().links_are_full(own)
    }

    /// Whether there is still no memory for what a client waits for.
    pub(super) fn waits_for_memory(&self, owner: Owner) -> bool {
        let Owner::ClientRecv(key) = owner else {
            return false;
        };
        let client = self.clients.get(key);
        client.is_some_and(|client| !self.guest_buffers.might_serve(client))
    }

    /// Sorts connections that wait for memory. Clients that were answered before come first: otherwise a guest would
    /// wait until each of the clients that stop in their first write had its turn. But one of the others may go before
    /// them from time to time, since busy guests may use all the memory for hours.
    pub(super) fn put_in_order(&self, waiting: &mut [Owner]) {
        let newcomer_first = self.now >= self.newcomer_next;
        put_in_order(waiting, newcomer_first, |it| self.is_yet_unanswered(*it));
    }

    /// Whether this is a client that no request was answered for yet.
    fn is_yet_unanswered(&self, owner: Owner) -> bool {
        let Owner::ClientRecv(key) = owner else {
            return false;
        };
        self.clients.get(key).is_some_and(|it| !it.had_answer)
    }

    /// Whether a client of another shard waits for memory, or did so lately.
    pub(super) fn is_memory_short_elsewhere(&self) -> bool {
        !self.group.is_alone() && self.group.memory().is_short(self.now)
    }

    /// Whether a client that takes its answers waits for memory, on any shard. Others only wait behind their own.
    pub(super) fn is_anybody_starved(&self) -> bool {
        let at = Instant(self.group.memory().starved_at.load(Ordering::Relaxed));
        self.is_starved_here() || at > Instant::ZERO && self.now < at.plus(ASK_EVERY * 4)
    }

    fn is_starved_here(&self) -> bool {
        self.starved.iter().any(|owner| match owner {
            Owner::ClientRecv(key) => self.clients.get(*key).is_some_and(|client| {
                client.takes_answers(self.now) && !self.guest_buffers.might_serve(client)
            }),
            _ => false,
        })
    }

    /// Called once a turn: reports to the others how much memory guests use here, and makes sure that waiting
    /// clients are checked again.
    pub(super) fn share_memory(&mut self) {
        if self.group.is_alone() {
            return;
        }
        self.guest_buffers.tell();
        if self.group.memory().has_suspended(self.group.nr) {
            // These writes may have been released, but the other shards still count them.
            self.group.tell_suspended(self.suspended_bytes());
        }
        let guests_wait = self.starved.iter().any(|it| self.waits_for_memory(*it));
        if guests_wait {
            let memory = self.group.memory();
            memory.note_short(self.now);
            if self.is_starved_here() {
                memory.starved_at.store(self.now.0, Ordering::Relaxed);
            }
        } else if self.is_memory_short_elsewhere() {
            self.watch_payloads();
        }
        if !self.starved.is_empty() && !self.asks_for_memory {
            self.asks_for_memory = true;
            let next = self.now.plus(ASK_EVERY);
            self.timers.insert((next, Timer::Memory));
        }
    }
}

/// Puts those that are new last, each group in its old order. `newcomer_first`: the first new one goes before all
/// others.
fn put_in_order<T>(waiting: &mut [T], newcomer_first: bool, is_new: impl Fn(&T) -> bool) {
    waiting.sort_by_key(&is_new);
    let newcomer = waiting.partition_point(|it| !is_new(it));
    if newcomer_first && newcomer < waiting.len() {
        waiting[..=newcomer].rotate_right(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Story: after a failover hundreds of guests repeat their writes and keep the disks busy. One of them is not
    /// answered yet, and must not wait until all the others have nothing to write.
    #[test]
    fn who_was_answered_goes_first_but_not_always() {
        let sorted = |newcomer_first| {
            let mut waiting = ["new 1", "old 1", "new 2", "old 2"];
            put_in_order(&mut waiting, newcomer_first, |it| it.starts_with("new"));
            waiting
        };
        assert_eq!(sorted(false), ["old 1", "old 2", "new 1", "new 2"]);
        assert_eq!(sorted(true), ["new 1", "old 1", "old 2", "new 2"]);
        let mut old = ["old"];
        put_in_order(&mut old, true, |_| false);
        assert_eq!(old, ["old"]);
    }

    fn having(taken: usize) -> InUse {
        InUse { taken, awaited: 0 }
    }

    /// One shard's guests take all they can get. Those of the others still have their share, and all together stay
    /// within the limit.
    #[test]
    fn a_busy_shard_leaves_the_others_their_share() {
        for shards in [2, 8] {
            let memory = Memory::of(shards);
            // Each has a client that does nothing.
            (1..shards).for_each(|nr| memory.tell(nr, having(4096)));
            let mut own = having(0);
            let fits = |memory: &Memory, nr, own: InUse| {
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
        let memory = Memory::of(8);
        let own = having(GUEST_BYTES_MAX - MIB);
        assert_eq!(memory.in_use(0, own, MIB), own);
    }

    #[test]
    fn a_shard_alone_counts_only_itself() {
        let memory = Memory::of(1);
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
