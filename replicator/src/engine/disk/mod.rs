//! The local replica: its devices, its metadata, and the operations on both.

pub(super) mod attach;
pub(super) mod device_identity;
pub(super) mod integrity;
pub(super) mod load;
pub(super) mod ops;
pub(super) mod replica_identity;
pub(super) mod shared_flush;
pub(super) mod stall;
pub(super) mod tracking;
pub(super) mod writeback;
