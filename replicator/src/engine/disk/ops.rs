//! The table of disk and metadata operations that the replication engine has requested, and that have not completed
//! yet.
//!
//! The engine does no I/O: its caller, the *executor*, performs each operation and returns its key. The table maps the
//! key to a purpose ([`DiskOp`], [`MetaThen`]), which decides what continues. It also counts the operations of earlier
//! *eras*, that is, of earlier sessions or activations. A new one waits for them, since a late write could overwrite
//! newer data (R14 in docs/dev/rules.md). So an operation that timed out and was *given up* stays here until it really
//! ends.
//!
//! A *session* is one replication connection to the peer. An *activation* is one period in which this node may serve
//! guests. A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. An
//! *Add* is the view change that lists a replica as in sync. A *flush round* flushes the local disk and, by a barrier,
//! the peer's.
//!
//! The file also has the methods of `LocalDisk` that submit and end operations. Several purposes mention the *integrity
//! map*, which stores a checksum of each block, and a *growth run*, one attempt at an online resize.

use super::LocalDisk;
use super::integrity::Run;
use super::stall::Devices;
use crate::engine::{Action, DiskCommand, DiskReply, Engine, MetaPage, MetaRequest, Outbox};
use crate::types::slab::{Key, Slab};
use crate::types::{
    DiskError, Instant, OpId, ReplicationProtocol, SessionId, ViewNumber, WriteEpoch,
};

/// The purpose of a disk operation. Its completion is routed by this, never by its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskOp {
    /// The local part of a guest write, without FUA.
    Write(Key),
    /// The local part of a guest write, with FUA: it is durable when it completes.
    DurableWrite(Key),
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
    /// A replicated write with FUA: it is durable when it completes.
    PeerDurableWrite(Key),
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
    /// A search for holes, for a resync or verify of this session.
    FindHoles(SessionId),
    /// Zeroing of new blocks of a larger volume, with the number of the growth run.
    GrowZeroes(u64),
    /// The flush after the new blocks were zeroed, with the number of the growth run.
    GrowFlush(u64),
    /// The flush before checksums are written to the integrity map.
    MapFlush,
    /// The flush that saves the cache of a disk that is full, or is taken from a Primary.
    RescueFlush,
    /// The flush before the device is closed.
    DetachFlush,
    /// Given up: nothing waits for the result, but the operation counts until the disk reports its end (R14).
    Late,
}

impl DiskOp {
    /// Whether this is a read of an online verify. It changes nothing, and no guest, resync or takeover waits for
    /// it, so a sector that takes very long to read does not delay any of them.
    fn is_verify_read(self) -> bool {
        matches!(self, Self::VerifyRead(_) | Self::DigestRead(_))
    }

    /// Whether this is a step of a resync.
    pub(super) fn resyncs(self) -> bool {
        matches!(
            self,
            Self::SourceRead(_)
                | Self::TargetDigest(_)
                | Self::TargetWrite(_)
                | Self::OwnWrite(_)
                | Self::FindHoles(_)
        )
    }

    pub(super) fn writes_durably(self) -> bool {
        matches!(self, Self::DurableWrite(_) | Self::PeerDurableWrite(_))
    }

    /// Whether this may leave data in a volatile cache.
    pub(super) fn is_plain_write(self) -> bool {
        matches!(
            self,
            Self::Write(_)
                | Self::PeerWrite(_)
                | Self::TargetWrite(_)
                | Self::OwnWrite(_)
                | Self::GrowZeroes(_)
                | Self::Late
        )
    }

    /// The same write without FUA. Other operations are returned unchanged.
    pub(super) fn plain(self) -> Self {
        match self {
            Self::DurableWrite(key) => Self::Write(key),
            Self::PeerDurableWrite(key) => Self::PeerWrite(key),
            _ => self,
        }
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
                | Self::RescueFlush
                | Self::DetachFlush
        )
    }
}

/// The operations that the executor has not answered yet, by the key that it knows them by.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingOps {
    table: Slab<Op>,
    /// Disk operations under way. A new session or activation waits for earlier ones (R14).
    disk_ops: usize,
    /// How many of `disk_ops` are reads for an online verify.
    comparing_ops: usize,
    meta_ops: usize,
    /// Metadata writes that failed. Those dropped because of a failed one do not count.
    meta_failures: u64,
    /// Grows with each session and each activation.
    era: u64,
    /// Operations begun in an earlier `era` that have not ended, without reads for a verify.
    old_ops: usize,
    /// How many of `disk_ops` were given up.
    given_up: usize,
}

