//! One flush of the disk runs at a time; requests that arrive meanwhile share the next one.
//!
//! A disk reports a failed flush only once. What it had in its cache may be lost, yet the next flush succeeds and
//! proves nothing (promise 6). If flushes ran side by side, a successful one could be reported before the failed
//! one, and lost data would count as durable. One after the other, this cannot happen; and one flush serves any
//! number of guests, peers and rounds.
//!
//! So no write flushes on its own. A write that must be durable (FUA) is a plain write that then waits for the
//! next shared flush, on the Primary and on the Secondary.
//!
//! Metadata writes do flush on their own, possibly on the same disk. They cannot wait for the shared flush, since
//! guests' writes may wait for them. So a flush is believed only after the metadata write beside it has ended
//! well. Another good copy does not help: it may be lost before the write is answered.

use super::ops::{DiskOp, Op};
use crate::engine::{Action, DiskCommand, DiskReply, Engine, Outbox};
use crate::types::slab::Key;
use crate::types::{DiskError, OpId};

/// The flush under way, and the operations that wait for it or for the next one.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedFlush {
    /// The key by which the disk knows the flush under way: the first of `riders`. `None`: no flush runs.
    under_way: Option<Key>,
    /// Operations requested before the flush under way began: it serves them.
    riders: Vec<Key>,
    /// Operations requested since then: the next flush serves them.
    waiting: Vec<Key>,
    /// The flush ended well, but a metadata write that ran beside it has not ended yet.
    unproven: bool,
}

impl SharedFlush {
    pub(crate) fn is(&self, op: Key) -> bool {
        self.under_way == Some(op)
    }
}

impl Engine {
    /// Flushes for `op`, now or right after the flush that is under way.
    pub(super) fn flush_disk(&mut self, op: Key, out: &mut Outbox) {
        self.shared_flush.waiting.push(op);
        self.begin_shared_flush(out);
    }

    fn begin_shared_flush(&mut self, out: &mut Outbox) {
        let shared = &mut self.shared_flush;
        if shared.under_way.is_some() {
            return;
        }
        core::mem::swap(&mut shared.riders, &mut shared.waiting);
        let Some(&op) = shared.riders.first() else {
            return;
        };
        shared.under_way = Some(op);
        let command = DiskCommand::Flush;
        // A volume may have been added since the flush was requested.
        let now_on = self.devices_of(&command);
        for rider in &self.shared_flush.riders {
            if let Some(Op::Disk { on, .. }) = self.ops.get_mut(*rider) {
                *on = now_on;
            }
        }
        self.watch_disk_op(op, &command, now_on);
        out.push(Action::Disk {
            op: OpId(op.to_u64()),
            command,
        });
    }

    /// The flush under way ended.
    pub(crate) fn on_shared_flush(
        &mut self,
        result: Result<DiskReply, DiskError>,
        out: &mut Outbox,
    ) {
        if result.is_ok() && self.meta_ops > 0 {
            crate::rare!("a flush waits for what the metadata write beside it says");
            self.shared_flush.unproven = true;
        } else {
            self.end_shared_flush(result, out);
        }
    }

    /// A metadata operation has ended. These run one after the other, so no later one ran beside the flush.
    pub(crate) fn prove_shared_flush(&mut self, ended: Result<(), DiskError>, out: &mut Outbox) {
        if core::mem::take(&mut self.shared_flush.unproven) {
            self.end_shared_flush(ended.map(|()| DiskReply::Done), out);
        }
    }

    /// Ends the flush for all operations that share it.
    fn end_shared_flush(&mut self, result: Result<DiskReply, DiskError>, out: &mut Outbox) {
        let shared = &mut self.shared_flush;
        let mut ended = core::mem::take(&mut shared.riders);
        // After a failure, operations that wait fail as well: the next flush would not report it again.
        // Operations that were given up need no flush.
        let ops = &self.ops;
        shared.waiting.retain(|&op| {
            let over = result.is_err() || was_given_up(ops.get(op));
            if over {
                ended.push(op);
            }
            !over
        });
        // Flushes requested because of these results wait for the next one.
        for op in ended.drain(..) {
            let result = match &result {
                Ok(_) => Ok(DiskReply::Done),
                Err(error) => Err(*error),
            };
            self.end_disk_op(op, result, out);
        }
        self.shared_flush.riders = ended;
        self.shared_flush.under_way = None;
        self.begin_shared_flush(out);
    }
}

fn was_given_up(op: Option<&Op>) -> bool {
    matches!(
        op,
        Some(Op::Disk {
            what: DiskOp::Late,
            ..
        })
    )
}
