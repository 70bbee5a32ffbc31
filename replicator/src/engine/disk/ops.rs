//! The operations that the engine asks the executor for, and the purpose of each.

use super::attach::MetaThen;
use super::stall::Devices;
use crate::engine::{Action, DiskCommand, Engine, MetaPage, MetaRequest, Outbox};
use crate::protocol::Message;
use crate::types::slab::Key;
use crate::types::{OpId, WriteEpoch};

/// The purpose of a disk operation. Its completion is routed by this, never by its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskOp {
    /// The local leg of a guest write.
    Write(Key),
    /// The flush that makes a guest's FUA write durable.
    WriteFlush(Key),
    /// The read of the first (`edge` 0) or last (1) block of a partial guest write.
    Edge { write: Key, edge: usize },
    /// A guest read.
    Read(Key),
    /// A guest's flush that waits for this disk alone.
    GuestFlush(Key),
    /// The local flush of a flush round.
    RoundFlush(WriteEpoch),
    /// A replicated write.
    PeerWrite(Key),
    /// The flush that makes a replicated FUA write durable.
    PeerWriteFlush(Key),
    /// The Secondary's flush for a barrier.
    PeerFlush,
    /// A read for the Primary, whose own disk could not do it.
    PeerRead(Key),
    /// A read at the source of a resync.
    SourceRead(Key),
    /// A read at the target of a resync, to compute digests.
    TargetDigest(Key),
    /// A write at the target of a resync.
    TargetWrite(Key),
    /// A read from the peer, to copy the blocks to this Primary's own disk. It is never an operation of this disk.
    OwnRead(Key),
    /// A write of blocks that are copied to this Primary's own disk.
    OwnWrite(Key),
    /// A read at the Primary for an online verify.
    VerifyRead(Key),
    /// A read at the Secondary for an online verify.
    DigestRead(Key),
    /// Zeroing of new blocks of a larger volume, with the number of the growth run.
    GrowZeroes(u64),
    /// The flush after the new blocks were zeroed, with the number of the growth run.
    GrowFlush(u64),
    /// The flush before checksums are written to the integrity map.
    MapFlush,
    /// The flush before the device is closed.
    DetachFlush,
    /// Given up: nothing waits for the result, but the operation counts until the disk reports its end (R14).
    Late,
}

impl DiskOp {
    /// Whether this is a read of an online verify. It changes nothing, and no guest, resync or takeover waits for
    /// it, so a sector that takes very long to read does not delay any of them.
    pub(crate) fn only_compares(self) -> bool {
        matches!(self, Self::VerifyRead(_) | Self::DigestRead(_))
    }

    /// Whether this is a step of a resync.
    pub(crate) fn resyncs(self) -> bool {
        matches!(
            self,
            Self::SourceRead(_) | Self::TargetDigest(_) | Self::TargetWrite(_) | Self::OwnWrite(_)
        )
    }

    /// Whether the disk's shared flush does this operation (`shared_flush.rs`).
    pub(super) fn flushes(self) -> bool {
        matches!(
            self,
            Self::WriteFlush(_)
                | Self::GuestFlush(_)
                | Self::RoundFlush(_)
                | Self::PeerWriteFlush(_)
                | Self::PeerFlush
                | Self::GrowFlush(_)
                | Self::MapFlush
                | Self::DetachFlush
        )
    }
}

/// An operation in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    /// An operation on the data devices in places `on`. `era`: value of `Engine::era` when it began.
    Disk {
        what: DiskOp,
        era: u64,
        on: Devices,
    },
    /// An operation on the metadata area. `failures`: value of `Engine::meta_failures` when it was requested.
    Meta {
        then: MetaThen,
        era: u64,
        failures: u64,
        superblock: bool,
    },
    Mark,
}

impl Engine {
    pub(crate) fn disk(&mut self, what: DiskOp, command: DiskCommand, out: &mut Outbox) {
        let era = self.era;
        let on = self.devices_of(&command);
        let key = self.ops.insert(Op::Disk { what, era, on });
        self.disk_ops += 1;
        if matches!(command, DiskCommand::Flush) {
            return self.flush_disk(key, out);
        }
        self.comparing_ops += usize::from(what.only_compares());
        if let Some(command) = self.admit_to_map(key, command, out) {
            self.submit(key, (what, on), command, out);
        }
    }

    /// Gives a read or write to the disk, whose time for it begins now.
    pub(super) fn submit(
        &mut self,
        key: Key,
        (what, on): (DiskOp, Devices),
        command: DiskCommand,
        out: &mut Outbox,
    ) {
        if !what.only_compares() {
            self.watch_disk_op(key, &command, on);
        }
        let op = OpId(key.to_u64());
        out.push(Action::Disk { op, command });
    }

    /// Number of operations under way, without the reads of an online verify: those change nothing, and only the
    /// verify waits for them.
    pub(crate) fn ops_that_count(&self) -> usize {
        self.disk_ops - self.comparing_ops + self.meta_ops
    }

    /// An operation begun in `era` has ended. Not called for reads of an online verify.
    pub(crate) fn note_op_ended(&mut self, era: u64) {
        if era < self.era {
            self.old_ops -= 1;
        }
    }

    /// Writes pages durably, in requests of at most [`Self::META_PAGES_MAX`] pages. `then` happens after the last one.
    pub(crate) fn meta_write(&mut self, pages: Vec<MetaPage>, then: MetaThen, out: &mut Outbox) {
        let mut rest = pages;
        while rest.len() > Self::META_PAGES_MAX {
            let tail = rest.split_off(Self::META_PAGES_MAX);
            self.meta(MetaRequest::Write(rest), MetaThen::Nothing, out);
            rest = tail;
        }
        self.meta(MetaRequest::Write(rest), then, out);
    }

    pub(crate) fn meta(&mut self, request: MetaRequest, then: MetaThen, out: &mut Outbox) {
        let era = self.era;
        let key = self.ops.insert(Op::Meta {
            then,
            era,
            failures: self.meta_failures,
            superblock: request.writes_superblock(),
        });
        self.meta_ops += 1;
        self.watch_meta_op(key);
        out.push(Action::Meta {
            op: OpId(key.to_u64()),
            request,
        });
    }

    /// Sends in the current session, if there is one.
    pub(crate) fn send(&mut self, message: Message, out: &mut Outbox) {
        if let Some(session) = &self.session {
            out.push(Action::Send {
                session: session.id,
                message,
            });
        }
    }
}
