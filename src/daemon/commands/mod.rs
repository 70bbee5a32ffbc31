//! The daemon's handlers for the commands that `twinadm` or another node sends to its control socket, grouped by
//! subject. `checks` has the lookups and refusals that they share, and `local` their read-only view of one resource.
//! Each command runs on the thread that serves its client's connection, and so may block.

pub(crate) mod apply;
pub(crate) mod backup;
pub(crate) mod checks;
pub(crate) mod disk;
pub(crate) mod guest;
pub(crate) mod local;
pub(crate) mod node;
pub(crate) mod power;
pub(crate) mod query;
pub(crate) mod resource;
pub(crate) mod resync;
pub(crate) mod role;
pub(crate) mod snapshot;
pub(crate) mod volume;

pub(crate) use crate::report::outcome::{Outcome, add_step, done, would};
