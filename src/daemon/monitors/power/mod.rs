//! Carries out `twinadm cluster stop` on this host: `cluster_stop` is the background monitor, and `workloads` shuts the
//! guests and services down for it.

pub(crate) mod cluster_stop;
mod workloads;
