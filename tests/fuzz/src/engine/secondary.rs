//! What a Secondary may write to its disk.
//!
//! It cannot know whether a Primary's data are right. But it writes only what it was sent, at the place that was named,
//! and only for a peer that has greeted it in this session as the Primary of its view or a newer one, with its history.
//! In which order it writes is not checked here: the simulator does that.

// SPDX-License-Identifier: MIT OR Apache-2.0

use replicator::meta::PAGE_LEN;
use replicator::protocol::{DataKind, Hello, Message, ResyncReply};
use replicator::types::{BlockRange, NodeId, Payload, VolumeId};

use super::{LINEAGE, VIEW};

/// What peers that may write have sent.
#[derive(Default)]
pub(super) struct Sent {
    /// The peer of this session may write.
    may_write: bool,
    /// A peer could write before. It may have begun a resync, and half a copy has no history of its own.
    could_write: bool,
    /// `None`: zeroes.
    blocks: Vec<(BlockRange, Option<Payload>)>,
}

impl Sent {
    pub(super) fn begin_session(&mut self) {
        self.may_write = false;
    }

    pub(super) fn note(&mut self, message: &Message) {
        let blocks = match message {
            Message::Hello(hello) => {
                self.may_write |= self.is_of_primary(hello);
                self.could_write |= self.may_write;
                return;
            }
            Message::Data { range, kind, .. } => match kind {
                DataKind::Write(payload) => (*range, Some(payload.clone())),
                DataKind::Zeroes { .. } => (*range, None),
            },
            Message::ResyncData { range, reply, .. } => match reply {
                ResyncReply::Data(payload) => (*range, Some(payload.clone())),
                ResyncReply::Zeroes => (*range, None),
                ResyncReply::Same | ResyncReply::Unreadable => return,
            },
            _ => return,
        };
        if self.may_write {
            self.blocks.push(blocks);
        }
    }

    fn is_of_primary(&self, hello: &Hello) -> bool {
        // A Primary whose own replica does not count names no history.
        let counts = hello.in_sync.contains(NodeId::B);
        let claim = hello.replica.as_ref().filter(|_| counts);
        let has_our_history = claim.is_none_or(|it| it.data_generation == Some(LINEAGE));
        let is_primary = hello.node == NodeId::B && hello.active >= Some(VIEW);
        is_primary && hello.volume == VolumeId(0) && (has_our_history || self.could_write)
    }

    /// Checks a write of the disk; `None`: of zeroes.
    pub(super) fn assert_has(&self, range: BlockRange, payload: Option<&Payload>) {
        for block in range.iter() {
            let written = block_of(range, payload, block.0);
            assert!(written.is_some(), "the payload ends before {block:?}");
            let mut sent = self.blocks.iter();
            assert!(
                sent.any(|(range, payload)| block_of(*range, payload.as_ref(), block.0) == written),
                "the Secondary writes to {block:?} what no Primary has sent for it"
            );
        }
    }
}

/// What this write puts into block `nr`, if anything.
fn block_of(range: BlockRange, payload: Option<&Payload>, nr: u64) -> Option<&[u8]> {
    let at = nr
        .checked_sub(range.start().0)
        .filter(|_| nr < range.end().0)?;
    match payload {
        Some(bytes) => bytes.chunks(PAGE_LEN).nth(usize::try_from(at).ok()?),
        None => Some(&[0; PAGE_LEN]),
    }
}
