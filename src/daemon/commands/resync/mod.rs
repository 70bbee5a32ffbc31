//! The daemon's commands about resync and online verify: pausing and pacing resyncs (`control`), discarding a replica
//! so that it is resynced in full (`invalidate`), and comparing or repairing both replicas (`verify`).

pub(crate) mod control;
pub(crate) mod invalidate;
pub(crate) mod verify;
