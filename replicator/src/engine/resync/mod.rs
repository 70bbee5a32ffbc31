//! Copying the blocks in which the replicas differ.

pub(super) mod bitmap_base;
pub(super) mod bitmap_exchange;
pub(super) mod control;
pub(super) mod invalidate;
pub(super) mod missed_writes;
pub(super) mod primary_target;
pub(super) mod source;
pub(super) mod target;
pub(super) mod target_snapshot;
pub(super) mod throttle;
