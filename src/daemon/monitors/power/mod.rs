//! Keeps both hosts agreed on what runs, and carries out a cluster stop.

pub(crate) mod cluster_stop;
mod workloads;
