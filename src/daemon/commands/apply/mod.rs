//! `apply`: makes this node's configuration files those of the cluster.
//!
//! Both data nodes first check the files against their replicas; one that is away does so when it gets them.
//!
//! The sender then records the applied texts as offers, and asks each other node to fetch them. That node decides for
//! itself whether it takes them. An offer stays until its node has it, so a crash on either side only delays it.

pub(crate) mod files;
pub(crate) mod receive;
mod replica_check;
pub(crate) mod send;