impl PendingOps {
    pub(super) fn begin_disk(&mut self, what: DiskOp, on: Devices) -> Key {
        self.disk_ops += 1;
        self.comparing_ops += usize::from(what.is_verify_read());
        self.table.insert(Op::Disk {
            what,
            era: self.era,
            on,
        })
    }

    fn end_disk(&mut self, key: Key) -> Option<(DiskOp, Devices)> {
        let Op::Disk { what, era, on } = self.table.remove(key)? else {
            return None;
        };
        self.disk_ops -= 1;
        self.given_up -= usize::from(what == DiskOp::Late);
        if what.is_verify_read() {
            self.comparing_ops -= 1;
        } else {
            self.old_ops -= usize::from(era < self.era);
        }
        Some((what, on))
    }

    fn begin_meta(&mut self, request: &MetaRequest, then: MetaThen) -> Key {
        self.meta_ops += 1;
        self.table.insert(Op::Meta {
            then,
            era: self.era,
            failures: self.meta_failures,
            superblock: request.writes_superblock(),
        })
    }

    pub(super) fn end_meta(&mut self, key: Key) -> Option<EndedMeta> {
        let Op::Meta {
            then,
            era,
            failures,
            superblock,
        } = self.table.remove(key)?
        else {
            return None;
        };
        self.meta_ops -= 1;
        self.old_ops -= usize::from(era < self.era);
        Some(EndedMeta {
            then,
            superblock,
            was_dropped: failures < self.meta_failures,
        })
    }

    /// A metadata write has failed, and all that are queued behind it are dropped.
    pub(super) fn note_meta_failure(&mut self) {
        self.meta_failures += 1;
    }

    pub(super) fn meta_failures(&self) -> u64 {
        self.meta_failures
    }

    /// Registers an [`Op::Mark`], the write of a fact about the replica to this node's voter store.
    pub(super) fn begin_mark(&mut self) -> Key {
        self.table.insert(Op::Mark)
    }

    /// Forgets a write to the voter store that has ended. A late answer to a previous engine may carry the key of
    /// another operation, so the kind is checked.
    pub(super) fn end_mark(&mut self, key: Key) {
        if matches!(self.table.get(key), Some(Op::Mark)) {
            self.table.remove(key);
        }
    }

    pub(super) fn begin_era(&mut self) {
        self.era += 1;
        self.old_ops = self.awaited();
    }

    /// Gives up the operations under way, and returns the purposes of those on data. They count until they end (R14).
    pub(super) fn abandon(&mut self) -> Vec<DiskOp> {
        let mut waiting = Vec::new();
        for key in self.table.keys() {
            match self.table.get_mut(key) {
                Some(Op::Disk { what, .. }) if *what != DiskOp::Late && !what.is_verify_read() => {
                    waiting.push(core::mem::replace(what, DiskOp::Late));
                }
                Some(Op::Meta { then, .. }) if then.may_be_given_up() => {
                    *then = MetaThen::Nothing;
                }
                Some(_) | None => {}
            }
        }
        self.given_up += waiting.len();
        waiting
    }

    /// Updates the devices of a flush that has waited, since a volume may have been added meanwhile.
    pub(super) fn set_devices(&mut self, key: Key, devices: Devices) {
        if let Some(Op::Disk { on, .. }) = self.table.get_mut(key) {
            *on = devices;
        }
    }

    pub(super) fn contains(&self, key: Key) -> bool {
        self.table.get(key).is_some()
    }

    /// Purpose and devices of an operation on data.
    pub(super) fn disk_op(&self, key: Key) -> Option<(DiskOp, Devices)> {
        match self.table.get(key)? {
            Op::Disk { what, on, .. } => Some((*what, *on)),
            Op::Meta { .. } | Op::Mark => None,
        }
    }

    /// The operations on data whose purpose `is_wanted`.
    pub(super) fn keys_of(&self, is_wanted: fn(DiskOp) -> bool) -> impl Iterator<Item = Key> {
        let ops = self.table.iter().take(self.table.len());
        ops.filter(move |(_, op)| matches!(op, Op::Disk { what, .. } if is_wanted(*what)))
            .map(|(key, _)| key)
    }

    pub(super) fn disk_ops(&self) -> usize {
        self.disk_ops
    }

    pub(crate) fn comparing_ops(&self) -> usize {
        self.comparing_ops
    }

    pub(crate) fn meta_ops(&self) -> usize {
        self.meta_ops
    }

