//! The replication engine's limits and timeouts. Every queue has a limit, so that memory use and guests' waits are
//! bounded (promise 10 in docs/dev/rules.md). A block has 4 KiB.
//!
//! The *gate* is the check, at admission and before each reply, that this node may serve. A *part* is a block-aligned
//! slice of a guest's write that is locked and replicated on its own. A *flush round* flushes the local disk and, by a
//! barrier, the peer's. An *epoch* is the writes between two barriers; they are *retired* once both disks have flushed
//! them. A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. A
//! *mark* is a dirty bit in the bitmap.
//!
//! The *map* is the integrity map, which has a checksum of each block. To *equalise* is to resync a peer that is still
//! listed as in sync, as after a crash, while guests wait.

use core::time::Duration;

use super::Engine;
use crate::types::AheadTerms;

impl Engine {
    /// Most parts of guests' writes in progress; more wait at the gate. This bounds the memory for payloads if the peer
    /// is slow: 1,024 parts of at most 1 MiB, and NBD's own limit is far lower.
    pub const WRITES_MAX: usize = 1024;

    /// Bytes acknowledged to guests before the peer has them on its disk (protocols A and B); more wait at the gate.
    /// This limits what the loss of a Primary may cost, and what a slow link may hold in memory.
    pub const AHEAD_BYTES_MAX: u64 = AheadTerms::BYTES_MAX;

    /// Payloads of acknowledged writes that a peer may lack while it catches up. Beyond this guests go at its pace;
    /// otherwise one slow disk would take the memory of all guests of the host. Zeroes have no payload, and
    /// [`Self::ZERO_BLOCKS_MAX`] limits them.
    pub const TRAILING_BYTES_MAX: u64 = 32 << 20;

    /// Guest reads in progress; more wait at the gate, like writes.
    pub const READS_MAX: usize = 1024;

    /// If a peer answers pings, but no outstanding write, flush or read, for this long, its disk counts as hung and the
    /// connection is closed. A healthy disk writes back its whole cache in less.
    pub const PEER_STALLED_AFTER: Duration = Duration::from_secs(20);

    /// How many disk timeouts a flush may take, or an operation that others overtake on the same disk.
    pub const SLOW_DISK_TIMEOUTS: u32 = 4;

    /// A trim that makes progress, and the operations that wait behind it, may take this many times as long as a flush
    /// before the disk counts as hung.
    pub(crate) const TRIM_TIMEOUTS: u32 = 10;

    /// If this disk answers nothing for the disk timeout divided by this, it is in doubt, and the peer is not removed
    /// from the view any more: it may have to serve. A flush that alone lasts raises no doubt before the whole timeout.
    pub(crate) const DISK_DOUBT_PARTS: u32 = 5;

    /// After a SIGSTOP the answers to finished operations may still be unread: overdue ones get this much longer
    /// before they count as hung.
    pub(crate) const LATE_GRACE: Duration = Duration::from_millis(100);

    /// The number of unretired writes that counts as one *batch*, the unit in which unflushed data are limited. A flush
    /// round begins once the unretired writes fill a batch and span at least a second.
    pub const UNRETIRED_MAX: usize = 4096;

    /// The number of unretired blocks that also counts as one batch: 128 MiB, about a second of what a slow disk
    /// writes.
    pub(crate) const UNRETIRED_BLOCKS_MAX: u64 = 1 << 15;

    /// Number of unretired batches at which new writes wait. This bounds the blocks to resync after a lost connection
    /// to less than 2 GiB, and the list of the writes to 1 MiB, with room for those that are admitted already.
    pub const UNRETIRED_BATCHES_MAX: u16 = 15;

    /// How long guests wait for a peer that is made equal after a crash, about as long as a takeover takes. Then it
    /// leaves the view, and gets the rest while guests go on.
    pub const EQUALISE_TIME: Duration = Duration::from_secs(3);

    /// Idle time after which a flush round retires the last writes. Otherwise their extents would stay in the activity
    /// log for ever, and could use up its slots (F19 in docs/dev/rules.md).
    pub(crate) const IDLE_ROUND_AFTER: Duration = Duration::from_secs(1);

    /// Guests must be idle for this long before a long activity log is emptied. It is longer than the pauses between a
    /// guest's writebacks.
    pub(crate) const LOG_WARM_FOR: Duration = Duration::from_secs(60);

