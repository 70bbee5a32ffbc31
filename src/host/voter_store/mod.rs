//! The voter store: this node's durable state in the quorum protocol, in one small file on its root disk.
//!
//! For each resource it holds what the node has promised and accepted, as a Paxos acceptor would, and what it knows of
//! its own replica. This module owns the file and the only copy of it in memory, and does not interpret the records.
//!
//! Invariant: the next start reads everything that was ever acknowledged, or fails.

mod file;
mod layout;
mod origin;
mod record;

pub use file::{
    OpenStoreError, RESOURCES_MAX, STORE_FILE, StoreIdentity, VoterStore, store_exists,
};
pub use origin::ORIGIN_FILE;
pub use record::NodeRecord;

#[cfg(test)]
mod tests;