    /// Whether nothing is under way on data or metadata.
    pub(super) fn is_idle(&self) -> bool {
        self.disk_ops == 0 && self.meta_ops == 0
    }

    /// Whether an operation of an earlier session or activation may still reach the disk.
    pub(crate) fn has_old(&self) -> bool {
        self.old_ops > 0
    }

    /// Whether every operation on data was given up, or is a read of a verify.
    pub(super) fn all_given_up(&self) -> bool {
        self.disk_ops - self.comparing_ops == self.given_up
    }

    /// Number of operations under way, without the reads of an online verify: those change nothing, and only the
    /// verify waits for them.
    pub(super) fn awaited(&self) -> usize {
        self.disk_ops - self.comparing_ops + self.meta_ops
    }

    pub(super) fn check_invariants(&self) {
        let (mut disk, mut comparing, mut given_up, mut meta, mut old) = (0, 0, 0, 0, 0);
        for (_, op) in self.table.iter().take(self.table.len()) {
            match op {
                Op::Disk { what, era, .. } => {
                    disk += 1;
                    comparing += usize::from(what.is_verify_read());
                    given_up += usize::from(*what == DiskOp::Late);
                    old += usize::from(*era < self.era && !what.is_verify_read());
                }
                Op::Meta { era, .. } => {
                    meta += 1;
                    old += usize::from(*era < self.era);
                }
                Op::Mark => {}
            }
        }
        assert_eq!(
            (self.disk_ops, self.comparing_ops, self.given_up),
            (disk, comparing, given_up)
        );
        assert_eq!((self.meta_ops, self.old_ops), (meta, old));
    }

    /// Forgets which keys were used, if no operation is under way. Returns whether that is so.
    #[cfg(test)]
    pub(super) fn forget_keys(&mut self) -> bool {
        let is_empty = self.table.is_empty();
        if is_empty {
            self.table = Slab::default();
        }
        is_empty
    }
}

/// A metadata operation that has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EndedMeta {
    pub(super) then: MetaThen,
    /// The request wrote a copy of the superblock.
    pub(super) superblock: bool,
    /// It was queued behind a write that failed, and was not carried out.
    pub(super) was_dropped: bool,
}

/// An operation in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Op {
    /// An operation on the data devices in places `on`. `era`: value of `PendingOps::era` when it began.
    Disk { what: DiskOp, era: u64, on: Devices },
    /// An operation on the metadata area. `failures`: value of `PendingOps::meta_failures` when it was requested.
    Meta {
        then: MetaThen,
        era: u64,
        failures: u64,
        superblock: bool,
    },
    /// A write of a `ReplicaMark`, such as "this disk has failed", to the voter store. That is this node's quorum state
    /// on the root disk, so the fact survives the loss of the replica's disk. It is unrelated to the dirty bitmap.
    Mark,
}

impl LocalDisk {
    /// Ends an operation on data, and returns its purpose and its result after the integrity map has seen it.
    pub(super) fn end_op(
        &mut self,
        now: Instant,
        row: &crate::types::VolumeRow,
        op: Key,
        result: Result<DiskReply, DiskError>,
        out: &mut Outbox,
    ) -> Option<(DiskOp, Result<DiskReply, DiskError>)> {
        let (what, on) = self.ops.end_disk(op)?;
        if what.is_plain_write() && result.is_ok() {
            self.shared_flush.note_plain_write();
        }
        if let Some(sampler) = &mut self.sampler
            && (what.is_plain_write() || what.writes_durably())
        {
            // The sampler tracks the content of a few sectors, by which an attach recognizes this disk.
            match result {
                Ok(_) => sampler.end_write(op, what.writes_durably()),
                Err(_) => sampler.note_error(),
            }
        }
        // A failed FUA write counts like a failed flush, which fails the replica. If the disk is only full and its
        // cache held nothing, it counts as a failed plain write: two disks of one size run full at the same write, and
        // must not both be recorded as failed.
        let is_only_full =
            matches!(result, Err(DiskError::NoSpace)) && self.shared_flush.is_clean(&self.ops);
        let what = if is_only_full { what.plain() } else { what };
        self.stall.note_disk_answer(now, &self.ops, what, on);
        Some((what, self.checked(now, row, op, result, out)))
    }

    /// Requests one metadata operation. `then` follows once it has succeeded.
    pub(super) fn meta(
        &mut self,
        now: Instant,
        request: MetaRequest,
        then: MetaThen,
        out: &mut Outbox,
    ) {
        let key = self.ops.begin_meta(&request, then);
        self.stall.watch_meta_op(now, key);
        out.push(Action::Meta {
            op: OpId(key.to_u64()),
            request,
        });
    }

