//! One flush of the disk runs at a time; requests that arrive meanwhile share the next one.
//!
//! A disk reports a failed flush only once. What it had in its cache may be lost, yet the next flush succeeds and
//! proves nothing (promise 6). If flushes ran side by side, a successful one could be reported before the failed one,
//! and lost data would count as durable. One after the other, this cannot happen; and one flush serves any number of
//! requests.
//!
//! So on a disk with a cache, a write that must be durable (FUA) is a plain write that then waits for the next shared
//! flush, on the Primary and on the Secondary, unless no other write is in flight or unflushed (`fua.rs`).
//!
//! Metadata writes do flush on their own, possibly on the same disk. They cannot wait for the shared flush, since
//! guests' writes may wait for them. Durable writes (`write_through.rs`, `fua.rs`) may flush, too. So a flush is
//! believed only after all such writes beside it have ended well. Until then it is *unproven*. This also applies while
//! the peer has a good copy, since that copy may be lost before the write is answered.

use super::LocalDisk;
use super::ops::{DiskOp, PendingOps};
use super::stall::Devices;
use crate::engine::{Action, DiskCommand, EngineConfig, Outbox};
use crate::types::slab::Key;
use crate::types::{Instant, OpId};

/// The flush under way, and the operations that wait for it or for the next one.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedFlush {
    /// The key by which the disk knows the flush under way: the first of `served_ops`. `None`: no flush runs.
    under_way: Option<Key>,
    /// Operations requested before the flush under way began: it serves them.
    served_ops: Vec<Key>,
    /// Operations requested since then: the next flush serves them.
    waiting: Vec<Key>,
    /// The flush ended well, but a metadata write that ran beside it has not ended yet.
    unproven: bool,
    /// The flush ended well, but these durable writes that ran beside it have not ended yet.
    concurrent_fua_writes: Vec<Key>,
    cache: Cache,
}

/// Whether completed plain writes may be in a volatile cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Cache {
    /// The cache may hold writes. This is the initial state, since an earlier process may have left some.
    #[default]
    Dirty,
    /// The flush under way covers all completed writes.
    Flushing,
    Clean,
}

impl SharedFlush {
    pub(super) fn note_plain_write(&mut self) {
        self.cache = Cache::Dirty;
    }

    /// Whether every plain write that has ended is flushed.
    pub(super) fn is_flushed(&self) -> bool {
        self.cache == Cache::Clean
    }

    /// Whether every plain write has ended and is flushed.
    pub(super) fn is_clean(&self, ops: &PendingOps) -> bool {
        self.is_flushed() && ops.keys_of(DiskOp::is_plain_write).next().is_none()
    }

    /// Whether `op` is the key of the flush under way.
    pub(super) fn is(&self, op: Key) -> bool {
        self.under_way == Some(op)
    }

    /// The flush has succeeded, but counts only once the metadata writes and FUA writes now in flight have succeeded,
    /// too. The disk may have reported a lost cache to one of them instead.
    pub(super) fn await_proof(&mut self, ops: &PendingOps) {
        self.unproven = ops.meta_ops() > 0;
        self.concurrent_fua_writes
            .extend(ops.keys_of(DiskOp::writes_durably));
        crate::rare!("a flush waits for what the metadata write beside it says", if self.unproven);
        crate::rare!("a flush waits for a durable write beside it", if !self.concurrent_fua_writes.is_empty());
    }

    /// The flush has succeeded, but counts only after one more metadata write: that of the sample sectors by which the
    /// disk is recognised.
    pub(super) fn await_metadata(&mut self) {
        self.unproven = true;
    }

    pub(super) fn awaits_proof(&self) -> bool {
        self.unproven || !self.concurrent_fua_writes.is_empty()
    }

    /// Called when the data operation `op` ends. Returns whether it is a FUA write that an unproven flush waits for,
    /// and removes it from that list.
    pub(super) fn take_concurrent_fua_write(&mut self, op: Key) -> bool {
        let at = self.concurrent_fua_writes.iter().position(|it| *it == op);
        at.map(|at| self.concurrent_fua_writes.swap_remove(at))
            .is_some()
    }

    /// Called when a metadata operation ends. Returns whether an unproven flush waits for it, and clears that flag.
    pub(super) fn take_unproven(&mut self) -> bool {
        core::mem::take(&mut self.unproven)
    }

    /// The operations that end with the flush under way. No other flush begins before [`Self::finish`].
    pub(super) fn take_ended(&mut self, failed: bool, ops: &PendingOps) -> Vec<Key> {
        self.unproven = false;
        self.concurrent_fua_writes.clear();
        if self.cache == Cache::Flushing {
            self.cache = if failed { Cache::Dirty } else { Cache::Clean };
        }
        let mut ended = core::mem::take(&mut self.served_ops);
        // After a failure, operations that wait fail as well: the next flush would not report it again. Operations that
        // have timed out (`DiskOp::Late`) need no flush.
        self.waiting.retain(|&op| {
            let over = failed || matches!(ops.disk_op(op), Some((DiskOp::Late, _)));
            if over {
                ended.push(op);
            }
            !over
        });
        ended
    }

    /// Lets the next flush begin. Takes the emptied list back, so that a flush allocates nothing.
    pub(super) fn finish(&mut self, emptied: Vec<Key>) {
        self.served_ops = emptied;
        self.under_way = None;
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(self.under_way, self.served_ops.first().copied());
        let waits = self.awaits_proof() || !self.waiting.is_empty();
        assert!(
            self.under_way.is_some() || !waits,
            "no flush runs for those who wait"
        );
    }
}

impl LocalDisk {
    /// Starts one flush for all operations that wait, unless a flush is under way or none waits.
    pub(super) fn begin_shared_flush(
        &mut self,
        now: Instant,
        config: &EngineConfig,
        out: &mut Outbox,
    ) {
        let shared = &mut self.shared_flush;
        if shared.under_way.is_some() {
            return;
        }
        core::mem::swap(&mut shared.served_ops, &mut shared.waiting);
        let Some(&op) = shared.served_ops.first() else {
            return;
        };
        shared.under_way = Some(op);
        if shared.cache == Cache::Dirty {
            shared.cache = Cache::Flushing;
        }
        if let Some(sampler) = &mut self.sampler {
            sampler.begin_flush();
        }
        let command = DiskCommand::Flush;
        // A volume may have been added since the flush was requested.
        let devices = Devices::of(&config.row, &command);
        for served_op in &self.shared_flush.served_ops {
            self.ops.set_devices(*served_op, devices);
        }
        self.stall.watch_disk_op(now, op, &command, devices);
        out.push(Action::Disk {
            op: OpId(op.to_u64()),
            command,
        });
    }

    /// Flushes for `what`, now or right after the flush that is under way.
    pub(super) fn flush(
        &mut self,
        now: Instant,
        config: &EngineConfig,
        what: DiskOp,
        out: &mut Outbox,
    ) {
        let on = Devices::of(&config.row, &DiskCommand::Flush);
        self.shared_flush
            .waiting
            .push(self.ops.begin_disk(what, on));
        self.begin_shared_flush(now, config, out);
    }
}
