//! Records the *base* of this replica's dirty bitmap in the superblock: the peer's replica to which its marks (dirty
//! bits) are relative. A later handshake copies only marked blocks if each replica names the other as its base, and
//! everything otherwise.
//!
//! A full resync marks every block. For a volume of 10 TiB that is 330 MiB of bitmap pages on either side, too much to
//! write at once on an event loop that also serves other resources. So the base is cleared first, which takes one page
//! and means the same as a mark on every block. The bitmap pages follow in the background, and then the base is
//! recorded. After a crash before that, the resync starts over.
//!
//! Invariant: the superblock names a base only when every block that differs from it is marked on one of the two disks,
//! or is in an activity log.

use crate::engine::Outbox;
use crate::engine::disk::LocalDisk;
use crate::engine::disk::ops::MetaThen;
use crate::engine::replication::PeerLink;
use crate::types::Instant;

/// On the source of a resync: records that the marks are relative to the connected peer's replica. If the resync is
/// `full`, the base is cleared instead, and [`name_base`] records it later.
pub(super) fn record_base(
    now: Instant,
    peer: &mut PeerLink,
    disk: &mut LocalDisk,
    full: bool,
    out: &mut Outbox,
) {
    let base = peer.replica();
    if !full {
        disk.begin_writeback(now, out);
    }
    disk.record(
        now,
        |superblock| {
            superblock.bitmap_base = base.filter(|_| !full);
            // The marks are no longer relative to a disk of zeroes, and they or the cleared base now stand for any full
            // resync that was pending. A full resync also ends an operator's `--assume-clean`.
            superblock.zero_proven = false;
            superblock.full_sync_needed = false;
            superblock.assumed_equal &= !full;
        },
        MetaThen::Nothing,
        out,
    );
    if full {
        begin_full_bitmap(now, peer, disk, out);
    }
}

/// Starts to write the bitmap of a full resync in the background, and notes in the session (the connection to the peer)
/// that the base is due afterwards. Every block is marked, and the superblock names no base.
pub(super) fn begin_full_bitmap(
    now: Instant,
    peer: &mut PeerLink,
    disk: &mut LocalDisk,
    out: &mut Outbox,
) {
    if peer.session().is_some() {
        peer.await_base();
        disk.begin_writeback(now, out);
    }
}

/// Records the base of a full resync, if that is still due. The caller must make sure that no mark is only in memory:
/// either all bitmap pages are written, or the resync is over.
pub(crate) fn name_base(now: Instant, peer: &mut PeerLink, disk: &mut LocalDisk, out: &mut Outbox) {
    if !peer.take_due_base() {
        return;
    }
    let base = peer.replica();
    let change = |superblock: &mut crate::meta::Superblock| superblock.bitmap_base = base;
    disk.record(now, change, MetaThen::Nothing, out);
}
