//! Sends this side's marks at the beginning of a resync.
//!
//! A million scattered marks are 70 MiB of messages, and all marks of 64 TiB are 2 GiB. So they go in slices, each
//! followed by a ping, and the next slice leaves when that is answered. This bounds a step of the event loop on both
//! nodes, the send queue, and what a guest's write may find ahead of it on the link.
//!
//! A target accepts no writes before `BitmapEnd`. Until then the source marks guests' writes as it does without a peer.
//!
//! Invariant: when the source sends `BitmapEnd`, it has sent every mark that it has. The target requests only what it
//! was told of, so the resync would never end otherwise.

use crate::engine::replication::handshake::Sync;
use crate::engine::{Engine, Outbox};
use crate::meta::BitmapChunk;
use crate::protocol::Message;
use crate::types::{BlockIndex, BlockRange};

/// Total [`cost`] of the chunks in a slice: 2,048 scattered marks, or 512 KiB of solid ones.
const SLICE_COST: usize = 4096;

impl Engine {
    /// Begins to send this side's marks. In a full resync both sides have marked everything up to `told`, the source's
    /// size in its greeting, so only marks behind it are sent.
    pub(super) fn send_bitmap(&mut self, sync: Sync, told: BlockIndex, out: &mut Outbox) {
        let from = if sync.full { told } else { BlockIndex(0) };
        self.send_bitmap_slice(word_start(from), out);
    }

    /// Sends the next slice once the peer has taken the last one.
    pub(crate) fn pump_exchange(&mut self, out: &mut Outbox) {
        if let Some(from) = self.peer.unsent().and_then(|unsent| *unsent)
            && !self.peer.awaits_pong()
        {
            self.send_bitmap_slice(from, out);
        }
    }

    /// Sends marks that were just set, if the slices have passed them already.
    pub(crate) fn send_late_marks(&mut self, range: BlockRange, out: &mut Outbox) {
        let Some(passed) = self.peer.unsent().and_then(|unsent| *unsent) else {
            return;
        };
        let mut from = word_start(range.start());
        while from < range.end().min(passed)
            && let Some(chunk) = self.next_bitmap_chunk(from)
        {
            from = chunk.end();
            self.send_chunk(chunk, out);
        }
    }

    fn send_bitmap_slice(&mut self, from: BlockIndex, out: &mut Outbox) {
        // Allowed: a single chunk may have as many runs as a slice.
        let is_short = crate::buggify!("a bitmap is sent a chunk at a time");
        let (mut budget, mut next) = (if is_short { 1 } else { SLICE_COST }, Some(from));
        while budget > 0
            && let Some(from) = next
        {
            let chunk = self.next_bitmap_chunk(from);
            next = chunk.as_ref().map(BitmapChunk::end);
            if let Some(chunk) = chunk {
                budget = budget.saturating_sub(cost(&chunk));
                self.send_chunk(chunk, out);
            }
        }
        if let Some(unsent) = self.peer.unsent() {
            *unsent = next;
        }
        if next.is_some() {
            self.peer.ping(self.now, out);
        } else {
            self.peer.send(Message::BitmapEnd, out);
            self.on_bitmap_sent(out);
        }
    }

    fn next_bitmap_chunk(&self, from: BlockIndex) -> Option<BitmapChunk> {
        self.disk.replica()?.bitmap.next_chunk(from)
    }

    fn send_chunk(&mut self, chunk: BitmapChunk, out: &mut Outbox) {
        let (first_block, bits) = (chunk.first_block.0, chunk.bits);
        self.peer
            .send(Message::BitmapChunk { first_block, bits }, out);
    }
}

fn word_start(block: BlockIndex) -> BlockIndex {
    BlockIndex(block.0 - block.0 % 64)
}

/// What a chunk costs the link and the peer: one for the message, for each run of marks, and for each 128 bytes.
fn cost(chunk: &BitmapChunk) -> usize {
    1 + chunk.runs() + chunk.bits.len() / 128
}