    /// Most requests from the peer in progress. A correct peer has at most `WRITES_MAX` writes and as many reads.
    pub const PEER_WORK_MAX: usize = 2 * Self::WRITES_MAX + 64;

    /// Most barriers from the peer that are not acknowledged. A correct peer has only one under way at a time.
    pub(crate) const PEER_EPOCHS_MAX: usize = 16;

    /// Most messages from the peer that are queued while this node waits for a superblock write: a window of writes,
    /// and some control messages.
    pub const DEFERRED_MAX: usize = 2 * Self::WRITES_MAX + 64;

    /// Blocks in one resync request: 512 KiB, large enough for any disk, small enough that guest
    /// writes do not wait long behind its lock.
    pub const RESYNC_REQUEST_BLOCKS: u64 = 128;

    /// A target requests blocks that the source could not read again after this time: short enough that a passing
    /// fault does not show, long enough not to hammer a bad sector.
    pub(crate) const RESYNC_RETRY_AFTER: Duration = Duration::from_secs(1);

    /// Resync requests a target keeps under way: 8 MiB in flight.
    pub const RESYNC_WINDOW: usize = 16;

    /// Resync requests that a source serves at once; a target that sends more is broken.
    pub const RESYNC_REQUESTS_MAX: usize = 64;

    /// A source writes the cleared marks of a resync to disk after this many blocks, 1 GiB, or after
    /// [`Self::SETTLE_EVERY`]. The target does so with the next round only, so an interruption costs the copying of
    /// two such steps.
    pub(crate) const SETTLE_EVERY_BLOCKS: u64 = 1 << 18;

    /// Time after which a resync writes its cleared marks to disk; see [`Self::SETTLE_EVERY_BLOCKS`].
    pub(crate) const SETTLE_EVERY: Duration = Duration::from_secs(5);

    /// Pages in one metadata request: 1 MiB.
    pub(crate) const META_PAGES_MAX: usize = 256;

    /// Pages of the map in memory: 32 MiB, for 31.5 GiB of volume. Beyond them there are only those that operations
    /// under way use.
    pub const MAP_PAGES_MAX: usize = 8192;

    /// The checksums of a page of the integrity map are written back when it has not changed for between one and two
    /// such periods. The next write to one of its blocks then waits for a metadata write.
    pub(crate) const MAP_REST: Duration = Duration::from_secs(5);

    /// Blocks of zeroes under way: 32 MiB. A disk may have to write them out, and a FLUSH and a takeover wait for that
    /// (R13). This is half of `AHEAD_BYTES_MAX`: a peer whose disk is slow with them holds up no other writes.
    pub(crate) const ZERO_BLOCKS_MAX: u64 = 1 << 13;

    /// Blocks that are zeroed in one request when a volume grows; one request is under way at a time. Long enough for
    /// rotating disks, short enough that guests do not wait long behind it.
    pub(crate) const GROW_PIECE_BLOCKS: u64 = 4096;

    /// While guests write, a resync requests nothing more with this many blocks under way: 1.5 MiB, one full request each
    /// to be read, sent and written.
    pub(crate) const RESYNC_BLOCKS_BESIDE_GUESTS: u64 = 3 * Self::RESYNC_REQUEST_BLOCKS;

    /// For how long after a write guests count as busy. Guests with longer pauses lose hardly any throughput to a
    /// resync.
    pub(crate) const GUESTS_BUSY_FOR: Duration = Duration::from_millis(20);

    /// How often the resync throttle evaluates guests' latencies: long enough for a new rate to take effect, but much
    /// shorter than what a person would call slow.
    pub(crate) const THROTTLE_WINDOW: Duration = Duration::from_millis(250);

    /// Blocks that an online verify compares in one request: 512 KiB, read in one piece, and digested in less time than
    /// a guest notices.
    pub(crate) const VERIFY_BLOCKS_MAX: u64 = 128;

    /// Number of ranges with differences that a report lists; further differences are only counted.
    pub const VERIFY_RANGES_MAX: usize = 16;

    /// Ranges read for digests at a time; a Primary that requests more is broken. It requests at most half as many,
    /// including those of stopped verifies.
    pub const DIGESTS_MAX: usize = 64;
}
