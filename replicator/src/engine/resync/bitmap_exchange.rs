//! Sends this side's marks, the bits of its dirty bitmap, to the peer at the beginning of a resync.
//!
//! A million scattered marks are 70 MiB of messages, and all marks of 64 TiB are 2 GiB. So they go in slices, each
//! followed by a ping, and the next slice leaves when that is answered. This bounds a step of the event loop on both
//! nodes, the send queue, and what a guest's write may find ahead of it on the link.
//!
//! The source and the target of the resync both send their marks, as `BitmapChunk` messages followed by one
//! `BitmapEnd`. The target accepts no guest writes before the source's `BitmapEnd`. Until then the source marks those
//! writes as it does without a peer.
//!
//! Invariant: when the source sends `BitmapEnd`, it has sent every mark that it has. The target requests only what it
//! was told of, so the resync would never end otherwise.

use crate::engine::Outbox;
use crate::engine::disk::LocalDisk;
use crate::engine::replication::PeerLink;
use crate::meta::BitmapChunk;
use crate::protocol::Message;
use crate::types::{BlockIndex, BlockRange, Instant};

/// Total [`cost`] of the chunks in a slice: 2,048 scattered marks, or 512 KiB of solid ones.
const SLICE_COST: usize = 4096;

/// Sends one slice of marks, and returns whether it was the last one.
pub(super) fn send_bitmap_slice(
    now: Instant,
    peer: &mut PeerLink,
    disk: &LocalDisk,
    from: BlockIndex,
    out: &mut Outbox,
) -> bool {
    // Only the simulator takes a `buggify!` branch. This one is legal, since a single chunk may cost as much as a
    // slice.
    let is_short = crate::buggify!("a bitmap is sent a chunk at a time");
    let (mut budget, mut next) = (if is_short { 1 } else { SLICE_COST }, Some(from));
    while budget > 0
        && let Some(from) = next
    {
        let chunk = next_chunk(disk, from);
        next = chunk.as_ref().map(BitmapChunk::end);
        if let Some(chunk) = chunk {
            budget = budget.saturating_sub(cost(&chunk));
            send_chunk(peer, chunk, out);
        }
    }
    // `unsent` is the resync's record of the block at which the next slice begins; `None` once all are sent.
    if let Some(unsent) = peer.unsent() {
        *unsent = next;
    }
    if next.is_some() {
        peer.ping(now, out);
    } else {
        peer.send(Message::BitmapEnd, out);
    }
    next.is_none()
}

/// Sends the marks that a guest's write has just set in `range`, if the slices have passed those blocks already. Does
/// nothing if no resync runs, or if `BitmapEnd` was sent.
pub(crate) fn send_late_marks(
    peer: &mut PeerLink,
    disk: &LocalDisk,
    range: BlockRange,
    out: &mut Outbox,
) {
    let Some(passed) = peer.unsent().and_then(|unsent| *unsent) else {
        return;
    };
    let mut from = word_start(range.start());
    while from < range.end().min(passed)
        && let Some(chunk) = next_chunk(disk, from)
    {
        from = chunk.end();
        send_chunk(peer, chunk, out);
    }
}

fn next_chunk(disk: &LocalDisk, from: BlockIndex) -> Option<BitmapChunk> {
    disk.replica()?.bitmap.next_chunk(from)
}

fn send_chunk(peer: &PeerLink, chunk: BitmapChunk, out: &mut Outbox) {
    let (first_block, bits) = (chunk.first_block.0, chunk.bits);
    peer.send(Message::BitmapChunk { first_block, bits }, out);
}

/// Rounds down to a 64-bit word of the bitmap, where a chunk may begin.
pub(super) fn word_start(block: BlockIndex) -> BlockIndex {
    BlockIndex(block.0 - block.0 % 64)
}

/// What a chunk costs the link and the peer: one for the message, for each run of marks, and for each 128 bytes.
fn cost(chunk: &BitmapChunk) -> usize {
    1 + chunk.runs() + chunk.bits.len() / 128
}
