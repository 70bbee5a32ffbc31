//! Starts a node, connects its parts, and stops it in order.

pub(crate) mod args;
pub(crate) mod final_flush;
pub(crate) mod hung_disk;
pub(crate) mod leave_view;
pub(crate) mod node;
pub(crate) mod prepare;
pub(crate) mod running;
pub(crate) mod start;
