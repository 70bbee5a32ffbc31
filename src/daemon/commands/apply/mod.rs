//! `twinadm apply`: copies this node's configuration files to the other nodes, and puts them into force everywhere.
//!
//! Both data nodes first check that their replicas could still be attached with the files (`replica_check`). A node
//! that is unreachable does so when it gets them.
//!
//! The sender (`send`) then durably records the applied texts as *offers*, and asks each other node to fetch them. That
//! node decides for itself whether it takes them (`receive`). An offer stays until its node has it, so a crash on
//! either side only delays it. `files` reads, compares and validates the files for both sides.

pub(crate) mod files;
pub(crate) mod receive;
mod replica_check;
pub(crate) mod send;
