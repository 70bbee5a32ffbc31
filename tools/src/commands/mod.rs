//! The `twinadm` commands (*verbs*) that finish quickly, grouped by subject. Long commands with several steps, such as
//! backups, are in `crate::tasks`.

pub(crate) mod bench;
pub(crate) mod cluster;
pub(crate) mod demo;
pub(crate) mod drbd;
pub(crate) mod guest;
pub(crate) mod manual;
pub(crate) mod metadata;
pub(crate) mod observe;
pub(crate) mod peer_away;
pub(crate) mod power;
pub(crate) mod role;
pub(crate) mod schema;
pub(crate) mod tasks;
