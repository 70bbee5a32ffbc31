//! Commands about resync and online verify.

pub(crate) mod control;
pub(crate) mod invalidate;
pub(crate) mod verify;