    /// Writes pages durably, in requests of at most [`Engine::META_PAGES_MAX`] pages. `then` happens after the last
    /// one.
    pub(super) fn meta_write(
        &mut self,
        now: Instant,
        pages: Vec<MetaPage>,
        then: MetaThen,
        out: &mut Outbox,
    ) {
        let mut rest = pages;
        while rest.len() > Engine::META_PAGES_MAX {
            let tail = rest.split_off(Engine::META_PAGES_MAX);
            self.meta(now, MetaRequest::Write(rest), MetaThen::Nothing, out);
            rest = tail;
        }
        self.meta(now, MetaRequest::Write(rest), then, out);
    }

    /// Hands a read or write to the executor, and starts its timeout.
    pub(super) fn submit(
        &mut self,
        now: Instant,
        key: Key,
        (what, on): (DiskOp, Devices),
        command: DiskCommand,
        out: &mut Outbox,
    ) {
        if !what.is_verify_read() {
            self.stall.watch_disk_op(now, key, &command, on);
        }
        let op = OpId(key.to_u64());
        out.push(Action::Disk { op, command });
    }
}

/// What follows when a metadata operation has succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetaThen {
    /// Nothing waits for the operation.
    Nothing,
    /// What an earlier process wrote to the metadata is durable: they can be read for an attach.
    EarlierWrites,
    /// A part of the metadata was read during an attach: pass it to the loader.
    Load,
    /// Pages that an attach must write before it uses the replica are durable: a superblock, or bitmap pages with the
    /// blocks that recovery has marked dirty. The attach continues.
    LoadedMarks,
    /// The attach is recorded.
    Attached,
    /// The superblock records that the replica was restored from an older backup or snapshot. The attach is now
    /// refused; an operator can accept the older data with `repair-md`.
    PutBack,
    /// The activation is recorded: guests may be served.
    Activated(ViewNumber),
    /// An activity-log transaction is durable.
    ActivityLog,
    /// The state "resync target" is recorded.
    TargetRecorded(SessionId),
    /// Pages of the bitmap are durable.
    BitmapPages,
    /// The superblock records that this Secondary has every write that its Primary has acknowledged.
    WholeRecorded(SessionId),
    /// The Primary's replica has recorded that this Add begins (R19).
    AddBegun(ViewNumber),
    /// "In sync from this view on" is recorded (R19).
    AddRecorded(ViewNumber, SessionId),
    /// It is recorded that the Primary's replica, which leaves the in-sync set, needs a full resync when it returns
    /// (R18).
    LeaveRecorded(ViewNumber, SessionId),
    /// This Primary's own replica is recorded as a resync target (`resync/primary_target.rs`).
    OwnTargetRecorded,
    /// "In sync from this view on" is recorded of this Primary's own replica.
    OwnReturnRecorded(ViewNumber),
    /// This Secondary's superblock records the replication protocol (A, B or C) under which it now receives writes.
    ProtocolRecorded(ReplicationProtocol, SessionId),
    /// "Only this disk may have some acknowledged writes" is recorded, by the change with this number.
    AheadRecorded(u64),
    /// The superblock records that this replica's data are discarded, as `invalidate` has ordered.
    Invalidated,
    /// Some pages of the larger bitmap are written, for the growth with this number.
    GrowPages(u64),
    /// One superblock copy records the larger volume, for the growth with this number.
    Grown(u64),
    /// The second superblock copy records the larger volume, too, for the growth with this number.
    GrownTwice(u64),
    /// The replica is recorded as closed.
    Closed,
    /// Pages of the integrity map were read.
    MapRead(Run),
    /// Pages of the integrity map are zeroed: their blocks may be written.
    MapOpened,
    /// Pages of the integrity map have their checksums back.
    MapClosed,
    /// Both copies of the sample page are written. It describes the content of a few sectors of each data disk, by
    /// which an attach recognizes the disk (`sampler.rs`).
    Samples,
}

impl MetaThen {
    /// Whether this follow-up may be dropped when the disk is given up. Those of the integrity map (the block
    /// checksums) and of the sample page may not: operations on data wait for them, and would otherwise count as under
    /// way for ever (R14).
    fn may_be_given_up(self) -> bool {
        !matches!(
            self,
            Self::Invalidated | Self::MapRead(_) | Self::MapOpened | Self::Samples
        )
    }
}
