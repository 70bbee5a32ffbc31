//! The steps of a move that concern the guest.

pub(crate) mod arrival;
pub(crate) mod check;
pub(crate) mod migrate;
pub(crate) mod receive;
pub(crate) mod state;
pub(crate) mod stop;
mod vhost_disks;
